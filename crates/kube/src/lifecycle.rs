//! What a decoded object says about its own end.

use serde_json::Value;

/// Finalizers that only delay a deletion, and clean up nothing outside the store.
const PASSIVE_FINALIZERS: [&str; 10] = [
    "batch.kubernetes.io/job-tracking",
    "customresourcecleanup.apiextensions.k8s.io",
    "foregroundDeletion",
    "kubernetes.io/pv-protection",
    "kubernetes.io/pvc-protection",
    "kubernetes.io/vac-protection",
    "networking.k8s.io/service-cidr-finalizer",
    "orphan",
    "resource.kubernetes.io/delete-protection",
    "scheduling.k8s.io/podgroup-protection",
];

/// Whether its deletion has begun. Helm has a mark of its own, on the record of a release.
pub fn is_marked(object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    !object["metadata"]["deletionTimestamp"].is_null()
        || (labels["owner"] == "helm" && string(&labels["status"]).starts_with("uninstall"))
}

/// Whether a finalizer may destroy something outside the store.
pub fn is_destructive(finalizer: &str) -> bool {
    !PASSIVE_FINALIZERS.contains(&finalizer)
}

/// Whether one of these conditions is true.
pub fn has_condition(object: &Value, types: &[&str]) -> bool {
    let holds = |one: &Value| types.contains(&string(&one["type"])) && one["status"] == "True";
    items(&object["status"]["conditions"]).iter().any(holds)
}

/// Whether it is a Job or a pod whose outcome is decided.
pub fn has_finished(object: &Value) -> bool {
    match string(&object["kind"]) {
        "Job" => {
            has_condition(object, &["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"])
        }
        // Kubernetes fails the pods of a lost node only in order to delete them.
        "Pod" => {
            matches!(string(&object["status"]["phase"]), "Succeeded" | "Failed")
                && !items(&object["status"]["conditions"])
                    .iter()
                    .any(|it| it["reason"] == "DeletionByPodGC")
        }
        _ => false,
    }
}

/// A string, or else the empty one.
pub fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The items of a list, or else none.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
