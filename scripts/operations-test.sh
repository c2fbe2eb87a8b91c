#!/usr/bin/env bash
# Runs every ```sh block of the operator docs against real members on simulated hosts, and checks
# the outcomes. It fails if a page has a block that is not run here. A block is named
# PAGE#ANCHOR.N: the Nth in that section. scripts/operations/ has the hosts and the stand-ins for
# sudo, systemctl and apt. Nothing outside a temporary directory and 127.0.0.0/8 is touched.
#
# The runbooks run on a cluster with TLS, users, continuous backup and a past (operations/past.sh).
#
# operations-test.sh     RUSD_BIN chooses the binary. SEED repeats the past and the runbooks' order.
#                        RUNBOOKS="age_cluster migrate" runs only those.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
bin=${RUSD_BIN:-target/release/rusd}
[ -n "${RUSD_BIN:-}" ] || [ -x "$bin" ] || make build
if [ "${1:-}" != --unshared ]; then
    tools/build.sh etcdutl etcd etcdctl throttle
    tools/minio.sh
    # The hosts' volumes are mounts, which must not outlive the test.
    namespaces=(--mount)
    [ "$(id -u)" = 0 ] || namespaces+=(--map-root-user)
    exec unshare "${namespaces[@]}" scripts/operations-test.sh --unshared
fi
SEED=${SEED:-$RANDOM}
echo "SEED=$SEED"
SECONDS=0
# shellcheck source=scripts/operations/harness.sh
. scripts/operations/harness.sh
# shellcheck source=scripts/operations/past.sh
. scripts/operations/past.sh
# shellcheck source=scripts/operations/etcd.sh
. scripts/operations/etcd.sh
create_hosts "$bin"
mount_volumes
start_object_store

