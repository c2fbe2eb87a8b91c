# The stage `undo-accidents` of k8s-test.sh, which sources this file: six accidents are each undone
# with one command, while a CronJob and a rollout keep controllers deleting. It needs helm.
# shellcheck shell=bash disable=SC2034,SC2154 # The variables are k8s-test.sh's.

# shellcheck source=scripts/k8s/undo.sh
. scripts/k8s/undo.sh

h() { HOME=$run "$helm" --kubeconfig "$run/kubeconfig" -n shop "$@"; }
command_for() { undo -w json | jq -er --arg title "$1" 'first(.accidents[] | select(.title | test($title))).command'; }
undo_listed() { # undo_listed TITLE
    local words
    read -ra words < <(command_for "$1") && undo "${words[@]:2}" --yes
}
titles() { undo -w json | jq -r '.accidents[].title'; }
intents() { # intents KUBECTL_ARGUMENTS...
    k get "$@" -o json | jq -S '.items[] | del(.status) | .metadata |= {name, creationTimestamp, deletionTimestamp, finalizers, labels}'
}

# Without nodes no pod finishes, so a deadline ends each Job.
start_routine() {
    deployment registry.invalid/one | sed 's/replicas: 3/&, revisionHistoryLimit: 0, strategy: {type: Recreate}/' | k -n default apply -f - &&
        k -n default apply -f - <<<'{apiVersion: batch/v1, kind: CronJob, metadata: {name: tick}, spec: {schedule: "* * * * *", failedJobsHistoryLimit: 0,
jobTemplate: {spec: {activeDeadlineSeconds: 2, template: {spec: {restartPolicy: Never, containers: [{name: c, image: registry.invalid/tick}]}}}}}}' || return 1
    while k -n default rollout restart deployment/web; do sleep 4; done >"$run/rollout.log" 2>&1 </dev/null &
    pid["rollout"]=$!
}
job_was_cleaned_up() { k -n default get events --field-selector=involvedObject.kind=CronJob,reason=SuccessfulDelete -o name | grep .; }

write_chart() {
    mkdir -p "$run/chart/templates"
    echo '{apiVersion: v2, name: till, version: 1.0.0}' >"$run/chart/Chart.yaml"
    { echo "# Helm would take a leading brace for JSON." && deployment registry.invalid/till | sed 's/web/till/g' && cat; } >"$run/chart/templates/all.yaml" <<'END'
---
{apiVersion: v1, kind: Secret, metadata: {name: till}, stringData: {pin: "{{ .Values.pin }}"}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: till}}
END
}

undo_accidents_stage() {
    local prefix_flag="" helm=${HELM:-$kube/helm} operator=scripts/k8s/operator.yaml before
    [ -x "$helm" ] || helm=$(command -v helm) || { check "helm is on the PATH, or named in HELM" false; return; }
    event_ttl=3600
    set_up_app 1 undo-accidents
    check "a CronJob and a rollout run" start_routine

    say "undo-accidents: a bad kubectl apply"
    check "a wrong image is applied" k apply -f <(sed 's#registry.invalid/web#registry.invalid/wrong#' scripts/k8s/shop.yaml)
    check "and rolled out" eventually 60 is "4 1 5" replicas
    check "one command reverts it" documented undo-one-object.1
    check "and its controller rolls that out" eventually 60 is "registry.invalid/web 3" k -n shop get deployment web \
        -o 'jsonpath={..image} {.metadata.annotations.deployment\.kubernetes\.io/revision}'
    inventory >"$run/inventory"

    say "undo-accidents: a deleted namespace"
    check "the namespace is deleted" k delete namespace shop --timeout=180s
    check "the list has only that" is "Namespace shop" titles
    check "one command restores it" undo_listed "^Namespace shop"
    check "as it was" eventually 60 app_is_intact
    # Without ready pods, the rollout never removes its extra one.
    check "with new pods" eventually 120 is "4 1 5" replicas

    say "undo-accidents: kubectl delete KIND --all"
    check "a password is changed" k -n shop patch secret password -p '{"stringData": {"password": "new"}}'
    inventory >"$run/inventory"
    check "an unrelated Secret is created" k -n bank create secret generic leaked
    check "all Secrets are deleted" k -n shop delete secrets --all
    check "and that one, on purpose" k -n bank delete secret leaked
    check "one command restores them" undo_listed "^Secret shop/"
    check "in their last state" app_is_intact
    check "without the unrelated one" bank_is_untouched

    say "undo-accidents: a deleted CRD"
    check "the definition is deleted" k delete crd widgets.example.com --timeout=120s
    check "and the dependents are collected" eventually 120 eval '! k -n shop get configmaps -o name | grep -c part-'
    check "one command restores them" undo_listed "^CustomResourceDefinition"
    check "as they were" eventually 60 app_is_intact

    say "undo-accidents: helm uninstall"
    write_chart
    check "a release is installed" h install till "$run/chart" --set pin=1
    check "and upgraded" h upgrade till "$run/chart" --set pin=2
    before=$(intents -n shop deployment/till secret/till clusterrole/till)
    check "and uninstalled" h uninstall till
    check "one command restores it" undo_listed "^Helm release shop/till$"
    check "as it was" is "$before" intents -n shop deployment/till secret/till clusterrole/till
    check "it is upgraded again" h upgrade till "$run/chart" --set pin=3
    check "with its whole history" is 3 eval 'h history till -o json | jq length'

    say "undo-accidents: kubectl delete -f"
    check "an operator is installed" k apply -f "$operator"
    check "with a database" eventually 60 eval "k -n bank apply -f - <<<'{apiVersion: example.org/v1, kind: Database, metadata: {name: ledger, finalizers: [example.org/destroy]}}'"
    before=$(intents -f "$operator" && intents -n bank databases)
    check "its manifest is deleted" k delete -f "$operator" --wait=false
    check "and its namespace is gone" eventually 120 refused NotFound k get namespace operator
    check "the list names what is Terminating" eval 'undo | grep "Still Terminating: .*Database bank/ledger"'
    check "one command restores it" undo_listed "Namespace operator"
    # The API server gives up its wait for the Database after a minute.
    eventually 80 is_past $((EPOCHSECONDS + 70))
    check "and the marks stay cleared" is "$before" eval "intents -f $operator && intents -n bank databases"

    check "the CronJob has deleted a Job" eventually 120 job_was_cleaned_up
    check "the rollout has run all along" kill -0 "${pid[rollout]}"
    check "only the deliberate deletion is still listed" is "Secret bank/leaked" titles
}
