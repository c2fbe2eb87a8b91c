//! The write order and the UIDs that let restored objects survive running controllers.
//!
//! **The garbage collector** deletes an object whose owners are absent. It asks the API server,
//! but first a cache of the UIDs that it has seen deleted. So an owner gets a new UID, which cannot
//! be in that cache, and is written no later than its dependents, so that it never gets there.
//!
//! Some owners must keep their UID, because something that cannot be rewritten may refer to it: a
//! volume, a token, a load balancer, an encrypted value, users' data, or whatever an operator has
//! named after a custom resource. Their dependents are *exposed*: they are safe as long as the
//! collector does not examine them. It has two reasons to do so:
//!
//! | reason | defence |
//! |---|---|
//! | the object is still queued from the deletion | it gets a new UID itself, if it can |
//! | the collector sees one of its dependents before it | these are written after a pause |
//!
//! Where that leaves a race, the plan says so.
//!
//! **Other controllers** create what they miss: pods, empty claims, default accounts. The API
//! server refuses that while the Namespace is absent, so it is written last. In a namespace that
//! exists, claims precede workloads, and dependents follow their owner at once.
//!
//! **Operators** finalize what has a deletion mark, so marks are cleared before anything returns.
//!
//! **The namespace controller** reads the Namespace again before each pass, and leaves an active
//! one alone. A pass in progress cannot be stopped, so a terminating one is refused.

use super::object::Object;
use super::plan::{Action, Plan};
use super::{intent, uid};
use rusd_client::pb::{Event, KeyValue};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_kube::kinds::Trait;
use std::collections::{HashMap, HashSet};

/// The remedy whenever running controllers are in the way.
pub const STOP: &str =
    "stop kube-controller-manager on every control plane node, and add --controllers-stopped";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// What is still Terminating, after its owners.
    Marked,
    Readable,
    /// After everything that might own them.
    Encrypted,
    Namespace,
    /// A webhook without a server may reject the pods of its own server.
    Webhook,
}

/// An object's place in the write order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// A pause separates two waves.
    pub wave: (Stage, usize),
    /// The rank and the index of the topmost owner.
    pub root_rank: u8,
    root_index: usize,
    depth: usize,
    rank: u8,
}

pub struct Schedule<'a> {
    plan: &'a Plan<'a>,
    /// The objects to restore, and those that were not collected yet and need an owner's new UID.
    pub steps: Vec<(Position, usize)>,
    /// What the operator should know before confirming.
    pub notes: Vec<String>,
    /// New UIDs by old UID, also those from an earlier run.
    renewed: HashMap<&'a [u8], String>,
}

