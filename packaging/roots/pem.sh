#!/usr/bin/env bash
# Writes the CA certificates that Cargo.lock pins here to OUT/ca-certificates.crt, and their licence
# to OUT/LICENSE. The build machine's own trust store may hold private CAs, and is not reproducible.
#
# pem.sh OUT
set -euo pipefail
manifest=$(cargo metadata --locked --format-version 1 --manifest-path "$(dirname "${BASH_SOURCE[0]}")/Cargo.toml" |
    jq -r '.packages[] | select(.name == "webpki-root-certs") | .manifest_path')
mkdir -p "$1"
cp "${manifest%/*}/LICENSE" "$1"
# Each certificate is a byte string with only \xNN escapes.
sed -n 's/.*from_slice(b"\(\(\\x[0-9A-F][0-9A-F]\)*\)").*/\1/p' "${manifest%/*}/src/lib.rs" | while read -r bytes; do
    echo '-----BEGIN CERTIFICATE-----'
    printf '%b' "$bytes" | base64 -w 64
    echo '-----END CERTIFICATE-----'
done >"$1/ca-certificates.crt"
found=$(grep -c BEGIN "$1/ca-certificates.crt" || true)
if [ "$found" = 0 ] || [ "$found" != "$(grep -c from_slice "${manifest%/*}/src/lib.rs")" ]; then
    echo "pem.sh: the format of webpki-root-certs has changed" >&2
    exit 1
fi
