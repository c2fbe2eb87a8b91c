# The stage `undo` of k8s-test.sh, which sources this file: the commands of docs/kubernetes.md bring
# back an application under a running controller-manager, while another namespace keeps changing.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

app_kinds=configmaps,secrets,serviceaccounts,roles,rolebindings,services,ingresses,deployments,statefulsets,persistentvolumeclaims,widgets
derived_kinds=replicasets,controllerrevisions

# Blocks are named ANCHOR.N: the Nth ```sh block of that section.
extract_page() {
    mkdir "$run/blocks" "$run/bin"
    ln -s "$(realpath "$bin")" "$run/bin/rusd" && ln -s "$(realpath "$kube/kubectl")" "$run/bin/kubectl" || return 1
    sed -E -e "s#/etc/kubernetes/pki/etcd#$run/pki#g; s#https://127.0.0.1:2379#$(url 1)#; s#^URL=.*#URL=file://$run/backup#" \
        -e 's#^kubectl -n kube-system exec .* -- ##' -e "s#^rusd undo --namespace#rusd undo $prefix_flag --namespace#" docs/kubernetes.md | awk -v out="$run/blocks" '
        /^```/ { fenced = !fenced; file = /^```sh$/ ? out "/" anchor "." ++count : ""; next }
        file { print >file }
        !fenced && /^## / { anchor = tolower(substr($0, 4)); gsub(/ /, "-", anchor); count = 0 }'
}
documented() { # documented BLOCK: runs it after the block from-the-host.1, and answers yes
    cat "$run/blocks/from-the-host.1" "$run/blocks/$1" >"$run/block.sh" || return 1
    (cd "$run" && env -i HOME="$run" PATH="$run/bin:$PATH" KUBECONFIG=kubeconfig bash -e block.sh <<<yes 2>&1) | tee "$run/$1.out"
}
all_blocks_run() {
    local block
    for block in "$run"/blocks/*; do
        block=${block##*/}
        [ "$block" = from-the-host.1 ] || grep -qF "documented $block" scripts/k8s/undo*.sh || { echo "not run: $block"; return 1; }
    done
}
undo() { "$bin" undo --endpoints="$(urls)" ${prefix_flag:+"$prefix_flag"} "$@" </dev/null; }
repeats() { undo --namespace=shop --yes "$@" 2>&1 | tee -a "$run/repeats.out" | grep -cx 'Nothing to do.'; }
compact() { tools/bin/etcdctl --endpoints="$(urls)" compact --physical "$(revision)"; }

define_widgets() {
    k apply -f - <<<'{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: widgets.example.com},
spec: {group: example.com, scope: Namespaced, names: {plural: widgets, kind: Widget}, versions: [{name: v1, served: true, storage: true,
schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}' &&
        k wait --for=condition=Established --timeout=60s crd/widgets.example.com
}
create_app() { # with enough dependents to lose a race against the garbage collector
    local uid i
    k apply -f scripts/k8s/shop.yaml && uid=$(k -n shop get widget blue -o 'jsonpath={.metadata.uid}') || return 1
    for i in $(seq 30); do
        echo "---"
        echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: part-$i, ownerReferences: [{apiVersion: example.com/v1, kind: Widget, name: blue, uid: $uid}]}}"
    done | k -n shop create -f -
}
replicas() { k -n shop get deployment/web statefulset/db -o 'jsonpath={.items[*].status.replicas} ' && k -n shop get pods -o name | wc -l; }
phases() { k -n shop get namespace/shop pvc/data-db-0 pv/disk -o 'jsonpath={.items[*].status.phase}'; }
# An object that a controller has created again differs in its creation time.
inventory() {
    k -n shop get "$app_kinds,$derived_kinds" -o 'jsonpath={range .items[*]}{.kind} {.metadata.name} {.metadata.creationTimestamp} '\
'{.metadata.deletionTimestamp} {.metadata.labels} {.metadata.ownerReferences[*].name} {.spec} {.data} {.rules} {.subjects}{"\n"}{end}'
}
app_is_intact() { inventory | diff "$run/inventory" -; }

