# shellcheck shell=sh disable=SC2154
# Installs and starts one member under systemd: sudo sh NAME.sh [PACKAGE.deb]
#
# On a host that already runs this member, it only replaces the certificates. It never deletes data.
set -eu
defaults=/etc/default/rusd
begin='# Begin of the settings from rusd bundle.' end='# End of the settings from rusd bundle.'

fail() { echo "$name: $*" >&2; exit 1; }
wanted() { printf '%s\n' "$settings" | sed -n "s/^$1=//p" | tail -n 1; }
# Prints a variable as the unit would set it on this host.
current() { cat /etc/default/etcd $defaults 2>/dev/null | sed -n "s/^$1=//p" | tail -n 1 | tr -d "\"'"; }
unit() { systemctl show --value -p "$1" rusd; }
local_etcdctl() { env -i PATH="$PATH" etcdctl "$@" -w fields 2>/dev/null; }

# Whether the host runs the single member that a package starts, and no key was ever written to it.
is_unused() {
    [ "$(local_etcdctl member list | grep '^"PeerURL"')" = '"PeerURL" : "http://localhost:2380"' ] &&
        local_etcdctl get key | grep -qx '"Revision" : 1'
}

# Replaces a file atomically, because a running member may reload it.
put() { # put FILE MODE TEXT
    (umask 077 && printf '%s' "$3" >"/etc/rusd/$1.new")
    chown etcd: "/etc/rusd/$1.new"
    chmod "$2" "/etc/rusd/$1.new"
    sync "/etc/rusd/$1.new"
    mv "/etc/rusd/$1.new" "/etc/rusd/$1"
}

[ "$(id -u)" = 0 ] || fail "run this as root: sudo sh $0"
[ -d /run/systemd/system ] || fail "this host does not run systemd"
[ $# -le 1 ] || fail "expected one package, but got: $*"
[ $# = 0 ] || [ -f "$1" ] || fail "no such package: $1"
[ $# = 1 ] || [ "$(unit LoadState)" = loaded ] || fail "rusd is not installed. Name its package: sudo sh $0 ./rusd_*.deb"

data=$(wanted ETCD_DATA_DIR)
data=${data:-$(current ETCD_DATA_DIR)}
data=${data:-/var/lib/etcd/default}
is_new=yes
if [ -e "$data/member" ]; then
    if [ "$(current ETCD_NAME) $(current ETCD_INITIAL_CLUSTER_TOKEN)" = "$name $(wanted ETCD_INITIAL_CLUSTER_TOKEN)" ]; then
        is_new=
    elif is_unused; then
        for service in rusd etcd; do ! systemctl -q is-active $service || systemctl stop $service; done
        aside=$data.unused-$(date +%s)
        mv "$data" "$aside"
        echo "$name: moved the unused single-member cluster to $aside"
    else
        fail "$data holds the data of another member, so nothing was changed. If you do not need it, stop that member, move the directory away, and run this again"
    fi
fi

if [ $# = 1 ]; then
    RUSD_NO_START=$is_new DEBIAN_FRONTEND=noninteractive apt-get install -y -o Dpkg::Options::=--force-confold "$(realpath "$1")"
fi
install -d -m 755 /etc/rusd
put ca.crt 644 "$ca"
put member.key 600 "$key"
put member.crt 644 "$certificate"
if [ -n "$is_new" ]; then
    systemctl stop rusd
    touch $defaults
    cp -p $defaults $defaults.new
    { sed "/^$begin/,/^$end/d" $defaults && printf '%s\n' "$begin" "$settings" "$end"; } >$defaults.new
    sync $defaults.new
    mv $defaults.new $defaults
fi

# The first host must not wait for the others, which are installed after it.
systemctl -q enable rusd
systemctl start --no-block rusd
while sleep 1; do
    case $(unit SubState) in
        running) echo "$name serves clients at $(wanted ETCD_ADVERTISE_CLIENT_URLS)"; exit ;;
        start)
            status=$(unit StatusText)
            if [ -n "$status" ] && [ "$(wanted ETCD_INITIAL_CLUSTER_STATE)" = new ]; then
                echo "$name has started, and serves clients once a majority of the members runs. Now: $status"
                exit
            fi
            ;;
        *)
            [ -z "$(unit Job)" ] || [ "$(unit SubState)" = auto-restart ] || continue
            case $(unit SubState) in start | running) continue ;; esac
            journalctl -u rusd -o cat -n 8 --no-pager >&2
            fail "the member failed to start; see journalctl -u rusd"
            ;;
    esac
done
