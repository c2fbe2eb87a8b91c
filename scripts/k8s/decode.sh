# The stage `decode` of k8s-test.sh, which sources this file: `rusd ctl get --decode` prints what
# kubectl does, for every stored kind (alpha ones too), and for custom resources in JSON and CBOR.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

rusd_get() { "$bin" ctl --endpoints="$(urls)" get "$@"; }
decoded() { rusd_get --decode --print-value-only --show-secrets "$@"; }
stored_with() { rusd_get --print-value-only "$2" | LC_ALL=C grep -ac "^$1"; } # stored_with FIRST_BYTES KEY
history_has() { "$bin" history --endpoints="$(urls)" --lines=0 "${@:2}" | grep -E -- "$1"; } # history_has PATTERN KEY FLAGS...

sample_kinds() {
    openssl req -newkey ed25519 -nodes -keyout /dev/null -subj / -out "$run/request.pem" || return 1
    sed -E -e '/^#/d; s|^(\S+) (\S+) (.*)|---\n{apiVersion: \1, kind: \2, metadata: {name: sample}, \3}|' \
        -e 's|@SELECTOR@|selector: {matchLabels: {app: web}}|' \
        -e 's|@TEMPLATE@|template: {metadata: {labels: {app: web}}, spec: {containers: [@CONTAINER@]}}|' \
        -e 's|@CONTAINER@|{name: c, image: registry.invalid/one, resources: {limits: {cpu: 0.5}}, readinessProbe: {grpc: {port: 80}}}|' \
        -e 's|@MATCH@|matchConstraints: {resourceRules: [{apiGroups: [none], apiVersions: ["*"], resources: ["*"], operations: [CREATE]}]}|' \
        -e 's|@WEBHOOKS@|webhooks: [{name: a.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {namespace: a, name: a}}}]|' \
        -e "s|@PEM_REQUEST@|$(base64 -w0 "$run/request.pem")|; s|@DER_REQUEST@|$(grep -v ^- "$run/request.pem" | tr -d '\n')|" \
        -e "s|@CA@|$(sed 's/$/\\\\n/' "$run/pki/ca.crt" | tr -d '\n')|" scripts/k8s/kinds.txt | k apply --validate=false -f -
}

sample_widget() { # sample_widget NAME: with random strings from the pieces that YAML treats specially
    local i j text items="" pieces=(' ' ' ' '  ' '\n' '\t' '\r' '\"' "'" "\\\\" : ': ' ' #' - --- . _ + ',' '?' '*' '{' '<<' '~' 0 1 8 59 60 0x 0b 0o e .inf
        y No null 2024-02-29 2023-2-29 T1:02:03 ' 10:00:00' Z +01:00 é 日本 😀 '\u001b' '\u00a0' '\u2028' 'a few plain words that fill most of one line')
    for ((i = 0; i < 3000; i++)); do
        text=""
        for ((j = RANDOM % (i % 5 ? 3 : 30); j >= 0; j--)); do text+=${pieces[RANDOM % ${#pieces[@]}]}; done
        items+="\"$text\", {\"${text//😀/}\": 0, \"${pieces[RANDOM % ${#pieces[@]}]}x\": [\"$text\"]},"
    done
    k create --raw /apis/example.com/v1/namespaces/default/widgets -f - >/dev/null <<<'{"apiVersion": "example.com/v1", "kind": "Widget",
        "metadata": {"name": "'"$1"'"}, "spec": {"strings": ['"$items"' ""], "empty": [null, [], {}, [[]]],
        "order": {"a10": 1, "a9": 1, "a09": 1, "a100": 1, "a_": 1, "aB": 1, "a": 1, "Z": 1}, "z": "last\n\n",
        "numbers": [0, -1, 1.0, -1.5, 100000.5, 1234567.5, 0.0001, 1e-7, 1e19, 1e20, 1e300, 0.21291890726713458, 9223372036854775807]}}'
}

like_kubectl() { # like_kubectl KEY FLAGS...: kubectl gets the object in its stored version
    decoded "$@" >"$run/ours.yaml" && sed '/^spec:/,$d' "$run/ours.yaml" >"$run/name.yaml" &&
        k get -f "$run/name.yaml" -o yaml "${@:2}" | diff - "$run/ours.yaml" &&
        sed -n 's/^kind: //p' "$run/ours.yaml" >>"$run/compared"
}
like_local_kubectl() { # like_local_kubectl KEY: for JSON in a version that is stored, but not served
    decoded "$1" | grep -v '^  resourceVersion:' >"$run/ours.yaml" &&
        rusd_get --print-value-only "$1" | k patch --local -f - --type=merge -p '{}' -o yaml | diff - "$run/ours.yaml" &&
        sed -n 's/^kind: //p' "$run/ours.yaml" >>"$run/compared"
}
sample_keys() { # our samples, and the first key of each other directory that the API serves
    rusd_get /registry/ --prefix --keys-only | grep -vE '^$|^/registry/(ranges|masterleases|peerserverleases)/' | awk -F/ '!seen[$3]++ || /\/sample/'
}
like_published() { # Kubernetes publishes each kind and version, with every field set, in both forms
    local file status=0 module
    go -C tools/k8s mod download k8s.io/api && module=$(go -C tools/k8s list -m -f '{{.Dir}}' k8s.io/api) || return 1
    for file in "$module"/testdata/HEAD/*.yaml; do
        # Options, requests for webhooks and discovery documents are never stored.
        case $file in *Options.yaml | *Review.yaml | */apidiscovery.* | */core.v1.API* | *.Status.yaml | *.WatchEvent.yaml | *Rollback.yaml | *Reference.yaml) continue ;; esac
        # This one lacks the kind of its claims, which an API server adds. Its beta versions remain.
        [[ $file != */apps.v1.StatefulSet.yaml ]] || continue
        "$bin" ctl --endpoints="$(urls)" put published <"${file%.yaml}.pb" >/dev/null || return 1
        decoded published --show-managed-fields | sed 's/^  resourceVersion: "[0-9]*"$/  resourceVersion: resourceVersionValue/' | diff -u "$file" - || status=1
    done
    return $status
}

decode_stage() {
    local key seed=${SEED:-$RANDOM} event_ttl=3600 compaction=0
    local widgets=/registry/example.com/widgets/default secret=/registry/secrets/default/sample pod=/registry/pods/default/sample
    echo "  SEED=$seed"
    RANDOM=$seed
    echo "{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration, resources: [{resources: [secrets],
        providers: [{aescbc: {keys: [{name: one, secret: $(openssl rand -base64 32)}]}}, {identity: {}}]}]}" | sed '1i ---' >"$dir/decode-keys.yaml"
    apiserver_flags=(--encryption-provider-config="$dir/decode-keys.yaml")
    boot 1 decode
    check "a custom resource is defined" k apply -f - <<<'{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
