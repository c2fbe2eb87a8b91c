#!/usr/bin/env bash
# Installs Azure's storage emulator into tools/bin, for the test of az:// backups. Without npm that
# test is skipped.
set -euo pipefail
out="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)/bin"
[ ! -x "$out/azurite-blob" ] || exit 0
if command -v npm >/dev/null; then
    echo "tools: installing azurite"
    mkdir -p "$out/.azurite"
    npm install --prefix "$out/.azurite" --ignore-scripts --no-audit --no-fund --loglevel=error azurite@3.38.0
    ln -sf .azurite/node_modules/.bin/azurite-blob "$out/azurite-blob"
else
    echo "tools: npm is not in PATH; the test against Azure's emulator will be skipped" >&2
fi
