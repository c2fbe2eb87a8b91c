//! Checks etcd's watch guarantees on what the watchers have recorded.
//!
//! | guarantee | what it means here |
//! |---|---|
//! | ordered | events come in the order of revisions, and of the changes within a revision |
//! | unique | no event comes twice, not even after a reconnect |
//! | reliable | no event is missing between two others |
//! | atomic | a revision is not split over several responses, except over fragments |
//! | resumable | a watch that goes on after the last event, at another member, gives the next |
//! | bookmarkable | after a progress notification at R, all events up to R have come |
//!
//! All of these follow from one rule: a watcher receives exactly the changes of the log in its
//! range, one after the other.

use crate::linearizability::checker::Violation;
use crate::linearizability::history::{Call, Change, Log, Operation};
use crate::linearizability::model;
use crate::linearizability::watchers::{WatchEvent, WatchRecord};
use crate::linearizability::wire::Range;
use std::collections::{BTreeMap, HashMap};

/// Builds the log from the watchers that follow everything. If they contradict each other, that
/// is a violation.
pub fn merge(watchers: &[Vec<(u64, WatchRecord)>], violations: &mut Vec<Violation>) -> Log {
    let mut revisions: BTreeMap<i64, (usize, Vec<Change>)> = BTreeMap::new();
    for (who, moments) in watchers.iter().enumerate() {
        let mut heard: BTreeMap<i64, Vec<Change>> = BTreeMap::new();
        for (_, moment) in moments {
            match moment {
                WatchRecord::Events { events, .. } => {
                    for event in events {
                        heard.entry(event.revision).or_default().push(event.change.clone());
                    }
                }
                // If a fragment has cut a revision, the revision comes again from its beginning.
                WatchRecord::Requested { start, .. } => drop(heard.split_off(start)),
                _ => {}
            }
        }
        for (revision, changes) in heard {
            let (first, known) =
                revisions.entry(revision).or_insert_with(|| (who, changes.clone()));
            if *known != changes {
                violations.push(Violation(format!(
                    "watcher {who} heard {changes:?} at revision {revision}, watcher {first} \
                     {known:?}"
                )));
            }
        }
    }
    Log::new(revisions.into_iter().map(|(revision, (_, changes))| (revision, changes)))
}

/// Drops the events after the revision at which a run is checked. A write whose client has given up
/// may still sit in a network buffer, with ever rarer retransmissions, and arrive after the members
/// have settled.
pub fn until(newest: i64, mut moments: Vec<(u64, WatchRecord)>) -> Vec<(u64, WatchRecord)> {
    for (_, moment) in &mut moments {
        if let WatchRecord::Events { events, .. } = moment {
            events.retain(|event| event.revision <= newest);
        }
    }
    moments
}

/// What is known about a run when its watchers are checked.
pub struct RunFacts<'a> {
    /// The log of all changes.
    pub log: &'a Log,
    /// For each revision, when the operation that made it began.
    pub starts: HashMap<i64, u64>,
    /// The newest revision of any compaction request. Previous values before it may be missing.
    pub compacted: i64,
    /// Whether the watchers have had the time to receive the whole log.
    pub is_settled: bool,
}

impl<'a> RunFacts<'a> {
    /// Takes these facts from a history.
    pub fn new(operations: &[Operation], log: &'a Log, owners: &[Option<usize>]) -> Self {
        let starts = log
            .numbers()
            .zip(owners)
            .filter_map(|(revision, owner)| owner.map(|at| (revision, operations[at].start)));
        let compacted = operations.iter().filter_map(|operation| match operation.call {
            Call::Compact { revision, .. } => Some(revision),
            _ => None,
        });
        Self {
            log,
            starts: starts.collect(),
            compacted: compacted.max().unwrap_or(0),
            is_settled: true,
        }
    }

    /// All events that a watcher of a range must receive.
    fn expected(&self, range: &Range) -> Vec<WatchEvent> {
        let mut state = self.log.base.clone();
        let mut expected = Vec::new();
        for &(revision, ref changes) in &self.log.revisions {
            let matching = changes.iter().filter(|change| range.contains(&change.key));
            expected.extend(matching.map(|change| WatchEvent {
                revision,
                change: change.clone(),
                previous: state.get(&change.key).cloned(),
            }));
            model::advance(&mut state, changes);
        }
        expected
    }
}

