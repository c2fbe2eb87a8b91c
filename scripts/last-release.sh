#!/usr/bin/env bash
# Prints the path of the last release's rusd binary, which is built once from git history and cached
# outside the checkout. Until a release is published, the commit below counts as one: all later
# commits stay compatible with its data, logs and members.
#
# RELEASE selects another commit, and OPTIMIZED=1 a build for long simulations. Exits with 3 if the
# history is missing, as in a shallow clone or an archive.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# The last release. Set this to the new commit after each release, and run `scripts/keep-store.sh`.
commit="${RELEASE:-9b58d37d077f6e85e6c61a9bd070c73f4d1661d5}"
kept="${XDG_CACHE_HOME:-$HOME/.cache}/rusd-releases/$commit${OPTIMIZED:+-optimized}"
if [ ! -x "$kept/rusd" ]; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "the history of this checkout has no commit $commit" >&2
        exit 3
    fi
    echo "building the rusd of $commit, which takes minutes" >&2
    mkdir -p "$kept"
    source="$(mktemp -d)"
    trap 'rm -rf "$source"' EXIT
    # The releases share their compiled dependencies, so they take turns. Cargo tells their own
    # crates apart only by modification time, which must be later than the previous build.
    target="${kept%/*}/target"
    exec 9>"$target.lock"
    flock 9
    [ ! -x "$kept/rusd" ] || { echo "$kept/rusd" && exit; }
    git archive "$commit" | tar -x --touch -C "$source"
    # A newer compiler finds more under a lint that the release denies, and would refuse to build it.
    sed -i.bak 's/ = "deny"$/ = "warn"/' "$source/Cargo.toml"
    # Optimizing the dependencies would take longer than most tests that use this binary.
    profile=debug options=(--config 'profile.dev.debug=false' --config 'profile.dev.package."*".opt-level=0'
        --config 'profile.dev.package.rusd-storage.opt-level=0')
    [ -z "${OPTIMIZED:-}" ] || profile=release options=(--release --config 'profile.release.lto="off"')
    (cd "$source" && CARGO_BUILD_BUILD_DIR="$target" CARGO_TARGET_DIR="$target" CARGO_INCREMENTAL=0 \
        "${CARGO:-cargo}" build --bin rusd "${options[@]}" >&2)
    cp "$target/$profile/rusd" "$kept/rusd.new"
    mv "$kept/rusd.new" "$kept/rusd"
fi
echo "$kept/rusd"
