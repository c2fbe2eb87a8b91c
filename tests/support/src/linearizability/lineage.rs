//! Checks a history that a cluster has lost, as by a promotion, a restore or a forced start.
//!
//! Each incarnation of the cluster has a recording of its own, an *era*. A later era begins with a
//! state of an earlier one, its parent:
//!
//! ```text
//! parent   ---------[  kept  ]---- lost ---|
//!                       \
//! child                  base ---------------------
//! ```
//!
//! | rule | how a violation is seen |
//! |---|---|
//! | The base is a state that the parent had. | It equals no state in the parent's log. |
//! | Only writes after `kept` begins are missing. | The base equals only an older state. |
//! | After a bump, a watcher is told to list again. | It gets a later event first, or nothing. |
//! | After a bump, no revision names two writes. | The base is not above all earlier revisions. |

use crate::linearizability::checker::{PREFIX, Violation};
use crate::linearizability::clients::Shared;
use crate::linearizability::history::{Call, Log, Op, Operation, Response, State};
use crate::linearizability::model::Replay;
use crate::linearizability::settle;
use crate::linearizability::watchers::{self, IDLE_TIMEOUT};
use crate::linearizability::wire::Range;
use rand::rngs::StdRng;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::timeout;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// More writes than an era can make after the last one that a client has seen.
const UNSEEN_REVISIONS_MAX: i64 = 1000;

/// What is known of an era that has ended.
pub struct Era {
    /// The operations of its clients, and those that it has inherited.
    pub operations: Vec<Operation>,
    /// Its changes, as far as its watchers have received them.
    pub log: Log,
}

impl Era {
    /// The highest revision that a client has seen.
    pub fn newest(&self) -> i64 {
        let headers = self.operations.iter().filter_map(|operation| operation.answer.header());
        headers.fold(self.log.end, i64::max)
    }
}

/// How an era follows from its parent.
#[derive(Clone, Debug)]
pub struct Descent {
    /// The parent's place among the earlier eras.
    pub parent: usize,
    /// The last revision that it keeps of its parent is one of these.
    pub kept: RangeInclusive<i64>,
    /// Whether the revision is raised, and the history compacted.
    pub is_bumped: bool,
}

/// A watcher of the last era, on its way to the base of a new one.
pub struct BaseSearch {
    /// The highest revision of any earlier era.
    newest: i64,
    start: i64,
    is_bumped: bool,
}

impl BaseSearch {
    /// After a bump it resumes where it was. Otherwise it lists a revision that must be kept.
    pub fn new(eras: &[Era], descent: &Descent) -> Self {
        let start = match descent.is_bumped {
            true => eras.last().map_or(1, |era| era.log.end),
            false => eras[descent.parent].log.end.min(*descent.kept.start()),
        };
        let newest = eras.iter().map(Era::newest).max().unwrap_or(1);
        Self { newest, start, is_bumped: descent.is_bumped }
    }

