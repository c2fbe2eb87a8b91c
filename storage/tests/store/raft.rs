//! Runs openraft's own log suite on the real store, and tests the state across
//! restarts and snapshots.

use futures::{FutureExt, StreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use prost::Message;
use rusd_storage::command::{ApplyResult, Proposal, Put, proposal::Command};
use rusd_storage::engine;
use rusd_storage::raft::log_store::{REPLICATION_BYTES_MAX, encode_vote};
use rusd_storage::raft::types::{Entry, Membership, Node, Payload, TypeConfig, Vote, log_id};
use rusd_storage::raft::{LogStore, OpenedStore, Options, ResultSink, StateMachine, open};
use rusd_storage::transfer::{Receiver, SnapshotPayload};
use rusd_storage::{LogPosition, StorageError};
use rusd_testkit::store::Member;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

struct NullSink;

impl ResultSink for NullSink {
    fn applied(&self, _: u64, _: u64, _: LogPosition, _: ApplyResult) {}
    fn advanced(&self, _: LogPosition) {}
}

/// Opens a store; a new one votes for the leader of term 1.
fn opened(path: &Path) -> Result<OpenedStore, StorageError> {
    let opened =
        open(path, Options { memory_bytes: 64 << 20, ..Options::default() }, Arc::new(NullSink))?;
    if !opened.has_vote {
        opened.engine.save_vote(
            encode_vote(&Vote::new(1, 1)),
            Box::new(|result| result.expect("the disk is well")),
        );
    }
    Ok(opened)
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore, StateMachine), openraft::StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().expect("a directory");
        let engine = engine::Options { any_order: true, ..engine::Options::default() };
        let options = Options { engine, memory_bytes: 64 << 20, ..Options::default() };
        let opened = open(directory.path(), options, Arc::new(NullSink)).expect("a new store");
        Ok((directory, opened.log_store, opened.state_machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openrafts_suite_passes() {
    Suite::test_all(Builder).await.expect("every case");
}

fn put(index: u64, key: &str, value: &str) -> Entry {
    let put =
        Put { key: key.to_string().into(), value: value.to_string().into(), ..Put::default() };
    let proposal = Proposal { command: Some(Command::Put(put)), ..Proposal::default() };
    let command = rusd_storage::raft::types::Command::logged(proposal.encode_to_vec().into());
    Entry::new(
        log_id(LogPosition { term: 1, index }),
        Payload { command: Some(command), membership: None },
    )
}

async fn apply(machine: &mut StateMachine, entries: Vec<Entry>) {
    let stream = futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
    machine.apply(stream).await.expect("applied");
}

fn all(opened: &OpenedStore) -> rusd_storage::RangeResult {
    let range = rusd_storage::command::Range {
        key: b"\0".as_slice().into(),
        range_end: b"\0".as_slice().into(),
        ..Default::default()
    };
    opened.state.store().range(&range).expect("readable")
}

#[tokio::test]
async fn a_vote_is_written_at_once_and_its_victory_with_the_next_entries() {
    let directory = tempfile::tempdir().expect("a directory");
    let (cast, won) = (Vote::new, Vote::new_committed);
    for (votes, append, stored) in [
        (vec![cast(2, 7), won(2, 7)], None, cast(2, 7)),
        (vec![won(2, 7)], Some(0), won(2, 7)),
        (vec![cast(3, 7), won(3, 8)], None, won(3, 8)),
        (vec![won(4, 8)], None, won(4, 8)),
        (vec![cast(5, 7), won(5, 7), won(6, 8)], Some(1), won(6, 8)),
    ] {
        let mut store = opened(directory.path()).expect("a store");
        for vote in &votes {
            store.log_store.save_vote(vote).await.expect("saved");
            assert_eq!(store.log_store.read_vote().await.expect("read"), Some(*vote));
        }
        if let Some(index) = append {
            store.log_store.blocking_append([put(index, "key", "value")]).await.expect("appended");
        }
        drop(store);
        let mut store = opened(directory.path()).expect("reopened");
        assert_eq!(store.log_store.read_vote().await.expect("read"), Some(stored), "{votes:?}");
    }
}

#[tokio::test]
async fn a_snapshot_carries_everything() {
    let (from, to) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let mut sender = opened(from.path()).expect("a new store");
    let entries =
        (1..2000).map(|index| put(index, &format!("key{}", index % 300), &format!("value{index}")));
    apply(&mut sender.state_machine, entries.collect()).await;
    let snapshot = sender
        .state_machine
        .get_current_snapshot()
        .await
        .expect("readable")
        .expect("something was applied");
    let SnapshotPayload::Outgoing(mut outgoing) = snapshot.snapshot else { panic!("our own") };

    let mut receiver = opened(to.path()).expect("a new store");
    let mut incoming = Receiver::begin(receiver.engine.clone()).expect("a partial store");
    while let Some(chunk) = outgoing.next_chunk().expect("readable") {
        incoming.chunk(chunk).expect("intact");
    }
    let data = incoming.finish().expect("complete");
    receiver.state_machine.install_snapshot(&snapshot.meta, data).await.expect("installed");

    assert_eq!(all(&receiver), all(&sender));
    assert_eq!(receiver.state.applied(), sender.state.applied());
    let hash = |opened: &OpenedStore| opened.state.store().hash_kv(0).expect("hashed");
    assert_eq!(hash(&receiver), hash(&sender));
    let (expected, hashed) = (all(&sender), hash(&sender));
    drop(receiver);
    let again = opened(to.path()).expect("reopened");
    assert_eq!((all(&again), hash(&again)), (expected, hashed));
}

#[tokio::test]
async fn a_garbled_snapshot_is_refused() {
    garble_a_frame(false).await;
    garble_a_frame(true).await;
}

async fn garble_a_frame(is_packed: bool) {
    let (from, to) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let mut sender = opened(from.path()).expect("a new store");
    apply(&mut sender.state_machine, (1..50).map(|index| put(index, "key", "value")).collect())
        .await;
    let snapshot = sender
        .state_machine
        .get_current_snapshot()
        .await
        .expect("readable")
        .expect("something was applied");
    let SnapshotPayload::Outgoing(mut outgoing) = snapshot.snapshot else { panic!("our own") };
    let receiver = opened(to.path()).expect("a new store");
    let mut incoming = Receiver::begin(receiver.engine.clone()).expect("a partial store");
    outgoing.pack_frames(is_packed);
    while let Some(chunk) = outgoing.next_chunk().expect("readable") {
        let mut flipped = chunk.to_vec();
        if let Some(last) = flipped.last_mut().filter(|_| chunk[0] == if is_packed { 6 } else { 2 })
        {
            *last ^= 1;
        }
        if incoming.chunk(flipped.into()).is_err() {
            return;
        }
    }
    panic!("a flipped bit went unnoticed");
}

#[tokio::test]
async fn what_was_not_framed_comes_back_from_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut before = opened(directory.path()).expect("a new store");
    let entries: Vec<Entry> =
        (0..100).map(|index| put(index, &format!("key{index}"), "value")).collect();
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let records = entries.iter().map(rusd_storage::raft::log_store::encode).collect();
    before.engine.append(records, Box::new(move |result| drop(sender.send(result))));
    receiver.await.expect("answered").expect("durable");
    apply(&mut before.state_machine, entries.clone()).await;
    let expected = all(&before);
    drop(before);
    let mut after = opened(directory.path()).expect("reopened");
    let applied = after.state.applied().map_or(0, |at| at.index + 1);
    let state = after.log_store.get_log_state().await.expect("readable");
    assert_eq!(state.last_log_id.map(|id| id.index), Some(99));
    apply(&mut after.state_machine, entries.into_iter().skip(applied as usize).collect()).await;
    assert_eq!(all(&after), expected);
}

#[tokio::test]
async fn a_build_of_nothing_is_no_error() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut opened = opened(directory.path()).expect("a new store");
    let snapshot = opened
        .state_machine
        .get_snapshot_builder()
        .await
        .build_snapshot()
        .await
        .expect("openraft would end at an error");
    assert_eq!(snapshot.meta.last_log_id, None);
}

async fn append(store: &OpenedStore, entries: &[Entry]) {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let records = entries.iter().map(rusd_storage::raft::log_store::encode).collect();
    store.engine.append(records, Box::new(move |result| drop(sender.send(result))));
    receiver.await.expect("answered").expect("durable");
}

/// This member knows only the first entry of its log to be committed, and it has voted in a later
/// term than that of its last entry.
#[tokio::test]
async fn force_new_cluster_keeps_the_whole_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut store = opened(directory.path()).expect("a new store");
    let nodes: BTreeMap<u64, Node> =
        (1..=3).map(|id| (id, Node { peer_urls: vec![format!("http://m{id}")] })).collect();
    let three = Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).expect("all have nodes");
    assert_eq!(store.newest_membership().expect("readable").voter_ids().count(), 0);
    let first = Entry::new(
        log_id(LogPosition::default()),
        Payload { command: None, membership: Some(three) },
    );
    let tail: Vec<Entry> =
        (1..3000).map(|index| put(index, &format!("key{index}"), "value")).collect();
    append(&store, std::slice::from_ref(&first)).await;
    append(&store, &tail).await;
    apply(&mut store.state_machine, vec![first]).await;
    store.log_store.save_vote(&Vote::new(7, 2)).await.expect("durable");
    assert_eq!(store.pending_single_member_index(3).expect("readable"), None);
    let forced = store.force_new_cluster(3, 77).await.expect("it has a node");
    assert_eq!(forced, LogPosition { term: 8, index: 3000 });
    drop(store);

    let mut again = opened(directory.path()).expect("reopened");
    assert_eq!(again.newest_membership().expect("readable").voter_ids().collect::<Vec<_>>(), [3]);
    assert_eq!(
        again.pending_single_member_index(3).expect("readable"),
        Some(3000),
        "a restart must wait for the entry"
    );
    let vote = again.log_store.vote_cell().get().expect("a vote");
    assert_eq!((vote.leader_id.term, vote.leader_id.voted_for, vote.committed), (8, 3, false));
    let applied = again.state.applied().map_or(0, |at| at.index + 1);
    let rest =
        openraft::RaftLogReader::try_get_log_entries(&mut again.log_store.clone(), applied..)
            .await
            .expect("readable");
    apply(&mut again.state_machine, rest).await;
    assert_eq!((all(&again).kvs.len(), again.state.applied()), (2999, Some(forced)));
    assert_eq!(again.state.members().iter().map(|member| member.id).collect::<Vec<_>>(), [3]);
    assert!(again.state.is_removed(1) && again.state.is_removed(2));
    assert_eq!(again.pending_single_member_index(3).expect("readable"), None);
    again.state.flush();
    again.engine.close().expect("closed");
    drop(again);
    assert_eq!(opened(directory.path()).expect("reopened").state.incarnation(), 77);
}

