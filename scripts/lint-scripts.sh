#!/usr/bin/env bash
# Lints the shell scripts (shellcheck) and every Go module that has code (gofmt, go vet).
#
# As root it installs Debian's shellcheck if that is missing.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if ! command -v shellcheck >/dev/null; then
    if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
        echo "$0: shellcheck is missing. Install the package shellcheck" >&2
        exit 1
    fi
    { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y shellcheck; } >/dev/null
fi
{ git ls-files '*.sh' && git grep -lE '^#!.*[/ ](ba)?sh$' -- ':!*.md' ':!*.rs'; } | sort -u | xargs shellcheck -x

unformatted=$(git ls-files '*.go' | xargs gofmt -l)
[ -z "$unformatted" ] || { echo "$0: run gofmt -w on: $unformatted" >&2; exit 1; }
for manifest in $(git ls-files '*go.mod'); do
    (
        cd "$(dirname "$manifest")"
        # Some modules only pin the versions of tools.
        packages=$(go list ./... 2>/dev/null) || go list ./...
        [ -z "$packages" ] || { echo "go vet $(dirname "$manifest")" && CGO_ENABLED=0 go vet -trimpath ./...; }
    )
done
