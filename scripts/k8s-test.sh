#!/usr/bin/env bash
# Runs a real Kubernetes apiserver and controller-manager on clusters of 1 and 3 members, started as
# kubeadm does: with mutual TLS for clients and peers. Exercises them with kubectl and an API client
# (tools/k8s/walk), then kills members under writes. Further stages are in k8s/NAME.sh:
#
#   restore      restores a destroyed cluster from its continuous backup in MinIO
#   decode       compares decoded objects with kubectl's
#   undo         restores a namespace under a running controller-manager
#   undo-object  restores single objects, and applies manifests
#   undo-accidents  undoes six kinds of accidents beside a CronJob and a rollout; needs helm and jq
#   undo-kinds   deletes and undoes an object of every kind; needs jq
#   undo-etcd    restores a namespace on etcd, also from snapshot files
#   trial        takes etcd through a canary, the live migration and back, under writes
#   move         moves one of two tenants to another store with `rusd copy`, under writes; needs jq
#   sites        switches sites under requests, loses one, promotes the other, and goes back; needs jq
#   undo-scale   measures an undo in a large store; it runs only if it is named
#
# k8s-test.sh [--members 1|3] [--STAGE]... [--server rusd|etcd] [--keep]
# With --members or --STAGE only those run. KUBE names a directory with Kubernetes' binaries.
# RUSD_BIN chooses the binary. --server etcd runs the tests of --members, except the deltas, on the
# real etcd, which must pass them, too. Prints "N passed, N failed" last.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
sizes="" stages="" server=rusd keep=0
while [ $# -gt 0 ]; do
    case $1 in
        --members) sizes=${2:?--members needs a number}; shift 2 ;;
        --restore | --decode | --undo | --undo-object | --undo-accidents | --undo-kinds | --undo-etcd | --trial | --move | --sites | --undo-scale) stages+=" ${1#--}"; shift ;;
        --server) server=${2:?--server needs rusd or etcd}; shift 2 ;;
        --keep) keep=1; shift ;;
        *) echo "usage: $0 [--members 1|3] [--restore|--decode|--trial|--move|--sites|--undo[-object|-accidents|-kinds|-etcd|-scale]]... [--server rusd|etcd] [--keep]" >&2; exit 2 ;;
    esac
done
command -v openssl >/dev/null || { echo "$0: openssl is needed for certificates" >&2; exit 1; }
[ "$server" = rusd ] || [ -z "$stages" ] || { echo "$0: only --members works with --server $server" >&2; exit 2; }
selected=$sizes$stages
[ -n "$selected" ] || sizes="1 3" stages="restore decode undo undo-object undo-accidents undo-kinds undo-etcd trial move sites"
kube=${KUBE:-tools/bin}
[ -n "${KUBE:-}" ] || tools/build.sh kube-apiserver kubectl || exit 1
[ -n "${KUBE:-}" ] || [ "$selected" = " restore" ] || tools/build.sh kube-controller-manager || exit 1
tools/build.sh k8swalk etcdctl || exit 1
case $server in
    rusd) bin=${RUSD_BIN:-target/release/rusd}; [ -n "${RUSD_BIN:-}" ] || make build || exit 1 ;;
    etcd) tools/build.sh etcd || exit 1; bin=tools/bin/etcd stages="" ;;
    *) echo "$0: no such server: $server" >&2; exit 2 ;;
esac
passed=0 failed=0
dir=$(mktemp -d)
# shellcheck source=scripts/members.sh
. scripts/members.sh
clients=() peers=() probes=()
defaults() { # what a stage may set; programs[N] runs as member N, in place of $bin
    event_ttl=40 compaction=20 programs=() more_flags=() apiserver_flags=() manager_flags=()
}
defaults

say() { echo "=== $*"; }
check() { # check TEXT COMMAND...
    local text=$1; shift
    if "$@" >>"$dir/check.log" 2>&1; then passed=$((passed + 1)); echo "  ok   $text"; else failed=$((failed + 1)); echo "  FAIL $text"; fi
}
cleanup() {
    slay_all
    if [ $keep = 1 ]; then echo "kept: $dir"; else rm -rf "$dir"; fi
}
trap cleanup EXIT
trap 'exit 130' INT TERM

