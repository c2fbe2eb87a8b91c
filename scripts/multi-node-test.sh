#!/usr/bin/env bash
# Tests clusters of real processes on the default ports: T0 one member without flags, which is also
# killed and restarted, T1 election, T2 replication, T3 linearizable reads on followers,
# T4 kill -9 of the leader, T5 rejoin, T6 partition of the leader (in network namespaces made here;
# this needs root and iproute2, and is otherwise reported as skipped), T7 five members, T8 rolling
# kills. With membership changes: T9 grow from 1 to 5, T10 shrink from 5 to 1, T11 replace a dead
# member, T12 a learner, T13 quorum loss, T14 a rolling restart.
#
# This is the acceptance test for releases: it drives the release binary as an operator does, with
# `etcdctl` only. tests/clusters covers the same ground in more detail: it stops members at chosen
# points and inspects their status.
#
# multi-node-test.sh [--only T4] [--keep]     RUSD_BIN and ETCDCTL choose the binaries.
# shellcheck disable=SC2016 # Checks are quoted commands that `eval` expands later.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
only="" keep=0
while [ $# -gt 0 ]; do
    case $1 in
        --only) only=${2:?--only needs a name}; shift 2 ;;
        --keep) keep=1; shift ;;
        *) echo "usage: $0 [--only T4] [--keep]" >&2; exit 2 ;;
    esac
done
bin=${RUSD_BIN:-target/release/rusd}
[ -n "${RUSD_BIN:-}" ] || [ -x "$bin" ] || make build || exit 1
# The real etcdctl if `make` has built it, otherwise rusd's own.
ctl=${ETCDCTL:-tools/bin/etcdctl}
[ -n "${ETCDCTL:-}" ] || [ -x "$ctl" ] || { ctl=target/etcdctl; mkdir -p target; ln -sf "$(realpath "$bin")" "$ctl"; }
bin=$(realpath -s "$bin")
unset "${!ETCD_@}" "${!ETCDCTL_@}"
curl=${GRPCURL:-tools/bin/grpcurl}
[[ -x $curl || ${only:-T7} != T7 ]] || tools/build.sh grpcurl || exit 1
dir=$(mktemp -d)
# shellcheck source=scripts/members.sh
. scripts/members.sh
passed=0 failed=0

port() { echo $((2279 + 100 * $1)); }
# With namespaces (T6) member i has the address 10.199.77.i in $ns$i, and a bridge in
# ${ns}b connects them.
ns=""
url() { if [ -n "$ns" ]; then echo "http://10.199.77.$1:2379"; else echo "http://127.0.0.1:$(port "$1")"; fi; }
peer() { if [ -n "$ns" ]; then echo "http://10.199.77.$1:2380"; else echo "http://127.0.0.1:$(($(port "$1") + 1))"; fi; }
inside() { local i=$1; shift; if [ -n "$ns" ]; then ip netns exec "$ns$i" "$@"; else "$@"; fi; }
eps() { local i s=""; for i in "$@"; do s+=",$(url "$i")"; done; echo "${s#,}"; }
e() { local i=$1; shift; inside "$i" "$ctl" --endpoints="$(url "$i")" "$@" 2>>"$dir/etcdctl.log"; }
check() { # check TEXT COMMAND...
    local text=$1; shift
    if "$@"; then passed=$((passed + 1)); echo "  ok   $text"; else failed=$((failed + 1)); echo "  FAIL $text"; fi
}
run() { # run MEMBER STATE MEMBERS FLAGS...: a process of MEMBER, told that the cluster is or has MEMBERS
    cluster_flags "$dir/rusd" "$1" "$3"
    launch "$1" "$dir/rusd$1.log" ${ns:+ip netns exec "$ns$1"} "$bin" "${flags[@]}" \
        --initial-cluster-state "$2" --initial-cluster-token multi-node "${@:4}"
}
start() { run "$1" new "$(seq "$2")"; } # start MEMBER SIZE
healthy() { e "$1" endpoint health >/dev/null; }
cluster() { # cluster SIZE: a fresh one
    local i; for i in 1 2 3 4 5; do slay "$i"; rm -rf "$dir/rusd$i"; done
    for i in $(seq "$1"); do start "$i" "$1"; done
    for i in $(seq "$1"); do check "rusd$i is ready" eventually 20 healthy "$i"; done
}
field() { e "$1" endpoint status -w fields | sed -nE "s/^\"$2\" : \"?([0-9]+)\"?$/\1/p" | head -1; }
leader() { # prints the member that calls itself leader
    local i; for i in "${!pid[@]}"; do [ "$(field "$i" Leader)" = "$(field "$i" MemberID)" ] && { echo "$i"; return; }; done; return 1
}
other() { local i; for i in "${!pid[@]}"; do [ "$i" != "$1" ] && { echo "$i"; return; }; done; }
agree() { local i l t; l=$(field 1 Leader) t=$(field 1 RaftTerm); [ "${l:-0}" != 0 ] && for i in "${!pid[@]}"; do
    [ "$(field "$i" Leader)" = "$l" ] && [ "$(field "$i" RaftTerm)" = "$t" ] || return 1; done; }
