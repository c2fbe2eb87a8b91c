//! Resumable snapshot transfer: an interrupted transfer continues from the same or another sender,
//! or restarts where resuming would be wrong.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_storage::raft::types::SnapshotMeta;
use rusd_storage::transfer::{Outgoing, Progress, Receiver};
use rusd_testkit::store::moving::{VisibleState, chunks, feed, install, outgoing, switch, visible};
use rusd_testkit::store::{FORMATS, Member, put};
use rusd_testkit::values::{incompressible, mixed};
use std::path::Path;
use tempfile::TempDir;

const LEASE: i64 = 7;

/// Makes revisions 2 to about 330: keys that are overwritten many times, some with a lease, some
/// deleted, and one revision that fills several chunks.
async fn write_history(member: &mut Member) {
    member.apply(Kind::LeaseGrant(LeaseGrant { id: LEASE, ttl_secs: 60 })).await.expect("a lease");
    for round in 0..6 {
        for key in 0..25 {
            let lease = if key % 5 == 0 { LEASE } else { 0 };
            member
                .apply(Kind::Put(put(
                    &format!("key{key:02}"),
                    &format!("{round} {}", incompressible((round, key), 2000)),
                    lease,
                )))
                .await
                .expect("a put");
        }
        member.delete("key03", "key05").await;
    }
    let operations = (0..600)
        .map(|key| Operation {
            operation: Some(operation::Operation::Put(put(
                &format!("many{key:05}"),
                &incompressible(("many", key), 2000),
                0,
            ))),
        })
        .collect();
    member
        .apply(Kind::Txn(Txn { success: operations, ..Txn::default() }))
        .await
        .expect("a large txn");
    for key in 0..150 {
        member
            .put(&format!("late{key:03}"), &incompressible(("late", key), 2000))
            .await
            .expect("a put");
    }
    member.delete("late100", "late110").await;
}

/// The writes made after the first transfer was interrupted.
async fn write_more(member: &mut Member) {
    // The lease may exist already.
    let _ = member.apply(Kind::LeaseGrant(LeaseGrant { id: LEASE + 1, ttl_secs: 60 })).await;
    member.apply(Kind::Put(put("key10", "another lease", LEASE + 1))).await.expect("a put");
    member.put("key05", "no lease").await.expect("a put");
    member.delete("key00", "key03").await;
    member.delete("late000", "late020").await;
    member.delete("many00000", "many00100").await;
    for key in 0..50 {
        member.put(&format!("new{key}"), &incompressible(("new", key), 2000)).await.expect("a put");
    }
    member.put("key01", "risen").await.expect("a put");
}

/// A member in a directory of its own.
struct TempMember {
    directory: TempDir,
    member: Member,
}

