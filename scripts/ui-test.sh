#!/usr/bin/env bash
# Tests the web UI (/ui): lints its scripts, then runs user flows in a headless browser against
# members that it starts.
#
# ui-test.sh [FILE...]       files of tests/ui, such as keys.test.js; by default all of them
# ui-test.sh --screenshot    writes docs/ui.png, from a cluster after five minutes of load
#
# RUSD_BIN chooses the binary. KEYS=1000000 sets the number of keys. UI_LIVE=1 serves the UI from
# the working tree instead of the binary. As root it installs Debian's Chromium if that is missing;
# CHROMIUM names one that isn't on PATH.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export RUSD_BIN="${RUSD_BIN:-target/release/rusd}"
[ -x "$RUSD_BIN" ] || make build
RUSD_BIN=$(realpath "$RUSD_BIN")
unset "${!ETCD_@}"

missing() { echo "$0: $1 is missing. Install $2" >&2; exit 1; }
command -v node >/dev/null || missing node "Node.js 26 or newer (https://nodejs.org)"
command -v npm >/dev/null || missing npm "it with Node.js"
command -v setpriv >/dev/null || missing setpriv "Debian's package util-linux"
if [ -z "${CHROMIUM:-}" ] && ! command -v chromium chromium-browser google-chrome >/dev/null; then
    { [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; } || missing Chromium "Debian's package chromium, or name a browser in CHROMIUM"
    { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends chromium; } >/dev/null ||
        missing Chromium "it by hand: apt-get has failed"
fi

cd tests/ui
# npm writes this file at the end of an installation.
[ node_modules/.package-lock.json -nt package-lock.json ] || npm ci --no-audit --no-fund --loglevel=error
[ "${1:-}" != --screenshot ] || { cd ../.. && exec node tests/ui/screenshot.js; }
npm run --silent types
npm run --silent lint
# Sequentially: each file starts its own members and browser.
[ $# -gt 0 ] || set -- *.test.js
node --test --test-concurrency=1 --test-reporter=spec "$@"
