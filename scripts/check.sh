#!/usr/bin/env bash
# Runs test suites, and ends with one table of results. `make check` calls it.
#
# check.sh              decides whether this commit may be released
# check.sh SUITE...     runs these suites; `rust` stands for those that `make test-all` adds
# check.sh list         describes the suites, which are in scripts/suites.sh
# check.sh names [TESTS]  prints the names of all suites, or of those that test the `binary`
#
# The binary under test is RUSD_BIN. Without that, it is built as the packages build it, but without
# a profile. JOBS=1 runs one suite at a time, and shows its output. Logs are in target/check.
#
# A failed suite does not stop the others. One that skips tests has failed too, unless MAY_SKIP=1.
# A whole check repeats only the suites that have not yet passed on the same files and binary. So it
# resumes after an interruption. AGAIN=1 repeats all.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
exec </dev/null
is_whole=$(($# == 0))
# The caller's variables must not narrow a whole check.
[ $is_whole = 0 ] || unset LONG MINUTES SEED SEEDS KEYS RELEASE RUNBOOKS MAY_SKIP
unset MAKEFLAGS MAKEOVERRIDES ONLY
# The scripts take this to mean that they must not skip a test.
[ -n "${MAY_SKIP:-}" ] || export CI=true
# shellcheck source=scripts/suites.sh
. scripts/suites.sh

names() { awk -v column="$1" -v value="$2" 'NF && $column ~ "^" value "$" { print $1 }' <<<"$table"; }
case ${1:-} in
    list) exec awk 'NF { name = $1; when = $2; $1 = $2 = $3 = $4 = ""; printf "%-16s %-6s %s\n", name, when, substr($0, 5) }' <<<"$table" ;;
    names) names 4 "${2:-.*}" && exit ;;
esac
chosen=" $* "
chosen=${chosen/ rust / $rust_suites }
[ $is_whole = 0 ] || chosen=" $(names 2 check | xargs) "
for suite in $chosen; do
    names 1 '.*' | grep -qxF -- "$suite" || { echo "$0: there is no suite '$suite'; \`make check ONLY=list\` lists them" >&2; exit 2; }
done
[[ $is_whole = 0 || $(id -u) = 0 ]] || { echo "$0: network and disk faults need root" >&2; exit 2; }
jobs=${JOBS:-$(($(wc -w <<<"$chosen") > 1 ? 2 : 1))}

out=$PWD/target/check
mkdir -p "$out"
exec 9>"$out/lock"
[ $is_whole = 0 ] || flock -n 9 || { echo "$0: another check runs in this checkout" >&2; exit 2; }
exec 8>&1
results=$(mktemp -d)
trap 'rm -rf "$results"' EXIT
# Each job gets a process group, so that an interruption reaches all that it has started.
set -m
# shellcheck disable=SC2046 # One argument for each group.
trap 'kill -TERM -- $(jobs -p | sed "s/^/-/") 2>/dev/null; wait 2>/dev/null; exit 130' INT TERM HUP

# The hash of all files that git does not ignore, committed or not.
files_hash() {
    local index=$results/index.$BASHPID
    cp "$(git rev-parse --git-path index)" "$index"
    GIT_INDEX_FILE=$index git add --all && GIT_INDEX_FILE=$index git write-tree
}
commit=$(git describe --always --dirty --abbrev=12 2>/dev/null)
files=""
if [ $is_whole = 1 ]; then
    files=$(files_hash) || exit
    kept=$out/passed/$files${RUSD_BIN:+-$(sha256sum <"$RUSD_BIN" | cut -c-16)}
    [ -z "${AGAIN:-}" ] || rm -rf "$kept"
    mkdir -p "$kept"
    cp -r "$kept/." "$results"
fi

