# shellcheck shell=bash
# Extracts command blocks from docs/ and runs them on simulated hosts. Sourced by operations-test.sh
# and k8s/trial-hosts.sh.
#
# A host is a directory, $WORK/HOST, a small volume and two loopback addresses. `admin` is the
# operator's workstation. Before a block runs, it is translated:
#
#   /etc/, /var/ ...      move into the host's directory
#   10.0.0.N, 127.0.0.1   become addresses in a random 127.X.Y.0/24, and the ports change
#   http://               becomes https:// once $scheme says so
#   NAME=a, IP=10.0.0.1   become the host's own, and REVISION=N becomes $revision
#   URL=s3://...          becomes a bucket of MinIO, behind tools/throttle
#   CLUSTER=...           becomes the member list that the previous block printed
#   rusd doctor           gets --data-dir, since it sees the members of all hosts
#   to-etcd --check       gets $login, and the timeouts that sudo drops
#   --from=URL, --to=URL  get root's certificate, and so does rejoin --standby
#   -o etcd               is dropped
#   # repeat until ...    retries its line
#
# Its PATH holds only rusd, the stand-ins and a few file utilities, so it cannot reach the real
# sudo, systemd, apt or ssh.

WORK=$(mktemp -d)
REPOSITORY=$PWD CLIENT_PORT=12379 PEER_PORT=12380
net=127.$((RANDOM % 200 + 20)).$((RANDOM % 250 + 1))
scheme=http revision=
# Generous, because it only matters when something hangs.
TIMEOUT_SECS=120
declare -A number=([admin]=0 [a]=1 [b]=2 [c]=3 [d]=4)
# The last byte of each host's current address.
declare -A address=([a]=1 [b]=2 [c]=3 [d]=4)
VOLUME_SIZE=200M QUOTA_BYTES=$((48 << 20))
BACKUP_URL="s3://backups/rusd?endpoint=http://$net.200:19001&region=us-east-1"
STORE_KEYS=(AWS_ACCESS_KEY_ID=testkey AWS_SECRET_ACCESS_KEY=testsecret123)
volumes=()
RANDOM=$SEED

