# The stage `undo-object` of k8s-test.sh, which sources this file: parts of the application of the
# stage `undo` are restored, read as YAML, and applied from manifests.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

# shellcheck source=scripts/k8s/undo.sh
. scripts/k8s/undo.sh

undo_object_stage() {
    local prefix_flag=""
    set_up_app 1 undo-object
    check "the other namespace keeps changing" start_churn
    check "a Deployment is deleted" k -n shop delete deployment web
    check "and the custom resource, in the foreground" k -n shop delete widget blue --cascade=foreground --timeout=120s
    check "the pods are collected" eventually 60 is pod/db-0 k -n shop get pods -o name
    check "the Deployment is restored" documented undo-one-object.1
    check "and the custom resource" undo --namespace=shop --object=widgets.example.com/blue --yes
    app_survives 15
    check "the Deployment is scaled" k -n shop scale deployment web --replicas=4
    check "and its controllers follow" eventually 60 is "4 1 5" replicas

    say "undo-object: objects as YAML, and manifests"
    check "a ConfigMap is changed" k -n shop patch configmap settings -p '{"data": {"color": "blue"}}'
    check "it is read from the store" documented read-objects.1
    check "with the change as YAML" grep -E '\+ +color: blue' "$run/read-objects.1.out"
    k -n shop get "$app_kinds" -o name >"$run/names"
    check "the namespace is deleted" k delete namespace shop --timeout=180s
    check "manifests are written" documented write-manifests.1
    check "which changes nothing" is "" inventory
    check "kubectl applies them" documented write-manifests.2
    check "the application gets its pods" eventually 120 is "4 1 5" replicas
    check "and has all its objects" eventually 30 is "$(cat "$run/names")" k -n shop get "$app_kinds" -o name
    check "with the Secret's data" is c3dvcmRmaXNo k -n shop get secret password -o 'jsonpath={.data.password}'
}