metadata: {name: widgets.example.com}, spec: {group: example.com, scope: Namespaced, names: {plural: widgets, kind: Widget},
versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}'
    check "one is created" eventually 60 sample_widget sample-json
    check "and stored as JSON" stored_with '{' $widgets/sample-json
    check "a Secret is encrypted" k create secret generic sealed --from-literal=password=swordfish
    check "and named as such" history_has 'encrypted at rest \(aescbc:v1:one\)' /registry/secrets/default/sealed
    check "and deleted" k delete secret sealed

    slay apiserver
    apiserver_flags=(--runtime-config=api/all=true "--feature-gates=AllAlpha=true,AllBeta=true")
    start_apiserver
    check "another custom resource is created" eventually 60 sample_widget sample-cbor
    check "and stored as CBOR" stored_with $'\xd9\xd9\xf7' $widgets/sample-cbor
    check "an object of every other kind is created" sample_kinds
    for key in $(sample_keys); do
        case $key in
            /registry/apiextensions.k8s.io/*) check "$key" like_local_kubectl "$key" ;;
            # The API server may update its own objects between the two reads.
            *) check "$key" eventually 3 like_kubectl "$key" ;;
        esac
    done
    check "no kind was left out" diff <(k api-resources --verbs=watch --no-headers | awk '{ print $NF }' | sort -u) <(sort -u "$run/compared")
    check "managedFields are equal, too" like_kubectl $pod --show-managed-fields
    check "so are the published samples" like_published

    check "a pod and a Secret are labelled" k label pod/sample secret/sample tier=gold
    check "history shows the label" history_has '^  \+ +tier: gold$' $pod --limit=1
    check "and its manager" history_has '^  written by kubectl-label$' $pod --limit=1
    check "but not the Secret's data" is "" history_has 'swordfish|c3dvcmRmaXNo' $secret
    check "unless asked" history_has 'password: c3dvcmRmaXNo' $secret --show-secrets
    check "a snapshot is saved" "$bin" ctl --endpoints="$(urls)" snapshot save "$run/snapshot.db"
    check "and decoded alike" diff <(k get pod sample -o yaml) <("$bin" snapshot get "$run/snapshot.db" $pod --decode --print-value-only)
}
