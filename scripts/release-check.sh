#!/usr/bin/env bash
# Runs every long suite in turn and prints one table. Takes hours, and needs root.
#
# release-check.sh [SUITE...]     without arguments, all suites
#
# A failed suite does not stop the others, and one that skips tests counts as failed.
# MINUTES is the length of each randomized suite, 30 by default. Logs go to target/release-check/.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit

minutes=${MINUTES:-30}
# Each suite's arguments to make. ONLY keeps `envelope` from rewriting docs/envelope.md.
declare -A arguments=(
    [etcd-tests]="etcd-tests"
    [outside-crate]="outside-crate"
    [k8s]="k8s"
    [upgrade]="upgrade"
    [mixed]="mixed"
    [fault-stories]="fault-stories"
    [fault]="fault MINUTES=$minutes"
    [sim]="build sim RUSD_BIN=target/release/rusd MINUTES=$minutes"
    [compare]="compare SECONDS=$((minutes * 60))"
    [fuzz]="fuzz MINUTES=$minutes"
    [fuzz-parsers]="fuzz-parsers MINUTES=$minutes"
    [crash-sweep]="crash-sweep PART=$((RANDOM % 20 + 1))/20"
    [model]="model"
    [alerts]="alerts"
    [packages]="package package-test"
    [envelope]="envelope ONLY=*"
)
[ $# -gt 0 ] || set -- etcd-tests outside-crate k8s upgrade mixed fault-stories fault sim compare fuzz fuzz-parsers crash-sweep model alerts packages envelope
for suite in "$@"; do
    [ -n "${arguments[$suite]:-}" ] || { echo "$0: unknown suite '$suite'; choose from: ${!arguments[*]}" >&2; exit 2; }
done

[ "$(id -u)" -eq 0 ] || { echo "$0: the fault, package and envelope suites need root" >&2; exit 2; }

logs=$PWD/target/release-check
mkdir -p "$logs"
row='| %-13s | %-7s | %8s | %-26s |\n'
rows=() failed=0
for suite in "$@"; do
    read -ra words <<<"${arguments[$suite]}"
    echo "release-check: make ${words[*]} >$logs/$suite.log" >&2
    start=$SECONDS result=passed
    export RUSD_SKIPPED=$logs/$suite.skipped
    rm -f "$RUSD_SKIPPED"
    # The caller's variables (ONLY, SEED) must not narrow a suite.
    env -u MAKEFLAGS -u MAKEOVERRIDES -u ONLY -u SEED -u PART make "${words[@]}" >"$logs/$suite.log" 2>&1 </dev/null ||
        result=FAILED
    [[ $result = FAILED || ! -s $RUSD_SKIPPED ]] || result=SKIPPED
    [ "$result" = passed ] || failed=$((failed + 1))
    rows+=("$suite" "$result" "$((SECONDS - start)) s" "${words[*]}")
done

echo "Commit $(git describe --always --dirty)"
echo
# shellcheck disable=SC2059 # The format is the constant above.
printf "$row" suite result duration make --- --- ---: --- "${rows[@]}"
echo
echo "$(($# - failed)) passed, $failed failed"
[ "$failed" -eq 0 ]
