#!/usr/bin/env bash
# Tests docs/alerts.yml with promtool on metrics scraped from real members: three under load (no
# alert), with one and two of them killed, and one whose database or disk is nearly full. The alerts
# of continuous backup, a copier and a second site are also tested on made-up series.
# Prints "N passed, N failed" last.
#
# alerts-test.sh [--server rusd|etcd] [--keep]
#
# RUSD_BIN chooses the binary, and PROMTOOL an installed promtool. The first group of rules must
# hold for the real etcd, too.
#
# Alerts take many minutes to fire, so each scrape stands for a minute: counter rates between two
# scrapes are extrapolated to that minute.
# shellcheck disable=SC2016 # Checks are quoted commands that `eval` expands later.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
server=rusd keep=0
while [ $# -gt 0 ]; do
    case $1 in
        --server) server=${2:?--server needs rusd or etcd}; shift 2 ;;
        --keep) keep=1; shift ;;
        *) echo "usage: $0 [--server rusd|etcd] [--keep]" >&2; exit 2 ;;
    esac
done
tools/build.sh etcdctl benchmark || exit 1
[ -n "${PROMTOOL:-}" ] || tools/build.sh promtool || exit 1
case $server in
    rusd) bin=${RUSD_BIN:-target/release/rusd}; [ -n "${RUSD_BIN:-}" ] || [ -x "$bin" ] || make build || exit 1 ;;
    etcd) tools/build.sh etcd || exit 1; bin=tools/bin/etcd ;;
    *) echo "$0: no such server: $server" >&2; exit 2 ;;
esac
minutes=30
rules=$PWD/docs/alerts.yml promtool=${PROMTOOL:-$PWD/tools/bin/promtool} dir=$(mktemp -d)
passed=0 failed=0 load="" mounted=""
# shellcheck source=scripts/members.sh
. scripts/members.sh
unset "${!ETCD_@}" "${!ETCDCTL_@}"

check() { # check TEXT COMMAND...
    local text=$1; shift
    if "$@" >"$dir/check.log" 2>&1; then passed=$((passed + 1)); echo "  ok   $text"; else
        failed=$((failed + 1)); echo "  FAIL $text"; head -n 40 "$dir/check.log"; fi
}
cleanup() {
    slay_all
    [ -z "$load" ] || kill "$load" 2>/dev/null
    [ -z "$mounted" ] || umount "$mounted"
    if [ $keep = 1 ]; then echo "kept: $dir"; else rm -rf "$dir"; fi
}
trap cleanup EXIT
trap 'exit 130' INT TERM

url() { echo "http://127.0.0.1:$((2800 + 10 * $1))"; }
peer() { echo "http://127.0.0.1:$((2801 + 10 * $1))"; }
e() { tools/bin/etcdctl --endpoints="$(url "$1")" "${@:2}" 2>>"$dir/etcdctl.log"; }
start() { # start MEMBER FIRST LAST FLAGS...: the cluster has the members FIRST to LAST
    cluster_flags "$dir/m" "$1" "$(seq "$2" "$3")"
    launch "$1" "$dir/m$1.log" "$bin" "${flags[@]}" --metrics=extensive "${@:4}"
}
healthy() { e "$1" endpoint health >/dev/null; }
metric() { curl -fsS "$(url "$1")/metrics" | awk -v name="$2" '$1 == name { printf "%.0f\n", $2 }'; }

scrape() { # scrape DIRECTORY MEMBERS...: for so many minutes, in seconds
    local minute member begin=$EPOCHREALTIME
    mkdir "$dir/$1"
    for minute in $(seq "$minutes"); do
        for member in "${@:2}"; do
            curl -fsS --max-time 5 "$(url "$member")/metrics" >"$dir/$1/$minute.$member" 2>/dev/null || : >"$dir/$1/$minute.$member"
        done
        sleep 0.2
    done
    awk -v from="$begin" -v to="$EPOCHREALTIME" -v minutes="$minutes" 'BEGIN { print 60 * minutes / (to - from) }' >"$dir/$1.factor"
}

