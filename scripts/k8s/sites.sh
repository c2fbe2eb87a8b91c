# The stage `sites` of k8s-test.sh, which sources this file: the drill of docs/second-site.md under an
# apiserver and a controller-manager that keep running. Members 1 to 3 are the first site.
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

sites_stage() {
    local i
    # The controller-manager exits if it cannot renew its lease, and its caches must not start anew.
    manager_flags=(--leader-elect-lease-duration=5m --leader-elect-renew-deadline=4m)
    boot_members 3 sites
    for i in 4 5 6; do check "member $i is a standby" add_standby "$i"; done
    start_apiserver
    start_manager
    check "a namespace is created" k create namespace person
    check "with a deployment" k -n person apply -f <(deployment registry.invalid/one)
    check "of 3 pods" has_pods 3
    for i in 4 5 6; do check "standby $i has them" is_current "$i"; done

    for i in 4 5 6; do slay "m$i"; done
    check "the caches see 2 more, which no standby gets" scale_to 5
    for i in 1 2 3; do slay "m$i"; done
    for i in 4 5 6; do start "$i"; done
    check "the second site is promoted" eventually 60 "$bin" promote --yes --endpoints="$(url 4)"
    check "the apiserver's cache forgets the lost pods" eventually 120 is 3 cached_pods
    check "so does the controller's, which creates them again" scale_to 5

    for i in 1 2 3; do
        check "member $i rejoins" "$bin" rejoin --standby --data-dir="$run/m$i" --endpoints="$(url 4)"
        start "$i"
        check "and catches up" eventually 60 is_current "$i"
    done
    check "the first site gets the votes back" "$bin" switch m1 m2 m3 --endpoints="$(urls)"
    for i in 4 5 6; do slay "m$i"; done
    check "and serves alone" scale_to 2
    check "the controller-manager was never restarted" kill -0 "${pid["controller-manager"]}"
}