# The namespace `bank` counts up, and rotates a Secret. Each step fails unless the last one holds.
churn() {
    local step=0
    until [ -e "$run/stop-churn" ]; do
        k -n bank patch configmap counter --type=json \
            -p "[{op: test, path: /data/step, value: '$step'}, {op: replace, path: /data/step, value: '$((step + 1))'}]" &&
            k -n bank create secret generic "key-$((step + 1))" && k -n bank delete secret "key-$step" --wait=false || return 1
        step=$((step + 1))
        sleep 1
    done
    is "secret/key-$step" k -n bank get secrets -o name && k -n bank delete configmap/counter "secret/key-$step" && [ $step -gt 0 ]
}
start_churn() {
    rm -f "$run/stop-churn"
    k -n bank create configmap counter --from-literal=step=0 && k -n bank create secret generic key-0 || return 1
    churn >>"$run/churn.log" 2>&1 </dev/null &
    pid["churn"]=$!
}
stop_churn() {
    local churning=${pid[churn]}
    touch "$run/stop-churn"
    unset "pid[churn]"
    wait "$churning"
}
bank() { k -n bank get "$app_kinds" -o json; }
bank_is_untouched() { bank | diff "$run/bank" -; }

set_up_app() { # set_up_app SIZE DIRECTORY
    compaction=0
    boot "$@"
    check "the page's commands are extracted" extract_page
    # The garbage collector would discover a later definition only after 30 s.
    check "a custom resource is defined" define_widgets
    start_manager
    check "another namespace is created" k create namespace bank
    check "with a node port" k -n bank create service nodeport teller --tcp=80 --node-port=30081
    check "an application is created" create_app
    check "it gets its pods" eventually 120 is "3 1 4" replicas
    check "and its volume" eventually 60 is "Active Bound Bound" phases
    check "and its root certificate" eventually 60 k -n shop get configmap kube-root-ca.crt
    inventory >"$run/inventory"
    bank >"$run/bank"
}
delete_app() {
    check "the other namespace keeps changing" start_churn
    check "the application's namespace is deleted" k delete namespace shop --timeout=180s
    check "with all its objects" is "" inventory
}
app_survives() { # app_survives SECONDS
    local until=$((EPOCHSECONDS + $1))
    check "the other namespace has lost no change" stop_churn
    eventually $(($1 + 5)) is_past "$until"
    check "$1 s later, all $(wc -l <"$run/inventory") objects are as they were" app_is_intact
    check "the replica counts are right" eventually 60 is "3 1 4" replicas
    check "the namespace is active, and the claim has its volume" eventually 60 is "Active Bound Bound" phases
    check "the role is in force" k -n shop get secret password --as=system:serviceaccount:shop:clerk
    check "the other namespace is untouched" bank_is_untouched
    check "the controller-manager has run all along" kill -0 "${pid[controller-manager]}"
}

undo_stage() {
    local prefix_flag=""
    mkdir "$dir/undo"
    "$bin" backup key >"$dir/undo/backup.key"
    more_flags=(--rusd-backup-to="file://$dir/undo/backup" --rusd-backup-key-file="$dir/undo/backup.key")
    set_up_app 3 undo
    check "every command of the page is tested" all_blocks_run

    say "undo: from the history"
    delete_app
    check "the list of deletions offers the command" documented find-the-accident.1
    sed -i "s/--accident=[0-9]*/$(grep -A3 '^Namespace shop' "$run/find-the-accident.1.out" | grep -o -- '--accident=[0-9]*')/" "$run/blocks/undo-it.1"
    check "one command restores it" documented undo-it.1
    check "and can be repeated" repeats
    app_survives 60

    say "undo: from the backup"
    delete_app
    check "the history is compacted" compact
    check "undo names the backup" refused "compacted.*--backup=" undo --namespace=shop --yes
    check "the backup has the deletion" eventually 60 is_uploaded "$(revision)"
    check "one command restores it" documented after-a-compaction.1
    check "and can be repeated" repeats --backup="file://$run/backup" --backup-key-file="$run/backup.key"
    app_survives 60
}
