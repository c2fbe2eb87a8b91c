# The stage `move` of k8s-test.sh, which sources this file: `rusd copy` moves a tenant to a younger
# store. Each tenant has an apiserver, a prefix, a user and a role, and a client that keeps writing.
#
#   blue   moves from the source to the target, under a controller-manager that keeps running
#   green  stays on the source
#   red    already lives on the target
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

on_store() { tools/bin/etcdctl --endpoints="$1" "${@:2}"; } # on_store URL ARGUMENTS...
store_revision() { on_store "$1" get none -w json | jq .header.revision; }
store_count() { on_store "$1" get "$2" --prefix --keys-only -w json | jq '.count // 0'; } # store_count URL PREFIX
start_target() { # a cluster of its own, with the source's certificates
    local run=$run/target clients=("$1") peers=("$2") probes=("$3")
    mkdir "$run" && ln -s ../pki "$run/pki" || return 1
    member_flags 1
    launch target "$run/m1.log" "$bin" "${flags[@]}"
    eventually 60 healthy 1
}
admit() { # admit URL TENANT...: enables authentication, and confines each tenant to its prefix
    local store=$1 name; shift
    for name in root "$@"; do
        on_store "$store" user add "$name" --no-password && on_store "$store" role add "$name" &&
            on_store "$store" user grant-role "$name" "$name" || return 1
    done
    for name; do on_store "$store" role grant-permission "$name" --prefix readwrite "/$name/" || return 1; done
    on_store "$store" auth enable
}

tenant() { # tenant NAME COMMAND...: `k` and the other helpers then mean its apiserver
    local name=$1 run=$dir/move/$1 apiserver_port=${tenant_ports[$1]}
    "${@:2}"
}
serve_from() { # serve_from URL
    local size=0 # or else the source is among its servers, too
    local apiserver_flags=(--etcd-servers="$1" --etcd-prefix="/$name" --etcd-certfile="$run/pki/$name.crt" --etcd-keyfile="$run/pki/$name.key")
    start_apiserver
    pid["$name"]=${pid["apiserver"]}
    unset "pid[apiserver]"
}
settle_on() { # settle_on URL
    mkdir -p "$run/certs" && ln -s ../pki "$run/pki" && tools/bin/k8swalk prepare "$run" "$apiserver_port" || exit 1
    check "$name has a certificate" certify "$name" "/CN=$name" clientAuth
    serve_from "$1"
    check "and a namespace" k create namespace person
}

