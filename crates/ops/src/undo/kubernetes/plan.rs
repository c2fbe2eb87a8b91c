//! Decides what to do with each selected object, by comparing it with the cluster.

use super::conflicts::{Surroundings, spec_field};
use super::graph::Graph;
use super::object::Object;
use super::request::{Request, excludes};
use super::{intent, live, uid};
use crate::kv::cluster::Cluster;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_kube::kinds::{Policy, Trait};
use serde::Serialize;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Restore,
    /// It was not deleted, or is restored already.
    Exists,
    /// Kubernetes replaces it, or it is of no use by itself.
    Skip,
    /// It cannot be restored, so the command fails in the end.
    Blocked,
}

/// Why an object is left out.
enum Omission {
    /// The plan does not mention it, such as a pod that its controller makes again.
    Obvious,
    Explained(&'static str),
}

/// What an old object's name holds now.
enum Name {
    Free,
    Terminating,
    /// The same object, or a newer one.
    InUse,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Conflict {
    pub action: Action,
    object: String,
    reason: String,
}

impl fmt::Display for Conflict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.object, self.reason)
    }
}

pub struct Plan<'a> {
    pub graph: &'a Graph,
    pub request: &'a Request,
    /// For each object of the graph; `None` if it is not selected.
    pub actions: Vec<Option<Action>>,
    pub conflicts: BTreeSet<Conflict>,
    /// Objects of which the plan has said that Kubernetes may delete them again.
    pub doomed: HashSet<usize>,
    /// Whether a deleted object is encrypted, so that its owner references are unknown.
    pub has_hidden_references: bool,
    pub surroundings: Surroundings,
    pub current: live::Objects,
    /// Objects that are left out on purpose, and so are their dependents.
    omitted: HashSet<usize>,
}

impl<'a> Plan<'a> {
    /// Computes the plan. Writes nothing.
    pub async fn make(
        cluster: Option<&Cluster>,
        graph: &'a Graph,
        request: &'a Request,
    ) -> Outcome<Self> {
        let objects = &graph.objects;
        let encrypted = (0..objects.len()).filter(|index| objects[*index].is_encrypted());
        let related =
            graph.selected.iter().flat_map(|index| graph.dependencies(*index).chain([*index]));
        let related = related.chain(encrypted.clone()).chain(graph.excluded.iter().copied());
        let keys = related.map(|index| objects[index].kv.key.clone());
        let keys = keys.chain(graph.scope.marked.keys().cloned());
        let mut plan = Self {
            omitted: HashSet::new(),
            graph,
            request,
            actions: vec![None; objects.len()],
            conflicts: BTreeSet::new(),
            doomed: HashSet::new(),
            has_hidden_references: false,
            surroundings: Surroundings::read(cluster, graph, request).await?,
            current: live::read(cluster, &request.prefix, &keys.collect()).await?,
        };
        plan.assume_hidden_marks()?;
        // In a cycle of owners, one is decided before its owner.
        for &index in &graph.selected {
            plan.actions[index] = Some(Action::Restore);
        }
        let is_namespace = |index: &usize| objects[*index].is(&["namespaces"]);
        let mut namespaces = HashMap::new();
        for index in graph.selected.iter().copied().filter(is_namespace) {
            plan.compare(index);
            namespaces.insert(&objects[index].name, index);
        }
        for index in graph.selected.iter().copied().filter(|index| !is_namespace(index)) {
            let namespace = objects[index].namespace.as_ref().and_then(|name| namespaces.get(name));
            plan.compare(index);
            if plan.restores(index) && request.output.is_none() {
                plan.check_dependencies(index, namespace.copied());
            }
            if plan.restores(index) && cluster.is_some() {
                plan.check_surroundings(index);
            }
        }
        // While the collector is at work, it may be about to delete an encrypted dependent.
        let is_pending =
            |index: usize| graph.owners[index].iter().any(|owner| plan.restores(*owner));
        let is_collecting = plan.with(Action::Exists).any(is_pending);
        for index in encrypted {
            plan.has_hidden_references |= is_collecting;
            if cluster.is_some() && plan.current(index).is_none() {
                plan.note_encrypted(index);
            }
        }
        for &index in &graph.excluded {
            plan.note_excluded(index);
        }
        Ok(plan)
    }

