#!/bin/bash
# The image has this file under the name of each hook that Bitnami's chart calls.
hook=${0##*/}
[ "$hook" != entrypoint.sh ] || exec "$@"
exec /usr/local/bin/rusd bitnami "${hook%.sh}" "$@"
