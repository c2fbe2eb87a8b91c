# shellcheck shell=bash
# What etcd-tests.sh and kubernetes-tests.sh share: the options, the server under test, a process
# and a network for each test, and the verdict.
#
# A script sets `suites` and `out` to its defaults and calls `read_options`, then `prepare`. It
# pipes its tests into `run_all`, and ends with `verdict`. A group is the set of tests in one binary.
#
# The script also defines two functions. `one GROUP TEST` calls `run_test`. `inconclusive LOG` tells
# whether a test has failed only because the machine was slow. Such a test gets two more attempts.

usage() { sed -n "s/^# \(${0##*/} \[.*\)/usage: \1/p" "scripts/${0##*/}" >&2; exit 2; }

# shellcheck disable=SC2034 # The scripts read these variables.
read_options() {
    server=rusd jobs="" pattern=. short="" build_only=""
    while [ $# -gt 0 ]; do
        case $1 in
            --server) server=${2:?--server needs rusd or etcd}; shift 2 ;;
            --suite) suites=${2:?--suite needs a name}; shift 2 ;;
            --jobs) jobs=${2:?--jobs needs a number}; shift 2 ;;
            --out) out=${2:?--out needs a directory}; shift 2 ;;
            --short) short=1; shift ;;
            --build) build_only=1; shift ;;
            -*) usage ;;
            *) pattern=$1; shift ;;
        esac
    done
}

# prepare TOOL...: builds the tools, and makes the directory $root with the server as bin/etcd.
# shellcheck disable=SC2034 # The scripts read `jobs`.
prepare() {
    local bin
    case $server in
        rusd) bin=${RUSD_BIN:-target/release/rusd} ;;
        etcd) bin=tools/bin/etcd; set -- "$@" etcd ;;
        *) echo "$0: no such server: $server" >&2; exit 2 ;;
    esac
    tools/build.sh "$@" || exit 1
    [ -z "$build_only" ] || exit 0
    [[ $server = etcd || -n ${RUSD_BIN:-} ]] || make build || exit 1
    mkdir -p "$out"
    out=$(realpath "$out")
    root=$(mktemp -d)
    trap 'rm -rf "$root"' EXIT
    trap 'exit 130' INT TERM
    mkdir "$root/bin"
    cp "$(realpath "$bin")" "$root/bin/etcd" || exit 1
    touch "$root/asked" "$root/results"

    if unshare --net --pid --fork --kill-child --mount-proc true 2>/dev/null && command -v ip >/dev/null; then
        isolated=1
    else
        isolated="" jobs=1
    fi
    export root out isolated
    export -f one inconclusive run_test
}

# module_dir OUR_MODULE MODULE[@VERSION]: downloads a module, and prints where its sources are.
module_dir() {
    go -C "$1" mod download -json "$2" | sed -n 's/^\t"Dir": "\(.*\)",$/\1/p' | grep . ||
        { echo "$0: the sources of $2 weren't downloaded" >&2; return 1; }
}

# run_test GROUP TEST DIRECTORY SECONDS BINARY [FLAG...]: runs one test, and prints its line.
run_test() {
    local group=$1 test=$2 directory=$3 seconds=$4 log="$out/$1/${2//\//_}.log" tmp attempt watcher status line
    shift 4
    tmp=$(mktemp -d -p "$root")
    mkdir -p "${log%/*}"
    local run=("$@" -test.v -test.run "^${test//\//\$/^}\$" -test.timeout "${seconds}s")
    # Leftover processes exit with the first process of the test's namespace. Some tests need an
    # address besides 127.0.0.1.
    local network='ip link set lo up; ip address add 10.7.7.7/32 dev lo; ip route add default dev lo src 10.7.7.7'
    [ -z "$isolated" ] || run=(unshare --net --pid --fork --kill-child --mount-proc sh -c "$network"'; "$@"' sh "${run[@]}")
    for attempt in 1 2 3; do
        # After a failure, Kubernetes' tests can spin for ten minutes, waiting for leaked goroutines.
        : >"$log"
        while sleep 5 && [ -d "$tmp" ]; do
            if grep -aqx FAIL "$log"; then kill "$(<"$tmp/pid")"; break; fi
        done >/dev/null 2>&1 &
        watcher=$!
        (
            echo "$BASHPID" >"$tmp/pid"
            cd "$directory" && TMPDIR=$tmp exec timeout ${isolated:+--foreground} -k 10 $((seconds + 30)) "${run[@]}"
        ) >"$log" 2>&1 </dev/null
        status=$?
        kill "$watcher" 2>/dev/null
        if [[ $status = 0 || $attempt = 3 ]] || ! inconclusive "$log"; then break; fi
        echo "$group $test: the machine was too slow, trying again" >&2
    done
    line=$(grep -aoE -m1 -e "--- [A-Z]+: $test .*" "$log") || line="--- FAIL: $test (it has ended early)"
    # Some tests of etcd stop a server without waiting for it. If such a test is the only one, the
    # search for leaked goroutines comes too early.
    ! grep -aq '^Unexpected goroutines running after all test' "$log" || status=0
    # A test binary makes further checks after its last test.
    [[ $status = 0 || $line = "--- FAIL"* ]] || line="--- FAIL: $test (its process exited with $status)"
    # A test whose subtests were all skipped is reported as passed.
    if grep -aqE '^ +--- SKIP' "$log" && ! grep -aqE '^ +--- (PASS|FAIL)' "$log"; then line=${line/PASS:/SKIP:}; fi
    echo "$group ${line#--- }"
    rm -rf "$tmp"
}

# run_all JOBS: runs the tests on standard input, which has a line "GROUP TEST" for each.
run_all() { tee -a "$root/asked" | xargs -r -P "$1" -n 2 bash -c 'one "$@"' one | tee -a "$root/results"; }

# verdict HEADING: prints the totals, and succeeds if tests have run and none has failed. Failures of
# the tests in the first column of a table under that heading of docs/testing.md do not count.
verdict() {
    local expected
    # shellcheck disable=SC2016 # The backticks are Markdown.
    expected=$(sed -n "/^## $1\$/,/^## /s/^| \(\`Test[^|]*\).*/\1/p" docs/testing.md | grep -oE '`Test[A-Za-z0-9_/]+`' | tr '`\n' ' ')
    sort -s -k1,1 "$root/results" | awk -v expected=" $expected " -v asked="$(wc -l <"$root/asked")" '
        !seen[$1]++ { groups[++n] = $1 }
        $2 == "FAIL:" && index(expected, " " $3 " ") { $2 = "EXPECTED:" }
        $2 == "FAIL:" { print "not among the expected failures:", $1, $3 }
        { count[$1, $2]++; total[$2]++ }
        END {
            for (i = 1; i <= n; i++) {
                g = groups[i]
                printf "%s: %d passed, %d failed, %d failed as expected, %d skipped\n",
                    g, count[g, "PASS:"], count[g, "FAIL:"], count[g, "EXPECTED:"], count[g, "SKIP:"]
            }
            if (!n) print "no test has run"
            if (NR < asked) { print asked - NR, "tests have no result"; total["FAIL:"] += asked - NR }
            printf "%d passed, %d failed\n", total["PASS:"], total["FAIL:"]
            exit total["FAIL:"] || !(total["PASS:"] + total["EXPECTED:"])
        }'
}
