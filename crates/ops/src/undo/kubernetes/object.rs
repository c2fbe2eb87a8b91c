//! A stored Kubernetes object: its metadata, and what is special about its kind.

use rusd_client::pb::KeyValue;
use rusd_kube::accidents::release_of;
use rusd_kube::kinds::{Kind, Trait};
use rusd_kube::{Encoding, Key};
use serde_json::Value;
use std::fmt;

pub use rusd_kube::{items, string};

/// The directory of CustomResourceDefinitions.
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
/// The annotation that ties a token Secret to its ServiceAccount.
pub const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// The annotation of a ConfigMap or Endpoints that serves as a leader lease.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

/// Of an encrypted or damaged object, only what its key says is known.
pub struct Object {
    pub kv: KeyValue,
    /// The plural, followed by the group if the key has one: `pods`, `widgets.example.com`.
    pub resource: String,
    /// Its row in the table of built-in kinds.
    pub row: Option<&'static Kind>,
    pub namespace: Option<String>,
    pub name: String,
    pub kind: String,
    pub api_version: String,
    pub uid: String,
    pub references: Vec<OwnerReference>,
    /// The ServiceAccount of a token Secret.
    pub account_uid: String,
    /// The Helm release that it belongs to, and the one that it is a record of: `NAMESPACE/NAME`.
    pub release: Option<String>,
    pub record_of: Option<String>,
    pub finalizers: Vec<String>,
    pub is_terminating: bool,
    pub is_leader_lease: bool,
}

pub struct OwnerReference {
    pub uid: String,
    pub kind: String,
    pub name: String,
    pub is_controller: bool,
}

impl Object {
    pub fn parse(prefix: &str, kv: KeyValue) -> Option<Self> {
        let key = Key::parse(prefix, &kv.key)?;
        let head = rusd_kube::metadata(&kv.value).unwrap_or_default();
        let metadata = &head["metadata"];
        let resource = match key.group {
            "" => key.resource.to_owned(),
            group => format!("{}.{group}", key.resource),
        };
        let kind = match (string(&head["kind"]), &resource[..]) {
            ("", "secrets") => "Secret",
            ("", "configmaps") => "ConfigMap",
            ("", kind) | (kind, _) => kind,
        };
        let reference = |owner: &Value| OwnerReference {
            uid: string(&owner["uid"]).into(),
            kind: string(&owner["kind"]).into(),
            name: string(&owner["name"]).into(),
            is_controller: owner["controller"] == true,
        };
        let helm = |field: &str| metadata["annotations"][format!("meta.helm.sh/{field}")].as_str();
        let release = |(namespace, name)| format!("{namespace}/{name}");
        Some(Self {
            release: helm("release-namespace").zip(helm("release-name")).map(release),
            record_of: key.namespace.zip(release_of(&key)).map(release),
            kind: kind.into(),
            row: Kind::at(key.directory),
            namespace: key.namespace.map(String::from),
            name: key.name.into(),
            api_version: string(&head["apiVersion"]).into(),
            uid: string(&metadata["uid"]).into(),
            references: items(&metadata["ownerReferences"]).iter().map(reference).collect(),
            account_uid: string(&metadata["annotations"][ACCOUNT_UID]).into(),
            finalizers: items(&metadata["finalizers"]).iter().map(|it| string(it).into()).collect(),
            is_terminating: rusd_kube::is_marked(&head),
            is_leader_lease: !metadata["annotations"][LEADER].is_null(),
            resource,
            kv,
        })
    }

    /// All fields, or null.
    pub fn decode(&self) -> Value {
        rusd_kube::decode(&self.kv.value).unwrap_or_default()
    }

    pub fn is(&self, resources: &[&str]) -> bool {
        resources.contains(&&self.resource[..])
    }

    pub fn is_encrypted(&self) -> bool {
        rusd_kube::encoding(&self.kv.value) == Encoding::Encrypted
    }

    pub fn is_custom(&self) -> bool {
        self.resource.split_once('.').is_some_and(|(_, group)| {
            !matches!(group, "apiextensions.k8s.io" | "apiregistration.k8s.io")
        })
    }

    pub fn has(&self, wanted: Trait) -> bool {
        self.row.is_some_and(|row| row.traits.contains(&wanted))
    }

    pub fn destructive_finalizers(&self) -> impl Iterator<Item = &str> {
        self.finalizers.iter().map(String::as_str).filter(|name| rusd_kube::is_destructive(name))
    }

    /// Whether it is a pod whose outcome its Job has yet to count.
    pub fn is_uncounted(&self) -> bool {
        self.finalizers.iter().any(|name| name == "batch.kubernetes.io/job-tracking")
    }

    /// Whether kube-controller-manager is emptying it, in a pass that a cleared mark does not stop.
    pub fn is_being_emptied(&self) -> bool {
        let is_collected = |name: &String| matches!(&name[..], "foregroundDeletion" | "orphan");
        self.is_terminating
            && (self.is(&["namespaces"])
                || self.is_encrypted()
                || self.finalizers.iter().any(is_collected))
    }

    pub fn refers_to(&self, uid: &str) -> bool {
        self.references.iter().any(|owner| owner.uid == uid)
    }

    /// Whether a built-in controller has derived it from its owner.
    pub fn is_derived(&self) -> bool {
        let derives = |owner: &OwnerReference| {
            let kind = Kind::named(&owner.kind.to_lowercase()).filter(|_| owner.is_controller);
            kind.is_some_and(|kind| kind.traits.contains(&Trait::Owner))
        };
        self.has(Trait::Derived) && self.references.iter().any(derives)
    }

    /// Whether its controller deletes and replaces it as a matter of routine.
    pub fn is_replaceable(&self) -> bool {
        self.is_derived() && !self.is(&["replicasets", "controllerrevisions"])
    }

    /// Whether Kubernetes creates an object of this name by itself.
    pub fn is_automatic(&self) -> bool {
        self.is_derived()
            || matches!(
                (&self.resource[..], &self.name[..]),
                ("serviceaccounts", "default")
                    | ("configmaps", "kube-root-ca.crt")
                    | ("endpoints", _)
            )
    }
}

impl fmt::Display for Object {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(formatter, "{} {namespace}/{}", self.kind, self.name),
            None => write!(formatter, "{} {}", self.kind, self.name),
        }
    }
}
