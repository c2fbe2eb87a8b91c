//! Revision-based linearizability checker. Response headers give each operation's position in the
//! total order of writes, so no search is needed: the complete log must explain every response, and
//! no response may contradict real time.
//!
//! ```text
//! owners     every change in the log was made by one operation, once, and atomically
//! responses  every response agrees with the log at its revision
//! order      an operation that began after another had ended is ordered after it; no response
//!            reflects a later request; no member's revision goes back
//! compaction only compacted revisions are rejected as compacted, and they stay compacted
//! ```

use super::{order, owners};
use crate::linearizability::history::{Call, Log, Op, Operation, Response, State};
use crate::linearizability::model::{self, Replay};

/// A response or change that no linearizable store could have produced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

/// All keys that the clients change begin with this. Other keys are checked elsewhere.
pub const PREFIX: &str = "lin/";

/// Checks a history against the complete log, and returns all violations.
pub fn check(operations: &[Operation], log: &Log) -> Vec<Violation> {
    let mut violations = Vec::new();
    check_log(log, &mut violations);
    if violations.is_empty() {
        let owners = owners::find(operations, log, &mut violations);
        check_responses(operations, log, &mut violations);
        order::check(operations, log, &owners, &mut violations);
        check_compactions(operations, &mut violations);
    }
    violations
}

/// Checks that the log is consistent in itself: no gap between revisions, versions that count up,
/// and no deletion of missing keys.
fn check_log(log: &Log, violations: &mut Vec<Violation>) {
    let before = [log.start].into_iter().chain(log.numbers());
    for (before, next) in before.zip(log.numbers().chain([log.end + 1])) {
        let mut missing = before + 1;
        while let Some(gap) = log.gaps.iter().find(|gap| missing < next && gap.contains(&missing)) {
            missing = gap.end().saturating_add(1);
        }
        if missing < next {
            violations.push(Violation(format!("log: nothing is known at revision {missing}")));
        }
    }
    let mut state = log.base.clone();
    for &(revision, ref changes) in &log.revisions {
        let mut bad = |what: &str| {
            violations.push(Violation(format!("log: {what} at revision {revision}: {changes:?}")))
        };
        if changes.is_empty() {
            bad("nothing is known");
        }
        for change in changes {
            let before = state.get(&change.key);
            match (&change.now, before) {
                (None, None) => bad("a deletion of nothing"),
                (None, Some(_)) => {}
                (Some(now), before) => {
                    let create_revision = before.map_or(revision, |before| before.create_revision);
                    let version = before.map_or(0, |before| before.version) + 1;
                    if (now.create_revision, now.mod_revision, now.version)
                        != (create_revision, revision, version)
                    {
                        bad(&format!(
                            "expected create {create_revision}, mod {revision}, version {version}"
                        ));
                    }
                }
            }
        }
        model::advance(&mut state, changes);
    }
}

/// The revision whose state explains a response. For a change this is the preceding revision.
fn state_revision(operation: &Operation) -> Option<i64> {
    match (&operation.answer, &operation.call) {
        (Response::Wrote { revision, .. }, _) => {
            Some(revision - i64::from(operation.answer.changed()))
        }
        (Response::Read { .. }, Call::Range { revision, .. }) if *revision > 0 => Some(*revision),
        (Response::Read { header, .. }, _) => Some(*header),
        _ => None,
    }
}

/// Checks that each response agrees with the log at its revision.
fn check_responses(operations: &[Operation], log: &Log, violations: &mut Vec<Violation>) {
    let mut order: Vec<(i64, usize)> = operations
        .iter()
        .enumerate()
        .filter_map(|(at, operation)| state_revision(operation).map(|revision| (revision, at)))
        .collect();
    order.sort_unstable();
    let mut replay = Replay::new(log);
    for (upto, at) in order {
        let operation = &operations[at];
        if operation.answer.header().is_some_and(|header| header > log.end) {
            violations.push(Violation(format!(
                "its revision lies beyond the log, which ends at {}: {operation:?}",
                log.end
            )));
            continue;
        }
        check_response(operation, replay.at(upto), upto, log, violations);
    }
}

fn check_response(
    operation: &Operation,
    state: &State,
    revision: i64,
    log: &Log,
    violations: &mut Vec<Violation>,
) {
    let mut bad = |what: String| violations.push(Violation(format!("{what}: {operation:?}")));
    match (&operation.call, &operation.answer) {
        (Call::Range { from, to, limit, .. }, Response::Read { kvs, count, more, .. }) => {
            let expected = model::range(state, from, to, *limit);
            if (kvs, *count, *more) != (&expected.0, expected.1, expected.2) {
                bad(format!("read at {revision} should be {expected:?}"));
            }
        }
        (
            Call::Write { compares, success, failure, .. },
            Response::Wrote { revision, succeeded, done },
        ) => {
            let expected = model::run(state, *revision, compares, success, failure);
            if expected.succeeded != *succeeded {
                bad(format!(
                    "its compares should{} have held on {state:?}",
                    if expected.succeeded { "" } else { " not" }
                ));
            } else if expected.done != *done {
                bad(format!("should have answered {:?}", expected.done));
            } else if !expected.changes.is_empty() && expected.changes != log.at(*revision) {
                bad(format!("acknowledged, but the log holds {:?} there", log.at(*revision)));
            }
        }
        _ => {}
    }
}

/// Checks "compacted" errors. One is valid only if a compaction of that revision was requested.
/// Once the compaction is acknowledged, it is the only valid response to a linearizable read.
fn check_compactions(operations: &[Operation], violations: &mut Vec<Violation>) {
    let compactions = || {
        operations.iter().filter_map(|operation| match (&operation.call, &operation.answer) {
            (Call::Compact { revision, .. }, Response::CompactedTo { .. } | Response::Unknown) => {
                Some((*revision, operation))
            }
            _ => None,
        })
    };
    for operation in operations {
        let (asked, compacts) = match &operation.call {
            Call::Range { revision, .. } if *revision > 0 => (*revision, false),
            Call::Compact { revision, .. } => (*revision, true),
            Call::Write { success, .. } => match success.last() {
                Some(Op::GetPast { revision, .. }) => (*revision, false),
                _ => continue,
            },
            Call::Range { .. } => continue,
        };
        // Reading at the compact revision itself is allowed, but compacting to it again isn't.
        let reaches = |revision: i64| revision > asked || (compacts && revision == asked);
        if operation.answer == Response::Compacted
            && !compactions().any(|(revision, by)| reaches(revision) && by.start < operation.end)
        {
            violations.push(Violation(format!("nothing was compacted so far yet: {operation:?}")));
        }
        let fresh = !matches!(operation.call, Call::Range { serializable: true, .. });
        let answered = matches!(
            operation.answer,
            Response::Read { .. }
                | Response::CompactedTo { .. }
                | Response::Wrote { succeeded: true, .. }
        );
        let earlier = |by: &Operation| {
            matches!(by.answer, Response::CompactedTo { .. }) && by.end < operation.start
        };
        if fresh && answered && compactions().any(|(revision, by)| reaches(revision) && earlier(by))
        {
            violations
                .push(Violation(format!("its revision had been compacted before: {operation:?}")));
        }
    }
}