# Converts scrapes into promtool series, only those that the rules use. A member that does not
# respond is down, and its series end.
series() { # series DIRECTORY
    awk -v minutes="$minutes" -v factor="$(cat "$dir/$1.factor")" '
        FILENAME ~ /alerts\.yml$/ {
            while (match($0, /(etcd|grpc|rusd)_[a-z_]+/)) {
                name = substr($0, RSTART, RLENGTH); sub(/_bucket$/, "", name); wanted[name]; $0 = substr($0, RSTART + RLENGTH)
            }
            next
        }
        FNR == 1 { count = split(FILENAME, path, "/"); split(path[count], at, "."); minute = at[1]; up[at[2], minute] = 1 }
        /^# TYPE / { family = $3; kind = $4 }
        /^#/ || !(family in wanted) { next }
        {
            name = substr($0, 1, length($0) - length($NF) - 1)
            labels = "job=\"etcd\",instance=\"m" at[2] "\""
            if (!sub(/\{/, "{" labels ",", name)) name = name "{" labels "}"
            value[name, minute] = $NF
            # Leader changes are occasional events, so they are not extrapolated.
            grows[name] = kind != "gauge" && family != "etcd_server_leader_changes_seen_total"
        }
        END {
            # A member that was down throughout has only empty files.
            for (file = 2; file < ARGC; file++) { count = split(ARGV[file], path, "/"); split(path[count], at, "."); members[at[2]] }
            for (member in members) {
                printf "      - {series: \"up{job=\\\"etcd\\\",instance=\\\"m%s\\\"}\", values: \"", member
                for (minute = 1; minute <= minutes; minute++) printf "%d ", ((member, minute) in up)
                print "\"}"
            }
            for (name in grows) {
                text = ""; there = 0; sum = 0
                for (minute = 1; minute <= minutes; minute++) {
                    if (!((name, minute) in value)) { text = text (there ? "stale " : "_ "); there = 0; continue }
                    now = value[name, minute]
                    sum = !there || now < before ? now : sum + (now - before) * (grows[name] ? factor : 1)
                    if (!grows[name]) sum = now
                    text = text sprintf("%.15g ", sum); before = now; there = 1
                }
                gsub(/"/, "\\\"", name)
                printf "      - {series: \"%s\", values: \"%s\"}\n", name, text
            }
        }' "$rules" "$dir/$1"/*
}
busy() { awk -v cores="$(nproc)" '{ exit !($1 > 4 * cores) }' /proc/loadavg; }
fires() { # fires DIRECTORY ALERTS...: after all those minutes exactly these alerts are on
    series "$1" | fires_on "$dir/$1.yml" $((minutes - 1)) "${@:2}"
}
fires_on() { # fires_on FILE MINUTE ALERTS...: the same for the series on stdin
    local test=$1 alert
    {
        printf 'rule_files: [%s]\nevaluation_interval: 1m\ntests:\n  - interval: 1m\n    input_series:\n' "$rules"
        cat
        printf '    promql_expr_test:\n      - expr: group by (alertname) (ALERTS{alertstate="firing"})\n        eval_time: %dm\n' "$2"
        [ $# -gt 2 ] && echo "        exp_samples:"
        for alert in "${@:3}"; do printf "          - {labels: '{alertname=\"%s\"}', value: 1}\n" "$alert"; done
    } >"$test"
    "$promtool" test rules "$test"
}
backup_fires() { # backup_fires 'METRIC=VALUES ...' ALERTS...: after two hours with these rusd_backup_* series
    local each
    for each in $1; do
        printf "      - {series: 'rusd_backup_%s{job=\"etcd\",instance=\"m1\"}', values: '%s'}\n" "${each%=*}" "$(tr , ' ' <<<"${each#*=}")"
    done | fires_on "$dir/made-up.yml" 120 "${@:2}"
}
copier_fires() { # copier_fires UP LAG ALERTS...: after half an hour with these values
    printf "      - {series: '%s{job=\"rusd-copy\",instance=\"c1\"}', values: '%s'}\n" up "$1" rusd_copy_lag_seconds "$2" |
        fires_on "$dir/made-up.yml" 30 "${@:3}"
}
site_fires() { # site_fires 'STATE...' 'SERIES=VALUES ...' ALERTS...: after 19 minutes, when etcdMembersDown is not due yet
    local number=0 state each
    one() { printf "      - {series: '%s', values: '%s'}\n" "${1/\{/\{job=\"etcd\",}" "$2"; }
    {
        for state in $1; do # leader, voter or standby, with the suffix -lost or -alone
            local of="{instance=\"m$((++number))\"}" end=x30 is_standby=0 is_leader=0 has_leader=1
            [[ $state != standby* ]] || is_standby=1
            [[ $state != leader ]] || is_leader=1
            [[ $state != *-alone ]] || has_leader=0
            if [[ $state == *-lost ]]; then end="x4 stale"; one "up$of" "1x4 0x30"; else one "up$of" 1x30; fi
            one "etcd_server_is_learner$of" "$is_standby$end"
            one "etcd_server_is_leader$of" "$is_leader$end"
            one "etcd_server_has_leader$of" "$has_leader$end"
            one "etcd_server_id${of%?},server_id=\"$number\"}" "1$end"
            [ $is_standby = 0 ] || one "rusd_standby_lag_seconds$of" "0$end"
        done
        for each in $2; do one "${each%=*}" "${each##*=}"; done
    } | fires_on "$dir/made-up.yml" 19 "${@:3}"
}
failing() { echo "grpc_server_handled_total{instance=\"m$1\",grpc_code=\"$2\"}=0+60x30"; } # failing MEMBER CODE
slow() { # slow FROM TO
    local bucket="etcd_network_peer_round_trip_time_seconds_bucket{instance=\"m$1\",To=\"$2\",le="
    echo "$bucket\"0.2\"}=0x30 $bucket\"0.4\"}=0+60x30 $bucket\"+Inf\"}=0+60x30"
}
# etcd's metric names predate these naming rules.
ours_are_well_named() { ! curl -fsS "$(url 1)/metrics" | "$promtool" check metrics 2>&1 | grep -E '^rusd_|^error|^panic'; }

check "the rules can be read" "$promtool" check rules "$rules"

echo "=== three members"
for i in 1 2 3; do start "$i" 1 3; done
for i in 1 2 3; do check "m$i is healthy" eventually 30 healthy "$i"; done
check "the page of metrics is well formed" ours_are_well_named
tools/bin/benchmark put --endpoints="$(url 1),$(url 2),$(url 3)" --conns=3 --clients=6 --rate=100 --total=1000000 --val-size=256 >"$dir/load.log" 2>&1 &
load=$!
scrape load 1 2 3
if busy; then
    echo "  skipped: alerts under load, because this machine is overloaded" | tee -a "${RUSD_SKIPPED:-/dev/null}"
else
    check "under load there is no alert" fires load
fi
kill "$load"; wait "$load" 2>/dev/null; load=""

slay 3
scrape killed 1 2 3
check "one is killed: told after 20 minutes" fires killed etcdMembersDown
rm "$dir"/killed/*.3
check "who scrapes only the others is told by them" fires killed etcdMembersDown
slay 2
# It may be the leader, and takes a while to notice that it has lost quorum.
check "one alone has no leader" eventually 30 eval '[ "$(metric 1 etcd_server_has_leader)" = 0 ]'
scrape alone 1 2 3
check "two are killed: the cluster is lost" fires alone etcdInsufficientMembers etcdMembersDown etcdNoLeader
slay 1

echo "=== a database that is nearly full"
quota=$((32 << 20))
nearly_full() { [ $((100 * $(metric 4 etcd_mvcc_db_total_size_in_bytes))) -gt $((96 * quota)) ]; }
head -c 500000 /dev/zero | tr '\0' v >"$dir/value"
fill() { local n; for n in $(seq 100); do if nearly_full; then return; fi; e 4 put "k$n" <"$dir/value" >/dev/null || return; done; }
start 4 4 4 --quota-backend-bytes=$quota
check "it is healthy" eventually 30 healthy 4
check "it is filled" fill
scrape quota 4
check "it is told" fires quota etcdDatabaseQuotaLowSpace
slay 4

if [ "$server" = rusd ]; then
    echo "=== two histories"
    for i in 8 9; do start "$i" 8 9; done
    for i in 8 9; do check "m$i is healthy" eventually 30 healthy "$i"; done
    slay 8; slay 9
    mv "$dir/m8" "$dir/m8.first" && mv "$dir/m9" "$dir/m9.first"
    for i in 8 9; do start "$i" 8 9; done
    check "they bootstrap again" eventually 30 healthy 8
    slay 9
    start 9 8 9 --data-dir="$dir/m9.first"
    check "an old one returns" eventually 30 eval '[ "$(metric 8 rusd_history_conflicts)" = 1 ]'
    scrape conflict 8
    check "that is told" fires conflict etcdMembersDown etcdNoLeader rusdHistoryConflict
    slay 8; slay 9

    echo "=== damaged data"
    start 8 8 8 --data-dir="$dir/m8.damaged"
    check "it is written" eventually 30 eval 'e 8 put k <"$dir/value"'
    check "it finds the damage" eventually 30 eval 'truncate -s 0 "$dir"/m8.damaged/member/state-*/*; ! e 8 endpoint hashkv'
    scrape damaged 8
    check "that is told" fires damaged rusdDamaged
    slay 8

    echo "=== continuous backup"
    backup=(--rusd-backup-to="file://$dir/bucket/backups" --rusd-backup-plaintext --rusd-backup-hold-bytes=100000)
    start 6 6 6 "${backup[@]}"
    check "it is verified" eventually 60 eval '[ -n "$(metric 6 rusd_backup_verification_age_seconds)" ]'
    scrape uploading 6
    check "there is no alert" fires uploading
    mv "$dir/bucket" "$dir/bucket.away" && touch "$dir/bucket"
    check "without its store it is written and compacted" eval 'e 6 put k <"$dir/value" && e 6 del k && e 6 compact 3'
    check "which exceeds the hold" eventually 60 eval '[ "$(metric 6 rusd_backup_hold_exceeded)$(metric 6 rusd_backup_upload_failing)" = 11 ]'
    check "and leaves a gap" eventually 60 eval '[ "$(metric 6 rusd_backup_gaps_total)" = 1 ]'
    scrape unreachable 6
    check "all that is told" fires unreachable rusdBackupGap rusdBackupHoldExceeded rusdBackupUploadFails
    slay 6
    start 7 7 7 "${backup[@]}"
    check "another never reaches its store" eventually 60 eval '[ "$(metric 7 rusd_backup_upload_failing)" = 1 ]'
    scrape never 7
    check "that is told" fires never rusdBackupUploadFails rusdBackupUploadTooOld
    slay 7

    # These take hours or days.
    current="upload_age_seconds=60x120" verified="verification_age_seconds=80000+60x120"
    check "an idle cluster, verified a day ago, has no alert" backup_fires "$current $verified upload_failing=0x120 gaps_total=0x120"
    check "nor has a short outage" backup_fires "$current $verified upload_failing=0x117,1x2"
    check "uploads have stopped" backup_fires "upload_age_seconds=0+60x120 $verified" rusdBackupUploadTooOld
    check "a verification has failed" backup_fires "$current $verified verification_failing=1x120" rusdBackupVerificationFails
    check "it is overdue" backup_fires "$current verification_age_seconds=170000+60x120" rusdBackupVerificationTooOld
    check "there never was one" backup_fires "$current" rusdBackupNeverVerified
    check "a break is not repaired" backup_fires "broken=1x120" rusdBackupBroken
    check "a break is being repaired" backup_fires "broken=0x117,1x2"
    check "no member can verify" backup_fires "verification_blocked=1x120" rusdBackupVerificationBlocked
    check "deletes are refused" backup_fires "retention_failing=1x120" rusdBackupRetentionFails
    check "a gap" backup_fires "gaps_total=0x100,1x19" rusdBackupGap
    check "a gap before the first scrape" backup_fires "gaps_total=_x100,1x20" rusdBackupGap
    check "an old gap is no longer told" backup_fires "gaps_total=0x10,1x109"

    echo "=== a mirror"
    start 8 8 8 --data-dir="$dir/m8.source"
    start 9 9 9 --data-dir="$dir/m9.mirror"
    launch 10 "$dir/copier.log" "$bin" copy --from="$(url 8)" --to="$(url 9)" --follow --listen-metrics="$(url 10 | cut -d/ -f3)"
    check "it follows" eventually 30 eval '[ "$(metric 10 rusd_copy_source_revision)" = 1 ]'
    check "its page of metrics is well formed" eval 'curl -fsS "$(url 10)/metrics" | "$promtool" check metrics'
    slay 8
    check "without its source the lag grows" eventually 30 eval '[ "$(metric 10 rusd_copy_lag_seconds)" -ge 3 ]'
    slay 10; slay 9
    check "a current mirror has no alert" copier_fires 1x30 0.2x30
    check "nor has a short outage" copier_fires "1x27 0x2" "0.2x27 stale"
    check "it falls behind" copier_fires 1x30 "0.2x20 60+60x9" rusdCopyLags
    check "its copier has exited" copier_fires "1x20 0x9" "0.2x20 stale" rusdCopyDown

    echo "=== a second site"
    first="leader voter voter" second="standby standby standby" gone="voter-lost voter-lost voter-lost"
    check "the loss of the standbys stops no write" site_fires "$first ${second//standby/standby-lost}" ""
    check "nor does a broken link to them" site_fires "$first ${second//standby/standby-alone}" ""
    check "they do not hide the loss of two voters" site_fires "voter-alone voter-lost voter-lost ${second//standby/standby-alone}" "" \
        etcdInsufficientMembers etcdNoLeader
    check "or of all" site_fires "$gone ${second//standby/standby-alone}" "" etcdInsufficientMembers
    check "a promotion ends that alert" site_fires "$gone $first" ""
    check "a standby's refusals are no failures" site_fires "$first $second" "$(failing 4 FailedPrecondition)"
    check "its other errors are" site_fires "$first $second" "$(failing 4 Internal)" etcdHighNumberOfFailedGRPCRequests
    check "and so are a voter's refusals" site_fires "$first $second" "$(failing 1 FailedPrecondition)" etcdHighNumberOfFailedGRPCRequests
    check "a standby may be far away" site_fires "$first $second" "$(slow 1 4) $(slow 4 1)"
    check "a voter may not" site_fires "$first $second" "$(slow 1 2)" etcdMemberCommunicationSlow
    check "a standby falls behind" fires_on "$dir/made-up.yml" 30 rusdStandbyLags \
        <<<"      - {series: 'rusd_standby_lag_seconds{job=\"etcd\",instance=\"m1\"}', values: '0.2x20 60+60x9'}"
fi

# etcd exits when its disk is full.
if [ "$server" = rusd ]; then
    echo "=== a disk that is full"
    mkdir "$dir/m5"
    if mount -t tmpfs -o size=200m alerts-test "$dir/m5" 2>"$dir/mount.log"; then
        mounted=$dir/m5
        start 5 5 5
        check "it is healthy" eventually 30 healthy 5
        fallocate -l $((160 << 20)) "$dir/m5/ballast"
        tools/bin/benchmark put --endpoints="$(url 5)" --clients=2 --rate=100 --total=1000000 --val-size=256 >>"$dir/load.log" 2>&1 &
        load=$!
        check "it raises the alarm" eventually 30 eval 'e 5 alarm list | grep -q NOSPACE'
        scrape disk 5
        check "all is told" fires disk etcdHighNumberOfFailedGRPCRequests rusdAlarm rusdDiskNearlyFull
    else
        echo "  skipped: only root can mount a small disk: $(cat "$dir/mount.log")" | tee -a "${RUSD_SKIPPED:-/dev/null}"
    fi
fi

echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ]