certify() { # certify NAME SUBJECT USAGES [NAMES]: a certificate like kubeadm's
    openssl req -newkey rsa:2048 -nodes -keyout "$run/pki/$1.key" -subj "$2" 2>/dev/null |
        openssl x509 -req -CA "$run/pki/ca.crt" -CAkey "$run/pki/ca.key" -CAcreateserial -days 1 -out "$run/pki/$1.crt" 2>/dev/null -extfile <(
            printf 'keyUsage=critical,digitalSignature,keyEncipherment\nbasicConstraints=critical,CA:FALSE\nextendedKeyUsage=%s\n' "$3"
            [ -z "${4:-}" ] || echo "subjectAltName=$4")
}
certificates() { # all that kubeadm puts into /etc/kubernetes/pki/etcd, and the one that the apiserver shows
    local i
    mkdir -p "$run/pki"
    openssl req -x509 -newkey rsa:2048 -nodes -keyout "$run/pki/ca.key" -out "$run/pki/ca.crt" -days 1 -subj /CN=etcd-ca \
        -addext keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign 2>/dev/null || return 1
    for i in $(seq "$size"); do
        certify "server-m$i" "/CN=m$i" serverAuth,clientAuth "DNS:m$i,DNS:localhost,IP:127.0.0.1,IP:::1" || return 1
        certify "peer-m$i" "/CN=m$i" serverAuth,clientAuth "DNS:m$i,DNS:localhost,IP:127.0.0.1,IP:::1" || return 1
    done
    certify healthcheck-client /O=system:masters/CN=kube-etcd-healthcheck-client clientAuth || return 1
    certify apiserver-etcd-client /O=system:masters/CN=kube-apiserver-etcd-client clientAuth || return 1
    # Both etcdctl and k8swalk read these.
    export ETCDCTL_CACERT="$run/pki/ca.crt" ETCDCTL_CERT="$run/pki/healthcheck-client.crt" ETCDCTL_KEY="$run/pki/healthcheck-client.key"
}

