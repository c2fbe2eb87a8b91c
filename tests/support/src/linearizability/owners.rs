//! Finds the operation that made each change of the log. Put values are unique, so a put identifies
//! its operation. A deletion is found by its acknowledged revision. The remaining changes can only
//! be deletions of unknown outcome, each of which happens at most once.

use crate::linearizability::bulk;
use crate::linearizability::checker::{PREFIX, Violation};
use crate::linearizability::history::{Call, Change, Log, Op, Operation, Response, State};
use crate::linearizability::model::{self, Replay};
use std::collections::{HashMap, HashSet};

/// For each revision of the log, the operation that made it; `None` if it wasn't one of the
/// clients' operations.
pub fn find(
    operations: &[Operation],
    log: &Log,
    violations: &mut Vec<Violation>,
) -> Vec<Option<usize>> {
    let writers = writers(operations);
    let acknowledged = acknowledged(operations, violations);
    let mut owners: Vec<Option<usize>> = vec![None; log.revisions.len()];
    let mut orphans = Vec::new();
    for (place, &(revision, ref changes)) in log.revisions.iter().enumerate() {
        if !changes.iter().any(|change| {
            [PREFIX, bulk::PREFIX].iter().any(|prefix| change.key.starts_with(prefix))
        }) {
            continue;
        }
        match owner_of(changes, revision, &writers, &acknowledged) {
            Owner::One(at) => owners[place] = Some(at),
            Owner::Deletion => orphans.push(place),
            Owner::Phantom(what) => violations
                .push(Violation(format!("no operation wrote {what} at {revision}: {changes:?}"))),
        }
    }
    match_deletions(operations, log, &orphans, &mut owners, violations);
    check_once(operations, log, &owners, violations);
    check_atomic(operations, log, &owners, violations);
    owners
}

enum Owner {
    One(usize),
    /// A deletion that was not acknowledged.
    Deletion,
    Phantom(String),
}

/// The operation of each put value.
fn writers(operations: &[Operation]) -> HashMap<&str, usize> {
    let mut writers = HashMap::new();
    for (at, operation) in operations.iter().enumerate() {
        let Call::Write { success, failure, .. } = &operation.call else { continue };
        for op in success.iter().chain(failure) {
            if let Op::Put { value, .. } = op {
                let other = writers.insert(value.as_str(), at);
                assert!(other.is_none_or(|other| other == at), "the workload put {value} twice");
            }
        }
    }
    writers
}

/// The operation of each acknowledged revision.
fn acknowledged(operations: &[Operation], violations: &mut Vec<Violation>) -> HashMap<i64, usize> {
    let mut acknowledged: HashMap<i64, usize> = HashMap::new();
    for (at, operation) in
        operations.iter().enumerate().filter(|(_, operation)| operation.answer.changed())
    {
        let Some(revision) = operation.answer.header() else { continue };
        if let Some(other) = acknowledged.insert(revision, at) {
            violations.push(Violation(format!(
                "revision {revision} acknowledged twice: {:?} and {operation:?}",
                operations[other]
            )));
        }
    }
    acknowledged
}

fn owner_of(
    changes: &[Change],
    revision: i64,
    writers: &HashMap<&str, usize>,
    acknowledged: &HashMap<i64, usize>,
) -> Owner {
    let put = changes.iter().find_map(|change| change.now.as_ref());
    match put {
        Some(version) => match writers.get(version.value.as_str()) {
            Some(at) => Owner::One(*at),
            None => Owner::Phantom(format!("{:?}", version.value)),
        },
        None => acknowledged.get(&revision).map_or(Owner::Deletion, |at| Owner::One(*at)),
    }
}

/// Matches each unacknowledged deletion in the log to a distinct operation of unknown outcome, by
/// augmenting paths, since there are few of both. An operation that began after the revision was
/// observed can't have made it. The earliest operations are preferred, because a watcher may have
/// received the deletion before a later one began.
fn match_deletions(
    operations: &[Operation],
    log: &Log,
    orphans: &[usize],
    owners: &mut [Option<usize>],
    violations: &mut Vec<Violation>,
) {
    let matched: HashSet<usize> = owners.iter().flatten().copied().collect();
    let unknown = (0..operations.len())
        .filter(|at| operations[*at].answer == Response::Unknown && !matched.contains(at));
    let mut unknown: Vec<usize> = unknown.collect();
    unknown.sort_by_key(|at| operations[*at].start);
    let seen_before = seen_before(operations, &unknown);
    let candidates: Vec<Vec<usize>> = with_states(log, orphans, |place, revision, state| {
        let fits = |at: &usize| {
            seen_before[at] < revision
                && changes_of(&operations[*at], state, revision)
                    .is_some_and(|changes| changes == log.revisions[place].1)
        };
        unknown.iter().copied().filter(fits).collect()
    });
    let mut taken: HashMap<usize, usize> = HashMap::new();
    for (number, orphan) in orphans.iter().enumerate() {
        if !place(number, &candidates, &mut taken, &mut Vec::new()) {
            let (revision, changes) = &log.revisions[*orphan];
            violations.push(Violation(format!("no operation deleted {changes:?} at {revision}")));
        }
    }
    for (at, number) in taken {
        owners[orphans[number]] = Some(at);
    }
}

