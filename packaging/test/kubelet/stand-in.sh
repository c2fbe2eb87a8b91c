#!/bin/bash
# Takes the place of rusd in the image that runs etcd. Under a chart it has those habits of Bitnami's
# image that can harm a migration, of all its versions at once:
#
# - It runs as user 1001.
# - With disasterRecovery, a pod that finds too few healthy pods replaces its data by a snapshot.
# - It keeps two records of its member, and never doubts them.
# - It enables authentication, also on existing data.
#
# If the image has /opt/foreign, the scripts in that folder run instead.
set -euo pipefail
PATH=/opt/etcd:$PATH
[ "${0##*/}" != etcdctl ] || exec etcdctl "$@"
if [ -z "${ETCD_ON_K8S:-}" ]; then
    # Without any setting, this is the container that holds a pod's namespaces.
    [ -n "${ETCD_NAME:-}$*" ] || exec sleep infinity
    exec etcd "$@"
fi
[ $UID != 0 ] || exec chroot --userspec=1001:0 --groups="$(id -G | tr ' ' ,)" --skip-chdir / "$0" "$@"
# `command: [etcd]` finds this name, and the image's own command is the one in /usr/local/bin.
[ "$0" != /usr/local/sbin/etcd ] || exec etcd "$@"
hook=${2:-run} foreign=/opt/foreign/scripts/etcd
if [ -d $foreign ]; then
    export PATH=/opt/foreign/scripts/bin:$PATH BITNAMI_APP_NAME=etcd
    [ "$hook" != run ] || exec $foreign/entrypoint.sh $foreign/run.sh
    # The test skips the probes' first minute, in which a script may start etcd and stop it again.
    [ "$hook" != healthcheck ] || [ "$(</proc/1/comm)" = etcd ] || exit 1
    exec "$foreign/$hook.sh"
fi

own=${ETCD_ADVERTISE_CLIENT_URLS:-} data=${ETCD_DATA_DIR:-}
own=${own%%,*} id_record=$data/member_id removal_record=${data%/*}/member_removal.log
export ETCDCTL_ENDPOINTS=$own
[ -z "${ETCD_CERT_FILE:-}" ] || export ETCDCTL_CACERT=$ETCD_TRUSTED_CA_FILE ETCDCTL_CERT=$ETCD_CERT_FILE ETCDCTL_KEY=$ETCD_KEY_FILE
[ -z "${ETCD_ROOT_PASSWORD_FILE:-}" ] || ETCD_ROOT_PASSWORD=$(<"$ETCD_ROOT_PASSWORD_FILE")
[ -z "${ETCD_ROOT_PASSWORD:-}" ] || export ETCDCTL_USER=root:$ETCD_ROOT_PASSWORD

own_entry() { etcdctl member list | grep -F ", $ETCD_INITIAL_ADVERTISE_PEER_URLS,"; }

restore() {
    local snapshots=(/snapshots/db-*)
    echo "stand-in: restoring ${snapshots[-1]}"
    rm -rf "$data" "$removal_record"
    etcdutl snapshot restore "${snapshots[-1]}" --data-dir="$data" --name="$ETCD_NAME" \
        --initial-cluster="$ETCD_INITIAL_CLUSTER" --initial-advertise-peer-urls="$ETCD_INITIAL_ADVERTISE_PEER_URLS"
}

add_member() {
    echo "stand-in: joining without data"
    rm -rf "$data"
    ETCD_INITIAL_CLUSTER=$(etcdctl member add "$ETCD_NAME" --peer-urls="$ETCD_INITIAL_ADVERTISE_PEER_URLS" |
        sed -n 's/^ETCD_INITIAL_CLUSTER="\(.*\)"/\1/p')
    export ETCD_INITIAL_CLUSTER_STATE=existing
    rm -f "$removal_record"
}

prepare() {
    local pods pod url entry healthy=()
    # A busy machine must not look like a disaster. A new pod has nothing to lose, and often nobody to ask.
    local -x ETCDCTL_DIAL_TIMEOUT=10s ETCDCTL_COMMAND_TIMEOUT=10s
    [ -d "$data/member" ] || ETCDCTL_DIAL_TIMEOUT=3s ETCDCTL_COMMAND_TIMEOUT=3s
    IFS=, read -ra pods <<<"$ETCD_INITIAL_CLUSTER"
    for pod in "${pods[@]}"; do
        url=${own/$ETCD_NAME./${pod%%=*}.}
        if [ "$url" != "$own" ] && ETCDCTL_ENDPOINTS=$url etcdctl endpoint health; then healthy+=("$url"); fi
    done
    local -x ETCDCTL_ENDPOINTS=${healthy[0]:-}
    if [ ! -d "$data/member" ] && [ ! -s "$removal_record" ]; then
        [ ${#healthy[@]} != 0 ] || return 0
        entry=$(own_entry) || { add_member; return; }
        # A founder that is only late has no client URL yet.
        [[ $entry = *"$own"* ]] || return 0
        etcdctl member remove "${entry%%,*}"
        add_member
    elif [ ${#pods[@]} -gt 1 ] && [ $((2 * ${#healthy[@]})) -lt ${#pods[@]} ]; then
        [ "${ETCD_DISASTER_RECOVERY:-}" != yes ] || restore
    elif [ -s "$removal_record" ]; then
        add_member
    elif [ -s "$id_record" ] && [ ${#healthy[@]} != 0 ]; then
        etcdctl member update "$(<"$id_record")" --peer-urls="$ETCD_INITIAL_ADVERTISE_PEER_URLS"
    fi
}

# It succeeds once the member serves.
finish_start() {
    local entry
    entry=$(own_entry) || return
    [ -s "$id_record" ] || echo "${entry%%,*}" >"$id_record"
    [ -z "${ETCDCTL_USER:-}" ] || etcdctl auth status | grep true ||
        { etcdctl user add "$ETCDCTL_USER"; etcdctl user grant-role root root && etcdctl auth enable; }
}

case $hook in
    run)
        prepare
        until finish_start &>/dev/null; do sleep 1; done &
        exec etcd ;;
    healthcheck) exec etcdctl endpoint health ;;
    prestop)
        # The container ends with its member, so the record comes first. etcd refuses while a peer is new.
        while [ "$(etcdctl member list | wc -l)" -gt 1 ]; do
            cp "$id_record" "$removal_record"
            [[ $(etcdctl member remove "$(<"$id_record")" 2>&1) =~ "unhealthy cluster"|"not enough started" ]] || break
            rm "$removal_record" && sleep 1
        done ;;
    snapshot)
        ETCDCTL_ENDPOINTS=http${ETCD_CERT_FILE:+s}://$MY_STS_NAME-0.$ETCD_CLUSTER_DOMAIN:2379
        exec etcdctl snapshot save "/snapshots/db-$(date -u +%F_%H-%M)" ;;
esac
