#!/bin/bash
# Takes the place of rusd in the image that runs etcd. Its hooks do what the manual of Bitnami's
# chart says, as far as a migration depends on that.
case ${0##*/} in
    etcdctl) exec /opt/etcd/etcdctl "$@" ;;
    etcd)
        # Without any setting, this is the container that holds a pod's namespaces.
        [ -n "${ETCD_NAME:-}$*" ] || exec sleep infinity
        exec /opt/etcd/etcd "$@" ;;
esac
export ETCDCTL_ENDPOINTS=${ETCD_ADVERTISE_CLIENT_URLS%%,*}
[ -z "${ETCD_CERT_FILE:-}" ] || export ETCDCTL_CACERT=$ETCD_TRUSTED_CA_FILE ETCDCTL_CERT=$ETCD_CERT_FILE ETCDCTL_KEY=$ETCD_KEY_FILE
[ -z "${ETCD_ROOT_PASSWORD_FILE:-}" ] || ETCD_ROOT_PASSWORD=$(<"$ETCD_ROOT_PASSWORD_FILE")
[ -z "${ETCD_ROOT_PASSWORD:-}" ] || export ETCDCTL_USER=root:$ETCD_ROOT_PASSWORD
case $2 in
    healthcheck) exec etcdctl endpoint health ;;
    prestop) exec etcdctl member remove "$(etcdctl member list | grep -F ", $ETCD_NAME," | cut -d, -f1)" ;;
esac
