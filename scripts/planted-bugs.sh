#!/usr/bin/env bash
# Shows that the simulation can fail. Each patch in tests/sim/planted plants one bug. The simulation
# must find it among the seeds 1 to SEEDS (100), with a seed that passes without the patch.
#
# planted-bugs.sh [NAME...]     without names, all patches
#
# A patch begins with a sentence that describes its bug. A line "Actor: NAME" gives every seed that
# actor. The patches are applied to a copy of the files in target/planted, where each has its log.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
out=$PWD/target/planted
copy=$out/source
mkdir -p "$copy"
patches=()
for name; do patches+=("tests/sim/planted/$name.patch"); done
# Patches of the same crate follow each other, so that less is compiled again.
[ $# -gt 0 ] || mapfile -t patches < <(grep -m1 '^--- a/' tests/sim/planted/*.patch | sort -t: -k2 | cut -d: -f1)

# Copies only the files that differ, because cargo goes by their modification times.
reset_copy() { git ls-files -co --exclude-standard | rsync --checksum --ignore-missing-args --files-from=- --links . "$copy"; }

try() { # try PATCH LOG: prints the seed that finds the bug, and the violation
    local actor seed
    actor=$(sed -n 's/^Actor: //p' "$1")
    { reset_copy && patch -p1 -d "$copy" <"$1" && make -C "$copy" debug; } >"$2" 2>&1 ||
        { echo "it does not build" && return 1; }
    SIM_STOP=1 RUSD_BIN=$copy/target/debug/rusd make sim ACTOR="$actor" SEED=1 SEEDS="${SEEDS:-100}" >>"$2" 2>&1
    seed=$(sed -n 's/^seed \([0-9]*\): .*FAILED$/\1/p' "$2" | sort -n | head -n 1)
    [ -n "$seed" ] || { echo "no seed has found it" && return 1; }
    echo -n "seed $seed: $(grep -A1 "^seed $seed: " "$2" | sed -E '1d; s/.*(VIOLATION |panicked at)//' | cut -c-160)"
    RUSD_BIN="" make sim ACTOR="$actor" SEED="$seed" SEEDS=1 >>"$2" 2>&1 ||
        { echo "; but that seed fails without the patch too" && return 1; }
    echo
}

passed=0 failed=0
for patch in "${patches[@]}"; do
    name=$(basename "$patch" .patch)
    echo -n "$name: "
    if try "$patch" "$out/$name.log"; then passed=$((passed + 1)); else failed=$((failed + 1)); fi
done
echo "$passed passed, $failed failed"
[ $failed = 0 ]
