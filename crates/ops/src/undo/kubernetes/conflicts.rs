//! What an object needs from the rest of the cluster, which may have changed since: addresses, a
//! definition, an encryption key, a volume, a node.

use super::graph::Graph;
use super::intent::{is_erased_on_release, names_its_node};
use super::live;
use super::object::{DEFINITIONS, Object, items, string};
use super::request::Request;
use crate::kv::cluster::Cluster;
use rusd_ctl::exit::Outcome;
use rusd_kube::{Key, encryption};
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};

/// The current state of whatever the selected objects need.
#[derive(Default)]
pub struct Surroundings {
    prefix: String,
    objects: live::Objects,
    /// The holders of each cluster IP and node port.
    holders: HashMap<String, Vec<String>>,
    /// The versions of each custom resource; `None` if they are not known.
    versions: HashMap<String, Option<Vec<Value>>>,
    /// The encryption of each resource's newest value, which is how the API server writes now.
    encryptions: HashMap<String, Option<String>>,
    /// Whether an API server has started since the deletion, perhaps with other keys.
    has_restarted: bool,
    checks_encryption: bool,
}

impl Surroundings {
    pub async fn read(
        cluster: Option<&Cluster>,
        graph: &Graph,
        request: &Request,
    ) -> Outcome<Self> {
        let prefix = &request.prefix;
        let selected = || graph.selected.iter().map(|index| &graph.objects[*index]);
        let mut paths = BTreeSet::new();
        for object in selected() {
            paths.extend(object.namespace.as_ref().map(|name| format!("namespaces/{name}")));
            if object.is_custom() {
                paths.insert(format!("{DEFINITIONS}/{}", object.resource));
            } else if object.is(&["persistentvolumeclaims"]) {
                paths.insert(format!("persistentvolumes/{}", spec_field(object, "volumeName")));
            } else if object.is(&["pods"]) && !object.is_derived() {
                paths.insert(format!("minions/{}", spec_field(object, "nodeName")));
            }
        }
        let keys = paths.iter().map(|path| format!("{prefix}{path}").into_bytes()).collect();
        let objects = live::read(cluster, prefix, &keys).await?;
        let mut found = Self { prefix: prefix.clone(), objects, ..Self::default() };
        let definitions = format!("{prefix}{DEFINITIONS}/");
        for object in selected().chain(found.objects.values()) {
            if object.kv.key.starts_with(definitions.as_bytes()) && !object.is_terminating {
                let versions = object.decode()["spec"]["versions"]
                    .as_array()
                    .map(|all| all.iter().map(|version| version["name"].clone()).collect());
                found.versions.insert(object.name.clone(), versions);
            }
        }
        if selected().any(|object| object.is(&["services"])) {
            live::scan(cluster, &format!("{prefix}services/specs/"), |kv| {
                // An encrypted one can have taken an address only if it was written since.
                let is_rival = |service: &Object| {
                    !service.is_encrypted()
                        || (service.kv.mod_revision > graph.revision
                            && !selected().any(|own| own.kv.key == service.kv.key))
                };
                if let Some(service) = Object::parse(prefix, kv).filter(is_rival) {
                    for address in addresses(&service) {
                        found.holders.entry(address).or_default().push(service.to_string());
                    }
                }
            })
            .await?;
        }
        found.checks_encryption = !request.with_old_encryption && request.output.is_none();
        if let Some(cluster) = cluster.filter(|_| found.checks_encryption) {
            let keys = selected().filter_map(|object| Key::parse(prefix, &object.kv.key));
            for directory in BTreeSet::from_iter(keys.map(|key| key.directory).chain(["secrets"])) {
                if let Some(newest) = live::newest(cluster, prefix, directory).await? {
                    found.encryptions.insert(newest.resource, encryption(&newest.kv.value));
                }
            }
            // An API server deletes its lease when it starts.
            live::scan(Some(cluster), &format!("{prefix}masterleases/"), |kv| {
                found.has_restarted |= kv.create_revision > graph.revision;
            })
            .await?;
        }
        Ok(found)
    }

    fn get(&self, directory: &str, name: &str) -> Option<&Object> {
        self.objects.get(format!("{}{directory}/{name}", self.prefix).as_bytes())
    }

    pub fn has_active_namespace(&self, object: &Object) -> bool {
        object.namespace.as_ref().is_none_or(|name| {
            self.get("namespaces", name).is_some_and(|namespace| !namespace.is_terminating)
        })
    }

    /// Another Service that has one of this one's addresses.
    pub fn holder(&self, service: &Object, address: &str) -> Option<&String> {
        let own = service.to_string();
        self.holders.get(address)?.iter().find(|holder| **holder != own)
    }

    /// Names each address of a Service that is taken.
    pub fn taken_addresses(&self, object: &Object) -> Option<String> {
        let describe = |address: &String| {
            Some(format!("{address} is taken by {}", self.holder(object, address)?))
        };
        let taken: Vec<String> = addresses(object).iter().filter_map(describe).collect();
        (!taken.is_empty()).then(|| taken.join(", and "))
    }

