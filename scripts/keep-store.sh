#!/usr/bin/env bash
# Run this after each release, once scripts/last-release.sh names it. It saves a store and a
# continuous backup of that release, which all later releases must open. It also adds the library's
# documented items to those that must keep compiling. The hidden ones are frozen in src/compat.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
api=tests/tidy/generated/released_api.rs
RUSD_BIN=$(scripts/last-release.sh)
export RUSD_BIN
"${CARGO:-cargo}" test --workspace --test beside_etcd -- --ignored --exact etcd_files::kept::keep_a_store
# The checkout may have items that the release lacks, and those are no promise yet.
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git archive "$(basename "${RUSD_BIN%/*}")" | tar -x -C "$source"
added=$(scripts/released-api.py "$source" | grep -E 'rusd::([A-Z]|pb::)')
grep -vxFf $api <<<"$added" >target/released_api.rs || true
cat target/released_api.rs >>$api