pages=()
for page in docs/*.md; do
    # These are for developers: their blocks are make targets. k8s-test.sh runs those of kubernetes.md.
    # Those of statefulsets.md need a Kubernetes node, so kubelet-test.sh follows that page.
    case $page in docs/kubernetes.md | docs/statefulsets.md | docs/envelope.md | docs/releasing.md | docs/testing.md) ;; *) pages+=("$page") ;; esac
done
extract_blocks "${pages[@]}"
# Bundles need real systems, and a download needs the packages, so package-test.sh runs these.
rm "$WORK"/blocks/cluster#{set-up-with-bundles,change-the-settings,add-a-host,replace-a-host,renew-the-certificates}.1
rm "$WORK"/blocks/install#download-a-release.1

bootstrap() {
    run install#debian-package.1
    run install#debian-package.2
    expect '^hello$'
    run cluster#set-up-by-hand.1
    run cluster#set-up-by-hand.2
    run cluster#connect.1
    has_voters 3
    run_allowing 1 troubleshooting#check-the-cluster.1
    expect '^[abc] +(leader|follower) ' 3
    run_allowing 1 troubleshooting#check-a-host.1
    expect "$WORK/a/var/lib/etcd/default"
    run troubleshooting#check-a-host.2
    run monitoring#metrics.1
}

grpc_proxy() {
    local proxies=()
    run_in_background proxy#grpc-proxy.1
    proxies+=($!)
    run_in_background proxy#several-proxies.1
    proxies+=($!)
    # The second proxy registers itself, and the first one serves its key.
    eventually on admin "ETCDCTL_ENDPOINTS=http://127.0.0.1:23790 etcdctl get --prefix proxies/ | grep -F proxies/10.0.0.9:23790"
    kill "${proxies[@]}"
    wait "${proxies[@]}" || true
    admin "etcdctl del --prefix proxies/"
}

enable_tls() {
    local step
    run access#create-certificates.1
    run access#install-certificates.1
    for step in 1 2 3; do run "access#switch-a-running-cluster-to-tls.$step"; done
    scheme=https
    run access#switch-a-running-cluster-to-tls.4
    admin "etcdctl member list"
    expect 'https://.*https://' 3
    scheme=http on admin "curl -fsS http://10.0.0.1:2379/version" && fail "a still serves plain HTTP"
    on admin "curl -fsS --cacert pki/ca.crt https://10.0.0.1:2379/version" && fail "a requires no client certificate"
    run monitoring#metrics.2
}

enable_continuous_backup() {
    local host
    for host in a b c; do printf '%s\n' "${STORE_KEYS[@]}" >>"$WORK/$host/etc/default/rusd"; done
    run backup#continuous-backup.1
    run backup#continuous-backup.2
}

renew_certificates() {
    cp "$WORK/a/etc/rusd/member.crt" "$WORK/old.crt"
    run access#renew-certificates.1
    run access#renew-certificates.2
    cmp -s "$WORK/a/etc/rusd/member.crt" "$WORK/old.crt" && fail "the certificate was not renewed"
    healthy a b c
}

restart_and_upgrade() {
    run upgrade#rolling-restart.1
    run upgrade#rolling-restart.2
    run upgrade#rolling-upgrade.1
    has_value greeting hello
}

replace_member() {
    local old
    old=$(member_id c)
    crash c
    run membership#replace-a-member.1
    run membership#replace-a-member.2
    healthy a b c
    has_voters 3
    [ "$(member_id c)" != "$old" ] || fail "c kept its id"
}

lose_quorum() {
    local step
    crash b c
    for step in 1 2; do run "disaster-recovery#quorum-loss.$step"; healthy a; done
    run disaster-recovery#quorum-loss.3
    run membership#replace-a-member.2 b
    healthy a b
    run disaster-recovery#quorum-loss.4
    run membership#replace-a-member.2 c
    healthy a b c
    run disaster-recovery#quorum-loss.5
    expect ' started ' 3
    has_value greeting hello
}

has_scheduled_backup() { compgen -G "$WORK/[abc]/mnt/backup/rusd/rusd-*.db" >/dev/null; }

restore_snapshot() {
    local step before
    before=$(current_revision)
    for step in 1 2 3 4 5; do run "disaster-recovery#restore-a-cluster.$step"; done
    expect '^hello$'
    [ "$(current_revision)" -gt $((before + 999000000)) ] || fail "the revision was not bumped"
    [ -d "$WORK/a/var/lib/etcd/default/member.before-restore" ] || fail "the old data was not kept"
}

save_and_restore() {
    run backup#save-a-snapshot.1
    restore_snapshot
}

back_up_and_restore() {
    run backup#scheduled-backups.1
    eventually has_scheduled_backup

    admin "etcdctl put /config/limit 5"
    revision=$(current_revision)
    admin "etcdctl put /config/limit 6"
    run undo#inspect-key-history.1
    expect '^  \+ [56]$' 2
    run undo#inspect-key-history.2
    expect '^  \+ 6$'

    admin "etcdctl put /config/limit 7"
    revision=$(current_revision)
    run backup#save-a-snapshot.1
    admin "etcdctl del --prefix /config/"
    run_allowing 2 undo#undo-a-deletion.1
    expect "--to-revision=$revision\\b"
    run undo#undo-a-deletion.2
    has_value /config/limit 7
    admin "etcdctl del /config/limit"
    run undo#recover-keys-from-a-snapshot.1
    has_value /config/limit 7

    admin "etcdctl put /config/limit 8"
    restore_snapshot
    has_value /config/limit 7
}

is_uploaded() { on admin "rusd restore '$BACKUP_URL' --to-revision=$1 --backup-key-file=backup.key --dry-run"; }

restore_to_a_time() {
    local step host
    # An earlier runbook may have begun a new timeline, which has none.
    write_history
    admin "etcdctl put /config/limit 9"
    eventually is_uploaded "$(current_revision)"
    moment=$(date +%s.%3N)
    admin "etcdctl del --prefix /config/"
    revision=$(current_revision)
    admin "etcdctl compact $revision"
    eventually is_uploaded "$revision"
    run backup#list-and-verify.1
    expect 'the newest state'
    run undo#undo-from-a-continuous-backup.1
    has_value /config/limit 9

    admin "etcdctl put /config/limit 10"
    run disaster-recovery#restore-a-cluster-to-any-second.1
    for host in a b c; do on "$host" "rm -r /var/lib/etcd/default"; done
    run disaster-recovery#restore-a-cluster-to-any-second.2
    expect 'delete "/config/limit"'
    point=$(sed -n 's/.*--to-point=\([0-9a-f].*\)/\1/p' "$WORK/output")
    for step in 3 4; do run "disaster-recovery#restore-a-cluster-to-any-second.$step"; done
    healthy a b c
    has_value /config/limit 9
}

alarms_and_limits() {
    run quotas#nospace-alarm.1
    expect '^Finished defragmenting' 3
    run monitoring#rusd-top.1
    expect /data/
    run quotas#limits.1
    expect /registry/events/ 2
    expect "$net\\.7"
    run quotas#limits.2
    admin "rusd limit list --cluster"
    expect "/registry/events/|$net\\.7" 0
    run repair#corrupt-alarm.1
    expect '^https://' 3
    [ "$(cut -d, -f2 "$WORK/output" | sort -u | wc -l)" = 1 ] || fail "the hashes differ"
    run repair#corrupt-alarm.2
}

start_d() {
    run membership#add-a-member.3
    install_certificate_on_d
    run membership#add-a-member.4
}

# A removal is rejected for 5 s after a member connects, and one that fails may have succeeded.
try_to_remove_d() { try membership#remove-a-member.1 || { on admin "etcdctl member list" && ! grep -q ', d, ' "$WORK/output"; }; }

remove_d() {
    eventually try_to_remove_d
    eventually stopped d
    [ "$(cat "$WORK/d/run/rusd.exit")" = 0 ] || fail "the removed member did not exit with code 0"
    run membership#remove-a-member.2
    has_voters 3
}

add_and_remove_member() {
    rm -rf "$WORK"/d/{etc/default/rusd,var/lib/etcd/*}
    run install#debian-package.1 d
    run membership#add-a-member.1
    run membership#add-a-member.2
    start_d
    healthy d
    has_voters 4
    remove_d
}

second_site() {
    rm -rf "$WORK"/d/{etc/default/rusd,var/lib/etcd/*}
    run install#debian-package.1 d
    run membership#add-a-member.1
    run second-site#add-a-standby.1
    start_d
    healthy d
    crash d
    admin "etcdctl put never-arrived 1 && ETCDCTL_ENDPOINTS=$(endpoint a) etcdctl get never-arrived"
    must a "sudo systemctl stop rusd"
    crash b c
    must d "sudo systemctl start rusd"
    eventually try second-site#promote-the-second-site.1
    revision=$(sed -n 's/.*from the old site is \([0-9]*\).*/\1/p' "$WORK/output")
    run second-site#bring-the-first-site-back.1
    run_allowing 1 second-site#bring-the-first-site-back.2
    expect '^\+never-arrived$'
    rm -r "$WORK"/[abc]/var/lib/etcd/default/former-*
    healthy a b c
    run second-site#switch-sites.1
    remove_d
}