cleanup() {
    local code=$? file pid deadline=$((SECONDS + 10))
    trap '' INT TERM
    # A job that is a `timeout` passes the signal on to its process group.
    for pid in $(jobs -p); do kill "$pid" 2>/dev/null || true; done
    wait
    if [ "$code" != 0 ]; then
        echo "FAILED after $SECONDS s with SEED=$SEED. The members' last log lines:"
        tail -n 5 "$WORK"/*/run/*.log 2>/dev/null | cut -c1-600 || true
    fi
    for file in "$WORK"/*/run/*.pid; do
        pid=$(cat "$file" 2>/dev/null) || continue
        kill -9 "$pid" 2>/dev/null || continue
        while [ -e "$file" ] && kill -0 "$pid" 2>/dev/null && [ "$SECONDS" -lt "$deadline" ]; do sleep 0.05; done
    done
    [ ${#volumes[@]} = 0 ] || umount --lazy "${volumes[@]}"
    rm -rf "$WORK"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

fail() { echo "error: $*" >&2; exit 1; }

create_hosts() { # create_hosts RUSD
    local name host
    mkdir "$WORK/bin"
    ln -s "$(realpath "$1")" "$WORK/bin/rusd"
    ln -s rusd "$WORK/bin/etcdctl"
    for name in bash cat cp curl date diff env grep head install ln ls mkdir mv rm sed sh sleep tail tee touch wc; do
        ln -s "$(type -P "$name")" "$WORK/bin/$name"
    done
    for name in apt chown dpkg-deb hostname journalctl scp sudo systemctl systemd-run; do
        ln -s "$PWD/scripts/operations/stand-in.sh" "$WORK/bin/$name"
    done
    for host in "${!number[@]}"; do
        mkdir -p "$WORK/$host"/{etc/default,etc/systemd/system,home,opt/etcd,run,var/lib/etcd}
        touch "$WORK/$host/home/rusd_0.0.0_amd64.deb" "$WORK/$host/exports"
        ln -s "$PWD"/tools/bin/{etcd,etcdctl,etcdutl} "$WORK/$host/opt/etcd/"
    done
}

mount_volumes() {
    local host
    for host in "${!number[@]}"; do
        mount -t tmpfs -o "size=$VOLUME_SIZE,mode=755" tmpfs "$WORK/$host/var/lib/etcd"
        volumes+=("$WORK/$host/var/lib/etcd")
    done
}

start_object_store() {
    [ -x tools/bin/minio ] || fail "MinIO is missing: see tools/minio.sh"
    mkdir -p "$WORK/store/backups"
    env -i HOME="$WORK" MINIO_ROOT_USER="${STORE_KEYS[0]#*=}" MINIO_ROOT_PASSWORD="${STORE_KEYS[1]#*=}" \
        MINIO_{UPDATE,CALLHOME_ENABLE,BROWSER}=off tools/bin/minio server --quiet --address "$net.200:19000" "$WORK/store" \
        >"$WORK/admin/run/minio.log" 2>&1 &
    tools/bin/throttle "$SEED" "$net".200:1900{1,0} 2>"$WORK/admin/run/throttle.log" &
    eventually on admin "curl -fsS $net.200:19000/minio/health/cluster"
}

# Sets $shuffled. A subshell would not follow the seed.
shuffle() { # shuffle WORD...
    local word at
    shuffled=()
    for word; do
        at=$((RANDOM % (${#shuffled[@]} + 1)))
        shuffled=("${shuffled[@]:0:at}" "$word" "${shuffled[@]:at}")
    done
}

# Writes each ```sh block of the pages to $WORK/blocks/PAGE#ANCHOR.N, counting from 1 in each section.
extract_blocks() {
    mkdir "$WORK/blocks" "$WORK/ran"
    awk -v out="$WORK/blocks" '
        FNR == 1 { page = FILENAME; sub(/^docs\//, "", page); sub(/\.md$/, "", page); anchor = ""; count = 0 }
        /^```/ { fenced = !fenced; if (file) close(file); file = /^```sh$/ ? out "/" page "#" anchor "." ++count : ""; next }
        file { print >file }
        !fenced && /^## / { anchor = tolower(substr($0, 4)); gsub(/ /, "-", anchor); gsub(/[^a-z0-9-]/, "", anchor); count = 0 }
    ' "$@"
}

translate() { # translate HOST: from stdin to stdout
    local host=$1 n=${number[$1]} pki=$WORK/admin/home/pki other addresses=
    for other in a b c; do addresses+="s/\b10\.0\.0\.${number[$other]}\b/$net.${address[$other]}/g; "; done
    sed -E -e "s/^NAME=a /NAME=$host /; s/(^| )IP=10\.0\.0\.1 /\1IP=10.0.0.$n /; s/^REVISION=[0-9]+/REVISION=$revision/" \
        -e "s#(^|=-|[ =\"'<>])/(etc|home|mnt|opt|root|run|srv|tmp|usr|var)/#\1@ROOT@/\2/#g; s#@ROOT@#$WORK/$host#g" \
        -e "s#--(from|to)=https?://[^ ]+#& --\1-cacert=$pki/ca.crt --\1-cert=$pki/root.crt --\1-key=$pki/root.key#g" \
        -e "s#rejoin --standby#& --cacert=$pki/ca.crt --cert=$pki/root.crt --key=$pki/root.key#" \
        -e "s#http://([0-9\$])#$scheme://\1#g; s/ -o etcd / /; s#rusd doctor\$#& --data-dir=$WORK/$host/var/lib/etcd/default#" \
        -e "s/127\.0\.0\.1:/$net.10$n:/g; s/,127\.0\.0\.1( |$)/,127.0.0.1,$net.100\1/g; ${addresses}s/\b10\.0\.0\./$net./g" \
        -e "s/:2379\b/:$CLIENT_PORT/g; s/:2380\b/:$PEER_PORT/g" \
        -e "s#endpoint=https:#endpoint=http:#; s#^URL='?s3:.*#URL='${BACKUP_URL/&/\\\&}'#; s/^TIME=.*/TIME=@${moment:-}/; s/^POINT=.*/POINT=${point:-}/" \
        -e "s#^CLUSTER=.*#CLUSTER=${members:-}#; s/to-etcd --check/& --{dial,command}-timeout=20s ${login:-}/" -e 's/^(.*[^ ]) +# repeat until .*/until \1; do sleep 0.2; done/'
}

# Starts the commands on stdin as a background job. They see the variables that earlier commands
# on that host exported, and get "yes" for every prompt.
launch() { # launch HOST OUTPUT
    local host=$1 script localhost=$net.10${number[$1]}
    script=$(mktemp "$WORK/script.XXXXXX")
    translate "$host" >"$script"
    if grep -oE '://[^/:, |]+|\b[0-9]+(\.[0-9]+){3}\b' "$script" | grep -vE '^(://)?(127\.|[$]IP$|backups$)'; then
        fail "this block would leave the loopback network: $(cat "$script")"
    fi
    # `set -e` ignores a failure in `a && b`, so the status of the last line is checked too.
    # shellcheck disable=SC2016
    env -i -C "$WORK/$host/home" PATH="$WORK/bin" HOME="$WORK/$host/home" WORK="$WORK" HOST="$host" REPOSITORY="$REPOSITORY" \
        LOCALHOST="$localhost" CLIENT_PORT="$CLIENT_PORT" PEER_PORT="$PEER_PORT" QUOTA_BYTES="$QUOTA_BYTES" "${STORE_KEYS[@]}" \
        ETCDCTL_ENDPOINTS="http://$localhost:$CLIENT_PORT" ETCDCTL_DIAL_TIMEOUT=20s ETCDCTL_COMMAND_TIMEOUT=20s \
        "$(type -P timeout)" "$TIMEOUT_SECS" bash -eo pipefail -c "
            . $WORK/$host/exports
            $(cat "$script")"'
            [ $? = 0 ]
            export -p | grep " ETCDCTL_" >"$WORK/$HOST/exports"' <<<$'yes\nyes' >"$2" 2>&1 &
}