    /// The selected objects with this action, each after what it depends on.
    pub fn with(&self, action: Action) -> impl Iterator<Item = usize> + Clone {
        let selected = self.graph.selected.iter().copied();
        selected.filter(move |index| self.actions[*index] == Some(action))
    }

    pub fn restores(&self, index: usize) -> bool {
        self.actions[index] == Some(Action::Restore)
    }

    /// Whether an object still exists, and loses its deletion mark.
    pub fn unmarks(&self, index: usize) -> bool {
        self.restores(index) && self.same(index).is_some_and(|now| now.is_terminating)
    }

    /// The objects that keep their mark and await a finalizer, each with the command that saves it.
    pub fn endangered(&self) -> Vec<(&Object, &String)> {
        let saved = self.with(Action::Restore).filter(|_| self.request.output.is_none());
        let saved: HashSet<_> = saved.map(|index| &self.graph.objects[index].kv.key).collect();
        let marked = self.graph.scope.marked.iter().filter(|(key, _)| !saved.contains(key));
        marked
            .filter_map(|(key, command)| Some((self.current.get(key)?, command)))
            .filter(|(now, _)| now.is_terminating && !now.is(&["pods"]))
            .filter(|(now, _)| now.destructive_finalizers().next().is_some())
            .collect()
    }

    /// The current state of the one object that was asked for, if it was changed and not deleted.
    pub fn changed(&self, index: usize) -> Option<&Object> {
        let old = &self.graph.objects[index];
        self.same(index).filter(|now| {
            index == self.graph.root
                && self.request.object.is_some()
                && !now.is_terminating
                && now.kv.create_revision == old.kv.create_revision
                && !self.graph.scope.was_removed
                && intent::differs(old, now)
        })
    }

    /// What is now stored under an object's key.
    pub fn current(&self, index: usize) -> Option<&Object> {
        self.current.get(&self.graph.objects[index].kv.key)
    }

    /// The object as it is now, unless another has taken its name.
    pub fn same(&self, index: usize) -> Option<&Object> {
        let old = &self.graph.objects[index];
        self.current(index).filter(|now| {
            if old.uid.is_empty() || now.uid.is_empty() {
                old.kv.value == now.kv.value || old.kv.create_revision == now.kv.create_revision
            } else {
                uid::is_same_object(&old.uid, &now.uid)
            }
        })
    }

    /// Sets an object's action, and records the reason as a conflict.
    pub fn decide(&mut self, index: usize, action: Action, reason: impl Into<String>) {
        self.actions[index] = self.actions[index].and(Some(action));
        let object = self.graph.objects[index].to_string();
        self.conflicts.insert(Conflict { action, object, reason: reason.into() });
    }

    fn is_root_terminating(&self) -> bool {
        self.same(self.graph.root).is_some_and(|root| root.is_terminating)
    }

    /// Any update of an encrypted object may have marked it. For the root the operator must say so.
    /// If that is terminating, it is assumed of the others.
    fn assume_hidden_marks(&mut self) -> Outcome {
        let Graph { objects, root, selected, .. } = self.graph;
        for index in [root].into_iter().chain(selected) {
            let old = &objects[*index];
            let is_marked = if index == root {
                self.request.is_terminating.or(old.has(Trait::Data).then_some(false))
            } else {
                Some(self.is_root_terminating())
            };
            if let Some(now) = self.current.get_mut(&old.kv.key)
                && now.is_encrypted()
                && now.kv.create_revision == old.kv.create_revision
                && now.kv.value != old.kv.value
            {
                let Some(is_marked) = is_marked else {
                    let advice = "Add --terminating if `kubectl get -o yaml` shows a \
                                  deletionTimestamp, or else --terminating=false";
                    return fail(FAILED, format!("{old} is encrypted, and was updated. {advice}"));
                };
                now.is_terminating = is_marked;
            }
        }
        Ok(())
    }