pending() { # pending COLUMN VALUE: the chosen suites of this kind that have no result yet
    local suite
    for suite in $(names "$1" "$2"); do [[ $chosen != *" $suite "* || -e $results/$suite ]] || echo "$suite"; done
}
logged() { # logged NAME COMMAND...: runs it in a subshell, and appends its output to the log of that name
    if [ "$jobs" = 1 ]; then ("${@:2}") 2>&1 9>&- | tee -a "$out/$1.log" >&8; else ("${@:2}") >>"$out/$1.log" 2>&1 9>&-; fi
}
record() { # record SUITE RESULT SECONDS
    echo "$2 $3" >"$results/$1"
    echo "=== $1: $2 after $3 s"
    [[ $2 = passed || $jobs = 1 ]] || tail -n 30 "$out/$1.log"
    [[ $2 != passed || $is_whole = 0 || $(files_hash) != "$files" ]] || echo "$2 $3 (earlier)" >"$kept/$1"
}
build() { # build SUITE
    ! declare -F "build_${1//-/_}" >/dev/null || logged "$1" "build_${1//-/_}" || { record "$1" FAILED 0 && false; }
}
run() { # run SUITE
    echo "=== $1"
    [ "$jobs" != 1 ] || build "$1" || return
    local start=$SECONDS result=passed
    # Tests append to this file what they had to skip.
    export RUSD_SKIPPED=$results/$1.skipped
    logged "$1" "run_${1//-/_}" || result=FAILED
    if [ -s "$RUSD_SKIPPED" ]; then
        sort -u "$RUSD_SKIPPED" | sed 's/^/skipped: /' | tee -a "$out/$1.log"
        [[ $result = FAILED || -n ${MAY_SKIP:-} ]] || result=SKIPPED
    fi
    record "$1" $result $((SECONDS - start))
}
run_each() { # run_each SUITE...: those that no other job has taken
    local suite
    for suite; do ! mkdir "$results/$suite.taken" 2>/dev/null || run "$suite"; done
}
build_binary() {
    local suite
    logged binary env PGO_PROFILE=none PACKAGE_DIR="$out" scripts/package-build.sh "$arch" && return
    tail -n 30 "$out/binary.log"
    for suite in $(pending 4 binary); do record "$suite" FAILED 0; done
}
# Starts a command in the background. With JOBS=1 it also waits for it.
begin() { "$@" & [ "$jobs" != 1 ] || wait $!; }
at_lowest_priority() { [ "$jobs" = 1 ] || renice -n 19 -g $BASHPID >/dev/null; "$@"; }

for suite in binary $(pending 1 '.*'); do rm -f "$out/$suite.log"; done
arch=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
if [ -z "${RUSD_BIN:-}" ] && [ -n "$(pending 4 binary)" ]; then
    RUSD_BIN=$out/$arch/rusd
    echo "=== building $RUSD_BIN"
    begin build_binary
elif [ "${RUSD_BIN:-}" = target/debug/rusd ]; then
    logged binary make debug || exit
fi
[ -z "${RUSD_BIN:-}" ] || { RUSD_BIN=$(realpath -m "$RUSD_BIN") && export RUSD_BIN; }
# shellcheck disable=SC2046 # One argument for each suite.
{
    # A compiler would slow the suites beside it, so all builds come first.
    build_and_lint() {
        [ "$jobs" = 1 ] || for suite in $(pending 1 '.*'); do build "$suite"; done
        run_each $(pending 3 build)
    }
    begin build_and_lint
    wait
    built=$SECONDS
    begin at_lowest_priority run_each $(pending 3 idle)
    shared=()
    for _ in $(seq "$jobs"); do
        begin run_each $(pending 3 shared)
        shared+=($!)
    done
    wait "${shared[@]}" 2>/dev/null
    begin run_each $(pending 3 alone)
    wait
}

passed=0 failed=0
row='| %-15s | %-7s | %17s |\n'
# shellcheck disable=SC2059 # The format is the constant above.
{
    echo
    echo "Commit $commit${RUSD_BIN:+, binary ${RUSD_BIN#"$PWD"/}}: $(((SECONDS + 30) / 60)) minutes"
    [ "$jobs" = 1 ] || echo "The builds, with the lints beside them, took $(((built + 30) / 60)) of those minutes."
    echo
    printf "$row" suite result time --- --- ---:
    for suite in $(names 1 '.*'); do
        [[ $chosen = *" $suite "* ]] || continue
        read -r result time note <"$results/$suite" || result=FAILED time=0 note=""
        printf "$row" "$suite" "$result" "$time s${note:+ $note}"
        if [ "$result" = passed ]; then passed=$((passed + 1)); else failed=$((failed + 1)); fi
    done
}
echo
if [[ $is_whole = 1 && $(files_hash) != "$files" ]]; then
    echo "The files have changed during the check, so its results do not count."
    failed=$((failed + 1))
fi
echo "$passed passed, $failed failed"
[ $failed = 0 ]