impl<'a> Schedule<'a> {
    pub fn make(plan: &'a Plan<'a>) -> Self {
        let mut schedule =
            Self { plan, steps: Vec::new(), notes: Vec::new(), renewed: HashMap::new() };
        for (index, object) in plan.graph.objects.iter().enumerate() {
            if let Some(now) = plan.same(index)
                && now.uid != object.uid
                && uid::is_same_object(&object.uid, &now.uid)
            {
                schedule.renewed.insert(object.uid.as_bytes(), now.uid.clone());
            }
        }
        if plan.request.controllers_stopped {
            schedule.order();
            return schedule;
        }
        schedule.renew_uids();
        if schedule.order() {
            schedule.notes.push(format!(
                "Some owners keep their UIDs, because data may refer to them. A garbage collector \
                 that lags\nbehind can delete their dependents again. The result is checked; to \
                 rule it out,\n{STOP}."
            ));
        }
        schedule
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Fails if the objects would not survive running controllers.
    pub fn check(&self) -> Outcome {
        let plan = self.plan;
        let objects = &plan.graph.objects;
        if plan.request.controllers_stopped {
            return self.check_finalizers();
        }
        let is_opaque =
            |index: &usize| objects[*index].is_encrypted() && !objects[*index].has(Trait::Data);
        let awaits_collection = |index: &usize| {
            let is_lost = |owner: &usize| {
                plan.restores(*owner) && plan.current(*owner).is_none() && !self.is_renewed(*owner)
            };
            let owners = &plan.graph.owners[*index];
            !objects[*index].is_replaceable()
                && owners.iter().all(is_lost)
                && owners.iter().any(|owner| self.still_refers(*index, *owner))
        };
        let mut blocked = plan.with(Action::Blocked).filter_map(|index| plan.current(index));
        let root = blocked.find(|now| now.is_being_emptied());
        let doomed = plan.with(Action::Exists).find(awaits_collection).map(|index| &objects[index]);
        let fault = if let Some(object) = root.or(doomed) {
            format!("Kubernetes is still deleting {object}. To save what is left,")
        } else if let Some(index) = plan.with(Action::Restore).find(is_opaque) {
            let resource = &objects[index].resource;
            format!("{resource} are encrypted, so their owners and conflicts are unknown. First")
        } else {
            return self.check_finalizers();
        };
        let later =
            if root.or(doomed).is_some() { ". Or run this again once it is gone" } else { "" };
        fail(FAILED, format!("{fault} {STOP}{later}"))
    }

    /// Nothing says which program runs a finalizer, so any that returns or regains its rights may.
    fn check_finalizers(&self) -> Outcome {
        let plan = self.plan;
        let mut returning = plan
            .with(Action::Restore)
            .filter(|index| !plan.unmarks(*index))
            .map(|index| &plan.graph.objects[index]);
        let endangered = plan.endangered();
        if let Some((marked, command)) =
            endangered.first().filter(|_| !plan.request.allows_finalizers)
            && let Some(controller) = returning
                .clone()
                .find(|it| it.has(Trait::Workload))
                .or_else(|| returning.find(|it| it.has(Trait::Rights) || it.is_custom()))
        {
            let message = format!(
                "{marked} is still Terminating, and the return of {controller} may run its \
                 finalizers. Save it first with `{command}`, give both accidents together, or add \
                 --allow-finalizers to let it go"
            );
            return fail(FAILED, message);
        }
        Ok(())
    }

    /// The write for one of the steps.
    pub fn change(&self, index: usize) -> Event {
        let current = self.plan.current(index);
        let old = &self.plan.graph.objects[index];
        let value = match current {
            None => intent::fresh(old).ok(),
            Some(now) if !self.plan.restores(index) => Some(now.kv.value.clone()),
            Some(now) if now.is_terminating => intent::unmarked(old, now).ok(),
            Some(now) => intent::reverted(old, now).ok(),
        };
        let kv = KeyValue {
            key: old.kv.key.clone(),
            // What is encrypted returns as it was.
            value: uid::replace(value.as_ref().unwrap_or(&old.kv.value), &self.renewed),
            mod_revision: current.map_or(0, |now| now.kv.mod_revision),
            ..KeyValue::default()
        };
        Event { kv: Some(kv), ..Event::default() }
    }

    fn is_renewed(&self, index: usize) -> bool {
        self.renewed.contains_key(self.plan.graph.objects[index].uid.as_bytes())
    }

    /// Whether an object exists, with a reference to its owner's old UID.
    fn still_refers(&self, index: usize, owner: usize) -> bool {
        let owner = &self.plan.graph.objects[owner];
        self.plan.same(index).is_some_and(|now| {
            now.refers_to(&owner.uid)
                || (owner.is_encrypted() && now.references.iter().any(|to| to.name == owner.name))
        })
    }

    /// Whether an object has an owner whose UID the collector may have cached as absent.
    fn is_exposed(&self, index: usize) -> bool {
        let graph = self.plan.graph;
        graph.owners[index].iter().any(|owner| {
            let created = self.plan.current(*owner).map(|now| now.kv.create_revision);
            created != Some(graph.objects[*owner].kv.create_revision) && !self.is_renewed(*owner)
        })
    }

    fn renew_uids(&mut self) {
        let plan = self.plan;
        let graph = plan.graph;
        let mut owners = HashSet::new();
        if plan.with(Action::Restore).next().is_none() {
            return;
        }
        let known = graph.objects.iter().chain(plan.current.values());
        let pinned: HashSet<&[u8]> = known.flat_map(uid::in_data).collect();
        for &index in &graph.selected {
            // Orphans do not count: they are adopted by labels, which may hold the old UID.
            let counts =
                |owner: &usize| plan.same(index).is_none() || self.still_refers(index, *owner);
            owners.extend(graph.owners[index].iter().copied().filter(counts));
        }
        let mut count = 0;
        for index in plan.with(Action::Restore) {
            let object = &graph.objects[index];
            let old = object.uid.as_bytes();
            let must_keep = object.has(Trait::FixedUid)
                || object.is_custom()
                || plan.current(index).is_some()
                || !uid::is_regular(old)
                || pinned.contains(old)
                || (plan.has_hidden_references && !object.is_derived());
            // The kubelet does not start a pod again that it has stopped.
            let is_remembered = owners.contains(&index) || object.is(&["pods"]);
            if !must_keep && (is_remembered || self.is_exposed(index)) {
                self.renewed.insert(old, uid::renew(&object.uid));
                count += 1;
            }
        }
        if count > 0 {
            self.notes.push(format!(
                "New UIDs: {count}, because the garbage collector remembers deleted owners. \
                 References are updated."
            ));
        }
    }

    /// Fills in the steps. Returns whether a race with the collector remains.
    fn order(&mut self) -> bool {
        let plan = self.plan;
        let graph = plan.graph;
        let mut positions: HashMap<usize, Position> = HashMap::new();
        let mut has_race = false;
        let mut first = HashSet::new();
        for &index in graph.selected.iter().rev() {
            if plan.unmarks(index) || first.contains(&index) {
                first.extend(graph.dependencies(index).chain([index]));
            }
        }
        for &index in &graph.selected {
            let object = &graph.objects[index];
            let is_stale =
                |owner: &usize| self.is_renewed(*owner) && self.still_refers(index, *owner);
            let is_relinked = plan.actions[index] == Some(Action::Exists)
                && graph.owners[index].iter().any(is_stale);
            if !plan.restores(index) && !is_relinked {
                continue;
            }
            let stage = match object {
                _ if object.is(&["namespaces"]) => Stage::Namespace,
                _ if first.contains(&index) => Stage::Marked,
                // One of those owners may be a StatefulSet.
                _ if !first.is_empty() && object.is(&["persistentvolumeclaims"]) => Stage::Marked,
                _ if object.resource.ends_with("webhookconfigurations") => Stage::Webhook,
                _ if object.is_encrypted() => Stage::Encrypted,
                _ => Stage::Readable,
            };
            let rank = rank(object);
            // During a pause, a StatefulSet would create an empty claim of the same name.
            let is_urgent = object.is(&["persistentvolumeclaims"])
                && plan.surroundings.has_active_namespace(object);
            let after = |dependency: usize| {
                let mut position = *positions.get(&dependency)?;
                position.wave.1 += usize::from(self.is_exposed(dependency) && !is_urgent);
                Some(Position { depth: position.depth + 1, rank, ..position })
            };
            let position = graph.dependencies(index).filter_map(after).max();
            let position =
                position.filter(|position| position.wave.0 >= stage).unwrap_or(Position {
                    wave: (stage, 0),
                    root_rank: rank,
                    root_index: index,
                    depth: 0,
                    rank,
                });
            has_race |= position.wave.1 > 0
                || object.is_encrypted()
                || (self.is_exposed(index) && !self.is_renewed(index));
            positions.insert(index, position);
            self.steps.push((position, index));
        }
        self.steps.sort_unstable();
        has_race
    }
}

/// What others use comes before what a controller acts on.
fn rank(object: &Object) -> u8 {
    match object {
        _ if object.has(Trait::FixedUid) => 0,
        _ if object.is(&["volumesnapshots.snapshot.storage.k8s.io"]) => 0,
        _ if object.is_custom() => 3,
        // A Deployment would create its current ReplicaSet again, but not an old one.
        _ if object.is(&["replicasets"]) && object.decode()["spec"]["replicas"] == 0 => 3,
        _ if object.has(Trait::Owner) || object.is(&["pods"]) => 2,
        _ => 1,
    }
}
