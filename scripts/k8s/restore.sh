# The stage `restore` of k8s-test.sh, which sources this file: a cluster that is destroyed after a
# namespace was deleted comes back from its continuous backup, as it was the second before.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

start_minio() { # start_minio PORT: with an empty bucket, its credentials and a key in $dir/safe
    mkdir -p "$dir/minio/backups" "$dir/safe"
    printf 'AWS_ACCESS_KEY_ID=testkey\nAWS_SECRET_ACCESS_KEY=testsecret123\n' >"$dir/safe/credentials"
    "$bin" backup key >"$dir/safe/key" || return 1
    env -i HOME="$dir" MINIO_ROOT_USER=testkey MINIO_ROOT_PASSWORD=testsecret123 MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off MINIO_BROWSER=off \
        tools/bin/minio server --quiet --address "127.0.0.1:$1" "$dir/minio" >"$dir/minio.log" 2>&1 </dev/null &
    pid["minio"]=$!
    eventually 60 curl -fs -o /dev/null "http://127.0.0.1:$1/minio/health/cluster"
}
has_metric() { curl -fs "http://127.0.0.1:${probes[0]}/metrics" | grep -c "^$1 "; }

shop_kinds=configmaps,secrets,serviceaccounts,services,deployments
fill_shop() {
    k create namespace shop &&
        k -n shop create configmap settings --from-literal=color=red &&
        k -n shop create secret generic password --from-literal=password=swordfish &&
        k -n shop create serviceaccount clerk &&
        k -n shop create service clusterip web --tcp=80 &&
        deployment registry.invalid/one | k -n shop apply -f -
}
shop() { k get namespace shop -o json && k -n shop get "$shop_kinds" -o json; }
shop_keys() { tools/bin/etcdctl --endpoints="$(urls)" get /registry/ --prefix --keys-only | grep -cE '/shop(/|$)'; }
delete_shop() { # with the namespace controller's part
    k delete namespace shop --wait=false && k -n shop delete "$shop_kinds" --all &&
        k replace --raw /api/v1/namespaces/shop/finalize -f - <<<'{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"},
            "spec": {"finalizers": []}, "status": {"phase": "Terminating"}}'
}

restore_member() { # restore_member MEMBER TARGET
    member_flags "$1"
    "$bin" restore "$bucket" "$2" "${flags[@]}" 2>&1 | tee "$run/restore-$1.out"
}
watch_sees_a_write() {
    # Not through `k`, whose subshell would be killed in kubectl's place.
    "$kube/kubectl" --kubeconfig "$run/kubeconfig" --cache-dir "$run/cache" -n shop get configmaps --watch \
        -o 'jsonpath={.data.color}{"\n"}' >"$run/watch.out" 2>&1 </dev/null &
    pid["watch"]=$!
    eventually 60 grep -qx red "$run/watch.out" && k -n shop patch configmap settings -p '{"data":{"color":"blue"}}' &&
        eventually 60 grep -qx blue "$run/watch.out"
}

restore_stage() {
    local i port created deleted lost point
    tools/minio.sh
    if [ ! -x tools/bin/minio ]; then
        if [ -n "${CI:-}$selected" ]; then
            check "MinIO is installed" false
        else
            echo "  skipped: the restore needs MinIO" | tee -a "${RUSD_SKIPPED:-/dev/null}"
        fi
        return
    fi
    port=$(tools/bin/k8swalk ports 1)
    bucket="s3://backups/k8s?endpoint=http://127.0.0.1:$port"
    check "MinIO is ready" start_minio "$port"
    more_flags=(--rusd-backup-to="$bucket" --rusd-backup-key-file="$dir/safe/key" --rusd-backup-credentials-file="$dir/safe/credentials")
    boot 3 restore
    check "the backup is verified" eventually 120 has_metric rusd_backup_verification_age_seconds

    check "a namespace is created, with objects" fill_shop
    created=$EPOCHSECONDS
    shop >"$run/before.json"
    check "the store has its 6 keys" is 6 shop_keys
    # The second before the deletion must begin well after the last object was created.
    eventually 10 is_past $((created + 2))
    deleted=$EPOCHSECONDS
    check "it is deleted" delete_shop
    check "and nothing of it is left in the store" eventually 60 is 0 shop_keys
    check "another one is created later" k create namespace later
    lost=$(revision)
    check "the backup has all that" eventually 60 is_uploaded "$lost"

    for i in apiserver m1 m2 m3; do slay "$i"; done
    check "all members' data is destroyed" rm -r "$run"/m[123]
    check "member 1 is restored to the second before the deletion" restore_member 1 --to-time="$(date -u -d "@$((deleted - 1))" +%FT%TZ)"
    point=$(grep -o -m1 -- '--to-point=[0-9a-f-]*' "$run/restore-1.out")
    for i in 2 3; do check "member $i is restored to the point that it printed" restore_member "$i" "$point"; done
    for i in 1 2 3; do start "$i"; done
    for i in 1 2 3; do check "member $i is ready" eventually 60 healthy "$i"; done
    start_apiserver

    check "the namespace and its objects are back, with their UIDs and versions" diff "$run/before.json" <(shop)
    check "the later one is not" refused "not found" k get namespace later
    check "no revision repeats" test "$(revision)" -gt "$lost"
    check "a write succeeds" k -n shop create configmap new --from-literal=color=green
    check "a watch sees another" watch_sees_a_write
    check "the restored cluster is backed up" eventually 60 is_uploaded "$(revision)"
    check "and verified" eventually 120 has_metric rusd_backup_verification_age_seconds
}
