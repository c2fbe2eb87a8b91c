#!/usr/bin/env bash
# Prints the latency breakdown of a single put inside a member: the median of each step over a
# thousand puts, as a table (tools/bench/README.md). Kernel tracepoints mark the end of each step,
# so the binary needs no instrumentation. Needs root and perf (Debian's linux-perf).
#
# put-timeline.sh     RUSD_BIN chooses the binary.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
bin=${RUSD_BIN:-target/release/rusd}
command -v perf >/dev/null || { echo "$0: perf is missing (Debian's package linux-perf)" >&2; exit 1; }
tools/build.sh benchmark
# The data dir is on the checkout's disk, because /tmp may be a tmpfs.
mkdir -p target
dir=$(mktemp -d -p target) clients=http://127.0.0.1:32479
# shellcheck source=scripts/members.sh
. scripts/members.sh
url() { echo $clients; }
peer() { echo http://127.0.0.1:32480; }
cluster_flags "$dir/data" 1 1
"$bin" "${flags[@]}" >"$dir/log" 2>&1 &
member=$!
trap 'kill $member; wait $member || true; rm -rf "$dir"' EXIT
"$bin" ctl --endpoints $clients --dial-timeout=20s --command-timeout=20s put ready yes >/dev/null
events=sched:sched_waking,syscalls:sys_exit_recvfrom,syscalls:sys_enter_pwrite64,syscalls:sys_enter_fdatasync
events+=,syscalls:sys_exit_fdatasync,syscalls:sys_exit_sendto
perf record -q -o "$dir/trace" -e $events -p $member -- \
    tools/bin/benchmark --endpoints $clients put --clients=1 --conns=1 --rate=500 --total=1000 --val-size=256 >"$dir/load" 2>&1 ||
    { cat "$dir/load" >&2; exit 1; }

# Each row: the thread and the event that end a step, and the step's description.
# shellcheck disable=SC2016 # Literal patterns.
steps='front;sched_waking: comm=consensus;HTTP/2 and gRPC are decoded, the put is checked and proposed
consensus;sched_waking: comm=rusd-writer;`consensus` wakes up, and appends the entry
rusd-writer;sys_enter_pwrite64;the writer wakes up, looks at the free space, and makes a record
rusd-writer;sys_enter_fdatasync;the disk takes the record of the journal
rusd-writer;sys_exit_fdatasync;the disk makes it durable
consensus;sched_waking: comm=front;`consensus` wakes up, commits and applies
front;sys_exit_sendto;`front` wakes, encodes and sends the response'
echo '| until the next step | microseconds |'
echo '|---|---:|'
perf script -i "$dir/trace" -F comm,time,event,trace 2>/dev/null | STEPS=$steps awk '
    BEGIN { count = split(ENVIRON["STEPS"], rows, "\n") }
    # A request has at least 256 bytes, unlike the pings and window updates around it.
    /sys_exit_recvfrom: 0x[0-9a-f][0-9a-f][0-9a-f]$/ { step = 1; last = $2 + 0; next }
    step && split(rows[step], row, ";") && $1 == row[1] && index($0, row[2]) {
        printf "%d %.0f %s\n", step, ($2 - last) * 1e6, row[3]
        last = $2 + 0; step = step < count ? step + 1 : 0
    }' | sort -k1,1n -k2,2n | awk '
    { times[$1, ++seen[$1]] = $2; names[$1] = substr($0, length($1 " " $2 " ") + 1) }
    END {
        for (step = 1; step in seen; step++) printf "| %s | %d |\n", names[step], times[step, int((seen[step] + 1) / 2)]
        exit step == 1
    }'