/// For each of these operations, the newest revision that any client had seen when it began.
fn seen_before(operations: &[Operation], of: &[usize]) -> HashMap<usize, i64> {
    let mut ends: Vec<(u64, i64)> = operations
        .iter()
        .filter_map(|operation| Some((operation.end, operation.answer.header()?)))
        .collect();
    ends.sort_unstable();
    let mut newest = 0;
    for end in &mut ends {
        newest = newest.max(end.1);
        end.1 = newest;
    }
    let before = |start: u64| {
        ends.partition_point(|end| end.0 < start).checked_sub(1).map_or(0, |last| ends[last].1)
    };
    of.iter().map(|at| (*at, before(operations[*at].start))).collect()
}

fn place(
    number: usize,
    candidates: &[Vec<usize>],
    taken: &mut HashMap<usize, usize>,
    tried: &mut Vec<usize>,
) -> bool {
    let (free, occupied): (Vec<&usize>, Vec<&usize>) =
        candidates[number].iter().partition(|at| !taken.contains_key(at));
    for at in free.into_iter().chain(occupied) {
        if tried.contains(at) {
            continue;
        }
        tried.push(*at);
        let free = match taken.get(at).copied() {
            None => true,
            Some(other) => place(other, candidates, taken, tried),
        };
        if free {
            taken.insert(*at, number);
            return true;
        }
    }
    false
}

/// Passes the revision at each of these log indexes to `see`, with the state before it. The indexes
/// must ascend.
fn with_states<T>(
    log: &Log,
    places: &[usize],
    mut see: impl FnMut(usize, i64, &State) -> T,
) -> Vec<T> {
    let mut replay = Replay::new(log);
    let revisions = places.iter().map(|place| (*place, log.revisions[*place].0));
    revisions.map(|(place, revision)| see(place, revision, replay.at(revision - 1))).collect()
}

fn changes_of(operation: &Operation, state: &State, revision: i64) -> Option<Vec<Change>> {
    let Call::Write { compares, success, failure, .. } = &operation.call else { return None };
    Some(model::run(state, revision, compares, success, failure).changes)
}

/// Checks that an operation changed the store at most once, at the revision in its response, and
/// not at all if its response reports no change.
fn check_once(
    operations: &[Operation],
    log: &Log,
    owners: &[Option<usize>],
    violations: &mut Vec<Violation>,
) {
    let mut seen: HashMap<usize, i64> = HashMap::new();
    for (revision, at) in
        log.numbers().zip(owners).filter_map(|(revision, owner)| owner.map(|at| (revision, at)))
    {
        let operation = &operations[at];
        if let Some(earlier) = seen.insert(at, revision) {
            violations.push(Violation(format!(
                "took effect twice, at {earlier} and {revision}: {operation:?}"
            )));
        }
        let consistent = match &operation.answer {
            Response::Unknown => true,
            answer => answer.changed() && answer.header() == Some(revision),
        };
        if !consistent {
            violations.push(Violation(format!(
                "took effect at {revision}, but was answered otherwise: {operation:?}"
            )));
        }
    }
}

/// Checks that every operation that took effect did so atomically.
fn check_atomic(
    operations: &[Operation],
    log: &Log,
    owners: &[Option<usize>],
    violations: &mut Vec<Violation>,
) {
    let places: Vec<usize> = (0..owners.len()).filter(|place| owners[*place].is_some()).collect();
    let bad = with_states(log, &places, |place, revision, state| {
        let operation = &operations[owners[place]?];
        let expected = changes_of(operation, state, revision).unwrap_or_default();
        (expected != log.revisions[place].1).then(|| {
            Violation(format!(
                "changed {:?} at {revision}, not {expected:?}: {operation:?}",
                log.revisions[place].1
            ))
        })
    });
    violations.extend(bad.into_iter().flatten());
}
