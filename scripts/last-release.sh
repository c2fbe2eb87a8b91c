#!/usr/bin/env bash
# Prints the path of the last release's rusd binary, which is built once from git history and cached
# outside the checkout. Until a release is published, the commit below counts as one: all later
# commits stay compatible with its data, logs and members.
#
# RELEASE selects another commit. Exits with 3 if the history is missing, as in a shallow clone or
# an archive.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# The last release. Set this to the new commit after each release, and run `make keep-store`.
commit="${RELEASE:-6cf505d7d32e688278f05341262b6dc175a18a81}"
kept="${XDG_CACHE_HOME:-$HOME/.cache}/rusd-releases/$commit"
if [ ! -x "$kept/rusd" ]; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "the history of this checkout has no commit $commit" >&2
        exit 3
    fi
    echo "building the rusd of $commit, which takes minutes" >&2
    mkdir -p "$kept"
    source="$(mktemp -d)"
    trap 'rm -rf "$source"' EXIT
    git archive "$commit" | tar -x -C "$source"
    # In a shared build directory, cargo would mistake other checkouts' newer crates for these.
    (cd "$source" && CARGO_BUILD_BUILD_DIR="$source/target" CARGO_TARGET_DIR="$source/target" "${CARGO:-cargo}" build --bin rusd >&2)
    # A concurrent build may win the race.
    cp "$source/target/debug/rusd" "$kept/rusd.$$"
    mv "$kept/rusd.$$" "$kept/rusd"
fi
echo "$kept/rusd"
