#!/usr/bin/env bash
# Lists the tests that the last run skipped, with the reasons. In CI a skipped test is a failure.
#
# Tests append to the file themselves (`skipped` in tests/support). `make test-all` calls this last.
set -euo pipefail
list="${1:?usage: skipped.sh FILE}"
if [ ! -s "$list" ]; then
    echo "no test was skipped"
    exit 0
fi
echo "$(sort -u "$list" | wc -l) tests were skipped:"
sort -u "$list" | sed 's/^/    /'
if [ "${CI:-}" = true ]; then
    echo "CI must run every test: run it as root, and install what is missing" >&2
    exit 1
fi
