//! The checks of a lost history must accept each right base, and reject each kind of wrong one.

use crate::linearizability::checker;
use crate::linearizability::history::{
    Call, Change, Log, Op, OpResult, Operation, Response, State, Version,
};
use crate::linearizability::lineage::{Descent, Era, check, inherit_gaps};
use std::ops::RangeInclusive;

const BUMPED: i64 = 1_000_000_000;

/// Revision N creates the key `lin/N`.
fn entry(revision: i64) -> (String, Version) {
    let value = revision.to_string();
    let version = Version { value, create_revision: revision, mod_revision: revision, version: 1 };
    (format!("lin/{revision}"), version)
}

fn write(revision: i64) -> Operation {
    let (key, Version { value, .. }) = entry(revision);
    let success = vec![Op::Put { key, value }];
    let call = Call::Write { plain: true, compares: vec![], success, failure: vec![] };
    let answer = Response::Wrote { revision, succeeded: true, done: vec![OpResult::Put(None)] };
    Operation { client: 0, member: None, start: 1, end: 2, call, answer }
}

/// The revisions 2 to 5 were acknowledged, and the watchers have received those up to 4.
fn parent() -> Era {
    Era { operations: (2..=5).map(write).collect(), log: Log::new((2..=4).map(changes)) }
}

fn changes(revision: i64) -> (i64, Vec<Change>) {
    let (key, version) = entry(revision);
    (revision, vec![Change { key, now: Some(version) }])
}

fn accepts_bumped(kept: RangeInclusive<i64>, base: State) -> bool {
    let child = Log { start: BUMPED, base, end: BUMPED, ..Log::new([]) };
    check(&parent(), &child, &Descent { parent: 0, kept, is_bumped: true }).is_empty()
}

fn state(revisions: &[i64]) -> State {
    revisions.iter().copied().map(entry).collect()
}

#[test]
fn a_base_may_be_any_state_that_is_recent_enough() {
    assert!(accepts_bumped(3..=3, state(&[2, 3])));
    assert!(accepts_bumped(3..=i64::MAX, state(&[2, 3, 4])));
    assert!(accepts_bumped(3..=i64::MAX, state(&[2, 3, 4, 5])));
}

#[test]
fn a_base_that_is_too_old_or_too_new_is_caught() {
    assert!(!accepts_bumped(3..=i64::MAX, state(&[2])));
    assert!(!accepts_bumped(3..=3, state(&[2, 3, 4])));
}

#[test]
fn a_base_that_the_parent_never_had_is_caught() {
    assert!(!accepts_bumped(2..=i64::MAX, state(&[2, 4])));
    assert!(!accepts_bumped(2..=i64::MAX, state(&[2, 3, 4, 5, 6])));
}

#[test]
fn a_base_must_have_a_kept_write_that_no_watcher_has_received() {
    assert!(accepts_bumped(5..=i64::MAX, state(&[2, 3, 4, 5])));
    assert!(!accepts_bumped(5..=i64::MAX, state(&[2, 3, 4])));
}

#[test]
fn without_a_bump_the_kept_writes_continue_the_base() {
    let accepts = |later: (i64, Vec<Change>)| {
        let child = Log { start: 4, base: state(&[2, 3, 4]), ..Log::new([later]) };
        let descent = Descent { parent: 0, kept: 5..=i64::MAX, is_bumped: false };
        check(&parent(), &child, &descent).is_empty()
    };
    assert!(accepts(changes(5)));
    assert!(!accepts((5, changes(6).1)));
}

#[test]
fn a_log_may_have_only_those_gaps_of_its_parent_that_it_keeps() {
    let mut parent = parent();
    parent.log.gaps.push(6..=9);
    let accepts = |kept, is_bumped, after_gap| {
        let gaps = inherit_gaps(&parent, &Descent { parent: 0, kept, is_bumped });
        let later = Log::new([5, after_gap].map(changes));
        let child = Log { start: 4, base: state(&[2, 3, 4]), gaps, ..later };
        checker::check(&[5, after_gap].map(write), &child).is_empty()
    };
    assert!(accepts(10..=i64::MAX, false, 10));
    assert!(!accepts(10..=i64::MAX, false, 11));
    assert!(!accepts(5..=5, false, 10));
    assert!(!accepts(10..=i64::MAX, true, 10));
}
