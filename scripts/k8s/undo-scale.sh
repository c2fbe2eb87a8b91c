# The stage `undo-scale` of k8s-test.sh, which sources this file: the time and peak memory of
# undoing a namespace of 10,000 objects beside 150,000 pods of 4 KB, from each source. There is no
# apiserver. It needs GNU time and about 5 GB of disk. PODS and OBJECTS change the sizes.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

shop_size() { tools/bin/etcdctl --endpoints="$(url 1)" get /registry/replicasets/shop/ --prefix --keys-only | grep -c .; }
fill_store() { # the other namespaces have 980 pods each, and sort before and after shop
    local others half=$(((${PODS:-150000} + 1959) / 1960))
    mapfile -t others < <(seq -f bank%g "$half" && seq -f team%g "$half")
    tools/bin/k8swalk fill "$(url 1)" 10 "${others[@]}" && tools/bin/k8swalk fill "$(url 1)" $((${OBJECTS:-10000} / 100)) shop
}
measure_undo() { # measure_undo history|snapshot|backup
    local sets seconds kib from=()
    sets=$(shop_size)
    check "the namespace is deleted" tools/bin/k8swalk drop "$(url 1)" shop
    case $1 in
        snapshot)
            from=(--snapshot="$run/snapshot.db")
            check "a snapshot is saved" tools/bin/etcdctl --endpoints="$(url 1)" snapshot save "$run/snapshot.db" ;;
        backup)
            from=(--backup="file://$run/backup" --backup-key-file="$dir/scale.key")
            check "the backup has the deletion" eventually 300 is_uploaded "$(revision)" ;;
    esac
    check "it is restored from the $1" env time -f '%e %M' -o "$run/time" "$bin" undo --namespace=shop --yes --endpoints="$(urls)" "${from[@]}"
    read -r seconds kib < <(tail -n 1 "$run/time")
    check "in $seconds s and $((kib / 1024)) MiB" test "${seconds%.*}" -lt 60
    check "with its $sets ReplicaSets" is "$sets" shop_size
}
measure_sources() { # measure_sources SIZE SOURCE...
    local source
    boot_members "$1" "scale-$1"
    check "the store is filled" fill_store
    for source in "${@:2}"; do measure_undo "$source"; done
    slay_all
    rm -rf "$run"/m? "$run/backup" "$run/snapshot.db"
}

undo_scale_stage() {
    say "rusd, 3 members"
    "$bin" backup key >"$dir/scale.key"
    more_flags=(--rusd-backup-to="file://$dir/scale-3/backup" --rusd-backup-key-file="$dir/scale.key")
    measure_sources 3 backup history
    say "etcd, 1 member"
    tools/build.sh etcd || exit 1
    programs=([1]=tools/bin/etcd) more_flags=(--quota-backend-bytes=$((8 << 30)))
    measure_sources 1 history snapshot
}
