# The stage `trial` of k8s-test.sh, which sources this file: the commands of docs/canary.md and
# docs/migration.md take three etcd members through a canary, the live migration and `rusd to-etcd`,
# while clients write and watch through one apiserver.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

trial_revision() { tools/bin/etcdctl --endpoints="$endpoints" get none -w fields | sed -n 's/^"Revision" : //p' | grep .; }
trial_has_passed() { [ "$(trial_revision)" -gt "$1" ]; }
trial_step() { # trial_step RUNBOOK: it succeeds, and the writers go on
    local from
    # In a subshell, which SIGPIPE may end.
    if ! (echo "$1" >&"$to_hosts") || ! read -r -u "$from_hosts"; then tail -38 "$run/hosts.log"; return 1; fi
    from=$(eventually 60 trial_revision) && eventually 120 trial_has_passed $((from + 500))
}

trial_under_writes() {
    local status earlier=$failed name
    cp -r "$pki" "$run/pki"
    export ETCDCTL_CACERT=$run/pki/ca.crt ETCDCTL_CERT=$run/pki/root.crt ETCDCTL_KEY=$run/pki/root.key
    apiserver_port=$(tools/bin/k8swalk ports 1)
    tools/bin/k8swalk prepare "$run" "$apiserver_port" || exit 1
    # The storm watches each member, which must be back before the others compact what it missed.
    size=0 compaction=45
    apiserver_flags=(--etcd-servers="$endpoints" --etcd-certfile="$ETCDCTL_CERT" --etcd-keyfile="$ETCDCTL_KEY")
    start_apiserver
    # No controller-manager runs.
    check "the storm has a service account" eval 'k create namespace walk-storm && k -n walk-storm create serviceaccount default'
    tools/bin/k8swalk storm -kubeconfig "$run/kubeconfig" -members "$endpoints" -stop "$run/stop" >"$run/storm.out" 2>&1 &
    pid["storm"]=$!
    check "the storm begins" eventually 120 grep -q "storm begins" "$run/storm.out"
    for name in start_canary end_canary migrate_live convert_to_etcd; do
        [ "$failed" != "$earlier" ] || check "${name//_/ }, as documented" trial_step "$name"
    done
    [ "$failed" = "$earlier" ] || { cat "$run/storm.out"; return; }
    touch "$run/stop"
    wait "${pid["storm"]}"; status=$?
    unset "pid[storm]"
    cat "$run/storm.out"
    count_walker "$run/storm.out" "$status" "the storm"
    check "the same apiserver is ready" eventually 60 ready
    check "it saw no event without what was before" silent "PrevKv=nil"
}

trial_stage() {
    local hosts to_hosts from_hosts pki endpoints
    tools/build.sh etcd || exit 1
    run=$dir/trial
    mkdir -p "$run/certs"
    mkfifo "$run"/{to,from}-hosts
    # It stops its members when its input ends.
    scripts/k8s/trial-hosts.sh "$bin" <"$run/to-hosts" >"$run/from-hosts" 2>"$run/hosts.log" &
    hosts=$!
    exec {to_hosts}>"$run/to-hosts" {from_hosts}<"$run/from-hosts"
    check "three etcd members serve" read -r -u "$from_hosts" pki endpoints
    if [ -n "$endpoints" ]; then trial_under_writes; else tail -38 "$run/hosts.log"; fi
    slay_all
    exec {to_hosts}>&- {from_hosts}<&-
    wait "$hosts"
}
