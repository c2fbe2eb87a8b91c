#!/usr/bin/env bash
# Shows that the simulation can fail. Each patch in tests/sim/planted plants one bug. The simulation
# must find it among the seeds 1 to SEEDS (100), with a seed that passes without the bug.
#
# planted-bugs.sh [NAME...]     without names, all bugs
# planted-bugs.sh --build       only builds the binary
#
# A patch begins with a sentence that describes its bug. A line "Focus: NAMES" is the FOCUS of its
# seeds. The bug of vote-not-saved.patch is active only if PLANTED_VOTE_NOT_SAVED is set, and so on.
# So one build serves all patches. They are applied to a copy of the files in target/planted.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
out=$PWD/target/planted
export RUSD_BIN=$out/sim/rusd

build() {
    local patch
    rm -rf "$out/patched" && mkdir -p "$out/patched" || return
    git ls-files -co --exclude-standard | rsync --ignore-missing-args --files-from=- --links . "$out/patched" || return
    for patch in tests/sim/planted/*.patch; do patch -s -p1 --no-backup-if-mismatch -d "$out/patched" <"$patch" || return; done
    # Copies only the files that differ, because cargo goes by their modification times.
    rsync --checksum --recursive --links --delete "$out/patched/" "$out/source" || return
    # A bug must be found without debug assertions.
    (cd "$out/source" && CARGO_TARGET_DIR=$out "${CARGO:-cargo}" build --locked --bin rusd \
        --profile sim --config profile.sim.debug-assertions=false)
}

try() { # try NAME: prints the seed that finds the bug, and the violation
    local focus seed variable=PLANTED_${1^^} log=$out/$1.log
    focus=$(sed -n 's/^Focus: //p' "tests/sim/planted/$1.patch") || return
    env "${variable//-/_}=1" SIM_STOP=1 make sim FOCUS="${focus:-none}" SEED=1 SEEDS="${SEEDS:-100}" >"$log" 2>&1
    seed=$(sed -n 's/^seed \([0-9]*\): .*FAILED$/\1/p' "$log" | sort -n | head -n 1)
    [ -n "$seed" ] || { echo "no seed has found it" && return 1; }
    echo -n "seed $seed: $(grep -A1 "^seed $seed: " "$log" | sed -E '1d; s/.*(VIOLATION |panicked at)//' | cut -c-160)"
    make sim FOCUS="${focus:-none}" SEED="$seed" SEEDS=1 >>"$log" 2>&1 ||
        { echo "; but that seed fails without the bug too" && return 1; }
    echo
}

build || exit
[ "${1:-}" != --build ] || exit 0
names=("$@")
[ $# -gt 0 ] || mapfile -t names < <(basename -s .patch tests/sim/planted/*.patch)
passed=0 failed=0
for name in "${names[@]}"; do
    echo -n "$name: "
    if try "$name"; then passed=$((passed + 1)); else failed=$((failed + 1)); fi
done
echo "$passed passed, $failed failed"
[ $failed = 0 ]
