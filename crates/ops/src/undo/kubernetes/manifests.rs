//! `--output`: manifests for `kubectl apply`. The API server gives each object a new UID, so all
//! that refers to an old one is removed, and controllers recreate what they derive.

use super::conflicts::address;
use super::object::{ACCOUNT_UID, Object, items};
use super::plan::{Action, Plan};
use super::uid::JOB_LABELS;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_kube::kinds::Trait;
use serde_json::Value;
use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const SERVER_METADATA: &[&str] = &[
    "creationTimestamp",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];
const SERVER_ANNOTATIONS: &[&str] = &[
    "deployment.kubernetes.io/revision",
    "kubectl.kubernetes.io/last-applied-configuration",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    ACCOUNT_UID,
];

/// Returns the YAML documents and their number. What gets none is taken out of the plan.
pub fn render(plan: &mut Plan<'_>) -> (String, usize) {
    let graph = plan.graph;
    let mut indexes: Vec<usize> = plan.with(Action::Restore).collect();
    indexes.sort_by_key(|index| rank(&graph.objects[*index]));
    let mut documents = Vec::new();
    for index in indexes {
        let object = &graph.objects[index];
        let is_root = index == graph.root;
        if !is_root && is_recreated(object) {
            plan.actions[index] = Some(Action::Skip);
            continue;
        }
        let mut fields = plan
            .same(index)
            .filter(|now| !now.is_terminating && plan.changed(index).is_none())
            .unwrap_or(object)
            .decode();
        if object.is_encrypted() {
            let reason = "it is encrypted at rest, so it can only be restored without --output";
            plan.decide(index, if is_root { Action::Blocked } else { Action::Skip }, reason);
        } else if fields.is_null() {
            plan.decide(index, Action::Blocked, "it cannot be decoded");
        } else if !is_root && rusd_kube::has_finished(&fields) {
            plan.decide(index, Action::Skip, "it had finished, and a manifest would run it again");
        } else {
            if rusd_kube::remove_unknown(&mut fields) > 0 {
                let reason = "its manifest lacks fields that are newer than this release of rusd";
                plan.decide(index, Action::Restore, reason);
            }
            clean(plan, object, &mut fields);
            documents.push(rusd_kube::yaml(&fields));
        }
    }
    (documents.join("---\n"), documents.len())
}

/// Writes a file that only its owner can read, because it holds Secrets. It overwrites nothing:
/// earlier manifests, or the snapshot, may be the last copy of an object.
pub fn save(path: &Path, text: &str) -> Outcome {
    let write = || -> io::Result<()> {
        let mut file = rusd_sys::private_file().append(true).open(path)?;
        let metadata = file.metadata()?;
        if metadata.is_file() {
            if metadata.len() > 0 {
                return Err(io::Error::other("it exists; choose another name"));
            }
            file.set_permissions(Permissions::from_mode(0o600))?;
        }
        file.write_all(text.as_bytes())
    };
    write().or_else(|error| fail(FAILED, format!("cannot write {}: {error}", path.display())))
}

/// kubectl applies in order. A new quota would reject objects until its usage is computed.
fn rank(object: &Object) -> u8 {
    match &object.resource[..] {
        "namespaces" => 0,
        "serviceaccounts" | "services" | "roles" => 1,
        "resourcequotas" => 5,
        _ if object.is_custom() => 4,
        _ if object.has(Trait::Owner) || object.is(&["pods"]) => 3,
        _ => 2,
    }
}

fn is_recreated(object: &Object) -> bool {
    match &object.resource[..] {
        "endpoints" => false,
        // An unchanged default account would only race with the one that Kubernetes creates.
        "serviceaccounts" if object.is_automatic() => {
            let fields = object.decode();
            let settings = ["/imagePullSecrets", "/automountServiceAccountToken"];
            let mut paths = settings.iter().chain(&["/metadata/annotations", "/metadata/labels"]);
            paths.all(|path| fields.pointer(path).is_none())
        }
        _ => object.is_automatic(),
    }
}

fn clean(plan: &Plan<'_>, object: &Object, fields: &mut Value) {
    // A custom resource without the status subresource keeps its status; others ignore it.
    if !object.is_custom() {
        remove(fields, "", &["status"]);
    }
    remove(fields, "/metadata", SERVER_METADATA);
    remove(fields, "/metadata/annotations", SERVER_ANNOTATIONS);
    match &object.resource[..] {
        "jobs" if fields["spec"]["manualSelector"] != true => {
            remove(fields, "/spec", &["selector"]);
            remove(fields, "/metadata/labels", JOB_LABELS);
            remove(fields, "/spec/template/metadata/labels", JOB_LABELS);
        }
        "pods" => remove(fields, "/spec", &["nodeName", "ephemeralContainers", "priority"]),
        "secrets" if !object.account_uid.is_empty() => remove(fields, "", &["data"]),
        "persistentvolumes" => remove(fields, "/spec/claimRef", &["uid", "resourceVersion"]),
        "services" => {
            let is_taken = |field: &Value| {
                address(field).is_some_and(|name| plan.surroundings.holder(object, &name).is_some())
            };
            let spec = fields["spec"].clone();
            if items(&spec["clusterIPs"]).iter().chain([&spec["clusterIP"]]).any(is_taken) {
                remove(fields, "/spec", &["clusterIP", "clusterIPs"]);
            }
            if is_taken(&spec["healthCheckNodePort"]) {
                remove(fields, "/spec", &["healthCheckNodePort"]);
            }
            for (number, port) in items(&spec["ports"]).iter().enumerate() {
                if is_taken(&port["nodePort"]) {
                    remove(fields, &format!("/spec/ports/{number}"), &["nodePort"]);
                }
            }
        }
        _ => {}
    }
}

fn remove(fields: &mut Value, pointer: &str, names: &[&str]) {
    if let Some(Value::Object(map)) = fields.pointer_mut(pointer) {
        map.retain(|name, _| !names.contains(&&name[..]));
    }
}
