#!/usr/bin/env bash
# Fuzzes the parsers that face a network with libFuzzer, one test on each core.
#
# fuzz-parsers.sh SECONDS [WORD]     each fuzz test whose name has WORD, for that long
#
# With TOTAL_SECONDS, the tests share that time instead. With 0 seconds they are only built.
#
# target/fuzz/TEST keeps the log, a failing input, and the corpus, from which the next run continues.
# `cargo fuzz` would need the private parsers exported, and a second build of all dependencies.
set -euo pipefail

# Cargo calls this script again, as the wrapper of rustc.
if [ "${RUSTC_WORKSPACE_WRAPPER:-}" = "$0" ]; then
    case ${CARGO_CRATE_NAME:-} in
        rusd_api | rusd_backup | rusd_canary | rusd_frontend | rusd_kube | rusd_migration | rusd_snapshot | rusd_server | rusd_transport | rusd_gocompat)
            exec "$@" -Cpasses=sancov-module \
                -Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares}
            ;;
        *) exec "$@" ;;
    esac
fi

cd "$(dirname "${BASH_SOURCE[0]}")/.."
export FUZZ_SECONDS=${1:?the number of seconds for each test}
word=${2:-}

fuzz() {
    local directory=target/fuzz/${2##*::}
    mkdir -p "$directory"
    if (cd "$directory" && "$1" --exact "$2" --nocapture >log 2>&1); then
        echo "${2##*::}: $(grep -a DONE "$directory/log")"
    else
        echo "${2##*::}: FAILED, see $directory/log"
        return 1
    fi
}
export -f fuzz

programs=$(RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/fuzz-parsers.sh "${CARGO:-cargo}" test --no-run --lib \
    -p rusd-migration -p rusd-canary -p rusd-frontend -p rusd-kube -p rusd-server -p rusd-transport --features rusd-testkit/libfuzzer \
    --message-format=json-render-diagnostics |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
[ "$FUZZ_SECONDS" != 0 ] || exit 0
tests=()
while read -r program; do
    while read -r name _; do
        [[ $name != *::fuzz_*"$word"* ]] || tests+=("$program" "${name%:}")
    done < <("$program" --list)
done <<<"$programs"
[ ${#tests[@]} -gt 0 ] || { echo "$0: no fuzz test has '$word' in its name" >&2; exit 2; }
if [ -n "${TOTAL_SECONDS:-}" ]; then
    rounds=$(((${#tests[@]} / 2 + $(nproc) - 1) / $(nproc)))
    FUZZ_SECONDS=$(((TOTAL_SECONDS + rounds - 1) / rounds))
fi
printf '%s\0' "${tests[@]}" | xargs -0 -n 2 -P "$(nproc)" bash -c 'fuzz "$@"' fuzz