url() { echo "https://127.0.0.1:${clients[$1 - 1]}"; }
peer() { echo "https://127.0.0.1:${peers[$1 - 1]}"; }
urls() { local i s=""; for i in $(seq "$size"); do s+=",$(url "$i")"; done; echo "${s#,}"; }
member_flags() { # member_flags MEMBER: sets `flags` to those of kubeadm's manifest
    local i=$1
    cluster_flags "$run/m" "$i" "$(seq "$size")"
    flags+=(--initial-cluster-state=new --initial-cluster-token="k8s-$$" --snapshot-count=10000
        --cert-file="$run/pki/server-m$i.crt" --key-file="$run/pki/server-m$i.key" --trusted-ca-file="$run/pki/ca.crt" --client-cert-auth=true
        --peer-cert-file="$run/pki/peer-m$i.crt" --peer-key-file="$run/pki/peer-m$i.key" --peer-trusted-ca-file="$run/pki/ca.crt"
        --peer-client-cert-auth=true --listen-metrics-urls="http://127.0.0.1:${probes[$i - 1]}"
        --feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s "${more_flags[@]}")
}
start() { # start MEMBER
    member_flags "$1"
    launch "m$1" "$run/m$1.log" "${programs[$1]:-$bin}" "${flags[@]}"
}
healthy() { # healthy MEMBER, as the kubelet asks it
    [ "$(curl -s -o /dev/null -w '%{http_code}' --max-time 2 "http://127.0.0.1:${probes[$1 - 1]}/readyz" 2>/dev/null)" = 200 ]
}
stranger() { # stranger: a client without a certificate, who wants a key
    env -u ETCDCTL_CERT -u ETCDCTL_KEY tools/bin/etcdctl --endpoints="$(url 1)" --command-timeout=3s get /registry/ --prefix --limit=1
}
k() { "$kube/kubectl" --kubeconfig "$run/kubeconfig" --cache-dir "$run/cache" "$@"; }
ready() { [ "$(k get --raw /readyz 2>/dev/null)" = ok ]; }
refused() { # refused PATTERN COMMAND...: it fails, and says why
    local pattern=$1 out; shift
    out=$("$@" 2>&1) && return 1
    echo "$out" | grep -qi -- "$pattern" || { echo "$out"; return 1; }
}
is() { # is TEXT COMMAND...: it prints that
    local text=$1; shift
    [ "$("$@" 2>/dev/null)" = "$text" ]
}
walker() { # walker COMMAND FLAGS...: its judgements are counted with ours
    local command=$1; shift
    tools/bin/k8swalk "$command" -kubeconfig "$run/kubeconfig" -members "$(urls)" -event-ttl "${event_ttl}s" -compaction "${compaction}s" "$@" 2>&1 | tee "$run/$command.out"
    count_walker "$run/$command.out" "${PIPESTATUS[0]}" "$command"
}
count_walker() { # count_walker OUTPUT STATUS NAME
    passed=$((passed + $(grep -c '^  ok  ' "$1")))
    failed=$((failed + $(grep -c '^  FAIL' "$1")))
    if [ "$2" != 0 ] && ! grep -q '^  FAIL' "$1"; then check "$3 came to its end" false; fi
}

boot() { boot_members "$@"; start_apiserver; }
boot_members() { # boot_members SIZE DIRECTORY
    local i ports
    size=$1 run=$dir/$2
    mkdir -p "$run/certs"
    mapfile -t ports < <(tools/bin/k8swalk ports $((3 * size + 2)))
    clients=("${ports[@]:0:size}") peers=("${ports[@]:size:size}") probes=("${ports[@]:2*size:size}")
    check "certificates are made" certificates
    for i in $(seq "$size"); do start "$i"; done
    for i in $(seq "$size"); do check "member $i is ready" eventually 60 healthy "$i"; done
    # Sometimes the client writes before it reads the rejection, and reports only a broken pipe. The
    # same happens with etcd.
    check "who has no certificate is refused" eventually 30 refused "certificate required" stranger
    apiserver_port=${ports[3 * size]} manager_port=${ports[3 * size + 1]}
    tools/bin/k8swalk prepare "$run" "$apiserver_port" || exit 1
}
start_apiserver() {
    # The advertised address is in a range reserved for documentation: nothing connects to it.
    "$kube/kube-apiserver" --etcd-servers="$(urls)" --etcd-cafile="$run/pki/ca.crt" \
        --etcd-certfile="$run/pki/apiserver-etcd-client.crt" --etcd-keyfile="$run/pki/apiserver-etcd-client.key" --bind-address=127.0.0.1 --secure-port="$apiserver_port" --advertise-address=192.0.2.1 \
        --cert-dir="$run/certs" --token-auth-file="$run/tokens.csv" --authorization-mode=RBAC \
        --service-account-issuer=https://kubernetes.default.svc --service-account-key-file="$run/sa.key" \
        --service-account-signing-key-file="$run/sa.key" --service-cluster-ip-range=10.96.0.0/16 --event-ttl="${event_ttl}s" \
        --etcd-compaction-interval="${compaction}s" --vmodule=store=4,watcher=4 "${apiserver_flags[@]}" >>"$run/apiserver.log" 2>&1 </dev/null &
    pid[apiserver]=$!
    check "the apiserver is ready" eventually 120 ready
    if ! ready; then tail -5 "$run/apiserver.log"; echo "$passed passed, $((failed + 1)) failed"; exit 1; fi
}
start_manager() {
    "$kube/kube-controller-manager" --kubeconfig="$run/kubeconfig" --service-account-private-key-file="$run/sa.key" \
        --root-ca-file="$run/certs/apiserver.crt" --bind-address=127.0.0.1 --secure-port="$manager_port" --cert-dir="$run/certs" \
        --leader-elect=true --use-service-account-credentials=true "${manager_flags[@]}" >"$run/controller-manager.log" 2>&1 </dev/null &
    pid[controller-manager]=$!
    check "the controller-manager leads" eventually 120 manager_leads
}
manager_leads() { [ -n "$(k -n kube-system get lease kube-controller-manager -o 'jsonpath={.spec.holderIdentity}' 2>/dev/null)" ]; }

deployment() { # deployment IMAGE
    printf '%s\n' "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 3, selector: {matchLabels: {app: web}}, \
template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: $1}]}}}}"
}
count() { k -n person get "$@" -o name 2>/dev/null | wc -l; }
person() { # what a person does with kubectl
    check "a namespace is created" k create namespace person
    check "and gets its service account and root certificate" eventually 60 k -n person get serviceaccount/default configmap/kube-root-ca.crt
    deployment registry.invalid/one >"$run/web.yaml"
    check "a deployment is applied" k -n person apply -f "$run/web.yaml"
    check "its 3 pods are made" eventually 60 is 3 count pods
    check "it is scaled" k -n person scale deployment/web --replicas=5
    check "to 5 pods" eventually 60 is 5 count pods
    deployment registry.invalid/two >"$run/web.yaml"
    check "its image is changed" k -n person apply -f "$run/web.yaml"
    check "which makes a second replica set" eventually 60 is 2 count replicasets
    check "a watch sees the pods" eventually 60 eval 'k -n person get pods --watch --request-timeout=2s 2>/dev/null | grep -q ^web-'
    check "it is rolled back" k -n person rollout undo deployment/web
    check "to its first image" eventually 60 is registry.invalid/one k -n person get deployment web -o 'jsonpath={.spec.template.spec.containers[0].image}'

    check "a custom resource is defined" k apply -f - <<<'{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: gadgets.person.rusd},
spec: {group: person.rusd, scope: Namespaced, names: {plural: gadgets, singular: gadget, kind: Gadget}, versions: [{name: v1, served: true, storage: true,
subresources: {status: {}}, schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {size: {type: integer, maximum: 9}}},
status: {type: object, properties: {phase: {type: string}}}}}}}]}}'
    check "and established" k wait --for=condition=Established --timeout=60s crd/gadgets.person.rusd
    local gadget='{apiVersion: person.rusd/v1, kind: Gadget, metadata: {name: one}, spec: {size: 3}}'
    check "a gadget is created" eventually 30 k -n person apply -f - <<<"$gadget"
    check "one too large is refused" refused "less than or equal to 9" k -n person apply -f - <<<"${gadget/3/30}"
    check "its status is patched" k -n person patch gadget one --subresource=status --type=merge -p '{"status":{"phase":"Done"}}'
    check "and read back" is "3 Done" k -n person get gadget one -o 'jsonpath={.spec.size} {.status.phase}'

    local map='{apiVersion: v1, kind: ConfigMap, metadata: {name: shared}, data: {color: red}}'
    check "server-side apply by one manager" k -n person apply --server-side --field-manager=one -f - <<<"$map"
    check "conflicts with another's" refused "conflict" k -n person apply --server-side --field-manager=two -f - <<<"${map/color: red/color: blue}"
    check "unless forced" k -n person apply --server-side --field-manager=two --force-conflicts -f - <<<"${map/color: red/color: blue}"
    check "a strategic merge patch" k -n person patch configmap shared --type=strategic -p '{"data":{"size":"big"}}'
    check "a JSON patch" k -n person patch configmap shared --type=json -p '[{"op":"replace","path":"/data/size","value":"small"}]'
    check "all of it is there" is "blue small" k -n person get configmap shared -o 'jsonpath={.data.color} {.data.size}'
    check "a stale replace is refused" refused "the object has been modified" k -n person replace -f - <<<"${map/name: shared/name: shared, resourceVersion: '"1"'}"
    check "lists in chunks and at once agree" test "$(k get clusterroles --chunk-size=7 -o name | sort)" = "$(k get clusterroles --chunk-size=0 -o name | sort)"

    check "the namespace is deleted" k delete namespace person --timeout=120s
    check "and nothing of it is left in the store" is 0 eval "tools/bin/etcdctl --endpoints=$(urls) get /registry/ --prefix --keys-only | grep -c /person/"
}

