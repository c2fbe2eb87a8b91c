#!/usr/bin/env bash
# Type-checks the workspace for macOS on any host, without Apple's SDK. It links nothing, and skips
# the C libraries (aws-lc, jemalloc, LZ4) by overriding their build scripts.
#
# check-macos.sh [CARGO ARGUMENTS]     by default the libraries, the binary and tests/quick
#
# Needs jq and `rustup target add aarch64-apple-darwin`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo=${CARGO:-cargo}
target=aarch64-apple-darwin
[ $# -gt 0 ] || set -- --workspace --lib --bins --examples --test quick
if [ ! -d "$(rustc --print sysroot)/lib/rustlib/$target" ]; then
    echo "check-macos: first run: rustup target add $target" >&2
    exit 1
fi

# An override is named after the crate's `links`, which for aws-lc contains the version.
metadata=$("$cargo" metadata --locked --format-version 1 --filter-platform $target)
overrides=()
override() { # override CRATE CFGS: the `cfg` names that its build script would set
    local links
    links=$(jq -er --arg crate "$1" '.packages[] | select(.name == $crate) | .links' <<<"$metadata")
    overrides+=(--config "target.$target.$links.rustc-cfg=[$2]")
}
override aws-lc-sys '"universal", "aws_lc_has_native_private_seed"'
override aws-lc-rs ''
override tikv-jemalloc-sys '"prefixed"'
override lz4-sys ''
exec "$cargo" check --locked --target $target "${overrides[@]}" "$@"
