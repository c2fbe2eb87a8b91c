#!/usr/bin/env bash
# Installs OpenStack's client into tools/bin, for a test of the JSON gateway. Without pip that test
# is skipped.
set -euo pipefail
out="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)/bin/.python"
[ ! -d "$out/etcd3gw" ] || exit 0
echo "tools: installing etcd3gw"
python3 -m pip install --quiet --target "$out" etcd3gw==2.8.0
