#!/usr/bin/env bash
# Installs the pinned mdBook into tools/bin: conda-forge's build if micromamba is in PATH, or else
# from source, which takes some minutes.
set -euo pipefail
version=0.5.2
out="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)/bin"
mkdir -p "$out"
[ "$("$out/mdbook" --version 2>/dev/null)" != "mdbook v$version" ] || exit 0
echo "tools: installing mdbook"
rm -rf "$out/.mdbook"
if command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$out/.mdbook" --override-channels -c conda-forge "mdbook=$version"
else
    cargo install --quiet --locked --root "$out/.mdbook" --version "$version" mdbook
fi
ln -sf .mdbook/bin/mdbook "$out/mdbook"
