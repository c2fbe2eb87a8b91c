//! The sequential model of a correct store: the whole specification that histories are checked
//! against.

use crate::linearizability::history::{Change, Compare, Log, Op, OpResult, State, Version};
use std::collections::BTreeMap;
use std::ops::Bound;

/// What a transaction does to a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Whether its compares were true.
    pub succeeded: bool,
    /// The result of each operation of the chosen branch.
    pub done: Vec<OpResult>,
    /// The changes in order.
    pub changes: Vec<Change>,
}

/// Whether a condition is true.
pub fn holds(state: &State, compare: &Compare) -> bool {
    match compare {
        Compare::ModRevision { key, revision, .. } => {
            state.get(key).map_or(0, |version| version.mod_revision) == *revision
        }
        Compare::Value { key, value } => {
            state.get(key).is_some_and(|version| version.value == *value)
        }
        Compare::Exists { key, exists } => state.contains_key(key) == *exists,
    }
}

/// The keys in `from..to`, or `from` alone.
pub fn within<'a>(
    state: &'a State,
    from: &str,
    to: Option<&str>,
) -> impl Iterator<Item = (&'a String, &'a Version)> {
    let to = to.map_or_else(|| format!("{from}\0"), String::from).max(from.into());
    state.range::<str, _>((Bound::Included(from), Bound::Excluded(to.as_str())))
}

/// A state with the changes that a transaction has made so far. Copying a large state
/// would take too long.
struct Changed<'a> {
    before: &'a State,
    now: BTreeMap<String, Option<Version>>,
}

impl Changed<'_> {
    fn get(&self, key: &str) -> Option<&Version> {
        self.now.get(key).map_or_else(|| self.before.get(key), Option::as_ref)
    }

    fn set(&mut self, key: &str, now: Option<Version>) -> Change {
        self.now.insert(key.into(), now.clone());
        Change { key: key.into(), now }
    }

    fn within(&self, from: &str, to: Option<&str>) -> Vec<(String, Version)> {
        let untouched =
            within(self.before, from, to).filter(|(key, _)| !self.now.contains_key(*key));
        let touched = self
            .now
            .iter()
            .filter(|(key, _)| to.map_or(*key == from, |to| (from..to).contains(&key.as_str())));
        let touched = touched.filter_map(|(key, version)| Some((key, version.as_ref()?)));
        let mut all: Vec<_> =
            untouched.chain(touched).map(|(key, version)| (key.clone(), version.clone())).collect();
        all.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        all
    }
}

/// Runs a transaction. If it changes anything, the new revision is `revision`.
pub fn run(
    state: &State,
    revision: i64,
    compares: &[Compare],
    success: &[Op],
    failure: &[Op],
) -> Outcome {
    let succeeded = compares.iter().all(|compare| holds(state, compare));
    let mut state = Changed { before: state, now: BTreeMap::new() };
    let (mut done, mut changes) = (Vec::new(), Vec::new());
    for op in if succeeded { success } else { failure } {
        done.push(match op {
            Op::Put { key, value } => {
                let before = state.get(key).cloned();
                changes.push(state.set(key, Some(put(before.as_ref(), value, revision))));
                OpResult::Put(before)
            }
            Op::Delete { from, to } => {
                let gone = state.within(from, to.as_deref());
                changes.extend(gone.iter().map(|(key, _)| state.set(key, None)));
                OpResult::Deleted(gone)
            }
            Op::Clear { from, to } => {
                let gone = state.within(from, Some(to));
                changes.extend(gone.iter().map(|(key, _)| state.set(key, None)));
                OpResult::Cleared(gone.len())
            }
            Op::Get { key } => OpResult::Got(state.get(key).cloned()),
            Op::GetPast { .. } => OpResult::GotPast,
        });
    }
    Outcome { succeeded, done, changes }
}

fn put(before: Option<&Version>, value: &str, revision: i64) -> Version {
    Version {
        value: value.to_string(),
        create_revision: before.map_or(revision, |before| before.create_revision),
        mod_revision: revision,
        version: before.map_or(0, |before| before.version) + 1,
    }
}

/// The result of a range: the keys up to the limit (0 = all), the number of keys in the range, and
/// whether any were left out.
pub fn range(
    state: &State,
    from: &str,
    to: &str,
    limit: i64,
) -> (Vec<(String, Version)>, i64, bool) {
    let count = within(state, from, Some(to)).count();
    let limit = if limit > 0 { usize::try_from(limit).unwrap_or(usize::MAX) } else { usize::MAX };
    let kvs: Vec<_> = within(state, from, Some(to))
        .take(limit)
        .map(|(key, version)| (key.clone(), version.clone()))
        .collect();
    let more = kvs.len() < count;
    (kvs, i64::try_from(count).expect("few keys"), more)
}

/// Applies the changes of one revision to a state.
pub fn advance(state: &mut State, changes: &[Change]) {
    for change in changes {
        match &change.now {
            Some(version) => state.insert(change.key.clone(), version.clone()),
            None => state.remove(&change.key),
        };
    }
}

/// Visits the states of a log in the order of their revisions.
pub struct Replay<'a> {
    log: &'a Log,
    state: State,
    applied: usize,
}

impl<'a> Replay<'a> {
    /// Begins at the log's base.
    pub fn new(log: &'a Log) -> Self {
        Self { log, state: log.base.clone(), applied: 0 }
    }

    /// The state at a revision, which must not be below an earlier one.
    pub fn at(&mut self, revision: i64) -> &State {
        let count = self.log.count_until(revision);
        for (_, changes) in &self.log.revisions[self.applied..count] {
            advance(&mut self.state, changes);
        }
        self.applied = count;
        &self.state
    }
}
