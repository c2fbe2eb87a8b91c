#!/usr/bin/env bash
# Builds the upstream etcd tools used by the tests, benchmarks and CI into tools/bin.
#
# Versions are pinned by tools/go.mod and the go.mod files in its subdirectories.
# The load generator has its own module because it needs older dependencies, and promtool because
# it has hundreds; so do the older releases of etcd (former-etcd is 3.6, oldest-etcd 3.5)
# and etcd's test suites. A binary is rebuilt only if this file, its go.mod or go.sum changed, or those of our
# sources that go into it. Arguments select what to build: tools/build.sh etcdctl. Our own `bench`,
# `envelope` and `k8swalk`, the older releases, promtool, the test suites of etcd and Kubernetes
# (NAME-tests) and the Kubernetes binaries (kube-apiserver kube-controller-manager kubectl), which
# take minutes, are built only when named.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
out="$here/bin"
mkdir -p "$out"

if ! command -v go >/dev/null; then
    echo "tools: go not found in PATH; it is needed to build etcd, etcdctl and the other tools (https://go.dev/dl)" >&2
    exit 1
fi

# package NAME: prints "module-directory package".
package() {
    case "$1" in
        etcd) echo "$here go.etcd.io/etcd/server/v3" ;;
        etcdctl) echo "$here go.etcd.io/etcd/etcdctl/v3" ;;
        etcdutl) echo "$here go.etcd.io/etcd/etcdutl/v3" ;;
        former-etcd) echo "$here/pins/former-etcd go.etcd.io/etcd/server/v3" ;;
        former-etcdutl) echo "$here/pins/former-etcd go.etcd.io/etcd/etcdutl/v3" ;;
        oldest-etcd) echo "$here/pins/oldest-etcd go.etcd.io/etcd/server/v3" ;;
        bbolt) echo "$here go.etcd.io/bbolt/cmd/bbolt" ;;
        grpcurl) echo "$here github.com/fullstorydev/grpcurl/cmd/grpcurl" ;;
        actionlint) echo "$here github.com/rhysd/actionlint/cmd/actionlint" ;;
        promtool) echo "$here/pins/promtool github.com/prometheus/prometheus/cmd/promtool" ;;
        benchmark) echo "$here/pins/etcd-benchmark go.etcd.io/etcd/v3/tools/benchmark" ;;
        bench) echo "$here/bench rusd/tools/bench" ;;
        envelope) echo "$here/bench rusd/tools/bench/envelope" ;;
        e2e-tests | common-tests | robustness-tests) echo "$here/pins/etcd-tests go.etcd.io/etcd/tests/v3/${1%-tests}" ;;
        kube-apiserver | kube-controller-manager | kubectl) echo "$here/k8s k8s.io/kubernetes/cmd/$1" ;;
        k8s-etcd-tests | k8s-apiserver-tests | k8s-client-tests | k8s-garbagecollector-tests)
            echo "$here/k8s k8s.io/kubernetes/test/integration/$(cut -d- -f2 <<<"$1")" ;;
        k8s-transformation-tests) echo "$here/k8s k8s.io/kubernetes/test/integration/controlplane/transformation" ;;
        k8s-etcd3-tests | k8s-cacher-tests) echo "$here/k8s k8s.io/apiserver/pkg/storage/$(cut -d- -f2 <<<"$1")" ;;
        k8s-registry-tests) echo "$here/k8s k8s.io/apiserver/pkg/registry/generic/registry" ;;
        gorules) echo "$here/gorules rusd/tools/gorules" ;;
        throttle) echo "$here/throttle rusd/tools/throttle" ;;
        k8swalk) echo "$here/k8s rusd/tools/k8s/walk" ;;
        *) echo "tools: no such tool: $1" >&2; return 1 ;;
    esac
}

# Kubernetes' own build stamps these versions into its binaries, which otherwise report v0.0.0.
k8s="$(sed -n 's/.*k8s.io\/kubernetes \(v[0-9.]*\).*/\1/p' "$here/k8s/go.mod")"
minor="${k8s#v1.}"
stamps="-X k8s.io/component-base/version.gitVersion=$k8s -X k8s.io/component-base/version.gitMajor=1"
stamps+=" -X k8s.io/component-base/version.gitMinor=${minor%%.*}"

# robustness_sources DIR: writes the main file of etcd's robustness tests and our additions to DIR.
# The one call that reads etcd's write-ahead log is redirected to tools/robustness/history_test.go.
robustness_sources() {
    local upstream
    go mod download go.etcd.io/etcd/tests/v3
    upstream="$(go list -m -f '{{.Dir}}' go.etcd.io/etcd/tests/v3)/robustness/main_test.go"
    sed 's/report\.PersistedRequestsCluster(/committedRequests(clientReports, /' "$upstream" >"$1/main_test.go"
    grep -q committedRequests "$1/main_test.go" || { echo "tools: $upstream no longer has the call that we replace" >&2; return 1; }
    cp "$here"/robustness/*.go "$1"
}

names=("$@")
[ ${#names[@]} -gt 0 ] || names=(etcdctl etcd etcdutl bbolt grpcurl actionlint benchmark gorules)
for name in "${names[@]}"; do
    read -r dir pkg <<<"$(package "$name")"
    [ -n "$dir" ] || exit 1
    stamp="$out/.$name.stamp"
    build=(build) flags="" tags="" files=("$dir/go.mod" "$dir/go.sum")
    # Without -vet=off, Go would analyze every dependency of a test.
    [[ $name != *-tests ]] || build=(test -c -vet=off)
    case "$pkg" in
        k8s.io/kubernetes/cmd/*) flags="$stamps" ;;
        # Leaving out the debug information makes these large binaries much quicker to link.
        k8s.io/*) flags="$stamps -s -w" files+=("$dir/etcdserver/embed/embed.go") ;;
        go.etcd.io/etcd/tests/v3/robustness) files+=("$here"/robustness/*.go) ;;
        go.etcd.io/etcd/tests/*) tags=e2e ;;
        # Omit the cloud providers' clients: service discovery is not needed.
        github.com/prometheus/*) tags=remove_all_sd ;;
        rusd/*) mapfile -t -O 2 files < <(find "$dir" -name '*.go' | LC_ALL=C sort) ;;
    esac
    sum="$(cat "$here/build.sh" "${files[@]}" | sha256sum)"
    if [ -x "$out/$name" ] && [ "$(cat "$stamp" 2>/dev/null)" = "$sum" ]; then continue; fi
    echo "tools: building $name"
    (
        cd "$dir"
        sources=("$pkg")
        if [ "$name" = robustness-tests ]; then
            merged=$(mktemp -d)
            trap 'rm -rf "$merged"' EXIT
            robustness_sources "$merged"
            sources=("$merged"/*.go)
        fi
        # etcd's releases are built with Go 1.26. The JSON parser of Go 1.27 words its errors differently.
        # promtool imports the new parser by name, and no test reads its errors.
        [ "$name" = promtool ] || export GOEXPERIMENT=nojsonv2
        CGO_ENABLED=0 go "${build[@]}" -trimpath -tags "$tags" -ldflags "$flags" -o "$out/$name" "${sources[@]}"
    )
    echo "$sum" >"$stamp"
done