impl TempMember {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let member = Member::open(directory.path());
        Self { directory, member }
    }

    async fn restart(self) -> Self {
        let member = self.member.restart(self.directory.path()).await;
        Self { member, ..self }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// What a receiver keeps after it got only these chunks.
fn interrupted_receiver(home: &TempMember, chunks: &[Bytes]) -> Option<Receiver> {
    let mut receiver = Receiver::begin(home.member.opened.engine.clone()).expect("a partial store");
    feed(&mut receiver, chunks);
    receiver.interrupted()
}

/// Resumes or restarts the transfer. Returns whether it was resumed, and how many chunks it took.
async fn complete(
    home: &mut TempMember,
    left: Option<Receiver>,
    meta: &SnapshotMeta,
    mut outgoing: Outgoing,
) -> (bool, usize) {
    let resumes = left.as_ref().is_some_and(|left| outgoing.resume(&left.progress()));
    let rest = chunks(&mut outgoing);
    if !resumes {
        drop(left);
        install(&mut home.member, meta, rest.clone()).await;
        return (false, rest.len());
    }
    let mut receiver = left.expect("something to go on with");
    feed(&mut receiver, &rest);
    switch(&mut home.member, meta, receiver).await;
    (true, rest.len())
}

/// The hashes at some revisions that can be read.
fn hashes(member: &Member) -> Vec<(u32, i64, i64)> {
    let store = member.opened.state.store();
    // The hash that a compaction leaves at its own revision is a different one, and not
    // every member has it.
    let from = store.compact_revision().max(0) + 1;
    (from..=store.revision())
        .step_by(37)
        .map(|revision| store.hash_kv(revision).expect("a hash"))
        .collect()
}

/// Asserts that a member has the expected state. A failure shows only what differs.
fn assert_same(member: &Member, expected: &(VisibleState, Vec<(u32, i64, i64)>), when: &str) {
    let (found, wanted) = (visible(member), &expected.0);
    assert_eq!(found.0.len(), wanted.0.len(), "keys, {when}");
    let differing = found
        .1
        .iter()
        .zip(&wanted.1)
        .find(|(found, wanted)| found != wanted)
        .map(|(found, _)| found.revision);
    assert_eq!((found.1.len(), differing), (wanted.1.len(), None), "history, {when}");
    assert_eq!(
        (&found.2, found.3, found.4, found.5),
        (&wanted.2, wanted.3, wanted.4, wanted.5),
        "leases, alarms, hash, position, {when}"
    );
    assert!(found == *wanted, "keys, {when}");
    assert_eq!(hashes(member), expected.1, "hashes, {when}");
}

fn db_directories(home: &TempMember) -> usize {
    let count = |prefix| rusd_testkit::store::count_entries(home.path(), prefix);
    assert_eq!(count("state-"), count("db-"), "each Db has its segments");
    count("db-")
}

/// Interrupts a transfer after every chunk, and resumes it with a newer snapshot of `sender`.
/// Returns the revisions after which it was resumed.
async fn break_everywhere(first: &[Bytes], sender: &mut Member) -> Vec<i64> {
    let expected = (visible(sender), hashes(sender));
    let (meta, held) = outgoing(sender).await;
    let whole = {
        let (_, mut outgoing) = outgoing(sender).await;
        chunks(&mut outgoing).len()
    };
    let (mut resumed, mut fresh) = (Vec::new(), 0);
    for length in 0..=first.len() {
        let mut home = TempMember::new();
        let left = interrupted_receiver(&home, &first[..length]);
        let from = left.as_ref().map_or(0, |left| left.progress().revision);
        let (went_on, sent) = complete(&mut home, left, &meta, outgoing(sender).await.1).await;
        if went_on {
            assert!(sent <= whole);
            resumed.push(from);
        }
        assert_same(&home.member, &expected, &format!("broken after chunk {length}"));
        // The writer removes the old store after it has reported the new one, and before it does
        // anything else.
        home.member.settle().await;
        assert_eq!(db_directories(&home), 1, "nothing is left over");
        home.member.run_gc();
        let mut home = home.restart().await;
        assert_same(&home.member, &expected, &format!("broken after chunk {length}, opened again"));
        // The receiver garbage-collects dead records and keeps working.
        home.member.run_gc();
        home.member.settle().await;
        assert_same(&home.member, &expected, &format!("broken after chunk {length}, swept"));
        let bytes = home.member.opened.engine.usage().frame_bytes;
        fresh = if length == 0 { bytes } else { fresh };
        assert!(bytes <= fresh + fresh / 4, "{bytes} bytes, {fresh} if never broken");
        home.member.put("after", "1").await.expect("a put");
        let home = home.restart().await;
        assert_eq!(home.member.all().len(), expected.0.0.len() + 1);
    }
    drop(held);
    resumed
}

async fn first_part(compact: Option<i64>) -> (Member, TempDir, Vec<Bytes>) {
    let TempMember { directory, mut member } = TempMember::new();
    write_history(&mut member).await;
    if let Some(revision) = compact {
        member.compact(revision).await;
    }
    let (_, mut outgoing) = outgoing(&mut member).await;
    let chunks = chunks(&mut outgoing);
    assert!(chunks.iter().filter(|chunk| chunk[0] == 4).count() >= 2, "a revision in parts");
    (member, directory, chunks)
}

#[tokio::test]
async fn a_newer_snapshot_goes_on_where_any_other_broke() {
    for compact in [None, Some(120)] {
        let (mut sender, _directory, first) = first_part(compact).await;
        write_more(&mut sender).await;
        // The result must not depend on the sender's GC progress.
        sender.run_gc();
        let resumed = break_everywhere(&first, &mut sender).await;
        let frames = first.iter().filter(|chunk| matches!(chunk[0], 2 | 6)).count();
        println!("{} chunks, {frames} frames, went on {} times", first.len(), resumed.len());
        assert!(resumed.len() > frames, "wherever there was something to go on from");
    }
}

/// The sender compacts and runs GC in between. If the compact revision is above what had arrived, a
/// key may have been deleted without a trace, so the transfer must restart.
#[tokio::test]
async fn a_compaction_in_between_is_gone_on_from_only_above_it() {
    let (mut sender, _directory, first) = first_part(Some(60)).await;
    write_more(&mut sender).await;
    let compacted = 150;
    sender.compact(compacted).await;
    sender.run_gc();
    let resumed = break_everywhere(&first, &mut sender).await;
    assert!(
        !resumed.is_empty() && resumed.iter().all(|revision| *revision >= compacted),
        "{resumed:?}"
    );
    sender.compact(sender.revision()).await;
    sender.run_gc();
    assert_eq!(break_everywhere(&first, &mut sender).await, [0_i64; 0]);
}

/// The content of a snapshot depends neither on the sender nor on its GC progress.
#[tokio::test]
async fn all_members_send_the_same() {
    let (mut one, mut two) = (TempMember::new(), TempMember::new());
    write_history(&mut one.member).await;
    write_history(&mut two.member).await;
    two.member.compact(90).await;
    two.member.run_gc();
    one.member.compact(90).await;
    for home in [&mut one, &mut two] {
        write_more(&mut home.member).await;
        home.member.compact(170).await;
    }
    two.member.run_gc();
    let mut sent = Vec::new();
    for home in [&mut one, &mut two] {
        let (_, mut outgoing) = outgoing(&mut home.member).await;
        outgoing.pack_frames(false);
        sent.push(bodies(&chunks(&mut outgoing)));
    }
    assert!(sent[0] == sent[1], "{} and {} bytes", sent[0].len(), sent[1].len());
}

/// The joined bodies of all frames, so that the borders between frames don't matter.
fn bodies(chunks: &[Bytes]) -> Vec<u8> {
    let body = |chunk: &Bytes| match chunk[0] {
        2 => chunk.slice(53..),
        4 => chunk.slice(1..),
        6 => panic!("a packed frame"),
        _ => Bytes::new(),
    };
    chunks.iter().flat_map(body).collect()
}

/// The transfer breaks three times, and the sender compacts at the revision that had arrived.
#[tokio::test]
async fn a_transfer_may_break_again_and_again() {
    let (mut sender, _directory, first) = first_part(Some(60)).await;
    let mut home = TempMember::new();
    let mut left =
        interrupted_receiver(&home, &first[..first.len() - 2]).expect("nearly all of it");
    for round in 0..3 {
        write_more(&mut sender).await;
        if round == 1 {
            sender.compact(left.progress().revision).await;
            sender.run_gc();
        }
        let (_, mut next) = outgoing(&mut sender).await;
        let before = left.progress();
        assert!(next.resume(&before), "round {round}");
        let rest = chunks(&mut next);
        feed(&mut left, &rest[..rest.len() - 1]);
        left = left.interrupted().expect("there is something");
        assert!(left.progress().revision > before.revision);
    }
    let (meta, outgoing) = outgoing(&mut sender).await;
    assert!(complete(&mut home, Some(left), &meta, outgoing).await.0);
    assert_same(&home.member, &(visible(&sender), hashes(&sender)), "in the end");
    home.member.run_gc();
    let home = home.restart().await;
    assert_same(&home.member, &(visible(&sender), hashes(&sender)), "in the end");
}

#[tokio::test]
async fn a_mismatched_transfer_restarts() {
    let (mut old, _directory, _) = first_part(Some(60)).await;
    let TempMember { directory: _newer_directory, member: mut newer } = TempMember::new();
    write_history(&mut newer).await;
    write_more(&mut newer).await;
    newer.compact(120).await;
    let (_, mut sent) = outgoing(&mut newer).await;
    let sent = chunks(&mut sent);
    let home = TempMember::new();
    let left = interrupted_receiver(&home, &sent[..sent.len() - 1]).expect("nearly all of it");
    let held = left.progress();
    let (_, mut offered) = outgoing(&mut old).await;
    assert!(!offered.resume(&held), "an older state, with less compacted");
    let (_, mut offered) = outgoing(&mut newer).await;
    for other in [
        Progress { units: held.units + 1_000_000, ..held },
        Progress { records: u64::MAX, ..held },
        Progress { revision: held.revision + 1, ..held },
        Progress { revision: 0, ..held },
        Progress { compact_revision: 121, ..held },
    ] {
        assert!(!offered.resume(&other), "{other:?}");
    }
    assert!(offered.resume(&held));
    // The receiver also refuses the head of a snapshot that may not continue its part.
    let mut left = left;
    left.chunk(chunks(&mut outgoing(&mut old).await.1)[0].clone()).expect_err("an older snapshot");
    drop(left);
    assert_eq!(db_directories(&home), 1);
}

/// Mostly puts of new keys, so that some frames stay whole and others get dead records or deltas.
fn random_command(random: &mut StdRng, revision: i64) -> Kind {
    let old_key = format!("key{}", random.random_range(0..revision));
    let value = mixed(revision, random.random_range(1..12_000));
    let put_one = |sub| Operation {
        operation: Some(operation::Operation::Put(put(&format!("key{revision}/{sub}"), &value, 0))),
    };
    match random.random_range(0..100) {
        0..2 => Kind::LeaseGrant(LeaseGrant { id: random.random_range(1..i64::MAX), ttl_secs: 60 }),
        2..4 => {
            Kind::Compact(Compact { revision: revision - random.random_range(0..revision.min(40)) })
        }
        4..8 => Kind::DeleteRange(DeleteRange { key: old_key.into(), ..DeleteRange::default() }),
        8..14 => Kind::Put(put(&old_key, &value, 0)),
        14..20 => {
            let success = (0..random.random_range(0..12)).map(put_one).collect();
            Kind::Txn(Txn { success, ..Txn::default() })
        }
        _ => Kind::Put(put(&format!("key{revision}"), &value, 0)),
    }
}

/// The model is a member that applies the same commands and never receives a snapshot. Each
/// transfer breaks, and the other sender finishes it with its different frames.
#[tokio::test]
async fn a_state_that_is_passed_on_through_many_members_equals_the_original() {
    let mut random = StdRng::seed_from_u64(rusd_testkit::seed());
    let (mut model, mut holder) = (TempMember::new(), TempMember::new());
    for round in 0..6 {
        for _ in 0..100 {
            let command = random_command(&mut random, model.member.revision());
            let expected = model.member.apply(command.clone()).await;
            assert_eq!(holder.member.apply(command).await.is_ok(), expected.is_ok());
        }
        for home in [&mut model, &mut holder] {
            // The hash at the compact revision itself is not the same on every member.
            home.member.put("round", "ends").await.expect("a put");
            if random.random() {
                home.member.run_gc();
            }
            home.member.settle().await;
        }
        let mut senders = [&mut model, &mut holder];
        senders.rotate_left(random.random_range(0..2));
        let sent = chunks(&mut outgoing(&mut senders[0].member).await.1);
        let directory = tempfile::tempdir().expect("a directory");
        let member = Member::in_format(directory.path(), FORMATS[random.random_range(0..5).min(2)]);
        let mut next = TempMember { directory, member };
        let left = interrupted_receiver(&next, &sent[..random.random_range(0..sent.len())]);
        let (meta, rest) = outgoing(&mut senders[1].member).await;
        complete(&mut next, left, &meta, rest).await;
        let expected = (visible(&model.member), hashes(&model.member));
        assert_same(&next.member, &expected, &format!("after transfer {round}"));
        holder = next.restart().await;
        assert_same(&holder.member, &expected, &format!("after restart {round}"));
    }
}
