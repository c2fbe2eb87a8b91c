//! Defragmentation at startup: an oversized file is rewritten, with the same content.

use openraft::storage::RaftLogStorage;
use rusd_storage::command::LeaseGrant;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::engine::{self, Faults, StorageFormat};
use rusd_storage::raft::types::log_id;
use rusd_storage::raft::{Options, open};
use rusd_testkit::store::moving::{VisibleState, visible};
use rusd_testkit::store::{LAYOUTS, Member, ResultCollector, copies, count_entries, put};
use rusd_testkit::values::incompressible;
use std::path::Path;
use std::sync::Arc;

const MIB: u64 = 1 << 20;

/// Closes a member, and opens it again with defragmentation allowed.
async fn restart(member: Member, directory: &Path, threshold: u64) -> Member {
    member.opened.engine.close().expect("closes");
    drop(member);
    let answers = Arc::new(ResultCollector::default());
    let options =
        Options { memory_bytes: MIB, defragment_from_bytes: Some(threshold), ..Options::default() };
    let opened = open(directory, options, answers.clone()).expect("the store opens");
    let next = opened.state.applied().expect("something was applied").index + 1;
    Member { opened, answers, next }.replayed().await.expect("the log applies")
}

/// Writes 40 MB of values, most of which are overwritten and compacted, and then some entries that
/// are only in the log.
pub async fn grown(directory: &Path, format: StorageFormat) -> (Member, VisibleState) {
    let mut member = Member::in_format(directory, format);
    member.apply(Kind::LeaseGrant(LeaseGrant { id: 7, ttl_secs: 60 })).await.expect("a lease");
    member.settle().await;
    // It has no journal now, so the values fill sled's file.
    let mut member = restart(member, directory, u64::MAX).await;
    for round in 0..20 {
        for key in 0..40 {
            let lease = if key % 7 == 0 { 7 } else { 0 };
            let value = format!("{round} {}", incompressible((round, key), 50_000));
            member
                .apply(Kind::Put(put(&format!("key{key:02}"), &value, lease)))
                .await
                .expect("a put");
        }
        member.settle().await;
    }
    member.delete("key10", "key20").await;
    member.compact(member.revision() - 1).await;
    member.run_gc();
    member.settle().await;
    if format == StorageFormat::Segmented {
        // Segments shrink by themselves, so only a purged log leaves unused space.
        let applied = member.opened.state.applied().expect("something was applied");
        member.opened.log_store.purge(log_id(applied)).await.expect("purged");
    }
    member.opened.engine.enable_journal(directory, 1).expect("a journal");
    for number in 0..30 {
        member.put(&format!("late{number}"), "v").await.expect("a put");
    }
    let contents = visible(&member);
    (member, contents)
}

pub fn file_bytes(member: &Member) -> u64 {
    member.opened.engine.usage().file_bytes
}

#[tokio::test]
async fn a_file_that_is_mostly_unused_is_rewritten() {
    for format in LAYOUTS {
        let directory = tempfile::tempdir().expect("a directory");
        let (member, expected) = grown(directory.path(), format).await;
        let before = file_bytes(&member);
        let unchanged = restart(member, directory.path(), 1 << 40).await;
        assert!(
            visible(&unchanged) == expected && file_bytes(&unchanged) >= before,
            "below the threshold nothing is done"
        );
        let vote = unchanged.opened.has_vote;
        let member = restart(unchanged, directory.path(), 10 * MIB).await;
        let after = file_bytes(&member);
        println!("{before} bytes, then {after}");
        assert!(after < before / 2, "{before} bytes, then {after}");
        assert!(visible(&member) == expected && member.opened.has_vote == vote);
        let mut member = restart(member, directory.path(), 40 * MIB).await;
        assert!(visible(&member) == expected, "nothing more to gain");
        member.put("after", "1").await.expect("a put");
        member.settle().await;
        let member = member.restart(directory.path()).await;
        assert_eq!(member.value("after").as_deref(), Some("1"));
        assert_eq!(count_entries(directory.path(), "db-"), 1);
    }
}

/// Simulates a crash at this step of the cutover.
#[derive(Debug)]
struct CrashAt(&'static str);

impl Faults for CrashAt {
    fn at(&self, step: &'static str) -> std::io::Result<()> {
        if step == self.0 { Err(std::io::Error::other("the end")) } else { Ok(()) }
    }
}

#[tokio::test]
async fn an_interrupted_defragmentation_leaves_the_old_store_or_the_new_one() {
    for format in LAYOUTS {
        let directory = tempfile::tempdir().expect("a directory");
        let (member, expected) = grown(directory.path(), format).await;
        member.opened.engine.close().expect("closes");
        drop(member);
        for step in ["begun", "synced", "pointed", "done"] {
            let copy = copies::copy(directory.path()).expect("it can be copied");
            let step = format!("move: {step}").leak();
            let engine = engine::Options {
                faults: Some(Arc::new(CrashAt(step))),
                ..engine::Options::default()
            };
            let options =
                Options { engine, defragment_from_bytes: Some(10 * MIB), ..Options::default() };
            assert!(
                open(copy.path(), options, Arc::new(ResultCollector::default())).is_err(),
                "{step}"
            );
            let member = Member::open(copy.path()).replayed().await.expect("the log applies");
            assert!(visible(&member) == expected, "{step}");
        }
    }
}

#[tokio::test]
async fn a_new_store_has_nothing_to_reclaim() {
    let directory = tempfile::tempdir().expect("a directory");
    let options = || Options { defragment_from_bytes: Some(1), ..Options::default() };
    let opened = open(directory.path(), options(), Arc::new(ResultCollector::default()))
        .expect("a new store");
    opened.engine.close().expect("closes");
    drop(opened);
    let opened = open(directory.path(), options(), Arc::new(ResultCollector::default()))
        .expect("the store opens");
    assert_eq!(opened.state.applied(), None);
}
