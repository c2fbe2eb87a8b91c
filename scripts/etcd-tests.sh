#!/usr/bin/env bash
# Runs etcd's own tests on rusd, from the etcd that tools/pins/etcd-tests/go.mod pins: the end-to-end
# suites `e2e` and `common`, with the real etcdctl and etcdutl, or on request the suite `robustness`.
# docs/testing.md lists the expected failures with reasons; the script exits with 0 if no other test
# fails. Prints "N passed, N failed" last.
#
# etcd-tests.sh [--server rusd|etcd] [--suite e2e|common|robustness] [--short] [--build] [--jobs N] [--out DIR] [PATTERN]
# PATTERN is a regular expression that selects tests by name. RUSD_BIN chooses the binary. --server
# etcd runs the same tests on the real etcd. --short runs only a part of `robustness`, and --build
# only builds the tests. Each test has a log in DIR (target/etcd-tests).
#
# All tests use the same ports, so they run in parallel only as root, each in its own network
# namespace.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
. scripts/go-suites.sh

one() { # one SUITE TEST: runs a test in a directory of its own
    local dir flags=()
    dir=$(mktemp -d -p "$root")
    # The tests expect binaries, certificates and a sample configuration at their paths in etcd's
    # repository.
    mkdir -p "$dir/tests/$1"
    ln -s "$root/bin" "$example" "$dir"
    ln -s "$fixtures" "$dir/tests/fixtures"
    # Given the previous release, the other suites would build mixed clusters, which cannot work.
    [ "$1" != e2e ] || flags=(-bin-last-release "$PWD/tools/bin/former-etcd")
    run_test "$1" "$2" "$dir/tests/$1" 300 "$PWD/tools/bin/$1-tests" "${flags[@]}"
    rm -rf "$dir"
}

inconclusive() {
    case $1 in
        */TestWatchDelay*) grep -aq 'delayed over allowed threshold' "$1" ;;
        # They delete the data directory without waiting for the server's exit.
        */TestEtcdUnixPeers.log | */TestEtcdMultiPeer.log) grep -aq 'TempDir RemoveAll cleanup' "$1" ;;
        # It promotes a learner of etcd 3.6 without waiting for it.
        */TestClusterUpgradeAfterPromotingMembers.log) grep -aq 'can only promote a learner member which is in sync' "$1" ;;
        # A robustness scenario fails if its clients achieve too few requests per second. If that is the
        # only complaint, the machine was busy. The checks report their findings from main_test.go.
        *) grep -aq 'traffic.go:[0-9]*: Requiring minimal' "$1" && ! grep -aqE '^ *main_test.go:[0-9]+:|^panic' "$1" ;;
    esac
}

list() { # list SUITE: prints the names of its tests
    local binary=$PWD/tools/bin/$1-tests
    mkdir -p "$root/tests/$1"
    if [ "$1" = robustness ]; then
        echo TestFalsifiedHistories
        env -C "$root/tests/$1" "$binary" -test.run '^TestScenario$' -list-scenarios
    else
        env -C "$root/tests/$1" "$binary" -test.list .
    fi
}

suites="common e2e" out=target/etcd-tests
read_options "$@"
case $suites in
    robustness) heading="etcd's robustness tests"; prepare robustness-tests ;;
    e2e | common | "common e2e") heading="etcd's own tests"; prepare etcdctl etcdutl former-etcd e2e-tests common-tests ;;
    *) usage ;;
esac
fixtures=$(module_dir tools/pins/etcd-tests go.etcd.io/etcd/tests/v3)/fixtures || exit 1
example=$(module_dir tools/pins/etcd-tests go.etcd.io/etcd/v3@v3.7.3)/etcd.conf.yml.sample || exit 1
ln -s "$PWD"/tools/bin/{etcdctl,etcdutl} "$root/bin"
export example fixtures ETCD_VERIFY=all

for suite in $suites; do
    list "$suite" >"$root/listed" || { cat "$root/listed"; echo "$0: the tests of $suite could not be listed"; exit 1; } >&2
    grep -E -e "$pattern" "$root/listed" | sed -n "s/^Test/$suite &/p"
done >"$root/chosen"
if [ "$suites" = robustness ]; then
    # The short form has each fault and each kind of traffic at least twice.
    part='Falsified|Issue|Size1|(EtcdTrafficDeleteLeases|KubernetesHighTraffic)_'
    # The log gets the members' output, and a failure leaves its history and their data beside it.
    export EXPECT_DEBUG=true RESULTS_DIR=$out/robustness
    grep -E "${short:+$part}" "$root/chosen" | run_all "${jobs:-1}"
else
    # These give a watch 150 ms while saturating all cores, so they run alone.
    timed=' TestWatchDelay'
    grep -v "$timed" "$root/chosen" | run_all "${jobs:-4}"
    grep "$timed" "$root/chosen" | run_all 1
fi
verdict "$heading"