change_members() {
    local b
    add_and_remove_member
    run membership#learners.1
    start_d
    admin "etcdctl member list"
    expect ', d, .*, true$'
    run membership#learners.2
    healthy d
    has_voters 4
    remove_d

    b=$(member_id b)
    admin "etcdctl move-leader a"
    run membership#transfer-leadership.1
    expect "^Leadership transferred from .* to $b"
}

proxy_and_discovery() {
    local gateway
    run_in_background proxy#tcp-gateway.1
    gateway=$!
    eventually try proxy#tcp-gateway.2
    expect '^hello$'
    kill "$gateway"
    wait "$gateway" || true

    run cluster#bootstrap-with-discovery.1
    run cluster#bootstrap-with-discovery.2
    install_certificate_on_d
    run cluster#bootstrap-with-discovery.3
    printf 'ETCD_DISCOVERY_%s\n' USER=root PASSWORD=secret >>"$WORK/d/etc/default/rusd"
    run cluster#bootstrap-with-discovery.4
    healthy d
    run cluster#bootstrap-with-discovery.5
    expect '^2$' # the size and d's entry
    on d "sudo systemctl stop rusd"
}

authenticate() {
    # The common name of this certificate is not a user, so only the password can let it in.
    local no_user='export ETCDCTL_CERT=pki/member-a.crt ETCDCTL_KEY=pki/member-a.key'
    local root='export ETCDCTL_CERT=pki/root.crt ETCDCTL_KEY=pki/root.key'
    admin "$no_user"
    run access#enable-authentication.2
    on admin "etcdctl --user=app:other-secret put greeting changed" && fail "app wrote outside its prefix"
    expect 'etcdserver: permission denied'
    admin "$root"
    run access#reset-the-root-password.1
    admin "$no_user"
    run access#disable-authentication.1
    expect '^Authentication Disabled$'
    admin "$root"
    admin "echo secret | etcdctl user passwd root --interactive=false && etcdctl auth enable"
}

