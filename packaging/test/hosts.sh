# shellcheck shell=bash disable=SC2034,SC2154
# The part `hosts` of scripts/package-test.sh, which sources this file: runs the command blocks of
# docs/cluster.md. The hosts a to e are Debian systems with systemd, each in its own network
# namespace. Only scp, ssh and sudo are stand-ins.

declare -A host_init=() host_booted=() host_cgroup=()

on() { # on HOST COMMAND
    nsenter -t "${host_init[$1]}" -m -n -p -u -i -C -r -w env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 sh -c "cd /root && $2"
}

boot_host() { # boot_host NAME NUMBER
    local booted cgroup inside
    ip netns add "$1"
    ip link add "host-$1" type veth peer name eth0 netns "$1"
    ip link set "host-$1" master hosts up
    ip -n "$1" addr add "10.0.0.$2/24" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
    boot "$WORK/host-$1" "$1" || return
    host_init[$1]=$(pgrep -P "$booted") host_booted[$1]=$booted host_cgroup[$1]=$cgroup
}

# Runs commands on the workstation, and prints their output and exit code.
# shellcheck disable=SC2317 # The stand-ins are called by those commands.
workstation() {
    local PATH=$WORK/workstation/usr/bin:$PATH
    (
        scp() { local host=${!#} && cp "${@:1:$#-1}" "/proc/${host_init[${host%:}]}/root/root/"; }
        ssh() { local command=${*:3} && on "$2" "${command//sudo /}"; }
        cd "$WORK/workstation" || exit
        # shellcheck source=/dev/null
        [ ! -e prod/client.env ] || . prod/client.env
        set +e
        (set -e; eval "$1") 2>&1
        echo "exit $?"
    )
}

documented() { # documented SECTION: its command block
    awk -v title="## $1" '/^## / { here = $0 == title } /^```/ { fenced = /^```sh$/; next } here && fenced' docs/cluster.md
}

until_workstation() { # until_workstation WHAT WANTED COMMANDS
    local end=$((SECONDS + 120)) output
    until output=$(workstation "$3") && grep -qE -- "$2" <<<"$output" || [ $SECONDS -gt $end ]; do sleep 0.5; done
    has "$1" "$2" "$output"
}

test_hosts() {
    local package=dist/rusd_${version}_$machine.deb host number=0 output before
    local voters='etcdctl member list | grep -c "started, .*https://.*false$"'
    if [ ! -e "$DEBIAN/ready" ]; then skipped+=("hosts: no debootstrap"); return; fi
    mkdir -p /run/netns
    mount -t tmpfs tmpfs /run/netns
    ip link add hosts type bridge
    ip addr add 10.0.0.100/24 dev hosts
    ip link set hosts up
    for host in a b c d e; do
        boot_host "$host" $((++number)) || { skipped+=("hosts: systemd can't run here"); return; }
    done
    dpkg-deb -x "$package" "$WORK/workstation"
    cp "$package" "$WORK/workstation"

    # The package is already installed on b and on d, and d has data.
    for host in b d; do
        cp "$package" "$WORK/host-$host/root/"
        has "the package announces its single member on $host" 'new single-member cluster' "$(on "$host" 'dpkg -i rusd_*.deb' 2>&1)"
    done
    on d 'etcdctl put precious data' >/dev/null

    has "the docs have eight commands" '^8$' "$(documented 'Set up with bundles' | wc -l)"
    output=$(workstation "$(documented 'Set up with bundles')")
    has "the first host does not wait for the others" '^a has started' "$output"
    has "an unused single member is moved aside" '^b: moved the unused' "$output"
    has "rusd status shows the last member" '^c +(leader|follower) ' "$output"
    has "the three hosts are one cluster" '^3$' "$(workstation "$voters")"
    has "a fresh host never ran alone" '^default$' "$(find "$WORK/host-a/var/lib/etcd" -name 'default*' -printf %f)"
    has "the key belongs to the user etcd alone" '^etcd 600$' "$(on a 'stat -c "%U %a" /etc/rusd/member.key')"
    has "a client needs a certificate" '^exit [1-9]' "$(workstation 'unset ETCDCTL_CERT ETCDCTL_KEY; etcdctl get greeting')"
    has "authentication can be enabled" '^exit 0' \
        "$(workstation 'etcdctl put greeting hello; etcdctl user add root:secret; etcdctl user grant-role root root; etcdctl auth enable')"

    on a 'systemctl stop rusd'
    until_workstation "the cluster serves with a member down" '^hello$' 'etcdctl get greeting'
    has "and rusd status reports it" '^exit 1' "$(workstation 'rusd status')"
    on a 'systemctl start rusd'

    # All hosts share the backup directory.
    mkdir -m 777 "$WORK/backups"
    for host in a b c d e; do nsenter -t "${host_init[$host]}" -m mount --bind "$WORK/backups" "$WORK/host-$host/mnt"; done
    echo AWS_ACCESS_KEY_ID=unused >"$WORK/workstation/prod/backup.credentials"
    has "the settings change" '^c: changed ETCD_RUSD_BACKUP' \
        "$(workstation "$(documented 'Change the settings' | sed 's|^URL=.*|URL=file:///mnt/rusd|')")"
    until_workstation "rusd status needs no flags on a host" '^All is well' 'ssh -t a rusd status'
    until_workstation "nor does rusd doctor" '^ok +health' 'ssh -t a runuser -u etcd rusd doctor'

    on c 'systemctl stop rusd && mv /var/lib/etcd/default /var/lib/etcd/old'
    has "a host is replaced at its address" '^exit 0' "$(workstation "$(documented 'Replace a host' | sed s/10.0.0.5/10.0.0.3/)")"
    until_workstation "and the cluster is healthy" '^All is well' 'rusd status'
    on c 'systemctl stop rusd'
    host_init[c]=${host_init[e]}
    has "a host is replaced at a new address" '^exit 0' "$(workstation "$(documented 'Replace a host')")"
    until_workstation "it can lead" '^exit 0' 'etcdctl move-leader c'
    until_workstation "and continues the backup" '^rusd_backup_uploaded_bytes_total [1-9]' \
        'curl -sS --noproxy "*" --cacert prod/ca.crt --cert prod/root.crt --key prod/root.key https://10.0.0.5:2379/metrics | grep ^rusd_backup'
    until_workstation "and the cluster is healthy" '^All is well' 'rusd status'

    has "a bundle leaves other data alone" 'holds the data of another member' "$(workstation "$(documented 'Add a host')")"
    has "and that member running" '^data$' "$(on d 'etcdctl get precious')"
    on d 'systemctl stop rusd && rm -r /var/lib/etcd/default'
    has "a fourth host is added" '^exit 0' "$(workstation "$(documented 'Add a host')")"
    until_workstation "and votes" '^4$' "$voters"

    before=$(on a 'systemctl show -p MainPID rusd')
    has "certificates are renewed" '^exit 0' "$(workstation "$(documented 'Renew the certificates')")"
    cmp "$WORK/workstation/prod/member-a.crt" "$WORK/host-a/etc/rusd/member.crt"
    has "without a restart" "^$before\$" "$(on a 'systemctl show -p MainPID rusd')"
    until_workstation "all four are healthy" '^4$' 'etcdctl endpoint health 2>&1 | grep -c "is healthy"'

    for host in a b c d e; do shut_down "$WORK/host-$host" "${host_booted[$host]}" "${host_cgroup[$host]}"; done
    ip link del hosts
    umount -R /run/netns
}
