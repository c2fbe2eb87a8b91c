# shellcheck shell=sh disable=SC2154
# Installs and starts one member under systemd: sudo sh NAME.sh [PACKAGE.deb]
#
# On a host that already runs this member, it updates certificates, settings and their files without
# a restart. It keeps what was edited on the host, and never deletes data.
set -eu
defaults=/etc/default/rusd
# Copies of what the last bundle installed, to tell the operator's edits from the bundle's.
installed=/etc/rusd/.bundle

warn() { echo "$name: $*" >&2; }
fail() { warn "$@"; exit 1; }
content() { [ ! -e "$1" ] || { cat "$1" && echo; }; }
# Prints the variables that the unit would set, with stdin as its file. An empty one is unset.
effective() { { echo ETCD_DATA_DIR=/var/lib/etcd/default && content /etc/default/etcd && cat; } | assignments | nonempty; }
wanted() { lines "$settings" | value "$1"; }
current() { lines "$before" | value "$1"; }
is_same() { [ "$(current "$1")" = "$(wanted "$1")" ]; }
# Whether the member in a data directory was installed by such a bundle, or has joined with its ID.
has_same_id() {
    is_same RUSD_BUNDLE_MEMBER_ID || grep -qsF "\"member_id\": $(wanted RUSD_BUNDLE_MEMBER_ID)," "$1/member/identity.json"
}
unit() { systemctl show --value -p "$1" rusd; }
local_etcdctl() { env -i PATH="$PATH" etcdctl "$@" -w fields 2>/dev/null; }

# Whether the host runs the single member that a package starts, and no key was ever written to it.
is_unused() {
    [ "$(local_etcdctl member list | grep '^"PeerURL"')" = '"PeerURL" : "http://localhost:2380"' ] &&
        local_etcdctl get key | grep -qx '"Revision" : 1'
}

# Replaces a file atomically, because a running member may reload it.
put() { # put FILE MODE TEXT [FORMAT]
    # shellcheck disable=SC2059
    (umask 077 && printf "${4:-%s}" "$3" >"/etc/rusd/$1.new")
    chown etcd: "/etc/rusd/$1.new"
    chmod "$2" "/etc/rusd/$1.new"
    sync "/etc/rusd/$1.new"
    mv "/etc/rusd/$1.new" "/etc/rusd/$1"
}

# Installs a file that the settings name. It may be a backup key, so no version is ever lost.
carry() { # carry FILE ESCAPED_BYTES
    if [ ! -e "/etc/rusd/$1" ]; then
        put "$1" 600 "$2" %b
    elif ! printf '%b' "$2" | cmp -s - "/etc/rusd/$1"; then
        if ! cmp -s "/etc/rusd/$1" "$installed/$1"; then
            warn "kept /etc/rusd/$1, which differs from the bundle's. To replace it, move it away and run this again"
            return
        fi
        cp -p --backup=numbered "/etc/rusd/$1" "/etc/rusd/$1.old"
        put "$1" 600 "$2" %b
        changed="${changed:+$changed }/etc/rusd/$1"
    fi
    cp -p "/etc/rusd/$1" "$installed/$1"
}

# Prints the new content of the unit's file.
planned() {
    if grep -qs "^$begin" $defaults; then
        discarded='^$'
        [ -n "$is_member" ] || discarded='^(ETCD_NAME|ETCD_FORCE_NEW_CLUSTER|ETCD_INITIAL_[A-Z_]*|ETCD_[A-Z_]*_URLS|RUSD_BUNDLE_MEMBER_ID)='
        merged $defaults "$(content $installed/.settings)" "$settings" "$discarded" "$before"
    else
        # Later lines win: those of this member's operator, but not those of an earlier member.
        [ -n "$is_member" ] || content $defaults
        lines "$begin" "$settings" "$end" | tr '\001' '\n'
        [ -z "$is_member" ] || content $defaults
    fi
}

[ "$(id -u)" = 0 ] || fail "run this as root: sudo sh $0"
[ -d /run/systemd/system ] || fail "this host does not run systemd"
[ $# -le 1 ] || fail "expected one package, but got: $*"
[ $# = 0 ] || [ -f "$1" ] || fail "no such package: $1"
[ $# = 1 ] || [ "$(unit LoadState)" = loaded ] || fail "rusd is not installed. Name its package: sudo sh $0 ./rusd_*.deb"

for file in $required; do
    [ -e "/etc/rusd/$file" ] || fail "the settings name /etc/rusd/$file, which neither this host nor the bundle has. Put it into the cluster's directory, and run rusd bundle again"
done

settings=$(printf '%s\n' "$settings" | assignments)
before=$(content $defaults | effective)
is_member=
if [ -e "$(current ETCD_DATA_DIR)/member" ] && is_same ETCD_NAME && is_same ETCD_INITIAL_CLUSTER_TOKEN; then
    has_same_id "$(current ETCD_DATA_DIR)" ||
        fail "$name was replaced, and this bundle is not for the member in $(current ETCD_DATA_DIR), so nothing was changed. If the bundle is the latest, stop rusd, move that directory away, and run this again"
    is_member=yes
fi
after=$(planned | effective)
data=$(lines "$after" | value ETCD_DATA_DIR)
is_new=yes
if [ -n "$is_member" ] && [ "$data" != "$(current ETCD_DATA_DIR)" ]; then
    fail "the member's data is in $(current ETCD_DATA_DIR), but the bundle names $data, so nothing was changed"
elif [ -e "$data/member" ]; then
    if is_same ETCD_NAME && is_same ETCD_INITIAL_CLUSTER_TOKEN && has_same_id "$data"; then
        is_new='' is_member=yes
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
    RUSD_NO_START=$is_new DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-confold "$(realpath "$1")"
fi
install -d -m 755 /etc/rusd
put ca.crt 644 "$ca"
put member.key 600 "$key"
put member.crt 644 "$certificate"
install -d -m 700 $installed
changed=$({ lines "$after" | without "$before" && lines "$before" | without "$after"; } | names | xargs)
carry_files
[ -z "$is_new" ] || systemctl stop rusd
touch $defaults
cp -p $defaults $defaults.new
if lines "$settings" | grep -qE '^(AWS|AZURE|GOOGLE)_'; then chgrp etcd $defaults.new && chmod 640 $defaults.new; fi
planned >$defaults.new
sync $defaults.new
mv $defaults.new $defaults
put .bundle/.settings 600 "$settings"

overridden=$(lines "$settings" | nonempty | without "$after" | names | xargs)
[ -z "$overridden" ] || warn "kept this host's own values in $defaults, which override the bundle's: $overridden"
[ -n "$is_new" ] || [ -z "$changed" ] || echo "$name: changed $changed. To apply that, one host at a time: systemctl restart rusd"
case $(wanted ETCD_RUSD_BACKUP_TO) in
    '' | file:* | *endpoint=http:*) ;;
    *) [ -e /etc/ssl/certs/ca-certificates.crt ] || warn "backups to a public https store need the package ca-certificates" ;;
esac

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