large_sizes="4000 70000"
write_large() { # write_large create|replace: config maps of the sizes of pods, of which half compress
    local bytes name
    for bytes in $large_sizes; do
        seq -s, -f "$1-%06g=value" $((bytes / 20)) | tr -d '\n' >"$run/text-$bytes"
        openssl rand -base64 $((bytes * 3 / 4)) | tr -d '\n' >"$run/random-$bytes"
        for name in "text-$bytes" "random-$bytes"; do
            k -n default create configmap "$name" --from-file="v=$run/$name" --dry-run=client -o json | k -n default "$1" -f - || return 1
        done
    done
}
has_large() { # the apiserver and every member have their newest values
    local bytes name i
    for bytes in $large_sizes; do
        for name in "text-$bytes" "random-$bytes"; do
            is "$(cat "$run/$name")" k -n default get configmap "$name" -o 'jsonpath={.data.v}' || return 1
            for i in $(seq "$size"); do
                tools/bin/etcdctl --endpoints="$(url "$i")" get "/registry/configmaps/default/$name" | LC_ALL=C grep -caFf "$run/$name" || return 1
            done
        done
    done
}

metric() { # metric NAME: its value on the first member, once that has applied all writes
    tools/bin/etcdctl --endpoints="$(url 1)" get none >/dev/null
    curl -s --max-time 10 "http://127.0.0.1:${probes[0]}/metrics" | awk -v name="$1" '$1 == name { value = $2 } END { printf "%.0f\n", value }'
}
revision() { metric etcd_debugging_mvcc_current_revision; }
is_uploaded() { [ "$(metric rusd_backup_uploaded_revision)" -ge "$1" ]; }
is_past() { [ "$EPOCHSECONDS" -gt "$1" ]; }
create_pod() { # a pod with two containers and their usual settings
    local name i env containers=""
    for name in app proxy; do
        env=""
        for i in $(seq 12); do env+=", {name: ${name^^}_SETTING_$i, value: v$(openssl rand -hex 12)}"; done
        containers+=", {name: $name, image: registry.invalid/$name, env: [${env#, }], \
resources: {requests: {cpu: 100m, memory: 128Mi}}, readinessProbe: {httpGet: {path: /ready, port: 8080}}}"
    done
    k -n default apply -f - <<<"{apiVersion: v1, kind: Pod, metadata: {name: updated}, spec: {containers: [${containers#, }]}}"
}
update_pod() { # update_pod ROUNDS: its status as a kubelet would, and a label
    local i states=(False True)
    for i in $(seq "$1"); do
        k -n default patch pod updated --subresource=status --field-manager=kubelet -p "{\"status\": {\"phase\": \"Running\", \
\"conditions\": [{\"type\": \"Ready\", \"status\": \"${states[i % 2]}\", \"lastTransitionTime\": \"$(date -u +%FT%TZ)\"}]}}" || return 1
        k -n default label pod updated --overwrite "round=$i" || return 1
    done
}
deltas() { # the Raft log holds the apiserver's updates as small deltas
    local rounds=10 stored plain encoded
    check "a pod is created" eventually 60 create_pod
    stored=$(tools/bin/etcdctl --endpoints="$(url 1)" get /registry/pods/default/updated --print-value-only | wc -c)
    plain=$(metric rusd_delta_plain_bytes_total)
    encoded=$(metric rusd_delta_encoded_bytes_total)
    echo "  all updates so far: $plain bytes were logged as $encoded"
    check "its status and a label are updated" update_pod $rounds
    plain=$(($(metric rusd_delta_plain_bytes_total) - plain))
    encoded=$(($(metric rusd_delta_encoded_bytes_total) - encoded))
    echo "  $((2 * rounds)) updates of a pod of $stored bytes: $plain bytes were logged as $encoded"
    check "most of the updates were logged as deltas" test "$plain" -gt $((rounds * stored))
    check "of less than a fifth of their size" test $((5 * encoded)) -lt "$plain"
    check "the pod is deleted" k -n default delete pod updated --timeout=60s
}

