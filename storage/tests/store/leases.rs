//! Disk usage of many leases.

use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_storage::engine::{Compression, Engine, Options};
use rusd_testkit::store::{Member, put};
use tempfile::TempDir;

/// Ids of the size that a server chooses, so that they take as many bytes when they are encoded.
fn id(number: i64) -> i64 {
    (number << 40) | 0x1234_5678
}

/// The store is uncompressed. Lease records shrink so much that compression would hide a leak.
async fn member(leases: i64) -> (TempDir, Member) {
    let directory = tempfile::tempdir().expect("a directory");
    let options = Options { compression: Some(Compression::None), ..Options::default() };
    let (engine, _) =
        Engine::open(directory.path(), options, &mut |_| Ok(())).expect("a new store");
    engine.close().expect("closes");
    drop(engine);
    let mut member = Member::open_with(directory.path(), 64 << 20);
    assert!(!member.opened.engine.compresses(), "an existing store keeps its format");
    for number in 1..=leases {
        member
            .apply(Kind::LeaseGrant(LeaseGrant { id: id(number), ttl_secs: 600 }))
            .await
            .expect("a lease");
    }
    (directory, member)
}

/// Checkpoints the remaining TTL of every lease, as a leader does periodically.
async fn checkpoint(member: &mut Member, leases: i64, remaining_ttl_secs: i64) {
    for first in (1..=leases).step_by(1000) {
        let items = (first..first + 1000)
            .map(|number| lease_checkpoint::Item { id: id(number), remaining_ttl_secs, granted: 0 })
            .collect();
        member.apply(Kind::LeaseCheckpoint(LeaseCheckpoint { items })).await.expect("a checkpoint");
    }
}

/// Bytes of the state's frames when everything is on disk.
async fn state_bytes(member: &mut Member) -> u64 {
    member.settle().await;
    member.opened.engine.usage().frame_bytes - member.opened.engine.log_bytes()
}

async fn assert_restored(directory: &TempDir, member: Member) {
    let (leases, keys) = (member.opened.state.leases(), member.all());
    let member = member.restart_with(directory.path(), 64 << 20).await;
    assert!(member.opened.state.leases() == leases && member.all() == keys, "something is lost");
}

/// Without key changes there are no compactions. Lease checkpoints must still not fill the disk.
#[tokio::test]
async fn leases_that_only_live_on_take_no_more_disk() {
    const LEASES: i64 = 20_000;
    let (directory, mut member) = member(LEASES).await;
    let mut most = 0;
    for round in 0..40 {
        checkpoint(&mut member, LEASES, 300 + round).await;
        member.run_gc();
        most = most.max(state_bytes(&mut member).await);
    }
    println!("{most} bytes at most for {LEASES} leases");
    assert!(most < 4 << 20, "{most} bytes");
    assert_restored(&directory, member).await;
}

/// Live keys share frames with obsolete lease changes, which GC must still remove.
#[tokio::test]
async fn images_leave_the_disk_from_among_living_keys() {
    const LEASES: i64 = 20_000;
    let (directory, mut member) = member(LEASES).await;
    for round in 0..20 {
        for key in 0..20 {
            let lease = id(1 + round * 20 + key);
            member
                .apply(Kind::Put(put(&format!("{round}/{key}"), &"v".repeat(100), lease)))
                .await
                .expect("a put");
        }
        checkpoint(&mut member, LEASES, 300 + round).await;
    }
    let before = state_bytes(&mut member).await;
    let revision = member.revision();
    member.compact(revision).await;
    member.run_gc();
    let after = state_bytes(&mut member).await;
    println!("{before} bytes before the sweep, {after} after it, with {LEASES} leases");
    assert!(after < 3 << 20, "{after} bytes, of {before}");
    assert_restored(&directory, member).await;
}

/// Images take no more space than the changes between them, however many leases there are.
#[tokio::test]
async fn what_a_lease_takes_does_not_grow_with_their_number() {
    let (directory, mut member) = member(10_000).await;
    let few = state_bytes(&mut member).await;
    for number in 10_001..=80_000 {
        member
            .apply(Kind::LeaseGrant(LeaseGrant { id: id(number), ttl_secs: 600 }))
            .await
            .expect("a lease");
    }
    // GC hasn't run yet, so this is everything that was written.
    let many = state_bytes(&mut member).await;
    println!("{} bytes a lease of 10,000, {} of 80,000", few / 10_000, many / 80_000);
    assert!(many < few * 8 * 3, "{few} bytes for 10,000, {many} for 80,000");
    assert_restored(&directory, member).await;
}
