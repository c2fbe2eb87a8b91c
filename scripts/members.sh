# Starts and kills members for the scripts that source this file.
#
# The script defines `url N` and `peer N`, which print the client and the peer URL of member N.
# shellcheck shell=bash

# The running processes, by a key of the script's choice.
declare -A pid=()

cluster_flags() { # cluster_flags DIR/PREFIX N MEMBERS: sets `flags` for the member PREFIX+N, one of MEMBERS
    local prefix=${1##*/} other all=""
    for other in $3; do all+=",$prefix$other=$(peer "$other")"; done
    # shellcheck disable=SC2034 # For the caller.
    flags=(--name="$prefix$2" --data-dir="$1$2" --initial-cluster="${all#,}"
        --listen-client-urls="$(url "$2")" --advertise-client-urls="$(url "$2")"
        --listen-peer-urls="$(peer "$2")" --initial-advertise-peer-urls="$(peer "$2")")
}
launch() { # launch KEY LOG COMMAND...
    "${@:3}" >>"$2" 2>&1 </dev/null &
    pid[$1]=$!
}
slay() { [ -z "${pid[$1]:-}" ] || { kill -9 "${pid[$1]}"; wait "${pid[$1]}"; unset "pid[$1]"; } 2>/dev/null; }
slay_all() { local key; for key in "${!pid[@]}"; do slay "$key"; done; }
eventually() { # eventually SECONDS COMMAND...
    local end=$((SECONDS + $1)); shift
    until "$@"; do [ "$SECONDS" -lt "$end" ] || return 1; sleep 0.1; done
}
