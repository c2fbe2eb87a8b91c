# The stage `sites` of k8s-test.sh, which sources this file: the drill of docs/second-site.md under an
# apiserver and a controller-manager that keep running and list both sites. Members 1 to 3 are the first
# site. The apiserver is the user of its certificate, and all commands log in with a password.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

add_standby() { # add_standby MEMBER
    local ports more_flags=(--initial-cluster-state=existing) kind
    mapfile -t ports < <(tools/bin/k8swalk ports 3)
    clients+=("${ports[0]}") peers+=("${ports[1]}") probes+=("${ports[2]}") size=$1
    for kind in server peer; do certify "$kind-m$1" "/CN=m$1" serverAuth,clientAuth IP:127.0.0.1 || return 1; done
    "$bin" add "m$1" --standby --peer-urls="$(peer "$1")" --endpoints="$(url 1)" --wait=false && start "$1" &&
        eventually 60 is_current "$1"
}
is_current() { tools/bin/etcdctl --endpoints="$(url "$1")" get none; } # is_current MEMBER
has_pods() { eventually 240 is "$1" count pods && eventually 120 is "$1" k -n person get deployment web -o 'jsonpath={.status.replicas}'; }
scale_to() { eventually 120 k -n person scale deployment/web --replicas="$1" && has_pods "$1"; }
cached_pods() { k get --raw '/api/v1/namespaces/person/pods?resourceVersion=0' | jq '.items | length'; }

enable_users() {
    local step
    for step in "user add root:secret" "user add kube-apiserver-etcd-client --no-password" \
        "user grant-role kube-apiserver-etcd-client root" "auth enable"; do
        # shellcheck disable=SC2086 # It is several words.
        tools/bin/etcdctl --endpoints="$(url 1)" $step || return 1
    done
}
is_well() { # The certificates last only a day.
    jq -e '[.findings[].name | select(endswith("certificate") | not)] == []' <<<"$("$bin" status --endpoints="$(urls)" -w json)"
}

switch_under_requests() { # switch_under_requests MEMBER...: these become the voters
    local status
    rm -f "$run/stop"
    launch handover "$run/handover.out" tools/bin/k8swalk handover -kubeconfig "$run/kubeconfig" -members "$(urls)" -stop "$run/stop"
    check "requests are sent" eventually 120 grep -q "requests begin" "$run/handover.out"
    check "$* get the votes" "$bin" switch "$@" --endpoints="$(urls)"
    touch "$run/stop"
    wait "${pid[handover]}"; status=$?
    unset "pid[handover]"
    cat "$run/handover.out"
    count_walker "$run/handover.out" "$status" "the handover"
    rm "$run/handover.out"
}

sites_stage() {
    local i
    # The controller-manager exits if it cannot renew its lease, and its caches must not start anew.
    manager_flags=(--leader-elect-lease-duration=5m --leader-elect-renew-deadline=4m)
    boot_members 3 sites
    check "users are enabled" enable_users
    local -x ETCDCTL_USER=root:secret
    for i in 4 5 6; do check "member $i is a standby" add_standby "$i"; done
    start_apiserver
    start_manager
    check "a namespace is created" k create namespace person
    check "with a deployment" k -n person apply -f <(deployment registry.invalid/one)
    check "of 3 pods" has_pods 3
    for i in 4 5 6; do check "standby $i has them" is_current "$i"; done
    switch_under_requests m4 m5 m6
    switch_under_requests m1 m2 m3

    for i in 4 5 6; do slay "m$i"; done
    check "the caches see 2 more, which no standby gets" scale_to 5
    for i in 1 2 3; do slay "m$i"; done
    for i in 4 5 6; do start "$i"; done
    check "the second site is promoted" eventually 60 "$bin" promote --yes --endpoints="$(urls)"
    check "the apiserver's cache forgets the lost pods" eventually 120 is 3 cached_pods
    check "so does the controller's, which creates them again" scale_to 5

    for i in 1 2 3; do
        check "member $i rejoins" "$bin" rejoin --standby --data-dir="$run/m$i" --endpoints="$(urls)"
        start "$i"
        check "and catches up" eventually 60 is_current "$i"
    done
    check "the cluster is healthy" eventually 60 is_well
    switch_under_requests m1 m2 m3
    for i in 4 5 6; do slay "m$i"; done
    check "the first site serves alone" scale_to 2
    check "the controller-manager was never restarted" kill -0 "${pid["controller-manager"]}"
}
