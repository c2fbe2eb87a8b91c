//! The objects as they were before the deletion, what each depends on, and which are selected.

use super::live;
use super::object::{Object, OwnerReference};
use super::request::{Request, excludes};
use super::scope::Scope;
use crate::kv::cluster::Cluster;
use crate::undo::past::Past;
use crate::undo::write::read_current;
use rusd_ctl::args::text;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_kube::Key;
use rusd_kube::kinds::plural;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// A busy garbage collector deletes dozens of objects in this time.
const COLLECTOR_OBSERVATION: Duration = Duration::from_secs(2);

/// An object is identified by its index in `objects`.
pub struct Graph {
    pub revision: i64,
    /// The objects of the affected namespaces and the cluster-scoped ones, oldest first.
    pub objects: Vec<Object>,
    /// Each object's owners. The garbage collector deletes it when all are gone.
    pub owners: Vec<Vec<usize>>,
    /// What an object is deleted with, although it has no owner reference: the definition of a
    /// custom resource, the Service of Endpoints, the ServiceAccount of a token.
    pub parent: Vec<Option<usize>>,
    /// The Namespace or the object that was asked for, or the first of the accident.
    pub root: usize,
    /// The root, its contents, its accident and their dependents, each after what it depends on.
    pub selected: Vec<usize>,
    /// Dependents that need a command of their own.
    pub excluded: Vec<usize>,
    pub scope: Scope,
}

impl Graph {
    pub async fn read(
        past: &Past,
        cluster: Option<&Cluster>,
        request: &Request,
        scope: Scope,
    ) -> Outcome<Self> {
        let graph = Self::read_once(past, cluster, request, &scope).await?;
        // The dependents that a cluster-scoped object still has are not read, so none can be saved.
        if graph.has_global_owner(request) && cluster.is_some() && !request.controllers_stopped {
            tokio::time::sleep(COLLECTOR_OBSERVATION).await;
            let later = Self::read_once(past, cluster, request, &scope).await?;
            if later.selected.len() > graph.selected.len() {
                let message =
                    "Kubernetes is still deleting the dependents. Wait until they are gone";
                return fail(FAILED, message);
            }
        }
        let matches =
            |pattern| graph.selected.iter().any(|at| excludes(pattern, &graph.objects[*at]));
        if let Some(pattern) = request.exclusions.iter().find(|pattern| !matches(pattern)) {
            return fail(USAGE_ERROR, format!("--exclude={pattern} matches no object of the plan"));
        }
        Ok(Self { scope: Scope { states: Default::default(), ..scope }, ..graph })
    }

    fn has_global_owner(&self, request: &Request) -> bool {
        let mut owners = self.selected.iter().flat_map(|index| self.dependencies(*index));
        request.namespace.is_none()
            && (request.object.is_some() || owners.any(|at| self.objects[at].namespace.is_none()))
    }

    async fn read_once(
        past: &Past,
        cluster: Option<&Cluster>,
        request: &Request,
        scope: &Scope,
    ) -> Outcome<Self> {
        let prefix = &request.prefix;
        let namespace = request.namespace.as_deref();
        let root = &scope.root[..];
        let keys = scope.members.iter().filter_map(|key| Key::parse(prefix, key));
        let keys = Vec::from_iter(keys);
        let deleted = keys.iter().filter(|key| key.directory == "namespaces").map(|key| key.name);
        let whole: HashSet<&str> =
            deleted.chain(namespace.filter(|_| request.object.is_none())).collect();
        let mut affected = whole.clone();
        affected.extend(keys.iter().filter_map(|key| key.namespace).chain(namespace));
        // A cluster-scoped object can have dependents anywhere. Read only those that were deleted.
        let mut survivors = HashSet::new();
        if let (None, Some(cluster)) = (namespace, cluster) {
            // Manifests are applied once a terminating root is gone, with all its dependents.
            let now = read_current(cluster, &[root]).await?;
            if request.output.is_none() || !now.iter().flatten().any(live::may_be_marked) {
                survivors = live::survivors(cluster, prefix, past.revision).await?;
            }
        }
        let wanted = |bytes: &[u8]| match Key::parse(prefix, bytes) {
            Some(key) if key.is_transient() => false,
            Some(Key { namespace: None, .. }) => true,
            Some(Key { namespace: Some(name), .. }) if affected.contains(name) => true,
            Some(_) => namespace.is_none() && !survivors.contains(bytes),
            None => false,
        };
        if !wanted(root) {
            return fail(USAGE_ERROR, "events, leases and allocators are never restored");
        }
        let is_missing = |key: &[u8]| wanted(key) && !scope.states.contains_key(key);
        let only = namespace.filter(|_| affected.len() == 1);
        let mut records = past.read(cluster, prefix, only, &is_missing).await?;
        records.extend(scope.states.values().cloned());
        let mut objects: Vec<Object> = records
            .into_iter()
            .filter_map(|kv| Object::parse(prefix, kv))
            .filter(|object| object.kv.lease == 0 && !object.is_leader_lease)
            .collect();
        objects.sort_by_key(|object| object.kv.create_revision);
        let fault = match objects.iter().position(|object| object.kv.key == root) {
            Some(root) if !objects[root].is_terminating => {
                let mut graph = Self::link(objects, root, past.revision);
                graph.select(&whole, scope);
                return Ok(graph);
            }
            Some(root) => format!("{} was already Terminating", objects[root]),
            None => format!("there is no object {} to restore", text(root)),
        };
        fail(
            FAILED,
            format!(
                "{fault} at {}. Without a revision or a time, undo finds the moment before the \
                 deletion began",
                past.described()
            ),
        )
    }

