#!/usr/bin/env bash
# Links MinIO into tools/bin, for the tests of continuous backup: the one in PATH, or else
# conda-forge's, which needs micromamba. Without either, those tests are skipped.
set -euo pipefail
out="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)/bin"
mkdir -p "$out"
[ ! -x "$out/minio" ] || exit 0
if found="$(command -v minio)"; then
    ln -sf "$found" "$out/minio"
elif command -v micromamba >/dev/null; then
    echo "tools: installing minio"
    micromamba create --yes --quiet --prefix "$out/.minio" --override-channels -c conda-forge minio-server
    ln -sf .minio/bin/minio "$out/minio"
else
    echo "tools: neither minio nor micromamba is in PATH; the tests against S3 will be skipped" >&2
fi