    /// Whether an object is not wanted back, and why.
    fn omission(&self, index: usize) -> Option<Omission> {
        let Graph { objects, owners, parent, scope, root, .. } = self.graph;
        let object = &objects[index];
        let is_omitted = |other: &usize| self.omitted.contains(other);
        let has_controller = object.references.iter().any(|owner| owner.is_controller);
        let is_remade = match &object.resource[..] {
            // Without this pod, its Job would do the work again.
            "pods" if object.is_uncounted() => object.decode()["status"]["phase"] != "Succeeded",
            "pods" if !object.is_derived() => {
                has_controller && !rusd_kube::has_finished(&object.decode())
            }
            "pods" | "endpointslices" => object.is_derived(),
            "endpoints" => parent[index]
                .is_some_and(|service| !objects[service].decode()["spec"]["selector"].is_null()),
            _ => false,
        };
        if self.request.exclusions.iter().any(|pattern| excludes(pattern, object)) {
            Some(Omission::Explained("it is excluded"))
        } else if index == *root {
            None
        } else if is_remade
            || (!owners[index].is_empty() && owners[index].iter().all(is_omitted))
            || parent[index].iter().any(is_omitted)
        {
            Some(Omission::Obvious)
        } else {
            let reason =
                "its controller seems to have deleted it. If not, restore it with --object";
            let omission =
                if object.is_automatic() { Omission::Obvious } else { Omission::Explained(reason) };
            scope.routine.contains(&object.kv.key).then_some(omission)
        }
    }

    /// Why the table of kinds keeps a deleted object out, and whether the command fails for it.
    fn refusal(&self, index: usize) -> Option<(Action, String)> {
        let object = &self.graph.objects[index];
        let is_root = index == self.graph.root;
        let action = if is_root { Action::Blocked } else { Action::Skip };
        let reason = match object.row.map(|row| row.policy) {
            None if object.is_custom() || self.request.output.is_some() => return None,
            None => {
                let reason = format!("{}. Apply a manifest from --output", intent::UNKNOWN_KIND);
                return Some((Action::Blocked, reason));
            }
            Some(Policy::Controller(program)) => {
                format!("it is left to {program}, which may need a restart to create it again")
            }
            Some(Policy::Named) if !is_root || self.request.object.is_none() => {
                "it would take effect again, so it is restored only with --object".into()
            }
            _ if object.has(Trait::Allocated) && object.is_encrypted() => {
                "it is encrypted, so its node or devices cannot be released".into()
            }
            _ => return None,
        };
        Some((action, reason))
    }