    fn link(objects: Vec<Object>, root: usize, revision: i64) -> Self {
        let mut by_uid = HashMap::new();
        let mut by_name = HashMap::new();
        for (index, object) in objects.iter().enumerate() {
            if !object.uid.is_empty() {
                by_uid.insert(&object.uid[..], index);
            }
            by_name.insert(
                (&object.resource[..], object.namespace.as_deref(), &object.name[..]),
                index,
            );
        }
        let mut owners = Vec::new();
        let mut parent = Vec::new();
        for object in &objects {
            let namespace = object.namespace.as_deref();
            let owner = |reference: &OwnerReference| {
                by_uid.get(&reference.uid[..]).copied().or_else(|| {
                    let resource = plural(&reference.kind.to_lowercase());
                    let named = by_name.get(&(&resource[..], namespace, &reference.name[..]));
                    named.copied().filter(|index| objects[*index].is_encrypted())
                })
            };
            owners.push(object.references.iter().filter_map(owner).collect());
            let found = match &object.resource[..] {
                "secrets" => by_uid.get(&object.account_uid[..]),
                "endpoints" => by_name.get(&("services", namespace, &object.name[..])),
                name => {
                    by_name.get(&("customresourcedefinitions.apiextensions.k8s.io", None, name))
                }
            };
            parent.push(found.copied());
        }
        Self {
            revision,
            objects,
            owners,
            parent,
            root,
            selected: Vec::new(),
            excluded: Vec::new(),
            scope: Scope::default(),
        }
    }

    /// An object's owners and its parent.
    pub fn dependencies(&self, index: usize) -> impl Iterator<Item = usize> {
        self.owners[index].iter().copied().chain(self.parent[index])
    }

    /// Sorts topologically, by the reverse postorder of a depth-first search. Owner references may
    /// form cycles and long chains.
    fn select(&mut self, whole: &HashSet<&str>, scope: &Scope) {
        let mut dependents = vec![Vec::new(); self.objects.len()];
        let mut stack = vec![(self.root, false)];
        for (index, object) in self.objects.iter().enumerate() {
            for dependency in self.dependencies(index) {
                dependents[dependency].push(index);
            }
            if scope.members.contains(&object.kv.key)
                || object.namespace.as_deref().is_some_and(|name| whole.contains(name))
            {
                stack.push((index, false));
            }
        }
        let mut seen = HashSet::new();
        while let Some((index, is_finished)) = stack.pop() {
            // Another namespace would return without its contents, a volume without its data.
            let is_excluded = index != self.root
                && !scope.members.contains(&self.objects[index].kv.key)
                && self.objects[index].is(&["namespaces", "persistentvolumes"]);
            if is_finished {
                self.selected.push(index);
            } else if is_excluded {
                self.excluded.push(index);
            } else if seen.insert(index) {
                stack.push((index, true));
                stack.extend(dependents[index].iter().map(|dependent| (*dependent, false)));
            }
        }
        self.selected.reverse();
    }
}
