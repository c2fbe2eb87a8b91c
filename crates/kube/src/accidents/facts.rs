//! What ties a removed object to others. Names are kept as hashes, called *tags*, so that a removal
//! takes little memory whatever the size of its object.

use crate::budget::{Budget, SMALL_BYTES};
use crate::kinds::Trait;
use crate::{
    Encoding, Key, encoding, has_condition, has_finished, is_marked, items, metadata, string,
};
use serde_json::Value;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Limit for an object's owners, and for its references.
const MAX_TAGS: usize = 64;
/// Custom resources that only network plugins write, and that have no owner references.
const BOOKKEEPING: [&str; 2] = ["ciliumidentities", "ipamhandles"];

/// Who usually deletes an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keeper {
    Person,
    /// An operator or Helm, but the object may hold the only copy of something.
    Tool,
    /// Kubernetes, which makes it again or has no more use for it.
    #[default]
    Kubernetes,
}

#[derive(Default)]
pub struct Facts {
    pub kind: String,
    pub keeper: Keeper,
    pub create_revision: i64,
    pub was_marked: bool,
    /// Whether it is readable and has no status, which a controller could change on its way out.
    pub is_plain_data: bool,
    pub has_finished: bool,
    /// Whether it is a Job that has succeeded, which no accident can have caused.
    pub is_complete: bool,
    /// When `kubectl apply` or a server-side apply created it, in Unix milliseconds.
    pub applied_ms: Option<i64>,
    /// What its dependents call it, and what it calls its owners.
    pub identities: Vec<u64>,
    pub owners: Vec<u64>,
    /// What it is to its contents, as a namespace, definition or release; and what contains it.
    pub container: Option<u64>,
    pub containers: Vec<u64>,
    /// What other objects refer to it by, and its own references.
    pub names: Vec<u64>,
    pub references: Vec<u64>,
}

impl Facts {
    pub fn read(key: &Key<'_>, create_revision: i64, value: &[u8]) -> Self {
        let object = decode(value);
        if object.is_null() && encoding(value) != Encoding::Encrypted {
            return Self::default();
        }
        let metadata = &object["metadata"];
        let annotations = &metadata["annotations"];
        let is_applied = annotations["kubectl.kubernetes.io/last-applied-configuration"]
            .is_string()
            || items(&metadata["managedFields"]).iter().any(|entry| entry["operation"] == "Apply");
        let owners = items(&metadata["ownerReferences"]).iter().map(|owner| &owner["uid"]);
        let owners = owners.chain([&annotations["kubernetes.io/service-account.uid"]]);
        let mut facts = Self {
            kind: object["kind"].as_str().unwrap_or(key.resource).chars().take(63).collect(),
            keeper: keeper(key, &object),
            create_revision,
            was_marked: is_marked(&object),
            is_plain_data: !object.is_null() && key.has(Trait::Data),
            has_finished: has_finished(&object),
            is_complete: key.directory == "jobs"
                && has_condition(&object, &["Complete", "SuccessCriteriaMet"]),
            applied_ms: unix_ms(&metadata["creationTimestamp"]).filter(|_| is_applied),
            identities: Vec::from_iter(metadata["uid"].as_str().map(tag)),
            owners: owners.filter_map(Value::as_str).map(tag).take(MAX_TAGS).collect(),
            containers: Vec::from_iter(key.namespace.map(|name| tag(("namespace", name)))),
            names: vec![tag((key.namespace, key.name))],
            ..Self::default()
        };
        facts.containers.push(tag((key.resource, key.group)));
        if let Some(release) = annotations["meta.helm.sh/release-name"].as_str() {
            let namespace = annotations["meta.helm.sh/release-namespace"].as_str();
            facts.containers.push(tag(("release", namespace, release)));
        }
        if let Some(release) = release_of(key) {
            facts.container = Some(tag(("release", key.namespace, release)));
            facts.containers.extend(facts.container);
        }
        match key.directory {
            "namespaces" => {
                facts.container = Some(tag(("namespace", key.name)));
                facts.names = Vec::from_iter(facts.container);
            }
            "apiextensions.k8s.io/customresourcedefinitions" => {
                let (resource, group) = key.name.split_once('.').unwrap_or_default();
                facts.container = Some(tag((resource, group)));
                facts.names.push(tag(("group", group)));
            }
            "services/specs" => facts.identities.push(facts.names[0]),
            "services/endpoints" => facts.owners.push(facts.names[0]),
            _ => {}
        }
        if facts.keeper != Keeper::Kubernetes {
            facts.add_references(&object, key.namespace);
        }
        facts
    }

