# shellcheck shell=bash
# The runbooks between etcd and rusd, for a cluster with TLS. Sourced after harness.sh.

canary_metric() { # canary_metric NAME
    admin "curl -fsS --cacert pki/ca.crt --cert pki/root.crt --key pki/root.key $(endpoint d)/metrics"
    awk -v name="$1" '$1 == name { value = $2 } END { printf "%.0f\n", value }' "$WORK/output"
}
canary_has_matched() { [ "$(canary_metric rusd_canary_matched_revision)" -ge "$1" ]; } # canary_has_matched REVISION

start_canary() {
    local step
    rm -rf "$WORK"/d/{etc/default/rusd,var/lib/etcd/*}
    run install#debian-package.1 d
    for step in 1 2 3; do run "canary#start-a-canary.$step"; done
    install_certificate_on_d
    echo ETCD_CORRUPT_CHECK_TIME=2s >>"$WORK/d/etc/default/rusd"
    run canary#start-a-canary.4
    admin "etcdctl member list"
    expect ', started, d, .*, true$'
}

end_canary() {
    eventually canary_has_matched "$(current_revision)"
    run_allowing 1 canary#read-the-verdict.1
    expect '^Canary d: .* matched'
    run canary#what-it-serves.1
    expect '/(data|registry)/'
    run canary#end-the-trial.1
    eventually stopped d
    [ "$(cat "$WORK/d/run/rusd.exit")" = 0 ] || fail "the removed canary did not exit with code 0"
    run canary#end-the-trial.2
    has_voters 3
}

migrate_live() {
    run migration#check-each-host.1
    expect 'with equal hashes' 3
    run migration#from-etcd-live.1
    run migration#from-etcd-live.2 a b c
    all_members_run rusd
    run migration#from-etcd-live.3
    all_members_run rusd
}

convert_first_host() {
    : >"$WORK/a/run/rusd.log"
    run back-to-etcd#convert-the-members.2 a
    eventually grep -q 'is starting a new election' "$WORK/a/run/rusd.log"
    healthy b c
}

list_ids() { admin "etcdctl member list -w fields" && grep -E '^"(ClusterID|ID|Name)"' "$WORK/output"; }

convert_to_etcd() {
    local ids
    ids=$(list_ids)
    run back-to-etcd#convert-the-members.1
    convert_first_host
    run back-to-etcd#undo-a-conversion.1
    all_members_run rusd
    convert_first_host
    run back-to-etcd#convert-the-members.2 b c
    run back-to-etcd#convert-the-members.3
    all_members_run etcd
    [ "$(list_ids)" = "$ids" ] || fail "the IDs have changed"
}
