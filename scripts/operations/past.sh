# shellcheck shell=bash disable=SC2154,SC2004
# Gives the cluster a past, and checks the outcome of each runbook. Sourced by operations-test.sh.
#
# $WORK/expected has what /data/ must hold. It is computed here, and never read from the cluster.

# 2 MiB of live data. Its history is twice the quota, and does not fit on a volume twice.
TXNS=2 KEYS_PER_TXN=64 VALUE_BYTES=16384 REWRITES=50
generation=0 checks=0

# Writes a new value to every key of the live data.
rewrite_data() {
    generation=$((generation + 1))
    awk -v tag="$SEED-$generation" -v txns=$TXNS -v keys=$KEYS_PER_TXN -v bytes=$VALUE_BYTES -v out="$WORK/admin/home/txn." 'BEGIN {
        for (txn = 0; txn < txns; txn++) {
            print "" >out txn
            for (n = txn * keys; n < (txn + 1) * keys; n++) {
                key = sprintf("/data/live/%04d", n)
                for (value = tag "-" n "."; length(value) < bytes;) value = value value
                value = substr(value, 1, bytes)
                print "put " key " " value >out txn
                print key "\n" value
            }
            print "\n" >out txn
        }
    }' >"$WORK/live"
    # The real etcdctl parses these faster than a debug build.
    # shellcheck disable=SC2016
    eventually on admin 'for txn in txn.*; do /opt/etcd/etcdctl txn <$txn; done'
}

write_history() {
    local round
    echo "=== rewriting the data $REWRITES times ($SECONDS s)"
    for ((round = 1; round <= REWRITES; round++)); do
        rewrite_data
        [ $((round % 5)) != 0 ] || admin "etcdctl compact --physical now"
    done
}

# Replaces a host by one at a new address. The other hosts keep their ETCD_INITIAL_CLUSTER.
move_host() {
    local host old new
    shuffle a b c
    host=${shuffled[0]} old=${address[${shuffled[0]}]}
    new=$((old + 10))
    echo "=== $host moves to $net.$new ($SECONDS s)"
    crash "$host"
    address[$host]=$new
    rm -r "$WORK/$host/var/lib/etcd/default" "$WORK/admin/home/pki/member-$host".*
    sed -i "s/$net\.$old:/$net.$new:/g" "$WORK/admin/exports" "$WORK/$host/etc/default/rusd"
    admin "rusd certs pki --member $host=$net.$new,127.0.0.1 && scp pki/ca.crt pki/member-$host.{crt,key} $host:"
    run access#install-certificates.1 "$host"
    admin "rusd replace $host --peer-urls=https://$net.$new:2380 --wait=false"
    grep -oE 'ETCD_INITIAL_[A-Z_]+=.*' "$WORK/output" >>"$WORK/$host/etc/default/rusd"
    must "$host" "sudo systemctl start rusd"
}

age_cluster() {
    local event
    rewrite_data
    shuffle move_host move_host add_and_remove_member renew_certificates write_history save_and_restore
    for event in "${shuffled[@]}"; do
        "$event"
        healthy a b c
    done
}

write_marker() { # write_marker HOST
    local key
    checks=$((checks + 1))
    printf -v key /data/marker/%04d $checks
    eventually on admin "ETCDCTL_ENDPOINTS=$(endpoint "$1") etcdctl put $key $1"
    printf '%s\n' "$key" "$1" >>"$WORK/markers"
    cat "$WORK/live" "$WORK/markers" >"$WORK/expected"
}

has_data() { # has_data HOST...
    local host
    for host; do
        eventually on admin "ETCDCTL_ENDPOINTS=$(endpoint "$host") /opt/etcd/etcdctl get --prefix /data/ >found"
        cmp "$WORK/expected" "$WORK/admin/home/found" || fail "$host has wrong data"
    done
}

restores_revision() { on admin "rm -f point.db; rusd restore '$BACKUP_URL' --to-revision=$1 --backup-key-file=backup.key --output=point.db"; }

# Runs a runbook. It passes if the cluster then takes writes, has the right data on every member,
# survives the loss of one, and has backed up what it wrote meanwhile.
runbook() {
    local lost
    "$1"
    echo "=== checking the cluster after $1 ($SECONDS s)"
    healthy a b c
    has_voters 3
    shuffle a b c
    lost=${shuffled[0]}
    write_marker "$lost"
    has_data a b c

    crash "$lost"
    write_marker "${shuffled[1]}"
    has_data "${shuffled[2]}"
    must "$lost" "sudo systemctl start rusd"
    has_data "$lost"

    eventually restores_revision "$(current_revision)"
    admin "rusd snapshot get point.db --prefix=/data/ >found"
    cmp "$WORK/expected" "$WORK/admin/home/found" || fail "the backup has wrong data"
    admin "etcdctl alarm list && etcdctl auth status"
    expect 'alarm:' 0
    expect 'Status: true'
    # The docs say to delete these once the cluster works.
    rm -rf "$WORK"/[a-d]/var/lib/etcd/{default.*,default/member.before-restore*,backup.db}
}