/// The entries of a long absence may not fit in memory. An entry that is appended after the stream
/// has begun shows that it reads as it goes.
#[tokio::test]
async fn entries_to_apply_are_read_in_chunks() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open(directory.path());
    for _ in 0..6 {
        member.put("key", &"v".repeat(400_000)).await.expect("a put");
    }
    let mut reader = member.opened.log_store.clone();
    let entries = openraft::RaftLogReader::entries_stream(&mut reader, 2..9).await;
    let mut indexes = Box::pin(entries.map(|entry| entry.expect("readable").log_id.index));
    assert_eq!(indexes.next().await, Some(2));
    for _ in 0..2 {
        member.put("key", "later").await.expect("a put");
    }
    assert_eq!(indexes.collect::<Vec<_>>().await, [3, 4, 5, 6, 7, 8]);
}

/// openraft collects several ranges before it applies the first.
#[tokio::test]
async fn read_ahead_is_bounded_and_loses_no_command() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut store = opened(directory.path()).expect("a new store");
    let value = |index: u64| format!("{index:02}").repeat(150_000);
    let mut entries: Vec<Entry> =
        (0..20).map(|index| put(index, &format!("key{index:02}"), &value(index))).collect();
    entries[7].payload = Payload::default();
    append(&store, &entries).await;
    let mut batches: Vec<Vec<Entry>> = Vec::new();
    for range in [0..12, 12..13, 13..19] {
        let read = openraft::RaftLogReader::entries_stream(&mut store.log_store, range).await;
        batches.push(read.map(|entry| entry.expect("readable")).collect().await);
    }
    let commands = batches.iter().flatten().filter_map(|entry| entry.payload.command.as_ref());
    let held: usize = commands.map(|command| command.bytes().len()).sum();
    assert!((1..=REPLICATION_BYTES_MAX).contains(&held), "{held} bytes were read ahead");
    for batch in batches {
        apply(&mut store.state_machine, batch).await;
    }
    let expected = (0..19).filter(|index| *index != 7).map(|index| value(index).into_bytes());
    assert!(all(&store).kvs.iter().map(|kv| kv.value.to_vec()).eq(expected));
}

