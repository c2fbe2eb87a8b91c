//! Checks the order of revisions against real time.

use crate::linearizability::checker::Violation;
use crate::linearizability::history::{Call, Log, Operation, Response};
use std::collections::BTreeMap;

/// Checks three rules: an operation that ended before another began is ordered first; no response
/// reflects a change that was requested later; and no member goes back to an older revision.
pub fn check(
    operations: &[Operation],
    log: &Log,
    owners: &[Option<usize>],
    violations: &mut Vec<Violation>,
) {
    check_freshness(operations, log, owners, violations);
    check_no_future(operations, log, owners, violations);
    check_members(operations, violations);
}

/// A list for a sweep over time: (time, revision that was seen or is allowed, operation).
type Timeline = Vec<(u64, i64, usize)>;

/// The newest revision that may exist when the operation begins. A serializable read has no such
/// limit, since it may return old data.
fn limit(operation: &Operation) -> Option<i64> {
    match (&operation.answer, &operation.call) {
        (_, Call::Range { serializable: true, .. }) => None,
        (answer, _) if answer.changed() => answer.header().map(|revision| revision - 1),
        (answer, _) => answer.header(),
    }
}

fn check_freshness(
    operations: &[Operation],
    log: &Log,
    owners: &[Option<usize>],
    violations: &mut Vec<Violation>,
) {
    let numbered = || operations.iter().enumerate();
    let ends: Timeline = numbered()
        .filter_map(|(at, operation)| Some((operation.end, operation.answer.header()?, at)))
        .collect();
    let mut starts: Timeline = numbered()
        .filter_map(|(at, operation)| Some((operation.start, limit(operation)?, at)))
        .collect();
    for (revision, at) in
        log.numbers().zip(owners).filter_map(|(revision, owner)| owner.map(|at| (revision, at)))
    {
        if operations[at].answer == Response::Unknown {
            starts.push((operations[at].start, revision - 1, at));
        }
    }
    for (at, newest, before) in overtaken(ends, starts) {
        violations.push(Violation(format!(
            "stale: {:?} began after {:?} had seen {newest}",
            operations[at], operations[before]
        )));
    }
}

/// Finds the operations that began after a revision above their limit had been observed. Returns
/// each with that revision and the operation that observed it.
fn overtaken(mut ends: Timeline, mut starts: Timeline) -> Vec<(usize, i64, usize)> {
    ends.sort_unstable();
    starts.sort_unstable();
    let mut newest = (i64::MIN, usize::MAX);
    let mut ended = ends.into_iter().peekable();
    let mut found = Vec::new();
    for (start, limit, at) in starts {
        while let Some((_, revision, by)) = ended.next_if(|end| end.0 < start) {
            newest = newest.max((revision, by));
        }
        if newest.0 > limit {
            found.push((at, newest.0, newest.1));
        }
    }
    found
}

fn check_no_future(
    operations: &[Operation],
    log: &Log,
    owners: &[Option<usize>],
    violations: &mut Vec<Violation>,
) {
    // latest_start[i] is the latest start of all operations that made the first i revisions.
    let mut latest_start = vec![0u64];
    for owner in owners {
        let before = *latest_start.last().expect("starts with one element");
        latest_start.push(owner.map_or(before, |at| before.max(operations[at].start)));
    }
    for operation in operations {
        let Some(revision) = operation.answer.header() else { continue };
        let upto = log.count_until(revision);
        if operation.end < latest_start[upto] {
            violations
                .push(Violation(format!("saw a write that began after it ended: {operation:?}")));
        }
    }
}

/// A member never responds from an older revision than before, even to serializable reads or after
/// a restart.
fn check_members(operations: &[Operation], violations: &mut Vec<Violation>) {
    let mut timelines: BTreeMap<usize, (Timeline, Timeline)> = BTreeMap::new();
    for (at, operation) in operations.iter().enumerate() {
        if let Some((member, header)) = operation.member.zip(operation.answer.header()) {
            let (ends, starts) = timelines.entry(member).or_default();
            ends.push((operation.end, header, at));
            starts.push((operation.start, header, at));
        }
    }
    for (member, (ends, starts)) in timelines {
        for (at, newest, before) in overtaken(ends, starts) {
            let (this, that) = (&operations[at], &operations[before]);
            violations.push(Violation(format!(
                "member {member} went back from revision {newest}: {this:?} after {that:?}"
            )));
        }
    }
}
