#!/usr/bin/env bash
# Stand-ins for the system commands in the docs, linked under each command's name. They act on the
# directory of the simulated host, $WORK/$HOST, and reject any usage that they do not implement.
# systemctl reads real unit files (packaging/deb/rusd.service), but does not restart a service
# that fails. Everything runs as the current user, so file ownership is not tested.
set -euo pipefail
root=$WORK/$HOST
units=$root/etc/systemd/system
run=$root/run # for each unit: UNIT.log, UNIT.pid while it runs, UNIT.exit afterwards

die() { echo "${0##*/} (stand-in): $*" >&2; exit 1; }

# Copies a packaged file, with its absolute paths moved into this host.
relocate() { sed -E "s#([ =-])/(etc|var|usr)/#\1$root/\2/#g" "$1"; }

# Prints the values of one setting of a unit, drop-ins last.
setting() {
    local file
    for file in "$units/$1.service" "$units/$1.service.d"/*.conf; do
        [ ! -e "$file" ] || sed -n "s/^$2=//p" "$file"
    done
}

start() {
    local unit=$1 blocks=$2 file line arguments='' offset command variables
    [ -e "$units/$unit.service" ] || die "unit $unit not found"
    [ ! -e "$run/$unit.pid" ] || return 0
    # Built-in defaults are replaced, so that nothing listens on the real localhost:2379.
    variables=("ETCD_"{LISTEN,ADVERTISE}"_CLIENT_URLS=http://$LOCALHOST:$CLIENT_PORT"
        "ETCD_"{LISTEN,INITIAL_ADVERTISE}"_PEER_URLS=http://$LOCALHOST:$PEER_PORT" "ETCD_QUOTA_BACKEND_BYTES=$QUOTA_BYTES")
    while read -r line; do variables+=("${line//%H/$HOST}"); done < <(setting "$unit" Environment)
    while read -r file; do
        [[ $file != -* || -e ${file#-} ]] || continue
        while read -r line; do
            [[ $line != DAEMON_ARGS=* ]] || arguments=${line#*=}
            [[ $line != [A-Z]*=* ]] || variables+=("${line//[\"\']/}")
        done <"${file#-}"
    done < <(setting "$unit" EnvironmentFile)
    line=$(setting "$unit" ExecStart | tail -n 1)
    read -ra command <<<"${line//\$DAEMON_ARGS/$arguments}"
    touch "$run/$unit.log"
    offset=$(wc -c <"$run/$unit.log")
    echo "$unit:$offset" >"$run/$unit.invocation"
    rm -f "$run/$unit.exit"
    (
        cd "$root"
        env -i "${variables[@]}" "${command[@]}" &
        echo $! >"$run/$unit.new" && mv "$run/$unit.new" "$run/$unit.pid"
        code=0
        wait $! || code=$?
        echo "$code" >"$run/$unit.exit"
        rm "$run/$unit.pid"
    ) </dev/null >>"$run/$unit.log" 2>&1 &
    until [ -e "$run/$unit.pid" ] || [ -e "$run/$unit.exit" ]; do sleep 0.02; done
    [ "$blocks" = yes ] && [ "$(setting "$unit" Type)" = notify ] || return 0
    # The caller's timeout bounds this wait, and the one in `stop`.
    until grep -q 'ready to serve client requests' < <(tail -c "+$((offset + 1))" "$run/$unit.log"); do
        [ ! -e "$run/$unit.exit" ] || die "$unit exited with code $(cat "$run/$unit.exit")"
        sleep 0.05
    done
}

stop() {
    local pid
    [ -e "$units/$1.service" ] || die "unit $1 not found"
    pid=$(cat "$run/$1.pid" 2>/dev/null) || return 0
    kill "$pid" 2>/dev/null || true
    while [ -e "$run/$1.pid" ]; do sleep 0.05; done
}

unpack() { # unpack PACKAGE DIRECTORY
    [ -e "$1" ] || die "no package $1"
    mkdir -p "$2/usr/bin"
    ln -sf "$WORK/bin/rusd" "$2/usr/bin/rusd"
}

# The packaged unit has this alias.
if [[ ${0##*/} == systemctl && ${!#} == etcd && ! -e $units/etcd.service ]]; then set -- "${@:1:$#-1}" rusd; fi

case "${0##*/} $*" in
    "sudo "*)
        [ "$1 $2" != "-u etcd" ] || shift 2
        # Like sudo, it does not pass ETCDCTL_* on.
        unset "${!ETCDCTL_@}"
        exec "$@"
        ;;
    "hostname ") echo "$HOST" ;;
    "scp "*" "[a-d]:) target=${!#} && cp "${@:1:$#-1}" "$WORK/${target%:}/home/" ;;
    "chown -R etcd: $root/"*) [ -e "$3" ] ;;
    "journalctl -u "*) tail -n "${4:-+1}" "$run/$2.log" ;;
    "journalctl _SYSTEMD_INVOCATION_ID="*) id=${1#*=} && tail -c "+$((${id#*:} + 1))" "$run/${id%:*}.log" ;;
    "systemctl show --value -p InvocationID "*) cat "$run/$5.invocation" ;;
    "systemctl daemon-reload") ;;
    "systemctl start --no-block "*) start "$3" no ;;
    "systemctl start "* | "systemctl enable --now "*) start "${!#}" yes ;;
    "systemctl stop "* | "systemctl disable --now "*) stop "${!#}" ;;
    "systemctl restart "*) stop "$2"; start "$2" yes ;;
    "systemd-run --unit="*)
        unit=${1#*=} waits=
        shift
        while [[ $1 == -* ]]; do
            case $1 in
                --uid=etcd | --collect) shift ;;
                --pipe) waits=yes; shift ;;
                -p) echo "$2"; shift 2 ;;
                -E) echo "Environment=$2"; shift 2 ;;
                *) die "unsupported option $1" ;;
            esac
        done >"$units/$unit.service"
        echo "ExecStart=$*" >>"$units/$unit.service"
        start "$unit" no
        [ -n "$waits" ] || exit 0
        while [ -e "$run/$unit.pid" ]; do sleep 0.05; done
        cat "$run/$unit.log" && rm "$run/$unit.log"
        exit "$(cat "$run/$unit.exit")"
        ;;
    "dpkg-deb -x "*) unpack "$2" "$3" ;;
    "apt install ./"*)
        # A host that went back to etcd still has this version, so nothing happens.
        [ ! -d "$units/rusd.service.d" ] || [ ! -e "$units/rusd.service" ] || exit 0
        # The package conflicts with etcd-server, and its postinst starts or restarts the member.
        unpack "$2" "$root"
        if [ -e "$units/etcd.service" ]; then stop etcd; rm -r "$units"/etcd.service*; fi
        relocate "$REPOSITORY/packaging/deb/rusd.service" >"$units/rusd.service"
        [ -e "$root/etc/default/rusd" ] || cp "$REPOSITORY/packaging/deb/rusd.default" "$root/etc/default/rusd"
        stop rusd
        start rusd yes
        ;;
    *) die "unsupported arguments: $*" ;;
esac
