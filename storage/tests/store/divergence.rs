//! Raft safety checks: operations that correct consensus never requests are rejected, and so are
//! stores that no correct member can leave behind.

use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use rusd_storage::command::state::Image;
use rusd_storage::engine::{Completion, Engine};
use rusd_storage::raft::log_store::encode;
use rusd_storage::raft::types::{Entry, Payload, Vote, log_id};
use rusd_storage::raft::{Import, ImportEnd, Options};
use rusd_storage::{LogPosition, StorageError};
use rusd_testkit::store::{Member, ResultCollector};
use std::path::Path;
use std::sync::{Arc, mpsc};

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition { term, index }
}

fn blank(position: LogPosition) -> Entry {
    Entry::new(log_id(position), Payload::default())
}

fn durably(start: impl FnOnce(Completion)) {
    let (sender, done) = mpsc::channel();
    start(Box::new(move |result| sender.send(result).expect("awaited")));
    done.recv().expect("answered").expect("the disk is well");
}

fn append(engine: &Engine, positions: impl IntoIterator<Item = LogPosition>) {
    durably(|done| {
        engine
            .append(positions.into_iter().map(|position| encode(&blank(position))).collect(), done)
    });
}

/// A member that has applied entries 2 to 5, all durably.
async fn member(directory: &Path) -> Member {
    let mut member = Member::open(directory);
    for number in 2..6 {
        member.put("key", &format!("{number}")).await.expect("a put");
    }
    member.settle().await;
    member
}

/// The error from opening a store.
fn open_error(directory: &Path) -> String {
    Member::try_open(directory, 1 << 20).map(|_| ()).expect_err("an inconsistent store is rejected")
}

#[tokio::test]
async fn what_is_committed_or_applied_is_never_truncated() {
    let directory = tempfile::tempdir().expect("a directory");
    let member = member(directory.path()).await;
    append(&member.opened.engine, (6..10).map(|index| at(1, index)));
    let mut log = member.opened.log_store.clone();
    let refused = log
        .truncate_after(Some(log_id(at(1, 4))))
        .await
        .expect_err("entry 5 is applied")
        .to_string();
    assert!(
        refused.contains(
            "order of truncation and commit: entries from 5 on were to be removed, up to 5 they \
             are committed"
        ),
        "{refused}"
    );
    log.save_committed(Some(log_id(at(1, 7)))).await.expect("saved");
    let refused = log
        .truncate_after(Some(log_id(at(1, 6))))
        .await
        .expect_err("entry 7 is committed")
        .to_string();
    assert!(
        refused.contains("entries from 7 on were to be removed, up to 7 they are committed"),
        "{refused}"
    );
    assert!(log.truncate_after(None).await.is_err());
    assert_eq!(
        log.get_log_state().await.expect("readable").last_log_id,
        Some(log_id(at(1, 9))),
        "nothing was removed"
    );
    log.truncate_after(Some(log_id(at(1, 7)))).await.expect("the rest is uncommitted");
    assert_eq!(log.get_log_state().await.expect("readable").last_log_id, Some(log_id(at(1, 7))));
}

#[tokio::test]
async fn only_the_next_entry_is_applied() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = member(directory.path()).await;
    for (indexes, wrong) in [(vec![7], 7), (vec![5], 5), (vec![6, 8], 8)] {
        let entries =
            futures::stream::iter(indexes.into_iter().map(|index| Ok((blank(at(1, index)), None))));
        let refused =
            member.opened.state_machine.apply(entries).await.expect_err("out of order").to_string();
        let expected = format!(
            "order of applied entries: entry {wrong} came after entry {}",
            if wrong == 8 { 6 } else { 5 }
        );
        assert!(refused.contains(&expected), "{refused}");
    }
    assert_eq!(member.opened.state.applied(), Some(at(1, 6)));
}

#[tokio::test]
async fn a_log_newer_than_the_vote_is_damage() {
    let directory = tempfile::tempdir().expect("a directory");
    let member = member(directory.path()).await;
    append(&member.opened.engine, [at(2, 6)]);
    drop(member);
    let refused = open_error(directory.path());
    assert!(
        refused.contains("order of vote and log: the vote is of term 1, the last entry of term 2"),
        "{refused}"
    );
}

#[tokio::test]
async fn another_entry_than_the_applied_one_is_damage() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = member(directory.path()).await;
    member.opened.log_store.save_vote(&Vote::new(2, 1)).await.expect("durable");
    durably(|done| member.opened.engine.truncate(5, done));
    append(&member.opened.engine, [at(2, 5), at(2, 6)]);
    drop(member);
    let refused = open_error(directory.path());
    assert!(
        refused.contains(
            "order of log and state: entry 5 was applied in term 1, the log has it in term 2"
        ),
        "{refused}"
    );
}

/// A killed member may have written entries of a new term before the term itself.
#[test]
fn an_import_knows_the_term_of_its_last_entry() {
    for (vote, expected) in [((1, 7), (2, 0)), ((2, 7), (2, 7)), ((3, 7), (3, 7))] {
        let directory = tempfile::tempdir().expect("a directory");
        let import =
            Import::begin(directory.path(), Options::default()).expect("an empty directory");
        let end = ImportEnd {
            image: Image::default(),
            applied: at(1, 5),
            floor: at(1, 5),
            vote,
            committed: at(1, 5),
        };
        let entries = [Ok::<_, StorageError>((at(2, 6), None))].into_iter();
        drop(
            import
                .finish(end, entries, Arc::new(ResultCollector::default()))
                .expect("a healthy disk"),
        );
        let member = Member::open(directory.path());
        let vote = member.opened.log_store.vote_cell().get().expect("a vote").leader_id;
        assert_eq!((vote.term, vote.voted_for), expected);
    }
}
