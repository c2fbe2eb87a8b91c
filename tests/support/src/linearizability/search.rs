//! Wing-Gong/Lowe linearizability search: an independent check that uses values alone, and doesn't
//! trust the revisions in headers.
//!
//! Keys come in groups, and no write spans two groups. So each group is a separate object and can
//! be checked alone, because linearizability is local (Herlihy and Wing). A range over several
//! groups is treated as one read of each; the revision-based checker covers what this misses.

use crate::linearizability::checker::PREFIX;
use crate::linearizability::history::{
    Call, Compare, Log, Op, OpResult, Operation, Response, Version,
};
use std::collections::{HashMap, HashSet};

/// Number of keys in a group.
pub const SLOTS: usize = 3;
/// After this many steps the search gives up, undecided.
const MAX_STEPS: usize = 400_000;

/// The numbered values of a group's keys.
pub type State = [Option<u32>; SLOTS];

/// A condition on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key has this value, or is missing.
    Is(usize, Option<u32>),
    /// The key exists, or doesn't.
    Exists(usize, bool),
}

/// An operation on the keys of a group. Each returns the previous values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Act {
    /// Sets a key.
    Set(usize, u32),
    /// Deletes the keys in `from..to`.
    Delete(usize, usize),
    /// Reads a key.
    Get(usize),
}

/// One operation on a group, with its time interval. Without a response its outcome is unknown; if
/// `end` is `u64::MAX`, it may also never happen.
#[derive(Clone, Debug, Default)]
pub struct Event {
    /// When the operation began.
    pub start: u64,
    /// When the operation ended.
    pub end: u64,
    /// If all of these are true, `success` happens, else `failure`.
    pub conditions: Vec<Condition>,
    /// What happens if the conditions are true.
    pub success: Vec<Act>,
    /// What happens if they aren't.
    pub failure: Vec<Act>,
    /// Whether the conditions were true, and the previous value for each act.
    pub answer: Option<(bool, Vec<Option<u32>>)>,
}

impl Event {
    fn run(&self, state: &State) -> (State, bool, Vec<Option<u32>>) {
        let holds = |condition: &Condition| match condition {
            Condition::Is(slot, value) => state[*slot] == *value,
            Condition::Exists(slot, exists) => state[*slot].is_some() == *exists,
        };
        let succeeded = self.conditions.iter().all(holds);
        let (mut now, mut seen) = (*state, Vec::new());
        for act in if succeeded { &self.success } else { &self.failure } {
            match act {
                Act::Set(slot, value) => seen.push(now[*slot].replace(*value)),
                Act::Delete(from, to) => seen.extend(now[*from..*to].iter_mut().map(Option::take)),
                Act::Get(slot) => seen.push(now[*slot]),
            }
        }
        (now, succeeded, seen)
    }

    /// The state after the operation, if the operation can have happened in this state.
    fn step(&self, state: &State) -> Option<State> {
        let (after, succeeded, seen) = self.run(state);
        self.answer
            .as_ref()
            .is_none_or(|answer| answer.0 == succeeded && answer.1 == seen)
            .then_some(after)
    }
}

/// Whether the events have an order that respects real time and is a legal history of a group that
/// starts empty. The search is depth-first and remembers the visited pairs of finished events and
/// state. It gives up (`None`) after `steps_max` steps.
pub fn linearizable(events: &[Event], steps_max: usize) -> Option<bool> {
    let mut order: Vec<&Event> = events.iter().collect();
    order.sort_by_key(|event| event.start);
    let mut visited: HashSet<(usize, Vec<u32>, State)> = HashSet::new();
    // Each element has: a number `low` below which all events are done, the done events beyond
    // it, and the state.
    let mut stack: Vec<(usize, Vec<u32>, State)> = vec![(0, Vec::new(), State::default())];
    for _ in 0..steps_max {
        let Some((low, done, state)) = stack.pop() else { return Some(false) };
        // The next event must have begun before any unfinished one ended.
        let mut first_end = u64::MAX;
        let mut candidates = Vec::new();
        for at in (low..order.len()).filter(|at| done.binary_search(&number(*at)).is_err()) {
            if order[at].start > first_end {
                break;
            }
            first_end = first_end.min(order[at].end);
            candidates.push(at);
        }
        if first_end == u64::MAX {
            return Some(true);
        }
        // They are pushed in reverse order, so that the event that ended first is tried first,
        // which is right in most cases.
        candidates.retain(|at| order[*at].start <= first_end);
        candidates.sort_by_key(|at| std::cmp::Reverse(order[*at].end));
        for at in candidates {
            let Some(after) = order[at].step(&state) else { continue };
            let next = advance(low, &done, at, order.len());
            let key = (next.0, next.1, after);
            if visited.insert(key.clone()) {
                stack.push(key);
            }
        }
    }
    None
}

