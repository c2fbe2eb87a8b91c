//! Groups removals into accidents.
//!
//! A removal that follows that of its owner, namespace, definition or Helm release is a
//! consequence, however late it comes. Any other is *direct*. It is routine if a controller keeps
//! the object. Direct removals form one accident if they are in one burst and also related: time
//! alone would bring back what someone else has deleted on purpose.

use super::facts::{Keeper, release_of, tag};
use super::{History, Removal};
use std::collections::{HashMap, HashSet};

/// How many removals with the same tag are compared, on either side.
const MAX_NEIGHBORS: usize = 16;
/// One `kubectl apply` creates each object this soon after the one before.
const MAX_APPLY_PAUSE_MS: u64 = 1000;
/// A kind that is deleted in key order in this many namespaces was deleted in all.
const MIN_SWEPT_NAMESPACES: usize = 3;

impl History {
    /// Assigns the removals to accidents, once all are described.
    pub fn group(&mut self) {
        self.open.clear();
        self.removals.retain(|removal| !removal.facts.kind.is_empty());
        // Marks from before the history have no order. Most likely a container's came first.
        self.removals.sort_by_key(|removal| {
            let is_first = removal.is_truncated() && removal.facts.container.is_some();
            (!is_first, !removal.is_truncated(), removal.began)
        });
        let roots = self.trace_causes();
        let mut groups = Groups { history: self, parents: roots.clone(), roots };
        groups.link_references();
        groups.link_neighbors();
        let leaders: Vec<usize> = (0..groups.roots.len()).map(|at| groups.leader(at)).collect();
        let mut starts = HashMap::new();
        for (removal, leader) in self.removals.iter().zip(&leaders) {
            if removal.is_direct && removal.facts.keeper == Keeper::Person {
                starts.insert(*leader, self.removals[*leader].began);
            }
        }
        for (removal, leader) in self.removals.iter_mut().zip(leaders) {
            removal.accident = starts.get(&leader).copied();
        }
    }

    /// Whether it is the mark of `helm uninstall`, whose objects all name their release.
    pub(super) fn is_uninstall(&self, removal: &Removal) -> bool {
        release_of(&self.key(removal)).is_some()
            && (removal.deleted != Some(removal.began) || removal.is_truncated())
    }

    /// Returns the direct removal that has led to each one.
    fn trace_causes(&mut self) -> Vec<usize> {
        let mut roots: Vec<usize> = Vec::new();
        let mut latest: HashMap<u64, usize> = HashMap::new();
        let mut killed_pods: HashMap<u64, Vec<i64>> = HashMap::new();
        for index in 0..self.removals.len() {
            let removal = &self.removals[index];
            let Removal { facts, began, .. } = removal;
            let found = |name: &u64| latest.get(name).copied();
            let is_emptying = |other: &usize| {
                let other = &self.removals[*other];
                facts.create_revision <= other.began
                    && other.deleted.is_none_or(|at| at >= *began || self.are_close(at, *began))
            };
            let containers = facts.containers.iter().filter_map(found).filter(is_emptying);
            let causes = facts.owners.iter().filter_map(found).chain(containers);
            let cause = causes
                .filter(|other| self.removals[*other].returned.is_none_or(|at| at > *began))
                .min();
            let mut intact_at = removal.intact_at;
            if let Some(cause) = cause.filter(|_| !facts.is_plain_data && !facts.is_complete) {
                intact_at = intact_at.min(self.removals[cause].intact_at);
            }
            // A Job counts a deleted pod as a failure, and `kubectl delete all` begins with pods.
            if facts.kind == "Pod" && !facts.has_finished {
                for owner in &facts.owners {
                    killed_pods.entry(*owner).or_default().push(*began);
                }
            } else if facts.kind == "Job" && !facts.is_complete {
                let killed = facts.identities.iter().filter_map(|uid| killed_pods.get(uid));
                let killed = killed.flatten().filter(|at| self.are_close(**at, *began));
                intact_at = killed.fold(intact_at, |first, at| first.min(at - 1));
            }
            let is_uninstall = self.is_uninstall(removal);
            let is_container = is_uninstall || self.key(removal).namespace.is_none();
            let container = facts.container.iter().filter(|_| is_container);
            latest.extend(facts.identities.iter().chain(container).map(|name| (*name, index)));
            roots.push(cause.map_or(index, |cause| roots[cause]));
            let removal = &mut self.removals[index];
            removal.intact_at = intact_at.max(removal.facts.create_revision);
            removal.is_direct = cause.is_none();
            if is_uninstall {
                removal.facts.keeper = Keeper::Person;
            }
        }
        roots
    }
}

/// Disjoint sets of removals. The oldest of each is its leader.
struct Groups<'a> {
    history: &'a History,
    roots: Vec<usize>,
    parents: Vec<usize>,
}