mark() { echo "$(date +%s.%N) $*" >>"$run/marks"; }
storm() { # writers and watchers go on while members are killed
    local i old=0 status
    : >"$run/marks"
    tools/bin/k8swalk storm -kubeconfig "$run/kubeconfig" -members "$(urls)" -stop "$run/stop" -marks "$run/marks" >"$run/storm.out" 2>&1 &
    pid[storm]=$!
    check "the storm begins" eventually 120 grep -q "storm begins" "$run/storm.out"
    sleep 5
    for i in 1 2; do
        # Kills the leader first and another member later. In a single-member cluster both are the
        # same.
        old=$(tools/bin/k8swalk leader "$(urls)") || old=1
        [ "$i" = 1 ] || old=$((old % size + 1))
        mark "kill -9 of $([ "$i" = 1 ] && echo "the leader" || echo "another member") (member $old of $size)"
        slay "m$old"
        [ "$size" = 1 ] || sleep 4
        start "$old"
        check "member $old is back after kill -9" eventually 60 healthy "$old"
        sleep 6
    done
    touch "$run/stop"
    wait "${pid[storm]}"; status=$?
    unset "pid[storm]"
    cat "$run/storm.out"
    count_walker "$run/storm.out" "$status" "the storm"
    check "the apiserver lives" kill -0 "${pid[apiserver]}"
    check "the controller-manager kept its lease" kill -0 "${pid[controller-manager]}"
}
silent() { # silent PATTERN: the apiserver never said that
    ! grep -E -- "$1" "$run/apiserver.log" | head -3 | grep .
}

for wanted in $sizes; do
    say "$server, $wanted member(s): start"
    boot "$wanted" "$wanted"
    start_manager
    say "$server, $wanted member(s): a person"
    person
    [ "$server" != rusd ] || deltas
    check "large objects are created" write_large create
    check "and replaced" write_large replace
    check "and read back" eventually 30 has_large
    say "$server, $wanted member(s): programs"
    walker walk
    say "$server, $wanted member(s): members are killed"
    storm
    check "the large objects are intact" eventually 30 has_large
    say "$server, $wanted member(s): the paths it took"
    walker judge
    check "the apiserver never fell back to pages" silent "falling back"
    check "nor found a feature missing" silent "feature is not supported|not support"
    check "nor an event without what was before" silent "PrevKv=nil"
    slay_all
done
for stage in $stages; do
    say "$stage"
    # shellcheck source=/dev/null
    if . "scripts/k8s/$stage.sh"; then "${stage//-/_}_stage"; else check "the stage is loaded" false; fi
    slay_all
    defaults
done
[ $failed = 0 ] || { echo "--- why"; tail -40 "$dir/check.log"; }
echo "$passed passed, $failed failed"
[ $failed = 0 ]