fn number(at: usize) -> u32 {
    u32::try_from(at).expect("a history is short")
}

fn advance(mut low: usize, done: &[u32], at: usize, len: usize) -> (usize, Vec<u32>) {
    let mut done = done.to_vec();
    let place = done.partition_point(|other| *other < number(at));
    done.insert(place, number(at));
    let mut passed = 0;
    while low < len && done.get(passed).is_some_and(|first| *first == number(low)) {
        low += 1;
        passed += 1;
    }
    done.drain(..passed);
    (low, done)
}

/// The result of the search for a whole history.
#[derive(Debug, Default)]
pub struct SearchResult {
    /// The groups that have no legal order.
    pub illegal: Vec<usize>,
    /// Number of groups on which the search gave up.
    pub undecided: usize,
}

/// Checks each group of a history. From `owners`, the operations that made each revision, it takes
/// only which writes of unknown outcome never happened, and by when the others must have. Otherwise
/// the search space would be too large.
pub fn check_groups(
    operations: &[Operation],
    log: &Log,
    owners: &[Option<usize>],
    groups: usize,
) -> SearchResult {
    let ends = ends(operations, log, owners);
    let mut result = SearchResult::default();
    for group in 0..groups {
        let mut values = Values::default();
        let set = |(key, version): (&String, &Version)| {
            Some(Act::Set(slot(key, group)?, values.number(&version.value)))
        };
        let base = Event { success: log.base.iter().filter_map(set).collect(), ..Event::default() };
        let mut events = vec![base];
        events.extend(operations.iter().zip(&ends).filter_map(|(operation, end)| {
            Some(Event { end: (*end)?, ..event(operation, group, &mut values)? })
        }));
        match linearizable(&events, MAX_STEPS) {
            Some(true) => {}
            Some(false) => result.illegal.push(group),
            None => result.undecided += 1,
        }
    }
    result
}

/// When each operation ended. For an unknown outcome this is when its revision was first observed,
/// or `None` if it never happened.
fn ends(operations: &[Operation], log: &Log, owners: &[Option<usize>]) -> Vec<Option<u64>> {
    let mut ends: Vec<Option<u64>> = operations
        .iter()
        .map(|operation| (operation.answer != Response::Unknown).then_some(operation.end))
        .collect();
    let mut seen: Vec<(i64, u64)> = operations
        .iter()
        .filter_map(|operation| Some((operation.answer.header()?, operation.end)))
        .collect();
    seen.sort_unstable();
    let mut earliest = u64::MAX;
    for (revision, owner) in log.numbers().zip(owners).collect::<Vec<_>>().into_iter().rev() {
        while let Some((_, end)) = seen.pop_if(|seen| seen.0 >= revision) {
            earliest = earliest.min(end);
        }
        if let Some(at) = *owner
            && operations[at].answer == Response::Unknown
        {
            ends[at] = Some(earliest);
        }
    }
    ends
}

#[derive(Default)]
struct Values(HashMap<String, u32>);

impl Values {
    fn number(&mut self, value: &str) -> u32 {
        let next = number(self.0.len());
        *self.0.entry(value.to_string()).or_insert(next)
    }
}

/// The index of a key in the group; `None` if it belongs to another group.
fn slot(key: &str, group: usize) -> Option<usize> {
    let (of, slot) = key.strip_prefix(PREFIX)?.split_once('/')?;
    (of.parse() == Ok(group)).then(|| slot.parse().ok())?
}

fn slots(from: &str, to: Option<&str>, group: usize) -> (usize, usize) {
    let inside = |slot: &usize| {
        let key = key(group, *slot);
        to.map_or(key == from, |to| (from..to).contains(&key.as_str()))
    };
    let first = (0..SLOTS).find(inside).unwrap_or(0);
    (first, (0..SLOTS).rfind(inside).map_or(first, |last| last + 1))
}

/// The name of a key.
pub fn key(group: usize, slot: usize) -> String {
    format!("{PREFIX}{group}/{slot}")
}