dump() { e "$1" get "" --prefix --consistency="$2"; }
same() { [ -n "$(dump "$1" s)" ] && [ "$(dump "$1" s)" = "$(dump "$2" l)" ]; }
value() { [ "$(e "$1" get "$2" --print-value-only)" = "$3" ]; }
new_leader() { local l; l=$(leader) && [ "$l" != "$1" ]; }
follows() { local l; l=$(leader) && [ "$l" != "$1" ] && [ "$(field "$1" Leader)" = "$(field "$l" Leader)" ]; }
cleanup() { [ -z "${writer:-}" ] || kill "$writer" 2>/dev/null; slay_all; unlink_hosts; if [ $keep = 1 ]; then echo "kept: $dir"; else rm -rf "$dir"; fi; }
trap cleanup EXIT
trap 'exit 130' INT TERM

alone() { "$ctl" "$@" 2>>"$dir/etcdctl.log"; }
start_alone() { launch 1 "$dir/rusd.log" sh -c 'cd "$1" && exec "$2"' sh "$dir" "$bin"; }
prints() { # prints TEXT COMMAND...: the command's standard output is exactly TEXT
    local want=$1 got; shift; got=$("$@"); [ "$got" = "$want" ] || { echo "       wanted: $want"; echo "       got:    $got"; return 1; }
}
txn() { printf 'value("greeting") = "%s"\n\nput greeting servus\n\nget greeting\n\n' "$1" | alone txn; }
answers() { [ "$(curl -s -o "$dir/body" -w '%{http_code}' "http://127.0.0.1:2379$1")" = 200 ] && grep -q "$2" "$dir/body"; }
refused() { ! alone "$@" >/dev/null; }
T0() { local n code revision
    start_alone
    check "a member without flags is healthy" eventually 20 healthy 1
    check "its data is in ./default.etcd" test -d "$dir/default.etcd"
    check "put" prints OK alone put greeting hello
    check "get" prints $'greeting\nhello' alone get greeting
    check "txn whose compare holds" prints $'SUCCESS\n\nOK' txn hello
    check "txn whose compare doesn't" prints $'FAILURE\n\ngreeting\nservus' txn hello
    check "del" prints 1 alone del greeting
    check "del of nothing" prints 0 alone del greeting
    check "get of nothing" prints "" alone get greeting
    for n in $(seq 20); do alone put "k$n" "v$n" >/dev/null || break; done
    check "20 puts" test "$n" = 20
    check "an old revision" prints $'greeting\nhello' alone get greeting --rev 2
    check "a future revision is refused" refused get greeting --rev 1000
    check "an empty key is refused" refused put "" x
    check "a put with an unknown lease is refused" refused put k v --lease 1234
    check "compact" prints "compacted revision 5" alone compaction 5
    check "a compacted revision is refused" refused get greeting --rev 2
    check "member list" eval '[ "$(alone member list | wc -l)" = 1 ]'
    check "status" eval 'alone endpoint status -w json | grep -q "\"version\":\"3.7.4\""'
    check "alarm list is empty" prints "" alone alarm list
    check "/health" answers /health '"health":"true"'
    check "/readyz" answers /readyz ok
    check "/version" answers /version '"etcdserver":"3.7.4"'
    check "/metrics" answers /metrics '^etcd_server_has_leader 1'
    # shellcheck disable=SC2034 # Read by `eval` below.
    revision=$(alone get k1 -w fields | sed -n 's/^"Revision" : //p')

    slay 1
    start_alone
    check "killed and started again, it is healthy" eventually 20 healthy 1
    for n in $(seq 20); do prints "v$n" alone get "k$n" --print-value-only || break; done
    check "all 20 values are there" test "$n" = 20
    check "at the same revision" eval '[ "$(alone get k1 -w fields | sed -n "s/^\"Revision\" : //p")" = "$revision" ]'
    check "what was compacted stays so" refused get greeting --rev 2
    check "a second member on the same ports and directory is refused" eval '! (cd "$dir" && timeout 20 "$bin" >"$dir/second.log" 2>&1)'
    check "and says why" grep -qi "address already in use" "$dir/second.log"
    check "the first goes on" prints OK alone put k1 v1

    kill -TERM "${pid[1]}"; wait "${pid[1]}"; code=$?; unset "pid[1]"
    check "SIGTERM ends it in order" test $code = 0 -o $code = 143
    check "its log has no errors" eval '! grep -E "\"level\":\"(error|fatal|panic)\"" "$dir/rusd.log"'
}
T1() { cluster 3; check "one leader, same leader id and term on all" eventually 10 agree; }
T2() { local l i n ok; cluster 3; l=$(leader)
    for n in $(seq 100); do e "$l" put "k$n" "v$n" >/dev/null || break; done
    check "100 keys written to the leader" test "$n" = 100
    for i in 1 2 3; do [ "$i" = "$l" ] && continue; ok=0
        for n in $(seq 100); do value "$i" "k$n" "v$n" && ok=$((ok + 1)); done
        check "rusd$i returns all 100 values" test $ok = 100; done; }
T3() { local l f n ok=0; cluster 3; l=$(leader); f=$(other "$l")
    for n in $(seq 50); do e "$l" put lin "$n" >/dev/null && value "$f" lin "$n" && ok=$((ok + 1)); done
    check "50 linearizable reads on a follower saw the write before them" test $ok = 50; }
T4() { cluster 3; old=$(leader); e "$old" put before kill >/dev/null; slay "$old"
    check "a new leader within 10 s" eventually 10 new_leader "$old"
    local l; l=$(leader); check "the new leader has the old key" value "$l" before kill
    check "the new leader writes" e "$l" put after kill; }
T5() { T4; start "$old" 3
    check "the killed member is healthy again" eventually 20 healthy "$old"
    check "it is a follower" eventually 10 follows "$old"
    check "it has everything" eventually 10 same "$old" "$(other "$old")"; }
hosts() { # three hosts on a bridge, each in a namespace of its own
    local i; ns="rusd$$-"
    ip netns add "${ns}b" && ip -n "${ns}b" link add br0 type bridge && ip -n "${ns}b" link set br0 up || return 1
    for i in 1 2 3; do
        ip netns add "$ns$i" && ip -n "${ns}b" link add "p$i" type veth peer name eth0 netns "$ns$i" &&
            ip -n "${ns}b" link set "p$i" master br0 up && ip -n "$ns$i" addr add "10.199.77.$i/24" dev eth0 &&
            ip -n "$ns$i" link set eth0 up && ip -n "$ns$i" link set lo up || return 1
    done
}
unlink_hosts() { local i; [ -z "$ns" ] || for i in 1 2 3 b; do ip netns del "$ns$i" 2>/dev/null; done; ns=""; }
elected() { local i; for i in 1 2 3; do [ "$i" != "$1" ] && [ "$(field "$i" Leader)" = "$(field "$i" MemberID)" ] && return; done; return 1; }
leaderless() { [ "$(field "$1" Leader)" = 0 ]; }
T6() { local l o
    if [ "$(id -u)" != 0 ] || ! command -v ip >/dev/null; then echo "  SKIPPED: T6 needs root and ip (iproute2)" | tee -a "${RUSD_SKIPPED:-/dev/null}"; return; fi
    local i; for i in 1 2 3 4 5; do slay "$i"; rm -rf "$dir/rusd$i"; done
    hosts || { check "network namespaces can be made" false; unlink_hosts; return; }
    cluster 3; eventually 10 agree; l=$(leader); o=$(other "$l"); e "$o" put before cut >/dev/null
    ip -n "${ns}b" link set "p$l" down
    check "the majority elects a leader" eventually 10 elected "$l"
    check "and writes" eventually 10 e "$o" put after cut
    check "the cut-off leader no longer calls itself leader" eventually 10 leaderless "$l"
    check "nor answers linearizable reads" eval "! e $l --command-timeout=8s get before >/dev/null"
    check "but serializable ones" test "$(e "$l" get before --consistency=s --print-value-only)" = cut
    ip -n "${ns}b" link set "p$l" up
    check "healed, it follows" eventually 20 follows "$l"
    check "and has what it missed" eventually 10 value "$l" after cut
    for i in 1 2 3; do slay "$i"; done; unlink_hosts; }
T7() { local l i begin; cluster 5; slay 1; slay 2; eventually 10 leader >/dev/null; l=$(leader)
    check "two of five killed: still writing" eventually 10 e "$l" put five two
    # A single request without a deadline. etcdctl would retry until its own deadline.
    slay 3; begin=$SECONDS
    "$curl" -plaintext -import-path proto/etcd -proto etcdserverpb/rpc.proto -d '{"key":"Zml2ZQ==","value":"dGhyZWU="}' \
        "127.0.0.1:$(port 4)" etcdserverpb.KV/Put >"$dir/out" 2>&1; i=$?
    check "three of five killed: the write is refused" test $i != 0
    # The error must not be a bare deadline: the leader has accepted the write, so its outcome is
    # unknown, and after a bare deadline the Go client would retry it.
    check "with etcd's error" grep -qE "Message: etcdserver: (request timed out|no leader)" "$dir/out"
    check "and within the request timeout" test $((SECONDS - begin)) -le 10; }
T8() { local i w n=0 k missing=0; cluster 3; : >"$dir/acked"
    (while [ ! -e "$dir/stop" ]; do n=$((n + 1))
        "$ctl" --endpoints="$(eps 1 2 3)" put "c$n" "$n" >/dev/null 2>&1 && echo "c$n" >>"$dir/acked"; done) & w=$! writer=$!
    for i in 1 2 3; do slay $i; eventually 10 leader >/dev/null; start $i 3
        check "rusd$i killed and restarted under writes" eventually 20 healthy $i; done
    touch "$dir/stop"; wait $w; rm "$dir/stop"
    check "writes were acknowledged" test -s "$dir/acked"
    for i in 1 2 3; do e $i get "" --prefix --keys-only | sort >"$dir/keys$i"; missing=0
        while read -r k; do grep -qx "$k" "$dir/keys$i" || missing=$((missing + 1)); done <"$dir/acked"
        check "rusd$i has every acknowledged key" test $missing = 0; done
    check "rusd1 and rusd2 are equal" eventually 10 same 2 1
    check "rusd1 and rusd3 are equal" eventually 10 same 3 1; }

id_of() { # id_of MEMBER ASKED
    e "$2" member list | awk -F', ' -v url="$(peer "$1")" '$4 == url { print $1 }'; }
size() { test "$(e "$1" member list | grep -c ', started,')" = "$2"; }
# A change that reported failure may still have been applied.
added() { # added MEMBER ASKED FLAGS...: etcdctl's answer is kept in out; one whose answer was lost is removed, to be added again
    local i=$1 at=$2 id; shift 2
    e "$at" member add "rusd$i" --peer-urls="$(peer "$i")" "$@" >"$dir/out" && return
    id=$(id_of "$i" "$at") && [ -n "$id" ] && e "$at" member remove "$id" >/dev/null; return 1; }
removed() { local id; id=$(id_of "$1" "$2") && { [ -z "$id" ] || e "$2" member remove "$id" >/dev/null; }; }
join() { # join MEMBER OTHERS...: an added member's first start
    local i=$1; rm -rf "$dir/rusd$i"; run "$i" existing "$*"; check "rusd$i joins" eventually 30 healthy "$i"; }
leads() { [ "$(leader)" = "$1" ] || e "$(leader)" move-leader "$(id_of "$1" "$1")" >/dev/null; }
ended() { ! kill -0 "${pid[$1]}" 2>/dev/null; }
ended_well() { local code; eventually 15 ended "$1" || return 1; wait "${pid[$1]}"; code=$?; unset "pid[$1]"; return $code; }
stop() { kill -TERM "${pid[$1]}"; ended_well "$1"; }
write() { # write MEMBER...: writes w1, w2, .. with all of them as endpoints, until rest
    rm -f "$dir/stop"; : >"$dir/acked"; : >"$dir/failed"
    (n=0; while [ ! -e "$dir/stop" ]; do n=$((n + 1))
        if "$ctl" --endpoints="$(eps "$@")" put "w$n" "$n" >/dev/null 2>>"$dir/failed"; then echo "w$n" >>"$dir/acked"; fi; done) & writer=$!
    check "writes begin" eventually 20 test -s "$dir/acked"; }
rest() { touch "$dir/stop"; wait "$writer"; writer=""; rm "$dir/stop"; }
has_acked() { e "$1" get "" --prefix --keys-only --consistency=s | sort >"$dir/keys"; [ -z "$(sort "$dir/acked" | comm -23 - "$dir/keys")" ]; }
complete() { local i; for i in "$@"; do check "rusd$i has every acknowledged key" eventually 10 has_acked "$i"; done; }
T9() { local i; cluster 1; write 1 2 3 4 5
    for i in 2 3 4 5; do
        check "rusd$i is added" eventually 20 added "$i" 1
        # shellcheck disable=SC2046
        join "$i" $(seq $((i - 1)))
        check "rusd$i is given its vote, and can lead" eventually 20 leads "$i"; done
    rest; check "all five have started" size 1 5; complete 1 2 3 4 5
    for i in 2 3 4 5; do check "rusd1 and rusd$i are equal" eventually 10 same "$i" 1; done; }
value_put() { e "$1" put "$2" x >/dev/null; }
T10() { local n victim asked; cluster 5; write 1 2 3 4 5
    for n in 4 3 2 1; do
        eventually 10 leader >/dev/null; victim=$(leader); [ $((n % 2)) = 0 ] || victim=$(other "$victim"); asked=$(other "$victim")
        check "rusd$victim is removed, $n stay$([ "$victim" = "$(leader)" ] && echo ' (it leads)')" eventually 20 removed "$victim" "$asked"
        check "it ends by itself" ended_well "$victim"
        check "the others write" eventually 10 value_put "$asked" "left$n"; done
    rest; check "one member is left" size "$asked" 1; complete "$asked"; }
T11() { local dead; cluster 3; write 1 2 3; eventually 10 leader >/dev/null; dead=$(leader); asked=$(other "$dead"); slay "$dead"
    check "the dead one is removed" eventually 20 removed "$dead" "$asked"
    check "and added again" eventually 20 added "$dead" "$asked"
    check "etcdctl says how to start it" grep -q 'ETCD_INITIAL_CLUSTER_STATE="existing"' "$dir/out"
    # shellcheck disable=SC2046 # One argument for each remaining member.
    join "$dead" $(echo 1 2 3 | tr -d "$dead")
    check "it is given its vote, and can lead" eventually 20 leads "$dead"
    rest; check "three have started" size "$dead" 3; complete 1 2 3
    check "rusd$dead and rusd$asked are equal" eventually 10 same "$dead" "$asked"; }
votes() { e "$2" member list | grep -q ", $(peer "$1"), .*, false$"; }
promoted() { e "$2" member promote "$(id_of "$1" "$2")" >"$dir/out" 2>&1 || votes "$1" "$2"; }
T12() { local early; cluster 3; e 1 put before learner >/dev/null
    check "a learner is added" eventually 20 added 4 1 --learner
    early=$("$ctl" --endpoints="$(url 1)" member promote "$(id_of 4 1)" 2>&1)
    check "promoted before it has started: refused" grep -q 'can only promote a learner member which is in sync with leader' <<<"$early"
    rm -rf "$dir/rusd4"; run 4 existing "1 2 3 4"
    check "it learns" eventually 20 test_read 4 before learner s
    early=$("$ctl" --endpoints="$(url 4)" get before 2>&1)
    check "a linearizable read of a learner is refused" grep -q 'rpc not supported for learner' <<<"$early"
    check "it can't be handed leadership" eval '! e "$(leader)" move-leader "$(id_of 4 1)" >/dev/null'
    check "promoted once it is in sync" eventually 20 promoted 4 1
    check "it serves linearizable reads" eventually 10 value 4 before learner
    check "and can lead" eventually 20 leads 4; }
test_read() { [ "$(e "$1" get "$2" --print-value-only --consistency="$4")" = "$3" ]; }
more() { [ "$(wc -l <"$dir/acked")" -gt "$1" ]; }
T13() { local i lead kept lost; cluster 3; write 1 2 3; eventually 10 leader >/dev/null; lead=$(leader); kept=$(other "$lead"); lost=$((6 - lead - kept))
    # Everything acknowledged after the first loss is on both remaining members, but the survivor
    # may not know that the last of it is committed.
    slay "$lost"; i=$(wc -l <"$dir/acked"); check "two of three write" eventually 10 more "$i"; slay "$lead"; rest
    check "without a majority nothing is written" eval "! e $kept --command-timeout=2s put lost majority >/dev/null"
    stop "$kept"; run "$kept" new "1 2 3" --force-new-cluster
    check "forced, the survivor is healthy alone" eventually 20 healthy "$kept"
    check "it is the only member" test "$(e "$kept" member list | wc -l)" = 1
    complete "$kept"; check "it writes" eval "e $kept put forced x >/dev/null"
    stop "$kept"; run "$kept" new "1 2 3"; check "without the flag, too" eventually 20 healthy "$kept"
    check "rusd$lost is added" eventually 20 added "$lost" "$kept"; join "$lost" "$kept"; check "and can lead" eventually 20 leads "$lost"
    check "rusd$lead is added" eventually 20 added "$lead" "$kept"; join "$lead" "$lost" "$kept"; check "and can lead" eventually 20 leads "$lead"
    complete 1 2 3; for i in "$lost" "$lead"; do check "rusd$i and rusd$kept are equal" eventually 10 same "$i" "$kept"; done; }
T14() { local i; cluster 3; write 1 2 3
    for i in 1 2 3; do check "rusd$i ends in order" stop "$i"; start "$i" 3; check "and is back" eventually 20 healthy "$i"
        check "and follows" eventually 10 agree; done
    rest; check "no write has failed" test ! -s "$dir/failed"; complete 1 2 3; }

for t in T0 T1 T2 T3 T4 T5 T6 T7 T8 T9 T10 T11 T12 T13 T14; do
    [ -z "$only" ] || [ "$only" = $t ] || continue
    echo "$t"; $t
done
echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ]