    /// Why the API server could not read the object. One such object fails every list of its kind.
    pub fn unreadable(&self, object: &Object, now: Option<&Object>) -> Option<String> {
        if let Some(problem) = self.encryption_problem(object, now) {
            let remedy = "If the API servers can still read it, add --with-old-encryption";
            return Some(format!("{problem}. {remedy}"));
        }
        let name = &object.resource;
        let version = object.api_version.split_once('/').map(|(_, version)| version);
        match (self.versions.get(name), version) {
            (None, _) if object.is_custom() => Some(format!(
                "its CustomResourceDefinition {name} is missing. Install it, or restore it with \
                 --object=crd/{name}"
            )),
            (Some(Some(known)), Some(version)) if !known.iter().any(|known| known == version) => {
                Some(format!("its CustomResourceDefinition {name} lacks the version {version}"))
            }
            _ => None,
        }
    }

    /// Why an old value may not be in the encryption that its resource uses now.
    fn encryption_problem(&self, object: &Object, now: Option<&Object>) -> Option<String> {
        let own = encryption(&object.kv.value);
        let is_as_now = own.is_some() && now.is_some_and(|now| encryption(&now.kv.value) == own);
        if !self.checks_encryption || is_as_now {
            return None;
        }
        let Some(own) = own else { return Some("its value does not name its key".into()) };
        let stored = match object.is_encrypted() {
            true => format!("it is encrypted with {own}, which"),
            false => "it is stored without encryption, which".into(),
        };
        // A cluster that encrypts anything begins with its Secrets.
        let may_encrypt = object.is_encrypted()
            || object.is(&["secrets"])
            || self.encryptions.values().any(|used| used.as_ref() != Some(&own));
        match self.encryptions.get(&object.resource) {
            Some(used) => (*used != Some(own)).then(|| format!("{stored} is no longer in use")),
            None => (self.has_restarted && may_encrypt)
                .then(|| format!("{stored} an API server that has started since may reject")),
        }
    }

    /// What has become of a claim's volume. The claim is restored in any case: without it, a
    /// StatefulSet would start on a new, empty volume.
    pub fn volume_problem(&self, claim: &Object) -> Option<String> {
        self.volume_fate(claim).map(|(fate, _)| fate)
    }

    /// The same, only if the claim can't get its volume back, or Kubernetes is about to erase it.
    pub fn lost_volume(&self, claim: &Object) -> Option<String> {
        let (fate, is_lost) = self.volume_fate(claim)?;
        if is_lost {
            return Some(format!("it is Lost: {fate}"));
        }
        let volume = self.get("persistentvolumes", &spec_field(claim, "volumeName"))?;
        let is_released =
            matches!(string(&volume.decode()["status"]["phase"]), "Released" | "Failed");
        (is_released && is_erased_on_release(volume)).then_some(fate)
    }

    fn volume_fate(&self, claim: &Object) -> Option<(String, bool)> {
        let name = claim.is(&["persistentvolumeclaims"]).then(|| spec_field(claim, "volumeName"));
        let name = name.filter(|name| !name.is_empty())?;
        let volume = self.get("persistentvolumes", &name).filter(|volume| !volume.is_terminating);
        let fields = volume.map(Object::decode).unwrap_or_default();
        let holder = &fields["spec"]["claimRef"];
        let policy = string(&fields["spec"]["persistentVolumeReclaimPolicy"]);
        let is_taken = !["", &claim.uid[..]].contains(&string(&holder["uid"]));
        let fate = if volume.is_none() {
            "was deleted. The claim stays unbound until a volume of that name is created".into()
        } else if is_taken {
            let namespace = string(&holder["namespace"]);
            format!("is now bound to the claim {namespace}/{}", string(&holder["name"]))
        } else if volume.is_some_and(is_erased_on_release) {
            format!(
                "was released, and its reclaim policy {policy} may erase it at any moment. Change \
                 the policy to Retain now"
            )
        } else {
            "was released, but retained, and can be bound again".into()
        };
        Some((format!("its volume {name} {fate}"), volume.is_none() || is_taken))
    }

    /// Says so if the node of a pod is gone, and no controller will replace the pod.
    pub fn node_problem(&self, pod: &Object) -> Option<String> {
        let is_pinned = pod.is(&["pods"]) && names_its_node(&pod.decode());
        let name = (is_pinned && !pod.is_derived()).then(|| spec_field(pod, "nodeName"))?;
        (!name.is_empty() && self.get("minions", &name).is_none()).then(|| {
            format!(
                "its node {name} is missing, so Kubernetes will delete it again. A manifest from \
                 --output is scheduled anew"
            )
        })
    }
}

pub fn spec_field(object: &Object, name: &str) -> String {
    string(&object.decode()["spec"][name]).into()
}

/// The cluster IPs and node ports of a Service.
fn addresses(object: &Object) -> BTreeSet<String> {
    if !object.is(&["services"]) {
        return BTreeSet::new();
    }
    if object.is_encrypted() {
        return ["perhaps its encrypted address".into()].into();
    }
    let spec = &object.decode()["spec"];
    let ports = items(&spec["ports"]).iter().map(|port| &port["nodePort"]);
    let single = [&spec["clusterIP"], &spec["healthCheckNodePort"]];
    ports.chain(items(&spec["clusterIPs"])).chain(single).filter_map(address).collect()
}

/// Names the cluster IP or the node port in a field, if one is allocated.
pub fn address(field: &Value) -> Option<String> {
    match field {
        Value::String(ip) if !matches!(&ip[..], "" | "None") => Some(format!("cluster IP {ip}")),
        Value::Number(port) if *field != 0 => Some(format!("node port {port}")),
        _ => None,
    }
}