# A writer logs "TIME EVENT OBJECT" for each request, with the watch event that it must cause, or with
# FAILED. It uses curl, because kubectl is slower and repeats requests.
written_path=/api/v1/namespaces/person/configmaps
write_once() { # write_once EVENT METHOD PATH [BODY]
    local event=$1
    curl -fsS --noproxy '*' --max-time 60 -o /dev/null --cacert "$run/certs/apiserver.crt" -H "Authorization: Bearer $token" \
        -H 'Content-Type: application/yaml' -X "$2" -d "${4:-}" "https://127.0.0.1:$apiserver_port$written_path$3" || event=FAILED
    echo "${EPOCHREALTIME/,/.} $event w$number"
    [ "$event" != FAILED ]
}
write_object() { # creates and updates the next one, and deletes every third
    number=$((number + 1))
    local head="apiVersion: v1, kind: ConfigMap, metadata: {name: w$number, labels: {by: writer}}"
    write_once ADDED POST "" "{$head, data: {last: ADDED}}" &&
        write_once MODIFIED PUT "/w$number" "{$head, data: {last: MODIFIED}}" &&
        { ((number % 3)) || write_once DELETED DELETE "/w$number"; }
}
keep_writing() {
    local number=0 token
    IFS=, read -r token _ <"$run/tokens.csv"
    until [ -e "$dir/move/stop" ]; do eventually 10 write_object; done
}
start_writer() { launch "$name-writer" "$run/writer.log" eval "keep_writing >'$run/writes'"; }
list_version() { k get --raw "$written_path?limit=1" | jq -r .metadata.resourceVersion; }
start_watch() { # a single request, so that an interruption shows
    launch "$name-watch" "$run/watch.out" "$kube/kubectl" --kubeconfig "$run/kubeconfig" \
        get --raw "$written_path?watch=1&labelSelector=by&resourceVersion=$(list_version)"
}
acknowledged() { grep -vc FAILED "$run/writes"; }
has_written() { [ "$(acknowledged)" -ge "$1" ]; }
goes_on() { eventually 120 has_written $(($(acknowledged) + 30)); }
all_go_on() { tenant blue goes_on && tenant green goes_on && tenant red goes_on; }
has_every_write() {
    diff <(awk '$2 != "FAILED" { last[$3] = $2 } END { for (name in last) if (last[name] != "DELETED") print name, last[name] }' "$run/writes" | sort) \
        <(k get --raw "$written_path?labelSelector=by" | jq -r '.items[] | "\(.metadata.name) \(.data.last)"' | sort)
}
watched_every_write() { diff <(cut -d ' ' -f 2- "$run/writes") <(jq -r '"\(.type) \(.object.metadata.name)"' "$run/watch.out") >"$run/watch.diff"; }
noticed_nothing() {
    check "$name: none of $(acknowledged) writes failed" is 0 grep -c FAILED "$run/writes"
    check "$name: none is lost" has_every_write
    check "$name: one watch saw them all, in order" eventually 60 watched_every_write
    head "$run/watch.diff"
}
longest_gap() { awk '$2 != "FAILED" { if (last && $1 - last > gap) gap = $1 - last; last = $1 } END { printf "%.2f s", gap }' "$run/writes"; }

scale_web() { k -n person scale deployment/web --replicas="$1" && eventually 180 is "$1" count pods -l app=web; }
pod_uids() { k -n person get pods -o 'jsonpath={range .items[*]}{.metadata.uid}{"\n"}{end}' | sort; }
events_expire() { # every Event on the target has a lease, of no more than the apiserver's TTL
    local leases lease ttl
    # Not with jq, which rounds large numbers.
    leases=$(on_store "$target" get /blue/events/ --prefix -w fields | sed -n 's/^"Lease" : //p' | sort -u | grep .) || return 1
    for lease in $leases; do
        ttl=$(on_store "$target" lease timetolive "$(printf %x "$lease")" -w json | jq .ttl)
        echo "lease $lease: $ttl s"
        # The apiserver adds a minute, during which it reuses the lease.
        [ "$ttl" -gt 0 ] && [ "$ttl" -le $((event_ttl + 60)) ] || return 1
    done
}
watch_resumes() { # watch_resumes VERSION: it gets a change, or is told to list again
    grep -Eq '^\{"type":"(ADDED|MODIFIED|DELETED)"|"code":410' <(k get --raw "$written_path?watch=1&resourceVersion=$1&timeoutSeconds=30")
}
has_ended() { ! kill -0 "${pid[$1]}"; }