# Starts a new cluster of one member on d, with TLS.
start_alone_on_d() { # start_alone_on_d UNIT PROGRAM IP
    must d "sudo systemd-run --unit=$1 -E ETCD_LISTEN_CLIENT_URLS=http://$3:2379 -E ETCD_ADVERTISE_CLIENT_URLS=http://$3:2379 \
        -E ETCD_LISTEN_PEER_URLS=http://$3:2380 -E ETCD_INITIAL_ADVERTISE_PEER_URLS=http://$3:2380 $2 --data-dir=/home/$1.etcd \
        --initial-cluster=default=http://$3:2380 --{,peer-}cert-file=/home/copy.crt --{,peer-}key-file=/home/copy.key \
        --trusted-ca-file=/etc/rusd/ca.crt --client-cert-auth"
    eventually on admin "ETCDCTL_ENDPOINTS=http://$3:2379 etcdctl endpoint health"
}

ask_d() { admin "ETCDCTL_ENDPOINTS=$(endpoint d) etcdctl $1"; }

leave_managed_etcd() {
    start_alone_on_d managed /opt/etcd/etcd 10.0.0.5
    admin "ETCDCTL_ENDPOINTS=http://10.0.0.5:2379 etcdctl put /registry/a 1"
    run copy#leave-an-embedded-or-managed-etcd.1
    expect '^Compared 1 key,'
    must d "sudo systemctl stop managed"
}

move_tenant() {
    local follower code=0
    # The source gets the same user and role.
    admin "$(sed 's/^ETCDCTL_ENDPOINTS=[^ ]* //' "$WORK/blocks/copy#move-a-tenant.1")"
    admin "etcdctl put /blue/a 1"
    run copy#move-a-tenant.1
    run_in_background copy#move-a-tenant.2
    follower=$!
    eventually on admin "grep ^Following /run/background.log"
    admin "etcdctl --user=blue:blue-secret put /blue/a 2"
    run copy#move-a-tenant.3
    wait "$follower" || code=$?
    [ "$code" = 3 ] || fail "the follower exited with code $code"
    on admin "etcdctl --user=blue:blue-secret put /blue/a 3" && fail "the source is still writable"
    expect 'etcdserver: permission denied'
    ask_d "get /blue/a"
    expect '^2$'
}

restore_tenant() {
    run copy#back-up-and-restore-one-tenant.1
    admin "etcdctl put /blue/a 3"
    eventually is_uploaded "$(current_revision)"
    moment=$(date +%s.%3N)
    run copy#back-up-and-restore-one-tenant.2
    has_value /blue/a 2
    eventually is_uploaded "$(current_revision)"
    run copy#back-up-and-restore-one-tenant.3
    has_value /blue/a 3
}