/// What an operation does to a group; `None` if nothing. The caller sets its end.
fn event(operation: &Operation, group: usize, values: &mut Values) -> Option<Event> {
    let event = Event { start: operation.start, ..Event::default() };
    match (&operation.call, &operation.answer) {
        (
            Call::Range { from, to, revision: 0, serializable: false, .. },
            Response::Read { kvs, more, .. },
        ) => {
            let (first, mut end) = slots(from, Some(to), group);
            if *more {
                // Nothing is known of the keys that the limit has cut off.
                let last = kvs.iter().filter_map(|(key, _)| slot(key, group)).next_back();
                end = last.map_or(first, |last| last + 1);
            }
            let seen = (first..end).map(|slot| {
                let key = key(group, slot);
                kvs.iter()
                    .find(|(of, _)| *of == key)
                    .map(|(_, version)| values.number(&version.value))
            });
            let answer = Some((true, seen.collect()));
            (first < end).then(|| Event {
                success: (first..end).map(Act::Get).collect(),
                answer,
                ..event
            })
        }
        (
            Call::Write { compares, success, failure, .. },
            Response::Wrote { .. } | Response::Unknown,
        ) => {
            slot(first_key(compares, success, failure)?, group)?;
            let conditions = compares
                .iter()
                .map(|compare| condition(compare, group, values))
                .collect::<Option<Vec<_>>>()?;
            let acts = |ops: &[Op], values: &mut Values| {
                let current = ops.iter().filter(|op| !matches!(op, Op::GetPast { .. }));
                current.map(|op| act(op, group, values)).collect::<Option<Vec<_>>>()
            };
            let (success, failure) = (acts(success, values)?, acts(failure, values)?);
            let answer = match &operation.answer {
                Response::Wrote { succeeded, done, .. } => {
                    let branch = if *succeeded { &success } else { &failure };
                    Some((
                        *succeeded,
                        done.iter()
                            .zip(branch)
                            .flat_map(|(done, act)| seen(done, act, group, values))
                            .collect(),
                    ))
                }
                _ => None,
            };
            Some(Event { conditions, success, failure, answer, ..event })
        }
        _ => None,
    }
}

fn first_key<'a>(compares: &'a [Compare], success: &'a [Op], failure: &'a [Op]) -> Option<&'a str> {
    let compared = compares.first().map(|compare| match compare {
        Compare::ModRevision { key, .. }
        | Compare::Value { key, .. }
        | Compare::Exists { key, .. } => key.as_str(),
    });
    let changed = || success.iter().chain(failure).next();
    compared.or_else(|| {
        changed().map(|op| match op {
            Op::Put { key, .. }
            | Op::Get { key }
            | Op::GetPast { key, .. }
            | Op::Delete { from: key, .. }
            | Op::Clear { from: key, .. } => key.as_str(),
        })
    })
}

fn condition(compare: &Compare, group: usize, values: &mut Values) -> Option<Condition> {
    Some(match compare {
        // Each value is put only once, so comparing the revision is the same as
        // comparing the value.
        Compare::ModRevision { key, believed, .. } => {
            Condition::Is(slot(key, group)?, believed.as_ref().map(|value| values.number(value)))
        }
        Compare::Value { key, value } => {
            Condition::Is(slot(key, group)?, Some(values.number(value)))
        }
        Compare::Exists { key, exists } => Condition::Exists(slot(key, group)?, *exists),
    })
}

fn act(op: &Op, group: usize, values: &mut Values) -> Option<Act> {
    Some(match op {
        Op::Put { key, value } => Act::Set(slot(key, group)?, values.number(value)),
        Op::Get { key } => Act::Get(slot(key, group)?),
        Op::Delete { from, to } => {
            let (first, end) = slots(from, to.as_deref(), group);
            Act::Delete(first, end)
        }
        // The search checks neither the bulk workload nor earlier revisions.
        Op::Clear { .. } | Op::GetPast { .. } => return None,
    })
}

fn seen(done: &OpResult, act: &Act, group: usize, values: &mut Values) -> Vec<Option<u32>> {
    match (done, act) {
        (OpResult::Put(before) | OpResult::Got(before), _) => {
            vec![before.as_ref().map(|version| values.number(&version.value))]
        }
        (OpResult::Deleted(keys), Act::Delete(from, to)) => (*from..*to)
            .map(|slot| {
                let key = key(group, slot);
                keys.iter()
                    .find(|(of, _)| *of == key)
                    .map(|(_, version)| values.number(&version.value))
            })
            .collect(),
        (OpResult::Deleted(_) | OpResult::Cleared(_) | OpResult::GotPast, _) => vec![],
    }
}
