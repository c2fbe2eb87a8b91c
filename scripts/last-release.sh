#!/usr/bin/env bash
# Prints the path of the rusd of the last release. It is built once, from the history of this
# repository, and kept outside of the checkout. Nothing was published yet. Until then the commit
# below counts as released: its data, logs and members go on working with all later ones.
#
# RELEASE chooses another commit. Ends with 3 if the history isn't there, as in a shallow
# clone or an archive.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# What counts as released last. Set this to the new commit after each release, and run
# `make keep-store`.
commit="${RELEASE:-2e5de2a075b1ae01edbf2a733753fcf30c61cba9}"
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
    # In a build directory that others share, cargo would take their newer crates for these.
    (cd "$source" && CARGO_BUILD_BUILD_DIR="$source/target" CARGO_TARGET_DIR="$source/target" "${CARGO:-cargo}" build --bin rusd >&2)
    # Whoever else builds it at the same time may win.
    cp "$source/target/debug/rusd" "$kept/rusd.$$"
    mv "$kept/rusd.$$" "$kept/rusd"
fi
echo "$kept/rusd"