move_blue() {
    local earlier=$failed pki=$run/pki side version
    local copy=("$bin" copy --from="$source" --to="$target" --prefix=/blue/)
    for side in from to; do copy+=("--$side-cacert=$pki/ca.crt" "--$side-cert=$pki/root.crt" "--$side-key=$pki/root.key"); done

    say "move: follow"
    check "the target is younger" test "$(store_revision "$target")" -lt "$(store_revision "$source")"
    launch follower "$run/follow.out" "${copy[@]}" --follow
    check "the first copy is complete" eventually 120 grep -q ^Following "$run/follow.out"
    check "the deployment is scaled meanwhile" scale_web 4
    check "the target gets its pods" eventually 60 is 4 store_count "$target" /blue/pods/person/
    check "all tenants go on writing" all_go_on
    pod_uids >"$run/pods"

    say "move: cut over"
    # The default of five seconds would fail on a busy machine.
    launch cut-over "$run/cut-over.out" "${copy[@]}" --cut-over --freeze-role=blue --max-pause=1m
    check "the cut-over succeeds" wait "${pid["cut-over"]}"
    unset "pid[cut-over]"
    [ "$failed" = "$earlier" ] || { tail -20 "$run/follow.out" "$run/cut-over.out"; return 1; }
    check "the source refuses blue's writes" refused "permission denied" k -n person create configmap late
    version=$(list_version)
    k -n person get configmap settings -o json >"$run/settings.json"
    slay blue
    serve_from "$target"
    check "all tenants go on writing" all_go_on
    check "the follower has ended" eventually 60 has_ended follower
    check "no bookkeeping is left" is 0 store_count "$target" rusd.copy/
    check "green was not copied" is 0 store_count "$target" /green/

    say "move: blue on the target"
    check "its Events still expire" events_expire
    check "a watch from the source's last version gets an event or 410" watch_resumes "$version"
    check "an object is changed" k -n person patch configmap settings -p '{"data":{"color":"blue"}}'
    check "and an update from before the move conflicts" refused "the object has been modified" k replace -f "$run/settings.json"
    check "the deployment is scaled, and gets its pods" scale_web 6
    check "its earlier pods remain" is "" comm -23 "$run/pods" <(pod_uids)
    check "another one is created" k -n person create deployment later --image=registry.invalid/two --replicas=2
    check "and gets its replica set" eventually 180 is 1 count replicasets -l app=later
    check "and its pods" eventually 180 is 2 count pods -l app=later
    check "the controller-manager was never restarted" kill -0 "${pid["controller-manager"]}"
}

move_stage() {
    local ports source target name
    local -A tenant_ports
    # Tenants may not compact a shared store. The controller-manager exits if it cannot renew its
    # lease, and on a busy machine an apiserver needs more than the default of 10 s to restart.
    compaction=0 event_ttl=3600 manager_flags=(--leader-elect-lease-duration=5m --leader-elect-renew-deadline=4m)
    boot_members 1 move
    mapfile -t ports < <(tools/bin/k8swalk ports 7)
    source=$(url 1) target=https://127.0.0.1:${ports[0]}
    tenant_ports=([blue]=${ports[3]} [green]=${ports[4]} [red]=${ports[5]}) manager_port=${ports[6]}
    check "the target is ready" start_target "${ports[@]:0:3}"
    check "root has a certificate" certify root /CN=root clientAuth
    export ETCDCTL_CERT=$run/pki/root.crt ETCDCTL_KEY=$run/pki/root.key
    check "the source admits blue and green" admit "$source" blue green
    check "the target admits blue and red" admit "$target" blue red
    tenant blue settle_on "$source"
    tenant green settle_on "$source"
    tenant red settle_on "$target"
    tenant blue start_manager
    check "blue has a config map" tenant blue k -n person create configmap settings --from-literal=color=red
    check "and a deployment" tenant blue k -n person apply -f <(deployment registry.invalid/one)
    check "with 3 pods" eventually 120 is 3 tenant blue count pods
    for name in green red; do tenant "$name" start_watch; done
    for name in blue green red; do : >"$run/$name/writes"; tenant "$name" start_writer; done
    check "all tenants write" all_go_on

    tenant blue move_blue || return

    say "move: the writes"
    touch "$run/stop"
    for name in blue green red; do wait "${pid[$name-writer]}"; unset "pid[$name-writer]"; done
    check "blue: none of $(tenant blue acknowledged) acknowledged writes is lost, and no refused one appears" tenant blue has_every_write
    for name in green red; do tenant "$name" noticed_nothing; done
    sed -n 's/^The last changes took/       from the freeze until the target was complete:/p' "$run/blue/cut-over.out"
    echo "       longest gap between writes: blue $(tenant blue longest_gap) with its apiserver's restart," \
        "green $(tenant green longest_gap), red $(tenant red longest_gap)"
}