# Runs the test's own commands, in the notation of the docs. The output is in $WORK/output.
on() { # on HOST COMMANDS
    launch "$1" "$WORK/output" <<<"$2"
    wait $!
}

must() { on "$@" || fail "$2: $(cat "$WORK/output")"; } # must HOST COMMANDS
admin() { must admin "$1"; }
endpoint() { echo "http://10.0.0.${number[$1]}:2379"; } # endpoint HOST

eventually() { # eventually COMMAND...
    local deadline=$((SECONDS + TIMEOUT_SECS))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out: $*: $(cat "$WORK/output")"
        sleep 0.2
    done
}

healthy() { # healthy HOST...
    local host endpoints=
    for host; do endpoints+=,$(endpoint "$host"); done
    eventually on admin "ETCDCTL_ENDPOINTS=${endpoints#,} ETCDCTL_COMMAND_TIMEOUT=4s etcdctl endpoint health"
}

# Runs a block on the hosts that its first line names, or on those given, and returns its status.
try() { # try BLOCK [HOST...]
    local block=$WORK/blocks/$1 first host hosts=("${@:2}") pids=() pid code=0
    [ -e "$block" ] || fail "the docs have no block $1"
    touch "$WORK/ran/$1"
    first=$(head -n 1 "$block")
    if [ ${#hosts[@]} = 0 ]; then
        case $first in
            "# on a, b and c"* | "# on each host") hosts=(a b c) ;;
            "# on "[a-d]) hosts=("${first: -1}") ;;
            "# on "*) fail "$1 needs a host" ;;
            *) hosts=(admin) ;;
        esac
    fi
    echo "=== $1 on ${hosts[*]} ($SECONDS s)"
    for host in "${hosts[@]}"; do
        [[ $first != *"one at a time" ]] || healthy a b c
        launch "$host" "$WORK/$host/output" <"$block"
        if [[ $first == *"at the same time" ]]; then pids+=($!); else wait $! || code=$?; fi
        [ "$code" = 0 ] || break
    done
    for pid in "${pids[@]}"; do wait "$pid" || code=$?; done
    [[ $code != 0 || $first != *"one at a time" ]] || healthy a b c
    for host in "${hosts[@]}"; do
        [ ! -e "$WORK/$host/output" ] || { cat "$WORK/$host/output" && rm "$WORK/$host/output"; }
    done | tee "$WORK/output"
    members=$(sed -n 's/^ *ETCD_INITIAL_CLUSTER=//p' "$WORK/output")
    return "$code"
}

run() { try "$@" || fail "$1 exited with code $?"; }

# Also accepts one other exit code, such as that of a check that finds a slow disk.
run_allowing() { try "${@:2}" || [ $? = "$1" ] || fail "$2 failed"; } # run_allowing CODE BLOCK

# For a block that stays in the foreground. $! is its job.
run_in_background() {
    echo "=== $1 in the background"
    touch "$WORK/ran/$1"
    launch admin "$WORK/admin/run/background.log" <"$WORK/blocks/$1"
}

# Requires COUNT lines of the last output to match, or without COUNT at least one.
expect() { # expect REGEX [COUNT]
    local found
    found=$(grep -cE -- "$1" "$WORK/output") || true
    [[ $found == "${2:-$found}" && ($found != 0 || $# = 2) ]] || fail "$found lines match '$1' in: $(cat "$WORK/output")"
}

stopped() { [ ! -e "$WORK/$1/run/${2:-rusd}.pid" ]; } # stopped HOST [UNIT]

crash() { # crash HOST...
    local host
    for host; do
        kill -9 "$(cat "$WORK/$host/run/rusd.pid")"
        eventually stopped "$host"
    done
}

has_value() { admin "etcdctl get $1 --print-value-only" && expect "^$2\$" 1; }
has_voters() { admin "etcdctl member list" && expect . "$1" && expect ', started, .*, false$' "$1"; }
member_id() { admin "etcdctl member list" && grep ", $1, " "$WORK/output" | cut -d, -f1; }
current_revision() { admin "etcdctl get greeting -w fields" && sed -n 's/^"Revision" : //p' "$WORK/output"; }
# Only rusd has the metric rusd_server_version.
all_members_run() { # all_members_run rusd|etcd
    healthy a b c
    admin 'curl -fsS --cacert pki/ca.crt --cert pki/root.crt --key pki/root.key {http://10.0.0.1,http://10.0.0.2,http://10.0.0.3}:2379/metrics >metrics
        grep -E "^(etcd|rusd)_server_version" metrics'
    expect ^etcd_ 3
    if [ "$1" = rusd ]; then expect ^rusd_ 3; else expect ^rusd_ 0; fi
}

install_certificate_on_d() {
    run access#create-certificates.2
    run access#install-certificates.1 d
}

require_all_blocks_ran() {
    local missed
    missed=$(comm -23 <(ls "$WORK/blocks") <(ls "$WORK/ran"))
    [ -z "$missed" ] || fail "scripts/operations-test.sh does not run these blocks: $missed"
    echo "$(find "$WORK/ran" -type f | wc -l) blocks ran in $SECONDS s"
}