    fn compare(&mut self, index: usize) {
        let object = &self.graph.objects[index];
        if self.same(index).is_none_or(|now| now.is_terminating)
            && let Some(omission) = self.omission(index)
        {
            self.omitted.insert(index);
            self.actions[index] = Some(Action::Skip);
            if let Omission::Explained(reason) = omission {
                self.decide(index, Action::Skip, reason);
            }
            return;
        }
        if self.current(index).is_none()
            && let Some((action, reason)) = self.refusal(index)
        {
            self.omitted.insert(index);
            return self.decide(index, action, reason);
        }
        if let Some(now) = self.changed(index) {
            if let Some(why) =
                intent::irreversible(object, now).filter(|_| self.request.output.is_none())
            {
                let reason = format!("it was changed, but {why}. Apply a manifest from --output");
                self.decide(index, Action::Blocked, reason);
            }
            return;
        }
        // The kubelet goes on stopping a pod that has lost its mark.
        let can_unmark = self.request.output.is_none()
            && !object.is(&["pods"])
            && self
                .same(index)
                .is_some_and(|now| self.request.controllers_stopped || !now.is_being_emptied());
        let is_minor = object.is_automatic() && index != self.graph.root;
        let refusal = if is_minor { Action::Skip } else { Action::Blocked };
        let is_same = self.same(index).is_some();
        let is_hidden =
            self.current(index).is_some_and(|now| now.is_encrypted() && now.kv.version > 1);
        let terminating = if is_hidden {
            "it is encrypted and was updated, so it may be Terminating"
        } else {
            "it is still Terminating"
        };
        let name = match self.current(index) {
            None => Name::Free,
            Some(now) if now.is_terminating => Name::Terminating,
            Some(_) => Name::InUse,
        };
        match name {
            _ if object.is_terminating && is_minor => self.actions[index] = Some(Action::Skip),
            _ if object.is_terminating => {
                self.decide(index, Action::Skip, "it was already being deleted at that revision");
            }
            Name::Free => {}
            Name::Terminating if can_unmark && !is_hidden => {}
            Name::Terminating if can_unmark => {
                let reason = format!("{terminating}. Its old state replaces any later change");
                self.decide(index, Action::Restore, reason);
            }
            Name::Terminating if self.request.output.is_some() => {
                let reason = format!("{terminating}. Apply it once it is gone");
                self.decide(index, Action::Restore, reason);
            }
            Name::Terminating => self.decide(index, refusal, terminating),
            // It will be deleted before the manifests can be applied.
            Name::InUse
                if is_same && self.request.output.is_some() && self.is_root_terminating() => {}
            Name::InUse if is_same => self.actions[index] = Some(Action::Exists),
            Name::InUse if object.is(&["namespaces"]) => {
                let reason = "its name is taken by a new namespace, which receives the objects";
                self.decide(index, Action::Skip, reason);
            }
            Name::InUse if is_hidden => {
                let reason = "its name is taken by an encrypted object, which is kept. If an \
                              earlier run has restored it, it was only updated since";
                self.decide(index, refusal, reason);
            }
            Name::InUse => {
                self.decide(index, refusal, "its name is taken by another object, which is kept");
            }
        }
    }

    fn check_dependencies(&mut self, index: usize, namespace: Option<usize>) {
        let graph = self.graph;
        let object = &graph.objects[index];
        let owners = &graph.owners[index];
        let is_root = index == graph.root;
        let has_namespace = self.surroundings.has_active_namespace(object);
        if !has_namespace && namespace.is_some_and(|namespace| !self.restores(namespace)) {
            self.actions[index] = Some(Action::Skip);
            self.omitted.insert(index);
            return;
        }
        if !has_namespace && namespace.is_none() {
            let reason = "its namespace is deleted. Restore that, with --namespace alone";
            return self.decide(index, Action::Blocked, reason);
        }
        let is_missing = |other: &usize| {
            !self.restores(*other) && self.same(*other).is_none_or(|now| now.is_terminating)
        };
        let owner = owners.first().copied().filter(|_| owners.iter().all(is_missing));
        // A definition that was installed again serves as well.
        let parent = graph.parent[index].filter(|parent| !object.is_custom() && is_missing(parent));
        // A controller that has updated the owner has also replaced what was missing.
        let is_reconciled = |owner: &usize| {
            !self.restores(*owner) && self.same(*owner).is_some_and(|now| now.kv.version > 1)
        };
        let is_replaced =
            has_namespace && object.is_replaceable() && owners.iter().any(is_reconciled);
        match owner.or(parent).map(|missing| &graph.objects[missing]) {
            Some(missing) if is_root || !(object.is_automatic() || missing.is_terminating) => {
                let reason = format!("its owner, {missing}, is deleted and is not restored");
                self.decide(index, Action::Blocked, reason);
            }
            Some(_) => self.actions[index] = Some(Action::Skip),
            None if is_replaced && !is_root => self.actions[index] = Some(Action::Skip),
            None => {
                if let (Some(owner), []) = (object.references.first(), &owners[..]) {
                    let reason = format!(
                        "its owner, {} {}, was not found at that revision. Without it, the garbage \
                         collector deletes the object again. Undo the owner's deletion instead",
                        owner.kind, owner.name
                    );
                    self.doomed.insert(index);
                    self.decide(
                        index,
                        if is_root { Action::Blocked } else { Action::Restore },
                        reason,
                    );
                }
            }
        }
    }

