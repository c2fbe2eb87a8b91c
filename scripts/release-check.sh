#!/usr/bin/env bash
# Runs every long suite in turn and prints one table. Needs root.
#
# release-check.sh [SUITE...]     without arguments, all suites
#
# A failed suite does not stop the others, and one that skips tests counts as failed.
# BUDGET is the time in minutes beside the builds, 120 by default. The suites of fixed length run
# first, and the randomized ones share the rest; MINUTES gives each of those a length instead.
#
# Logs and results go to target/release-check/. A second run on the same clean commit repeats only
# the suites that have not passed, or ran for less than MINUTES or another ARCH; AGAIN=1 repeats all.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit

budget=${BUDGET:-120}
[[ $budget =~ ^[1-9][0-9]*$ ]] || { echo "$0: BUDGET must be a number of minutes" >&2; exit 2; }
# Each suite's arguments to make. ONLY keeps `envelope` from rewriting docs/envelope.md. A suite whose
# arguments end with = is randomized, and gets its length there.
declare -A arguments=(
    [etcd-tests]="etcd-tests"
    [outside-crate]="outside-crate"
    [k8s]="k8s"
    [upgrade]="upgrade"
    [mixed]="mixed"
    [large-files]="large-files"
    [fault-stories]="fault-stories"
    [fault]="fault MINUTES="
    [sim]="build sim RUSD_BIN=target/release/rusd MINUTES="
    [compare]="compare SECONDS="
    [fuzz]="fuzz MINUTES="
    [fuzz-parsers]="fuzz-parsers TOTAL_SECONDS="
    [crash-sweep]="crash-sweep PART=$((RANDOM % 20 + 1))/20"
    [model]="model"
    [alerts]="alerts"
    [packages]="package package-test${ARCH:+ ARCH=$ARCH}"
    [envelope]="envelope ONLY=*"
)
# What is built before a suite's time counts. The default is the test binaries.
declare -A builds=(
    [etcd-tests]="make build && tools/build.sh etcd etcdctl etcdutl former-etcd e2e-tests common-tests"
    [outside-crate]="scripts/outside-crate.sh --build"
    [k8s]="make build && tools/build.sh kube-apiserver kube-controller-manager kubectl k8swalk"
    [upgrade]="make releases && cargo test --workspace --no-run"
    [mixed]="tools/build.sh etcdctl etcdutl bbolt etcd former-etcd oldest-etcd && cargo test --workspace --no-run"
    [sim]="make build && cargo test --workspace --no-run"
    [fuzz-parsers]="make fuzz-parsers MINUTES=0"
    [crash-sweep]="cargo test --release -p rusd-storage --test crash_sweep --no-run"
    [alerts]="make build && tools/build.sh promtool benchmark"
    [packages]="scripts/package-build.sh ${ARCH:-}"
    [envelope]="make build"
)
[ $# -gt 0 ] || set -- etcd-tests outside-crate k8s upgrade mixed large-files fault-stories fault sim compare fuzz fuzz-parsers crash-sweep model alerts packages envelope
fixed=() randomized=()
for suite in "$@"; do
    [ -n "${arguments[$suite]:-}" ] || { echo "$0: unknown suite '$suite'; choose from: ${!arguments[*]}" >&2; exit 2; }
    if [[ ${arguments[$suite]} = *= ]]; then randomized+=("$suite"); else fixed+=("$suite"); fi
done

[ "$(id -u)" -eq 0 ] || { echo "$0: the fault, package and envelope suites need root" >&2; exit 2; }

logs=$PWD/target/release-check
mkdir -p "$logs"
row='| %-13s | %-7s | %8s | %-26s |\n'
commit=$(git describe --always --dirty --abbrev=12)
rows=() failed=0 spent=0 sharing=${#randomized[@]}
# The caller's variables must not narrow a suite.
unset MAKEFLAGS MAKEOVERRIDES ONLY SEED SEEDS KEYS EVENTS PART LAST_ONLY RELEASE RUSD_BIN

run_suite() { # run_suite SUITE ARGUMENTS: prints the commit, the result, the seconds and the arguments
    local words start result=passed
    read -ra words <<<"$2"
    echo "release-check: make $2 >$logs/$1.log" >&2
    export RUSD_SKIPPED=$logs/$1.skipped
    rm -f "$RUSD_SKIPPED"
    bash -c "${builds[$1]:-cargo test --workspace --no-run}" >"$logs/$1.log" 2>&1 || result=FAILED
    start=$SECONDS
    [ $result = FAILED ] || make "${words[@]}" >>"$logs/$1.log" 2>&1 || result=FAILED
    [[ $result = FAILED || ! -s $RUSD_SKIPPED ]] || result=SKIPPED
    echo "$commit $result $((SECONDS - start)) $2"
}

has_passed() { # has_passed SUITE ARGUMENTS: on this commit, and in no narrower run
    local tested result earlier
    [[ -z ${AGAIN:-} && $commit != *-dirty && -s $logs/$1.result ]] || return
    read -r tested result _ earlier <"$logs/$1.result"
    [[ $tested = "$commit" && $result = passed ]] || return
    [[ $1 != packages || $earlier = "$2" ]] || return
    [[ ${arguments[$1]} != *= || -z ${MINUTES:-} ]] || [ "${earlier##*=}" -ge "${2##*=}" ]
}

for suite in "${fixed[@]}" "${randomized[@]}"; do
    given=${arguments[$suite]}
    if [[ $given = *= ]]; then
        # Alone, a suite gets no more than a fifth.
        share=$(((budget - spent / 60) / sharing)) sharing=$((sharing - 1))
        share=$((share > budget / 5 ? budget / 5 : share))
        minutes=${MINUTES:-$((share < 1 ? 1 : share))}
        if [[ $given = *SECONDS= ]]; then given+=$((minutes * 60)); else given+=$minutes; fi
    fi
    has_passed "$suite" "$given" || run_suite "$suite" "$given" >"$logs/$suite.result" </dev/null
    read -r _ result seconds given <"$logs/$suite.result"
    spent=$((spent + seconds))
    [ "$result" = passed ] || failed=$((failed + 1))
    rows+=("$suite" "$result" "$seconds s" "$given")
done

echo "Commit $commit: $((spent / 60)) minutes beside the builds, with a budget of $budget"
echo
# shellcheck disable=SC2059 # The format is the constant above.
printf "$row" suite result duration make --- --- ---: --- "${rows[@]}"
echo
echo "$(($# - failed)) passed, $failed failed"
[ "$failed" -eq 0 ]
