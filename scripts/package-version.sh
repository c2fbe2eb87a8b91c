#!/usr/bin/env bash
# Prints this checkout's version from Cargo.toml or, with the argument `etcd`, the etcd version that
# it is compatible with.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
case ${1:-rusd} in
    rusd) sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' Cargo.toml ;;
    etcd) sed -n 's/.*ETCD_VERSION: &str = "\(.*\)";/\1/p' crates/config/src/names.rs ;;
    *) echo "usage: package-version.sh [rusd|etcd]" >&2; exit 1 ;;
esac
