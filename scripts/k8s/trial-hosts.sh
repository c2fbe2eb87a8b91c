#!/usr/bin/env bash
# Runs three etcd members with mutual TLS on the simulated hosts of operations/harness.sh, for
# trial.sh. Prints their certificate directory and endpoints, then runs each runbook that stdin
# names and prints "done". It is a process of its own because both harnesses define the same names.
#
# trial-hosts.sh RUSD
set -euo pipefail
exec 3>&1 >&2
SEED=${SEED:-$RANDOM}
# shellcheck source=scripts/operations/harness.sh
. scripts/operations/harness.sh
# shellcheck source=scripts/operations/etcd.sh
. scripts/operations/etcd.sh
scheme=https QUOTA_BYTES=$((2 << 30))
create_hosts "$1"
extract_blocks docs/{access,back-to-etcd,canary,install,migration}.md

run access#create-certificates.1
run access#install-certificates.1
for host in a b c; do
    ip=10.0.0.${number[$host]}
    must "$host" "mv /etc/default/{rusd,etcd}
        printf '%s\n' ETCD_{LISTEN,ADVERTISE}_CLIENT_URLS=http://$ip:2379 ETCD_{LISTEN,INITIAL_ADVERTISE}_PEER_URLS=http://$ip:2380 \\
            ETCD_INITIAL_CLUSTER=a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380 >>/etc/default/etcd
        printf '%s\n' Environment=ETCD_{NAME=$host,DATA_DIR=/var/lib/etcd/default} EnvironmentFile=/etc/default/etcd \\
            ExecStart=/opt/etcd/etcd >/etc/systemd/system/etcd.service
        sudo systemctl start etcd"
done
endpoints=$(endpoint a),$(endpoint b),$(endpoint c)
admin "export ETCDCTL_ENDPOINTS=$endpoints ETCDCTL_CACERT=pki/ca.crt ETCDCTL_CERT=pki/root.crt ETCDCTL_KEY=pki/root.key"
all_members_run etcd
echo "$WORK/admin/home/pki $(translate admin <<<"$endpoints")" >&3

while read -r name; do
    "$name" </dev/null 3>&-
    echo "done" >&3
done