impl Groups<'_> {
    fn leader(&mut self, mut index: usize) -> usize {
        while self.parents[index] != index {
            self.parents[index] = self.parents[self.parents[index]];
            index = self.parents[index];
        }
        index
    }

    /// Joins two related removals if one command can have caused both.
    fn link(&mut self, one: usize, other: usize) {
        let [one, other] = [one, other].map(|index| self.roots[index]);
        let first = &self.history.removals[one.min(other)];
        let second = &self.history.removals[one.max(other)];
        if self.history.are_close(first.began, second.began)
            && first.returned.is_none_or(|at| at > second.began)
            && second.facts.create_revision < first.began
            && ![first, second].iter().any(|removal| self.history.is_uninstall(removal))
        {
            let [one, other] = [one, other].map(|index| self.leader(index));
            self.parents[one.max(other)] = one.min(other);
        }
    }

    /// Links objects that refer to each other, or that were applied together.
    fn link_references(&mut self) {
        let removals = &self.history.removals;
        let keepers = Vec::from_iter(self.roots.iter().map(|root| removals[*root].facts.keeper));
        let mut named: HashMap<u64, Vec<usize>> = HashMap::new();
        let mut applied = Vec::new();
        for (index, Removal { facts, .. }) in removals.iter().enumerate() {
            if keepers[index] == Keeper::Person {
                for name in facts.names.iter().chain(&facts.identities) {
                    named.entry(*name).or_default().push(index);
                }
                applied.extend(facts.applied_ms.map(|time| (time, index)));
            }
        }
        for (index, Removal { facts, .. }) in removals.iter().enumerate() {
            let references = match keepers[index] {
                Keeper::Person => &facts.references,
                // It went just before its owner.
                Keeper::Tool => &facts.owners,
                Keeper::Kubernetes => continue,
            };
            for targets in references.iter().filter_map(|name| named.get(name)) {
                let first = targets.partition_point(|at| *at < index).saturating_sub(MAX_NEIGHBORS);
                for target in targets[first..].iter().take(2 * MAX_NEIGHBORS) {
                    self.link(index, *target);
                }
            }
        }
        applied.sort_unstable();
        for (at, (time, index)) in applied.iter().enumerate() {
            for (later, other) in applied[at + 1..].iter().take(MAX_NEIGHBORS) {
                if time.abs_diff(*later) <= MAX_APPLY_PAUSE_MS {
                    self.link(*index, *other);
                }
            }
        }
    }

    /// Links direct removals of one kind, or in one namespace.
    fn link_neighbors(&mut self) {
        let history = self.history;
        let mut direct = Vec::new();
        let mut linked = HashSet::new();
        for (index, removal) in history.removals.iter().enumerate() {
            if removal.is_direct && removal.facts.keeper != Keeper::Kubernetes {
                direct.push((index, removal, history.key(removal)));
                if self.leader(index) != index {
                    linked.extend([index, self.leader(index)]);
                }
            }
        }
        let mut previous: HashMap<u64, Vec<usize>> = HashMap::new();
        for (index, Removal { facts, began, .. }, key) in &direct {
            let is_applied = facts.applied_ms.is_some();
            let kind = tag((key.namespace, key.directory));
            let tags = match key.namespace {
                Some(_) if facts.keeper == Keeper::Tool => vec![kind],
                Some(namespace) => vec![kind, tag((namespace, is_applied))],
                None if key.directory == "namespaces" && is_applied => vec![tag((key.name, true))],
                // All applications share the cluster's scope, so a kind says little there.
                None if key.directory == "namespaces" || linked.contains(index) => Vec::new(),
                None => vec![kind],
            };
            for name in tags {
                // What a controller has put back at once must not break the chain.
                let earlier = previous.entry(name).or_default();
                let is_back = |other: &mut usize| {
                    history.removals[*other].returned.is_some_and(|at| at < *began)
                };
                while earlier.pop_if(is_back).is_some() {}
                // An operator's steady deletions must not prolong a burst, unlike one pass.
                let other = earlier.last().copied();
                let is_pass = other.is_none_or(|other| {
                    let pair = [&history.removals[other], &history.removals[*index]];
                    pair[0].key < pair[1].key
                        || pair.iter().all(|one| one.facts.keeper == Keeper::Person)
                });
                if let Some(other) = other.filter(|_| is_pass) {
                    self.link(*index, other);
                }
                earlier.push(*index);
            }
        }
        let sweeps = direct.chunk_by(|(_, one, key), (_, other, next)| {
            key.directory == next.directory
                && one.key < other.key
                && history.are_close(one.began, other.began)
        });
        for sweep in sweeps {
            let namespaces: HashSet<_> = sweep.iter().map(|(.., key)| key.namespace).collect();
            if namespaces.len() >= MIN_SWEPT_NAMESPACES {
                for (at, (index, ..)) in sweep.iter().enumerate() {
                    for (next, ..) in sweep[at + 1..].iter().take(MAX_NEIGHBORS) {
                        self.link(*index, *next);
                    }
                }
            }
        }
    }
}
