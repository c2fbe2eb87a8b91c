# The stage `undo-kinds` of k8s-test.sh, which sources this file: an object of every kind that the
# API server lists (alpha ones too) is deleted and undone, and the result is checked through it.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

# shellcheck source=scripts/k8s/decode.sh
. scripts/k8s/decode.sh

never_read=" events ipaddresses leasecandidates leases "
left_to_others=" csinodes csistoragecapacities evictions nodes podcertificaterequests resourceslices storageversions volumeattachments "

# Kinds of which the API server has objects of its own, which it would create again.
more_samples() {
    local rbac=rbac.authorization.k8s.io flow=flowcontrol.apiserver.k8s.io/v1 line
    while read -r line; do echo "---"; echo "{$line}"; done <<END | k apply -f -
apiVersion: v1, kind: Namespace, metadata: {name: sample}
apiVersion: v1, kind: Endpoints, metadata: {name: sample}, subsets: [{addresses: [{ip: 192.0.2.9}], ports: [{port: 80}]}]
apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: sample}, addressType: IPv4, endpoints: [{addresses: [192.0.2.9]}]
apiVersion: $rbac/v1, kind: ClusterRole, metadata: {name: sample}, rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]
apiVersion: $rbac/v1, kind: ClusterRoleBinding, metadata: {name: sample}, roleRef: {apiGroup: $rbac, kind: ClusterRole, name: sample}
apiVersion: $rbac/v1, kind: RoleBinding, metadata: {name: sample}, roleRef: {apiGroup: $rbac, kind: Role, name: sample}
apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: sample}, value: 7
apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: sample}, spec: {cidrs: [10.97.0.0/24]}
apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 10.98.0.9}, spec: {parentRef: {resource: samples, name: sample}}
apiVersion: $flow, kind: PriorityLevelConfiguration, metadata: {name: sample}, spec: {type: Limited, limited: {limitResponse: {type: Reject}}}
apiVersion: $flow, kind: FlowSchema, metadata: {name: sample}, spec: {priorityLevelConfiguration: {name: sample}}
apiVersion: internal.apiserver.k8s.io/v1alpha1, kind: StorageVersion, metadata: {name: example.sample}, spec: {}, status: {}
apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.sample.example}, spec: {group: sample.example, version: v1, groupPriorityMinimum: 9, versionPriority: 9}
apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: samples.example.com}, spec: {group: example.com, scope: Cluster, names: {plural: samples, kind: Sample}, versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}
END
}

asked_for() { # asked_for RESOURCE/NAME: all but what Kubernetes has observed or assigned
    k get "$1" -o json | jq -S 'del(.status, (.metadata | .resourceVersion, .uid, .generation, .managedFields))'
}
remove() { # remove RESOURCE/NAME: no controller runs, so this does the finalizers' part
    k delete "$1" --wait=false || return 1
    if [[ $1 == namespaces/* ]]; then
        k get "$1" -o json | jq '.spec.finalizers = []' | k replace --raw "/api/v1/$1/finalize" -f - >/dev/null
    else
        k patch "$1" --type=merge -p '{"metadata": {"finalizers": null}}'
    fi
    eventually 30 refused "not found" k get "$1"
}
comes_back() { # comes_back RESOURCE/NAME UNDO...: as it was, and fit for lists and for an update
    asked_for "$1" >"$run/before.json" && remove "$1" && "${@:2}" || return 1
    eventually 10 is "$(cat "$run/before.json")" asked_for "$1" && k get "${1%/*}" -A >/dev/null &&
        eventually 10 k label "$1" --overwrite restored=yes
}
stays_away() { # stays_away RESOURCE/NAME WHY UNDO...
    remove "$1" && refused "$2" "${@:3}" && refused "not found" k get "$1"
}
template_generation() { k get daemonset/sample -o 'jsonpath={.metadata.annotations.deprecated\.daemonset\.template\.generation}'; }

undo_kinds_stage() {
    local resource name object undo event_ttl=3600 compaction=0
    apiserver_flags=(--runtime-config=api/all=true "--feature-gates=AllAlpha=true,AllBeta=true")
    boot 1 undo-kinds
    k api-resources --verbs=delete,watch -o name >"$run/resources"
    k api-resources --verbs=delete,watch -o name --namespaced >"$run/namespaced"
    # An older API server rejects the kinds that it lacks. A kind without a sample fails below.
    { sample_kinds; more_samples; } >>"$dir/check.log" 2>&1
    undo=("$bin" undo --endpoints="$(urls)" --yes --controllers-stopped)

    check "a DaemonSet gets a bad image" k set image daemonset/sample c=registry.invalid/bad
    check "which is reverted" "${undo[@]}" --namespace=default --object=daemonset/sample
    check "with a higher template generation" is 3 template_generation

    # Both groups of events serve the same objects.
    while read -r resource; do
        name=$(k get "$resource" -o 'jsonpath={range .items[*]}{.metadata.name}{"\n"}{end}' | grep -m 1 -E 'sample|^10\.98\.')
        object=$resource/$name
        undo=("$bin" undo --endpoints="$(urls)" --yes --controllers-stopped --object="$object")
        ! grep -qx "$resource" "$run/namespaced" || undo+=(--namespace=default)
        if [ -z "$name" ]; then
            check "$resource has a sample" false
        elif [[ $never_read == *" ${resource%%.*} "* ]]; then
            check "$resource are never restored" stays_away "$object" "never restored" "${undo[@]}"
        elif [[ $left_to_others == *" ${resource%%.*} "* ]]; then
            check "$resource are left to their controller" stays_away "$object" "is left to" "${undo[@]}"
        else
            check "$resource are restored" comes_back "$object" "${undo[@]}"
        fi
    done < <(grep -vx events.events.k8s.io "$run/resources")
}
