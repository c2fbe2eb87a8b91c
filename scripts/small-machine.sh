#!/usr/bin/env bash
# Soak test: runs a member in 1 GB under the load of a small Kubernetes such as k3s: 500 updates per
# second on 5,000 small objects, a watcher with previous values, a LIST every minute, and a
# compaction every five. Prints memory and disk usage once a minute, and fails if either is still
# growing. Needs root.
#
# small-machine.sh [MINUTES]     60 by default, and 30 at least. RUSD_BIN chooses the binary.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
bin=${RUSD_BIN:-target/release/rusd} minutes=${1:-60} rate=500
fail() { echo "$0: $*" >&2; exit 1; }
# The store reaches its steady size after two compactions; the rest is compared in two halves.
[ "$minutes" -ge 30 ] || fail "less than 30 minutes don't show whether anything grows"
tools/build.sh benchmark
if [ -d /sys/fs/cgroup/memory ]; then
    group=/sys/fs/cgroup/memory/rusd-$$ limit=memory.limit_in_bytes
else
    group=/sys/fs/cgroup/rusd-$$ limit=memory.max
fi
mkdir "$group" || fail "only root can limit the memory"
# The data dir is on the checkout's disk, because /tmp may be a tmpfs.
mkdir -p target
dir=$(mktemp -d -p target) clients=http://127.0.0.1:32579
# shellcheck source=scripts/members.sh
. scripts/members.sh
url() { echo $clients; }
peer() { echo http://127.0.0.1:32580; }
cluster_flags "$dir/data" 1 1
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rmdir "$group"; rm -rf "$dir"' EXIT
echo 1000000000 >"$group/$limit"
(
    echo $BASHPID >"$group/cgroup.procs"
    exec "$bin" "${flags[@]}" >"$dir/log" 2>&1
) &
member=$!
"$bin" ctl --endpoints $clients --dial-timeout=20s --command-timeout=20s put ready yes >/dev/null ||
    fail "the member doesn't start: $(tail -n 3 "$dir/log")"
"$bin" ctl --endpoints $clients watch --prefix --prev-kv "" >/dev/null &
watcher=$!
# As in Kubernetes, each compaction keeps the history since the previous one.
tools/bin/benchmark --endpoints $clients put --clients=16 --conns=2 --rate=$rate --total=$((rate * 60 * minutes)) \
    --key-size=50 --val-size=512 --key-space-size=5000 --compact-interval=5m --compact-index-delta=$((rate * 300)) \
    >"$dir/load" 2>&1 &
load=$!

echo "minute, resident MiB, MiB on disk"
for minute in $(seq "$minutes"); do
    sleep 60
    kill -0 $member || fail "the member has ended: $(tail -n 3 "$dir/log")"
    kill -0 $watcher || fail "the watcher has ended"
    kill -0 $load 2>/dev/null || [ "$minute" = "$minutes" ] || fail "the load has ended early: $(tail -c 600 "$dir/load")"
    "$bin" ctl --endpoints $clients --command-timeout=60s get --prefix "" >/dev/null
    echo "$minute $(awk '/VmRSS/ { print int($2 / 1024) }' /proc/$member/status) $(du -sm "$dir/data1" | cut -f1)" | tee -a "$dir/samples"
done
wait $load || fail "the load has ended badly: $(tail -c 600 "$dir/load")"
! grep -A5 "Error distribution" "$dir/load" || fail "some updates were refused"
grep -E "Requests/sec|  (50|99)% in" "$dir/load"
awk '/VmHWM/ { print "at most " int($2 / 1024) " MiB were resident" }' /proc/$member/status
# Both rise and fall with compactions, so the peaks are compared. Up to 10% more is noise.
awk -v middle=$(((minutes + 10) / 2)) '
    $1 > 10 { for (column = 2; column <= 3; column++) if ($column > peak[$1 > middle, column]) peak[$1 > middle, column] = $column }
    END { exit peak[1, 2] > 1.1 * peak[0, 2] || peak[1, 3] > 1.1 * peak[0, 3] }' "$dir/samples" || fail "the member grows"
echo "the member doesn't grow"
