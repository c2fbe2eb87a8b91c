#!/usr/bin/env bash
# Tests the templates that look at the live release, against a real apiserver and its controllers.
# There are no nodes, so pods are only records and the hook job is left out.
#
# unshare --net --pid --fork --kill-child upgrades.sh HELM CHART RUSD KUBE
#
# KUBE is a directory with kube-apiserver, kube-controller-manager and kubectl.
set -euo pipefail
helm=$1 chart=$2 rusd=$3 kube=$4
work=$(mktemp -d)
trap 'kill -9 $(jobs -p); wait 2>/dev/null; rm -rf "$work"' EXIT
export KUBECONFIG=$work/config HOME=$work
unset HTTPS_PROXY https_proxy

kubectl() { "$kube/kubectl" "$@"; }
upgrade() { "$helm" upgrade rusd "$chart" --no-hooks --reuse-values "$@" >"$work/helm.log" 2>&1; }
fail() { echo "upgrades: $1" >&2; tail -n 5 "$work"/*.log >&2; exit 1; }
eventually() {
    local end=$((SECONDS + 180))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || fail "timed out: $*"
        sleep 0.3
    done
}
spec_is() { [ "$(kubectl get statefulset rusd -o "jsonpath={.spec.$1}")" = "$2" ]; }
set_ready() { # set_ready POD True|False
    eventually kubectl patch pod "$1" --subresource status --type merge \
        -p "{\"status\":{\"phase\":\"Running\",\"conditions\":[{\"type\":\"Ready\",\"status\":\"$2\",\"lastTransitionTime\":\"2020-01-01T00:00:00Z\"}]}}"
}
secret() { kubectl get secret "$1" -o "jsonpath={.data.$2\\.crt}" | base64 -d; }

ip link set lo up
ip addr add 10.0.0.1/32 dev lo
openssl genrsa -out "$work/accounts.key" 2048 2>/dev/null
echo 'token,admin,1,system:masters' >"$work/tokens"
"$rusd" --data-dir "$work/data" >"$work/rusd.log" 2>&1 &
"$kube/kube-apiserver" --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.0.0.1 --cert-dir="$work" \
    --token-auth-file="$work/tokens" --service-cluster-ip-range=10.1.0.0/24 --disable-admission-plugins=ServiceAccount \
    --service-account-issuer=test --service-account-{,signing-}key-file="$work/accounts.key" >"$work/apiserver.log" 2>&1 &
cat >"$KUBECONFIG" <<END
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: token}}]
END
eventually kubectl get namespace default
"$kube/kube-controller-manager" --kubeconfig="$KUBECONFIG" --secure-port=0 --leader-elect=false \
    --controllers=statefulset,horizontalpodautoscaling >"$work/controllers.log" 2>&1 &
"$helm" install rusd "$chart" --set members=5 >"$work/helm.log" 2>&1 || fail "install"
for n in 0 1 2 3 4; do set_ready "rusd-$n" True; done

set_ready rusd-1 False
before=$(kubectl get pod rusd-4 -o 'jsonpath={.metadata.uid}')
upgrade --set podAnnotations.changed=yes || fail "upgrade with a pod down"
eventually kubectl wait statefulset rusd --for 'jsonpath={.status.observedGeneration}=2'
[ "$(kubectl get pod rusd-4 -o 'jsonpath={.metadata.uid}')" = "$before" ] || fail "a second pod was taken down"
if spec_is updateStrategy.type OnDelete; then grep -q 'not ready: rusd-1$' "$work/helm.log" || fail "no warning of the hold"; fi
set_ready rusd-1 True
set_ready rusd-4 False
upgrade --set podAnnotations.changed=null || fail "upgrade with the last pod down"
spec_is updateStrategy.type RollingUpdate || fail "the last pod is replaced first, so it must not hold the update"
echo "  an update is on hold only if it would take down a second pod"

kubectl scale statefulset rusd --replicas=4 >/dev/null
upgrade --set members=3 || fail "upgrade after kubectl scale"
eventually spec_is replicas 3
upgrade --set members=5 || fail "a second upgrade after kubectl scale"
eventually spec_is replicas 5
upgrade || fail "an upgrade without a change"
[ -z "$(kubectl get hpa -o name)" ] || fail "the autoscaler was not deleted"
echo "  the number of members changes after kubectl scale"

for name in rusd-client rusd-tls; do
    kubectl delete secret $name >/dev/null
    upgrade || fail "upgrade without $name"
    openssl verify -CAfile <(secret rusd-tls ca) <(secret rusd-client tls) >/dev/null || fail "$name has another CA"
done
kubectl delete secret rusd-ca rusd-client >/dev/null
if upgrade || ! grep -q 'rusd-client is missing' "$work/helm.log"; then fail "a certificate was issued by a new CA"; fi
echo "  a deleted certificate is reissued by the same CA, or not at all"