    fn check_surroundings(&mut self, index: usize) {
        let object = &self.graph.objects[index];
        let writes = self.request.output.is_none();
        let is_gone = self.current(index).is_none();
        if let Some(reason) = self.surroundings.unreadable(object, self.current(index)) {
            self.decide(index, Action::Blocked, reason);
        } else if writes && let Some(reason) = self.hazard(index) {
            self.decide(index, Action::Blocked, reason);
        } else if let Some(taken) = self.surroundings.taken_addresses(object) {
            let action = if writes { Action::Blocked } else { Action::Restore };
            self.decide(index, action, format!("{taken}. A manifest from --output gets a new one"));
        } else if is_gone
            && let Some(reason) = self.surroundings.volume_problem(object)
            && !self.graph.scope.members.contains(self.volume_key(object).as_bytes())
        {
            self.decide(index, Action::Restore, reason);
        } else if writes && is_gone && intent::is_erased_on_release(object) {
            let reason = "its reclaim policy becomes Retain, so that Kubernetes does not erase it";
            self.decide(index, Action::Restore, reason);
        } else if writes && let Some(reason) = self.surroundings.node_problem(object) {
            self.doomed.insert(index);
            self.decide(index, Action::Restore, reason);
        }
    }

    fn volume_key(&self, claim: &Object) -> String {
        format!("{}persistentvolumes/{}", self.request.prefix, spec_field(claim, "volumeName"))
    }

    /// Why it would do harm to write an object now.
    fn hazard(&self, index: usize) -> Option<&'static str> {
        let object = &self.graph.objects[index];
        let is_dying =
            |pod: &Object| pod.is_terminating && pod.is_uncounted() && pod.refers_to(&object.uid);
        if object.is(&["jobs"])
            && self.request.controllers_stopped
            && self.current.values().any(is_dying)
        {
            Some("it would count its Terminating pods as failures. Start the controllers first")
        } else if object.is(&["persistentvolumes"])
            && self.request.object.is_none()
            && self.current(index).is_none()
            && spec_field(object, "persistentVolumeReclaimPolicy") == "Delete"
        {
            Some(
                "its reclaim policy is Delete. If the data exists, restore it afterwards with --object",
            )
        } else {
            intent::fresh(object).err().map(|_| "it cannot be decoded")
        }
    }

    fn note_excluded(&mut self, index: usize) {
        if self.current(index).is_some_and(|now| !now.is_terminating) {
            return;
        }
        let object = &self.graph.objects[index];
        let flag =
            if object.is(&["namespaces"]) { "namespace=" } else { "object=persistentvolumes/" };
        let reason = format!(
            "it was deleted with its owner. Restore it afterwards with --{flag}{} --to-revision={}",
            object.name, self.graph.revision
        );
        self.decide(index, Action::Skip, reason);
    }

    fn note_encrypted(&mut self, index: usize) {
        self.has_hidden_references = true;
        if self.actions[index].is_none() {
            let Object { resource, name, .. } = &self.graph.objects[index];
            let reason = format!(
                "it was deleted too, but is encrypted, so its owner is unknown. If it belongs here, \
                 restore it afterwards with --object={resource}/{name}"
            );
            self.decide(index, Action::Skip, reason);
        }
    }
}
