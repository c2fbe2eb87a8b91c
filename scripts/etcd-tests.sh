#!/usr/bin/env bash
# Runs etcd's own end-to-end tests on rusd: the suites `e2e` and `common` of the etcd that
# tools/pins/etcd-tests/go.mod pins, with the real etcdctl and etcdutl. docs/testing.md lists the expected
# failures with reasons; the script exits with 0 if no other test fails.
#
# etcd-tests.sh [--server rusd|etcd] [--suite e2e|common] [--jobs N] [--out DIR] [PATTERN]
# PATTERN selects tests by name, as in `go test -run`. RUSD_BIN chooses the binary. --server etcd
# runs the same tests on the real etcd. Each test has a log in DIR (target/etcd-tests).
#
# All tests use the same ports, so they run in parallel only as root, each in its own network
# namespace.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
server=rusd suites="common e2e" jobs="" out=target/etcd-tests pattern=.
while [ $# -gt 0 ]; do
    case $1 in
        --server) server=${2:?--server needs rusd or etcd}; shift 2 ;;
        --suite) suites=${2:?--suite needs e2e or common}; shift 2 ;;
        --jobs) jobs=${2:?--jobs needs a number}; shift 2 ;;
        --out) out=${2:?--out needs a directory}; shift 2 ;;
        -*) sed -n 's/^# \(etcd-tests.sh .*\)/usage: \1/p' "$0" >&2; exit 2 ;;
        *) pattern=$1; shift ;;
    esac
done
tools/build.sh etcdctl etcdutl former-etcd e2e-tests common-tests || exit 1
case $server in
    rusd) bin=${RUSD_BIN:-target/release/rusd}; [ -n "${RUSD_BIN:-}" ] || make build || exit 1 ;;
    etcd) tools/build.sh etcd || exit 1; bin=tools/bin/etcd ;;
    *) echo "$0: no such server: $server" >&2; exit 2 ;;
esac
mkdir -p "$out"
out=$(realpath "$out")
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
trap 'exit 130' INT TERM

# The tests expect binaries, certificates and a sample configuration at their paths in etcd's
# repository.
module() { (cd tools/pins/etcd-tests && go mod download -json "$1@${2:-$(go list -m -f '{{.Version}}' go.etcd.io/etcd/tests/v3)}" | sed -n 's/^\t"Dir": "\(.*\)",$/\1/p'); }
fixtures=$(module go.etcd.io/etcd/tests/v3)/fixtures example=$(module go.etcd.io/etcd/v3 v3.7.3)/etcd.conf.yml.sample
[[ -d $fixtures && -f $example ]] || { echo "$0: the sources of etcd weren't downloaded" >&2; exit 1; }
mkdir "$root/bin"
cp "$(realpath "$bin")" "$root/bin/etcd"
ln -s "$PWD"/tools/bin/{etcdctl,etcdutl} "$root/bin"

if unshare --net --pid --fork --kill-child --mount-proc true 2>/dev/null && command -v ip >/dev/null; then
    isolated=1
else
    isolated="" jobs=1
fi
one() { # one SUITE TEST: runs a test in a directory of its own, and prints its line
    local dir log line
    dir=$(mktemp -d -p "$root") log="$out/$1/$2.log"
    mkdir -p "$dir/tests/$1" "$dir/tmp" "${log%/*}"
    ln -s "$root/bin" "$example" "$dir"
    ln -s "$fixtures" "$dir/tests/fixtures"
    local run=("$PWD/tools/bin/$1-tests" -test.v -test.run "^$2\$" -test.timeout 5m)
    # Given the previous release, the suite `common` would build mixed clusters, which cannot work.
    [ "$1" = common ] || run+=(-bin-last-release "$PWD/tools/bin/former-etcd")
    # Leftover processes exit with the first process of the test's namespace. Some tests need an
    # address besides 127.0.0.1.
    local network='ip link set lo up; ip address add 10.7.7.7/32 dev lo; ip route add default dev lo src 10.7.7.7'
    [ -z "$isolated" ] || run=(unshare --net --pid --fork --kill-child --mount-proc sh -c "$network"'; "$@"' sh "${run[@]}")
    (cd "$dir/tests/$1" && TMPDIR=$dir/tmp timeout ${isolated:+--foreground} -k 10 330 "${run[@]}") >"$log" 2>&1 </dev/null
    line=$(grep -aE -m1 "^--- [A-Z]+: $2 " "$log") || line="--- FAIL: $2 (it has ended early)"
    # A test whose subtests were all skipped is reported as passed.
    if grep -aqE '^ +--- SKIP' "$log" && ! grep -aqE '^ +--- (PASS|FAIL)' "$log"; then line=${line/PASS:/SKIP:}; fi
    echo "$1 ${line#--- }"
    rm -rf "$dir"
}
export -f one
export root out example fixtures isolated ETCD_VERIFY=all
for suite in $suites; do
    (mkdir -p "$root/list/tests/$suite" && cd "$root/list/tests/$suite" && "$OLDPWD/tools/bin/$suite-tests" -test.list "$pattern") |
        sed -n "s/^Test/$suite &/p"
done >"$root/chosen"
[ -s "$root/chosen" ] || { echo "$0: no test matches '$pattern'" >&2; exit 1; }
# These give a watch 150 ms while saturating all cores, so they run alone.
timed=' TestWatchDelay'
at_a_time() { xargs -r -P "$1" -n 2 bash -c 'one "$@"' one; }
{
    grep -v "$timed" "$root/chosen" | at_a_time "${jobs:-4}"
    grep "$timed" "$root/chosen" | at_a_time 1
} | tee "$root/results"

# shellcheck disable=SC2016 # The backticks are Markdown.
cannot=$(grep '^| `Test' docs/testing.md | grep -oE '`Test[A-Za-z0-9_]+`' | tr -d '`')
news=0
while read -r _ outcome name _; do
    [ "$outcome" = FAIL: ] && ! grep -qx "$name" <<<"$cannot" && { echo "not among those that can't pass: $name"; news=$((news + 1)); }
done <"$root/results"
for suite in $suites; do
    count() { grep -c "^$suite $1: " "$root/results"; }
    echo "$suite: $(count PASS) passed, $(count FAIL) failed, $(count SKIP) skipped"
done
[ "$news" = 0 ]
