//! Separates what people have asked for from what Kubernetes has observed. Observations are void
//! after a deletion: the containers are gone, and the node's room and devices are given away.

use super::object::{Object, items, string};
use rusd_kube::kinds::Trait;
use rusd_kube::{Error, Replacement, TEMPLATE_GENERATION, has_finished, is_counter, replace};
use serde_json::Value;

pub const UNKNOWN_KIND: &str = "this release of rusd does not know its kind";

/// The value with which a deleted object returns.
pub fn fresh(object: &Object) -> Result<Vec<u8>, Error> {
    let old = &object.kv.value;
    // Until its claim is back, Kubernetes takes a volume for released.
    if is_erased_on_release(object) {
        return replace(old, "/spec/persistentVolumeReclaimPolicy", Replacement::Text("Retain"));
    }
    let mut traits = object.row.iter().flat_map(|row| row.traits);
    let observed = traits.find(|it| matches!(it, Trait::Observed(_)) && !object.is_encrypted());
    let Some(Trait::Observed(kept)) = observed else { return Ok(old.clone()) };
    let fields = rusd_kube::decode(old)?;
    if has_finished(&fields) {
        return Ok(old.clone());
    }
    let mut value = replace(old, "/status", Replacement::Nothing)?;
    for name in kept.iter().filter(|name| fields["status"].get(name).is_some()) {
        value = replace(&value, &format!("/status/{name}"), Replacement::From(old))?;
    }
    if object.is(&["pods"]) {
        value = replace(&value, "/status/phase", Replacement::Text("Pending"))?;
        value = replace(&value, "/spec/ephemeralContainers", Replacement::Nothing)?;
        if !names_its_node(&fields) {
            value = replace(&value, "/spec/nodeName", Replacement::Nothing)?;
        }
    }
    Ok(value)
}

/// Whether it is a volume whose data Kubernetes erases once it has no claim.
pub fn is_erased_on_release(object: &Object) -> bool {
    let policy = || object.decode()["spec"]["persistentVolumeReclaimPolicy"].take();
    object.is(&["persistentvolumes"]) && matches!(policy().as_str(), Some("Delete" | "Recycle"))
}

/// Whether a pod's author has chosen the node. The scheduler's choice has no manager.
pub fn names_its_node(pod: &Value) -> bool {
    let owns = |entry: &Value| entry["fieldsV1"]["f:spec"]["f:nodeName"].is_object();
    items(&pod["metadata"]["managedFields"]).iter().any(owns)
}

/// Whether someone has changed what an object asks for.
pub fn differs(old: &Object, now: &Object) -> bool {
    match [old, now].map(|object| rusd_kube::intent(&object.kv.value)) {
        [Some(old), Some(now)] => old != now,
        _ => old.kv.value != now.kv.value,
    }
}

/// Why an object can't be reverted in the store, where nothing validates the change.
pub fn irreversible(old: &Object, now: &Object) -> Option<&'static str> {
    let versions = |object: &Object| object.decode()["status"]["storedVersions"].clone();
    if old.row.is_none() && !old.is_custom() {
        Some(UNKNOWN_KIND)
    } else if old.has(Trait::Irreversible) || now.decode()["immutable"] == true {
        Some("Kubernetes does not allow every change of it")
    } else if old.is_encrypted() && old.has(Trait::Data) {
        None
    } else if old.api_version != now.api_version || versions(old) != versions(now) {
        Some("its stored version has changed")
    } else {
        reverted(old, now).err().map(|_| "it cannot be decoded")
    }
}

/// The old intent as an update of the current object, which controllers will notice.
pub fn reverted(old: &Object, now: &Object) -> Result<Vec<u8>, Error> {
    let mut value = old.kv.value.clone();
    for path in ["/status", "/metadata/finalizers", "/metadata/ownerReferences"] {
        value = replace(&value, path, Replacement::From(&now.kv.value))?;
    }
    let [mut annotations, mut counters] = [old, now].map(|object| {
        object.decode()["metadata"]["annotations"].as_object().cloned().unwrap_or_default()
    });
    counters.retain(|name, _| is_counter(name));
    if let Some(number) = counters.get_mut(TEMPLATE_GENERATION) {
        *number = string(number).parse().unwrap_or(0i64).saturating_add(1).to_string().into();
    }
    if !counters.is_empty() {
        annotations.extend(counters);
        value = replace(&value, "/metadata/annotations", Replacement::Texts(&annotations))?;
    }
    next_generation(value, now)
}

/// An object that is Terminating, without what its deletion has done to it. Other changes stay:
/// someone may have set a volume to Retain in order to save it.
pub fn unmarked(old: &Object, now: &Object) -> Result<Vec<u8>, Error> {
    // Helm has its mark in the data too, and a namespace has finalizers in its spec.
    if now.is(&["namespaces"]) || now.decode()["metadata"]["deletionTimestamp"].is_null() {
        return Ok(old.kv.value.clone());
    }
    let mut value = replace(&now.kv.value, "/status", Replacement::From(&old.kv.value))?;
    for name in ["deletionTimestamp", "deletionGracePeriodSeconds", "finalizers"] {
        value = replace(&value, &format!("/metadata/{name}"), Replacement::From(&old.kv.value))?;
    }
    next_generation(value, now)
}

fn next_generation(value: Vec<u8>, now: &Object) -> Result<Vec<u8>, Error> {
    match now.decode()["metadata"]["generation"].as_i64() {
        Some(last) => {
            replace(&value, "/metadata/generation", Replacement::Number(last.saturating_add(1)))
        }
        None => Ok(value),
    }
}
