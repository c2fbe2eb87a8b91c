#!/usr/bin/env bash
# Lints the shell scripts (shellcheck), the Python files (Pyflakes) and every Go module that has code
# (gofmt, go vet). It also checks the types of the Python files that have them (mypy, from PyPI).
#
# As root it installs Debian's shellcheck and pyflakes3 if they are missing.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

require() { # require PROGRAM: Debian's package has the same name
    ! command -v "$1" >/dev/null || return 0
    if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
        echo "$0: $1 is missing. Install the package $1" >&2
        exit 1
    fi
    { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y "$1"; } >/dev/null
}

require shellcheck
{ git ls-files '*.sh' && git grep -lE '^#!.*[/ ](ba)?sh$' -- ':!*.md' ':!*.rs'; } | sort -u | xargs shellcheck -x

# Only Debian calls it pyflakes3.
pyflakes=$(command -v pyflakes) || { pyflakes=pyflakes3 && require pyflakes3; }
git ls-files '*.py' | xargs "$pyflakes"

mypy=target/mypy
[ -x $mypy/bin/mypy ] || { python3 -m venv $mypy && $mypy/bin/pip install --quiet mypy types-PyYAML; }
$mypy/bin/mypy --strict --cache-dir $mypy/cache scripts/run-workflow.py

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
