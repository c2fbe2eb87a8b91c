//! The bounds on garbage. No background task collects it here, as during the replay at startup.

use rusd_storage::raft::{Options, open};
use rusd_testkit::store::{Member, ResultCollector};
use std::path::Path;
use std::sync::Arc;

fn member_with_quota(directory: &Path, quota_bytes: Option<u64>) -> Member {
    let Member { opened, next, .. } = Member::open(directory);
    opened.engine.close().expect("closed");
    drop(opened);
    let answers = Arc::new(ResultCollector::default());
    let mut options = Options { quota_bytes, ..Options::default() };
    options.engine.without_sync = true;
    let opened = open(directory, options, answers.clone()).expect("opened");
    Member { opened, answers, next }
}

async fn put_and_compact(member: &mut Member, keys: impl Iterator<Item = u32>, value_bytes: usize) {
    let value = "v".repeat(value_bytes);
    for key in keys {
        member.put(&format!("k{key}"), &value).await.expect("a put");
    }
    member.compact(member.opened.state.store().revision()).await;
}

/// The size with garbage, in percent of the size without it.
fn held_percent(member: &Member) -> u64 {
    let sizes = member.opened.state.sizes();
    sizes.held * 100 / sizes.live
}

/// No frame becomes half dead. The lower bounds show that no more is rewritten than needed.
#[tokio::test]
async fn a_cycle_leaves_a_quarter_of_garbage_or_a_sixteenth_when_space_is_short() {
    for value_bytes in [500, 3_000, 15_000] {
        let directory = tempfile::tempdir().expect("a directory");
        let mut member = member_with_quota(directory.path(), None);
        let keys = 3_000_000 / value_bytes as u32;
        put_and_compact(&mut member, (0..keys).chain((0..keys).step_by(3)), value_bytes).await;
        member.run_gc();
        let normal = held_percent(&member);
        member.opened.state.store().set_space_tight(true);
        member.run_gc();
        let tight = held_percent(&member);
        assert!((120..=125).contains(&normal), "{normal} % with {value_bytes} bytes");
        assert!((102..=106).contains(&tight), "{tight} % with {value_bytes} bytes");
        assert_eq!(member.all().len(), keys as usize);
        member.self_check().expect("consistent");
    }
}

#[tokio::test]
async fn compacted_history_is_not_needed_even_while_a_reader_pins_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = member_with_quota(directory.path(), Some(1_000_000));
    let store = member.opened.state.store();
    let pin = store.pin();
    put_and_compact(&mut member, (0..30).map(|number| number % 3), 100_000).await;
    assert!(!store.can_compact());
    assert_eq!(store.needed_bytes() / 100_000, 3);
    for _ in 0..12 {
        member.put("k0", &"v".repeat(100_000)).await.expect("a put");
    }
    assert_eq!(store.needed_bytes() / 100_000, 12, "later history counts");
    drop(pin);
    member.run_gc();
    assert_eq!(store.needed_bytes() / 100_000, 15);
}

#[tokio::test]
async fn apply_keeps_the_store_near_its_quota() {
    const QUOTA_BYTES: u64 = 2_000_000;
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = member_with_quota(directory.path(), Some(QUOTA_BYTES));
    for round in 0..40 {
        let keys = (0..20).map(|number| (round * 20 + number) * 37 % 100);
        put_and_compact(&mut member, keys, 12_000).await;
        let held = member.opened.state.held_bytes();
        assert!(held < QUOTA_BYTES / 4 * 5, "{held} bytes in round {round}");
    }
    assert_eq!(member.all().len(), 100);
    member.self_check().expect("consistent");
}

#[tokio::test]
async fn apply_prunes_a_backlog_of_compactions_without_a_quota() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = member_with_quota(directory.path(), None);
    for round in 0..40 {
        put_and_compact(&mut member, (0..1000).map(|number| number % 100), 100).await;
        let revisions = member.opened.state.store().prefix_total(b"").sum.revisions;
        assert!(revisions < 30_000, "{revisions} revisions in memory in round {round}");
    }
}