/// Checks one watcher after a run.
pub fn check(
    who: usize,
    range: &Range,
    prev_kv: bool,
    moments: &[(u64, WatchRecord)],
    facts: &RunFacts<'_>,
) -> Vec<Violation> {
    let expected = facts.expected(range);
    let mut cursor = Cursor {
        expected: &expected,
        start: 0,
        next: 0,
        begun: false,
        prev_kv,
        compacted: facts.compacted,
    };
    for (time, moment) in moments {
        if let Err(what) = cursor.take(moment) {
            return vec![Violation(format!(
                "watcher {who} of {range:?}: {what}, at {time}: {moment:?}"
            ))];
        }
        if let WatchRecord::Events { events, .. } = moment
            && let Some(event) = events
                .iter()
                .find(|event| facts.starts.get(&event.revision).is_some_and(|start| start > time))
        {
            return vec![Violation(format!(
                "watcher {who} heard of {event:?} at {time}, before it was asked for"
            ))];
        }
    }
    let missed = expected.get(cursor.next).filter(|_| cursor.begun && facts.is_settled);
    missed
        .map(|missed| Violation(format!("watcher {who} of {range:?} never heard of {missed:?}")))
        .into_iter()
        .collect()
}

/// The position of a watcher. It has received everything before `next`.
struct Cursor<'a> {
    expected: &'a [WatchEvent],
    /// The revision from which it has last asked for events.
    start: i64,
    next: usize,
    begun: bool,
    prev_kv: bool,
    compacted: i64,
}

impl Cursor<'_> {
    fn first_from(&self, revision: i64) -> usize {
        self.expected.partition_point(|event| event.revision < revision)
    }

    fn take(&mut self, moment: &WatchRecord) -> Result<(), String> {
        match moment {
            // The watcher asks for what follows its last event, or again for a revision that a
            // fragment has cut.
            WatchRecord::Requested { start, .. } if *start > 0 => {
                let resumed = self.first_from(*start);
                if self.begun && resumed > self.next {
                    return Err(format!("{:?} was never delivered", self.expected[self.next]));
                }
                (self.start, self.next, self.begun) = (*start, resumed, true);
            }
            WatchRecord::Created { header } if !self.begun => {
                (self.next, self.begun) = (self.first_from(header + 1), true)
            }
            WatchRecord::Events { header, events, fragment } => {
                self.events(*header, events, *fragment)?
            }
            // A client would resume after it, and get events again.
            WatchRecord::Progress { header } if *header < self.start - 1 => {
                return Err(format!("progress before its start at {}", self.start));
            }
            WatchRecord::Progress { header } => {
                if let Some(missed) =
                    self.expected.get(self.next).filter(|event| event.revision <= *header)
                {
                    return Err(format!("progress, but {missed:?} was not delivered"));
                }
            }
            WatchRecord::Compacted { revision } => {
                self.next = self.next.max(self.first_from(*revision))
            }
            WatchRecord::Requested { .. } | WatchRecord::Created { .. } => {}
        }
        Ok(())
    }

    fn events(&mut self, header: i64, events: &[WatchEvent], fragment: bool) -> Result<(), String> {
        for event in events {
            let Some(expected) = self.expected.get(self.next) else {
                return Err(format!("{event:?} is unexpected or a duplicate"));
            };
            let gone = event.previous.is_none() && event.revision - 1 < self.compacted;
            let previous = if self.prev_kv {
                gone || event.previous == expected.previous
            } else {
                event.previous.is_none()
            };
            if (event.revision, &event.change) != (expected.revision, &expected.change) || !previous
            {
                return Err(format!("{event:?} where {expected:?} was due"));
            }
            if event.revision > header {
                return Err(format!("{event:?} under a header of {header}"));
            }
            self.next += 1;
        }
        let split = |last: &WatchEvent| {
            self.expected.get(self.next).is_some_and(|next| next.revision == last.revision)
        };
        if !fragment && events.last().is_some_and(split) {
            return Err("a revision split over two responses".into());
        }
        Ok(())
    }
}