    /// By the API's conventions, a reference is a field `name` or `...Name`, beside a `namespace`
    /// if that is another one.
    fn add_references(&mut self, value: &Value, own: Option<&str>) {
        for item in items(value) {
            self.add_references(item, own);
        }
        for (field, inner) in value.as_object().into_iter().flatten() {
            let found = match (&field[..], inner.as_str()) {
                ("metadata" | "status" | "data" | "schema", _) => continue,
                ("namespace", Some(name)) => vec![tag(("namespace", name))],
                ("apiGroups", _) => {
                    items(inner).iter().map(|group| tag(("group", string(group)))).collect()
                }
                (_, Some(name)) if field == "name" || field.ends_with("Name") => {
                    let is_global = field != "name" || value["kind"].is_string();
                    let scopes = [value["namespace"].as_str().or(own), own.filter(|_| !is_global)];
                    scopes.map(|namespace| tag((namespace, name))).into()
                }
                _ => {
                    self.add_references(inner, own);
                    continue;
                }
            };
            for reference in found {
                if self.references.len() < MAX_TAGS && !self.references.contains(&reference) {
                    self.references.push(reference);
                }
            }
        }
    }
}

fn keeper(key: &Key<'_>, object: &Value) -> Keeper {
    let metadata = &object["metadata"];
    let spec = &object["spec"];
    let owners = items(&metadata["ownerReferences"]);
    let controller = owners.iter().find(|owner| owner["controller"] == true);
    let is_spent = match key.directory {
        "jobs" => has_finished(object) && !spec["ttlSecondsAfterFinished"].is_null(),
        "persistentvolumes" => {
            object["status"]["phase"] == "Released"
                && spec["persistentVolumeReclaimPolicy"] == "Delete"
        }
        "apiregistration.k8s.io/apiservices" => {
            metadata["labels"]["kube-aggregator.kubernetes.io/automanaged"].is_string()
        }
        "secrets" => key.name.starts_with("bootstrap-token-"),
        _ => key.has(Trait::Routine) || BOOKKEEPING.contains(&key.resource),
    };
    let is_derived = |owner: &Value| key.has(Trait::Derived) || owner["kind"] == "Pod";
    if is_spent || controller.is_some_and(is_derived) {
        Keeper::Kubernetes
    } else if controller.is_some()
        || (key.directory == "pods" && has_finished(object))
        || metadata["annotations"]["helm.sh/hook"].is_string()
        || (release_of(key).is_some() && metadata["labels"]["status"] != "deployed")
    {
        Keeper::Tool
    } else {
        Keeper::Person
    }
}

/// The Helm release of which a key holds a record.
pub fn release_of<'a>(key: &Key<'a>) -> Option<&'a str> {
    Some(key.name.strip_prefix("sh.helm.release.v1.")?.rsplit_once(".v")?.0)
}

/// As much of an object as a member can afford, or null.
pub fn decode(value: &[u8]) -> Value {
    let whole = crate::decode_within(value, &mut Budget::new(SMALL_BYTES));
    whole.or_else(|_| metadata(value)).unwrap_or_default()
}

pub fn unix_ms(time: &Value) -> Option<i64> {
    Some(chrono::DateTime::parse_from_rfc3339(time.as_str()?).ok()?.timestamp_millis())
}

pub fn tag(name: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}
