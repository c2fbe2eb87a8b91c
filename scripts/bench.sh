#!/usr/bin/env bash
# `make bench MODE=...`: builds what a measurement needs, and runs it. See tools/bench/README.md.
#
#   (none)     etcd and rusd side by side, with targets
#   list       the workloads that ONLY can select
#   quick      one round of the main workloads, in less than three minutes
#   scale      150,000 pods against a tenth of them; ONLY=keys,large,uncached,overload selects others
#   publish    measures the packaged binary, and writes docs/benchmarks.md and the README's figures
#   envelope   slow networks, disks and CPUs; writes docs/envelope.md unless ONLY selects cells
#   failovers  the same cells: medians of seven failovers after a kill, and after a silent loss
#   micro      the storage alone
#   timeline   the latency of each step of a put
#
# Variables: ONLY, ROUNDS, SEED, PODS, KEYS, HOLD, LAUNCHER, RUSD_ONLY=1, BUMP=1, FAILOVERS and
# PARALLEL. RUSD_BIN is the binary in place of target/release/rusd, and BEFORE adds an earlier one.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
flags=()
pass() { [ -z "$2" ] || flags+=("$1=$2"); } # pass FLAG VALUE
build() { [ -n "${RUSD_BIN:-}" ] || make build; }
measure() { # measure BINARY FLAGS...
    tools/build.sh etcd etcdctl etcdutl bench
    pass -only "${ONLY:-}"
    pass -rounds "${ROUNDS:-}"
    pass -seed "${SEED:-}"
    pass -pods "${PODS:-}"
    pass -keys "${KEYS:-}"
    pass -hold "${HOLD:-}"
    pass -launcher "${LAUNCHER:-}"
    pass -before "${BEFORE:-}"
    pass -rusd-only "${RUSD_ONLY:+true}"
    pass -bump-revision "${BUMP:+true}"
    tools/bin/bench -rusd "$@" "${flags[@]}"
}
publish() {
    # The packaged binary is not built here, because that takes up to an hour.
    local packaged
    packaged=target/package/$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')/rusd
    if [ -n "${RUSD_BIN:-}" ]; then
        measure "$RUSD_BIN" -publish -build "${BUILD:-}" -cargo "${CARGO_RUSD:-}"
        return
    fi
    [ -n "${CARGO_RUSD:-}" ] || make build
    [ -e "$packaged.profdata" ] && built="packaged" || built="packaged-no-pgo"
    measure "$packaged" -publish -build "${BUILD:-$built}" -cargo "${CARGO_RUSD:-target/release/rusd}"
}

bin=${RUSD_BIN:-target/release/rusd}
case ${1:-} in
    "") build && measure "$bin" ;;
    list) tools/build.sh bench && tools/bin/bench -list ;;
    quick) build && measure "$bin" -quick ;;
    scale) build && ONLY=${ONLY:-scale} measure "$bin" ;;
    publish) publish ;;
    envelope | failovers)
        [ "$1" = envelope ] || { flags+=(-failover-only) && FAILOVERS=${FAILOVERS:-7}; }
        build
        tools/build.sh etcd envelope
        pass -only "${ONLY:-}"
        [ -n "${ONLY:-}" ] || pass -out docs/envelope.md
        pass -seed "${SEED:-}"
        pass -failovers "${FAILOVERS:-}"
        pass -parallel "${PARALLEL:-}"
        pass -before "${BEFORE:-}"
        tools/bin/envelope -rusd "$bin" "${flags[@]}"
        ;;
    micro)
        "${CARGO:-cargo}" bench --bench storage --features micro-benchmarks
        tools/build.sh bench
        tools/bin/bench -micro target/criterion
        ;;
    timeline) build && scripts/put-timeline.sh ;;
    *) sed -n '2,/^set/s/^# \?//p' "$0" && [ "$1" = help ] ;;
esac