promote_mirror() {
    local step
    for step in "del --prefix /" "user add root:mirror-secret" "user grant-role root root" "auth enable"; do ask_d "$step"; done
    must d "echo secret >/etc/rusd/source.password && echo mirror-secret >/etc/rusd/mirror.password"
    run copy#keep-a-mirror.1
    eventually on d "curl -fsS 10.0.0.4:2382/metrics | grep '^rusd_copy_source_revision [1-9]'"
    run copy#keep-a-mirror.2
    expect '^Promoted all keys'
    has_data d
}

copy_keys() {
    admin "rusd certs pki --member copy=10.0.0.4,10.0.0.5 && scp pki/ca.crt pki/member-copy.{crt,key} d:"
    # Other runbooks install whatever is named member-* there.
    must d "mv member-copy.crt copy.crt && mv member-copy.key copy.key
        install -D ca.crt /etc/rusd/ca.crt && dpkg-deb -x rusd_*.deb .."
    start_alone_on_d target /usr/bin/rusd 10.0.0.4
    leave_managed_etcd
    move_tenant
    restore_tenant
    promote_mirror
    must d "sudo systemctl stop target && rm -r {target,managed}.etcd"
}

restore_to_etcd() {
    local step
    for step in 2 3 4; do run "back-to-etcd#with-a-snapshot.$step"; done
    all_members_run etcd
    has_data a b c
}

# Makes the running etcd members look like installations of Debian's etcd-server, as before a
# first migration.
become_etcd_server() {
    local host
    for host in a b c; do
        on "$host" "sudo systemctl stop rusd
            cat /etc/default/rusd >>/etc/default/etcd
            rm /etc/default/rusd /usr/bin/rusd
            mv /etc/systemd/system/{rusd,etcd}.service
            mv /etc/systemd/system/{rusd,etcd}.service.d
            sudo systemctl start --no-block etcd"
    done
    all_members_run etcd
    admin "etcdctl put written-by-etcd $1"
}

migrate() {
    local host volume
    # etcd preallocates its write-ahead log, and each step keeps a copy of the data.
    for volume in "${volumes[@]}"; do mount --options-mode=ignore -o remount,size=2G "$volume"; done
    run back-to-etcd#with-a-snapshot.1
    admin "ETCDCTL_ENDPOINTS=http://10.0.0.1:2379 etcdctl snapshot save former.db
        /opt/etcd/etcdutl snapshot status former.db -w json"
    expect '"version":"3.6.0"'
    admin "etcdctl downgrade cancel"

    login=--user=root:secret convert_to_etcd
    has_data a b c
    admin "etcdctl put written-by-etcd offline"
    for host in a b c; do
        echo ETCD_RUSD_TAKE_OVER_USER=root:secret >>"$WORK/$host/etc/default/rusd"
    done
    start_canary
    has_data d
    end_canary
    run migration#check-each-host.1
    run migration#from-etcd-with-downtime.1
    run migration#from-etcd-with-downtime.2
    all_members_run rusd
    has_value written-by-etcd offline

    restore_to_etcd
    become_etcd_server live
    migrate_live
    has_value written-by-etcd live

    # Once more, with what the first time has left on the hosts.
    run back-to-etcd#convert-the-members.2 a b c
    all_members_run etcd
    admin "etcdctl put written-by-etcd again"
    migrate_live
    has_value written-by-etcd again
}

bootstrap
grpc_proxy
enable_tls
run access#enable-authentication.1
enable_continuous_backup
if [ -n "${RUNBOOKS:-}" ]; then
    rewrite_data
    write_marker a
    for name in $RUNBOOKS; do runbook "$name"; done
    exit
fi
runbook age_cluster
shuffle renew_certificates restart_and_upgrade replace_member lose_quorum back_up_and_restore restore_to_a_time \
    alarms_and_limits change_members proxy_and_discovery authenticate copy_keys second_site
for name in "${shuffled[@]}" migrate; do runbook "$name"; done
require_all_blocks_ran