#[tokio::test]
async fn a_routine_purge_does_not_hold_up_consensus_on_a_busy_disk() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open(directory.path());
    for key in ["older", "old"] {
        member.put(key, "1").await.expect("a put");
        member.settle().await;
    }
    let upto = member.opened.state.applied().expect("entries");
    member.put("new", "2").await.expect("a put");
    // Completions run on the writer thread, so this one blocks it.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (block, blocked) = std::sync::mpsc::channel();
    member.opened.engine.sync(Box::new(move |_| _ = (block.send(()), released.recv())));
    blocked.recv().expect("the writer runs");
    let purged = member.opened.log_store.purge(log_id(upto)).now_or_never();
    let was_queued = member.opened.engine.is_purging();
    drop(release);
    assert!(matches!(purged, Some(Ok(()))), "{purged:?}");
    member.opened.engine.close().expect("closed");
    assert!(was_queued && !member.opened.engine.is_purging());
    drop(member);
    assert_eq!(opened(directory.path()).expect("it opens").log_store.bounds().1, Some(upto));
}

/// The log's size limit is suspended while a purge is queued.
#[tokio::test]
async fn a_truncation_down_to_the_purged_entries_is_no_queued_purge() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open(directory.path());
    member.put("old", "1").await.expect("a put");
    let upto = member.opened.state.applied().expect("entries");
    member.put("new", "2").await.expect("a put");
    member.settle().await;
    let engine = member.opened.engine.clone();
    engine.purge(upto, Box::new(|result| result.expect("purged")));
    engine.truncate(upto.index + 1, Box::new(|result| result.expect("truncated")));
    engine.close().expect("closed");
    assert!(!engine.is_purging());
}