    /// Returns a log that has only its base, and whether the watcher got no event after that base
    /// before it was told to list. The members may still have the old history meanwhile, as
    /// standbys do before their promotion.
    pub async fn run(self, shared: &Shared, random: &mut StdRng) -> (Log, bool) {
        let Self { newest, mut start, is_bumped } = self;
        let mut received = 0;
        loop {
            let member = shared.choose(random);
            let listing = timeout(IDLE_TIMEOUT, settle::contents(&shared.endpoints[member], start));
            if (!is_bumped || start > newest)
                && let Ok(Ok((_, base))) = listing.await
            {
                let log = Log { start, base, end: start, ..Log::new([]) };
                return (log, !is_bumped || received < start);
            }
            if !is_bumped || start <= newest {
                let from = start + i64::from(is_bumped);
                start = start.max(resume(shared, member, from, &mut received).await.unwrap_or(0));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Watches from `start` on, until the member falls silent. Returns the revision up to which the
/// member has compacted, if it says so.
async fn resume(shared: &Shared, member: usize, start: i64, received: &mut i64) -> Option<i64> {
    let (_requests, mut responses) =
        watchers::open(shared, member, &Range::logged(), start, false).await?;
    let reading = async {
        while let Some(response) = responses.message().await.ok()? {
            if response.canceled {
                return Some(response.compact_revision);
            }
            let revisions = response.events.iter().filter_map(|event| event.kv.as_ref());
            *received = revisions.map(|kv| kv.mod_revision).fold(*received, i64::max);
        }
        None
    };
    timeout(IDLE_TIMEOUT, reading).await.ok()?
}

/// The operations of earlier eras that may take effect in a new one. A request can still be on its
/// way. Without a bump, the new log also has the parent's last writes, which may have responses.
pub fn inherit(eras: &[Era], descent: &Descent, start: i64) -> Vec<Operation> {
    let open = |operation: &Operation| Operation {
        answer: Response::Unknown,
        end: u64::MAX,
        ..operation.clone()
    };
    let mut inherited: Vec<Operation> = Vec::new();
    for (place, era) in eras.iter().enumerate() {
        let is_in_log = |operation: &Operation| {
            let is_late = operation.answer.header().is_some_and(|revision| revision > start);
            place == descent.parent && !descent.is_bumped && operation.answer.changed() && is_late
        };
        for operation in &era.operations {
            let may_apply = match operation.call {
                Call::Write { .. } => operation.answer == Response::Unknown || is_in_log(operation),
                Call::Compact { .. } => true,
                Call::Range { .. } => false,
            };
            let is_same =
                |it: &Operation| (it.client, it.start) == (operation.client, operation.start);
            if may_apply && !inherited.iter().any(is_same) {
                inherited.push(open(operation));
            }
        }
    }
    // The base may be the oldest revision that is left.
    let call = Call::Compact { revision: start, physical: false };
    let (client, answer) = (usize::MAX - eras.len(), Response::Unknown);
    inherited.push(Operation { client, member: None, start: 0, end: u64::MAX, call, answer });
    inherited
}

/// The gaps of the parent that a new log can have. Without a bump, that log begins where the
/// parent's watchers were, so it can reach back before a raise of the revision.
pub fn inherit_gaps(parent: &Era, descent: &Descent) -> Vec<RangeInclusive<i64>> {
    let kept = |gap: &RangeInclusive<i64>| *gap.start()..=*gap.end().min(descent.kept.end());
    parent.log.gaps.iter().filter(|_| !descent.is_bumped).map(kept).collect()
}

/// Checks the log of a new era against its parent.
pub fn check(parent: &Era, child: &Log, descent: &Descent) -> Vec<Violation> {
    let Descent { kept, is_bumped, .. } = descent;
    let candidates = if *is_bumped { kept.clone() } else { child.start..=child.start };
    let mut problems = Vec::new();
    if !has_state(&parent.log, &candidates, &child.base) {
        if *candidates.end() <= parent.log.end {
            problems.push(format!("the base is no state of the revisions {candidates:?}"));
        } else {
            problems.extend(check_beyond_log(parent, &child.base));
        }
    }
    for operation in &parent.operations {
        let Some(revision) = operation.answer.header().filter(|it| it <= kept.start()) else {
            continue;
        };
        let is_kept =
            |(key, value): (&String, &String)| match *is_bumped || revision <= child.start {
                true => match child.base.get(key) {
                    Some(version) => version.mod_revision >= revision,
                    // Within the parent's log, the whole states have been compared.
                    None => revision <= parent.log.end || may_be_deleted_late(parent, key),
                },
                false => child.at(revision).iter().any(|change| {
                    change.now.as_ref().is_some_and(|version| version.value == *value)
                }),
            };
        let is_known = *is_bumped || revision <= child.end;
        if operation.answer.changed() && is_known && !puts(operation).all(is_kept) {
            problems.push(format!("it has lost {operation:?}"));
        }
    }
    let violation =
        |problem| Violation(format!("a new incarnation that keeps {kept:?}: {problem}"));
    problems.into_iter().map(violation).collect()
}

/// The places of the eras that had this state at this revision, or may have had it in their last
/// writes. `None` if no era is known to have reached the revision.
pub fn eras_with(eras: &[Era], revision: i64, state: &State) -> Option<Vec<usize>> {
    let is_known = |era: &Era| (era.log.start..=era.log.end).contains(&revision);
    let has = |era: &Era| match is_known(era) {
        true => Replay::new(&era.log).at(revision) == state,
        false => {
            (era.log.end..era.newest() + UNSEEN_REVISIONS_MAX).contains(&revision)
                && check_beyond_log(era, state).is_empty()
        }
    };
    eras.iter().any(is_known).then(|| (0..eras.len()).filter(|at| has(&eras[*at])).collect())
}

fn has_state(log: &Log, revisions: &RangeInclusive<i64>, state: &State) -> bool {
    let first = Some(log.start.max(*revisions.start())).filter(|first| *first <= log.end);
    let later = log.numbers().filter(|revision| revisions.contains(revision));
    let mut replay = Replay::new(log);
    first.into_iter().chain(later).any(|revision| replay.at(revision) == state)
}

/// The watchers have missed the parent's last writes. Each key must then be as they last saw it,
/// or else be changed by one of those writes.
fn check_beyond_log(parent: &Era, base: &State) -> Vec<String> {
    let end = parent.log.end;
    let known = Replay::new(&parent.log).at(end).clone();
    let is_explained = |key: &String| match (base.get(key), known.get(key)) {
        (now, before) if now == before => true,
        (Some(now), _) if now.mod_revision <= end => false,
        // Other clients have written the other keys.
        _ if !key.starts_with(PREFIX) => true,
        (Some(now), _) => late(parent).any(|operation| {
            operation.answer.header().is_none_or(|revision| revision == now.mod_revision)
                && puts(operation).any(|put| put == (key, &now.value))
        }),
        (None, _) => may_be_deleted_late(parent, key),
    };
    let odd = base.keys().chain(known.keys()).filter(|key| !is_explained(key));
    odd.map(|key| format!("{key} is {:?}, and was {:?} at {end}", base.get(key), known.get(key)))
        .collect()
}

/// The operations that may have taken effect after the last revision of the era's log.
fn late(era: &Era) -> impl Iterator<Item = &Operation> {
    era.operations.iter().filter(|operation| {
        let answer = &operation.answer;
        *answer == Response::Unknown || answer.header().is_some_and(|header| header > era.log.end)
    })
}

fn may_be_deleted_late(era: &Era, key: &String) -> bool {
    late(era).flat_map(ops).any(|op| match op {
        Op::Delete { from, to: None } => from == key,
        Op::Delete { from, to: Some(to) } | Op::Clear { from, to } => (from..to).contains(&key),
        Op::Put { .. } | Op::Get { .. } | Op::GetPast { .. } => false,
    })
}

/// What a write has done, or may have.
fn ops(operation: &Operation) -> impl Iterator<Item = &Op> {
    let branches: [&[Op]; 2] = match (&operation.call, &operation.answer) {
        (Call::Write { success, .. }, Response::Wrote { succeeded: true, .. }) => [success, &[]],
        (Call::Write { failure, .. }, Response::Wrote { .. }) => [failure, &[]],
        (Call::Write { success, failure, .. }, Response::Unknown) => [success, failure],
        _ => [&[], &[]],
    };
    branches.into_iter().flatten()
}

fn puts(operation: &Operation) -> impl Iterator<Item = (&String, &String)> {
    ops(operation).filter_map(|op| match op {
        Op::Put { key, value } => Some((key, value)),
        _ => None,
    })
}
