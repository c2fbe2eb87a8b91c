#!/usr/bin/env bash
# Runs Kubernetes' own tests on rusd, from the Kubernetes that tools/k8s/go.mod pins. The suite
# `integration` runs API servers and controllers, and `storage` tests the API server's storage layer.
# docs/testing.md lists the expected failures with reasons; the script exits with 0 if no other test
# fails. Prints "N passed, N failed" last.
#
# kubernetes-tests.sh [--server rusd|etcd] [--suite integration|storage] [--short] [--build] [--jobs N] [--out DIR] [PATTERN]
# PATTERN is a regular expression that selects from lines such as "client TestPatch". RUSD_BIN
# chooses the binary. --server etcd runs the same tests on the real etcd. --short runs the tests that
# use the store most, and --build only builds the tests. Each test has a log in DIR
# (target/kubernetes-tests).
#
# Each test starts the program `etcd` from PATH. The storage tests would embed it instead, but they
# are built with tools/k8s/etcdserver. Tests run in parallel only as root, each in its own network
# namespace.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
. scripts/go-suites.sh

one() { # one PACKAGE TEST
    local directory=$root
    case $1 in
        transformation) directory=$sources/test/integration/controlplane/$1 ;;
        etcd | apiserver | client | garbagecollector) directory=$sources/test/integration/$1 ;;
    esac
    PATH=$root/bin:$PATH run_test "$1" "$2" "$directory" 900 "$PWD/tools/bin/k8s-$1-tests"
}

# The tests allow 10 or 60 s for an API server to start, and 100 ms for a cycle of compaction.
inconclusive() {
    grep -aqE -e ' test_server.go:[0-9]+: context deadline exceeded' -e 'failed to wait for /healthz to return ok' \
        -e 'PostStartHook "rbac/bootstrap-roles" failed' -e ' compact_test.go:[0-9]+: No waiters' "$1"
}

copy_sources() { # copy_sources MODULE PATH...: makes a writable copy of a part, and prints where it is
    local from to
    from=$(module_dir tools/k8s "$1") && to=$root/$1@$(go -C tools/k8s list -m -f '{{.Version}}' "$1") &&
        mkdir -p "$to" && env -C "$from" cp -r --parents --no-preserve=mode "${@:2}" "$to" && echo "$to"
}

suites="storage integration" out=target/kubernetes-tests
read_options "$@"
packages=() binaries=()
for suite in $suites; do
    case $suite in
        integration) packages+=(etcd apiserver client garbagecollector transformation) ;;
        storage) packages+=(etcd3 cacher registry) ;;
        *) usage ;;
    esac
done
for package in "${packages[@]}"; do binaries+=("k8s-$package-tests"); done
prepare "${binaries[@]}"

if [[ $suites = *integration* ]]; then
    # The tests read and write files in Kubernetes' source tree. They find it from their working
    # directory, or from the module's name below the directory that Bazel's variables give.
    export sources TEST_SRCDIR=$root TEST_WORKSPACE=.
    copy_sources k8s.io/apiextensions-apiserver pkg/cmd/server/testing >/dev/null &&
        sources=$(copy_sources k8s.io/kubernetes test/integration cmd/kube-apiserver/app/testing) &&
        api=$(module_dir tools/k8s k8s.io/api) || exit 1
    mkdir -p "$sources/staging/src/k8s.io"
    ln -s "$api" "$sources/staging/src/k8s.io/api"
    # A Go module has no file modes.
    chmod +x "$sources/test/integration/client/testdata/exec-plugin.sh"
fi
# The tests would use any server that listens at this address, which by default is port 2379.
export KUBE_INTEGRATION_ETCD_URL=http://127.0.0.1:0

for package in "${packages[@]}"; do
    PATH=$root/bin:$PATH TMPDIR=$root "tools/bin/k8s-$package-tests" -test.list . >"$root/listed" 2>"$root/errors" ||
        { cat "$root/errors"; echo "$0: the tests of $package could not be listed"; exit 1; } >&2
    sed -n "s/^Test/$package &/p" "$root/listed"
done >"$root/chosen"
# This test uses no server, and passes only after another test in the same process.
sed -i '/^cacher TestWatchListIsSynchronisedWhenNoEventsFromStoreReceived$/d' "$root/chosen"
# The short form stores every built-in kind, and covers lists, watches, conflicts, large objects and
# mass deletion. The storage tests are quick, so it has them all.
part='(etcd3|cacher|registry) .*
etcd Test(EtcdStoragePath|CrossGroupStorage)
apiserver Test(ListOptions|ListResourceVersion0|APIListChunking|MaxResourceSize|WatchCacheUpdatedByEtcd)
client Test(AtomicPut|SingleWatch)
garbagecollector Test(StressingCascadingDeletion|CRDDeletionCascading)
transformation Test(SecretsShouldBeTransformed|EncryptAll|ListCorruptObjects)'
[ -n "$short" ] || part='.*'
chosen() { grep -E -e "$pattern" "$root/chosen" | grep -xE "$part"; }
# These must finish thousands of requests within a minute or less, so they run alone.
timed=' Test(PatchConflicts|KMSv2ProviderDEKSourceReuse)$'
chosen | grep -vE "$timed" | run_all "${jobs:-2}"
chosen | grep -E "$timed" | run_all 1
verdict "Kubernetes' own tests"
