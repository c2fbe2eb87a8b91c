//! Snapshot transfer: the state is installed on another member, and survives restarts there.

use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_storage::engine::StorageFormat;
use rusd_testkit::store::moving::{chunks, directories, install, outgoing, visible};
use rusd_testkit::store::{Member, put};
use rusd_testkit::values::compressible;

#[tokio::test]
async fn all_parts_move_and_stay_after_a_restart() {
    let (from, to) = directories();
    let mut sender = Member::open(from.path());
    sender.apply(Kind::LeaseGrant(LeaseGrant { id: 7, ttl_secs: 60 })).await.expect("a lease");
    for round in 0..40 {
        for key in 0..20 {
            let lease = if key % 5 == 0 { 7 } else { 0 };
            let value = format!("{round} {}", "x".repeat(200));
            sender.apply(Kind::Put(put(&format!("key{key}"), &value, lease))).await.expect("a put");
        }
    }
    sender.delete("key1", "key12").await;
    sender.apply(Kind::Compact(Compact { revision: 700 })).await.expect("compacts");
    let alarm = Alarm {
        action: alarm::Action::Activate as i32,
        member_id: 3,
        r#type: AlarmType::Corrupt as i32,
    };
    sender.apply(Kind::Alarm(alarm)).await.expect("an alarm");

    let mut receiver = Member::open(to.path());
    receiver.put("of the past", "gone").await.expect("a put");
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    let revision = receiver.opened.state.revision();
    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
    assert_eq!(visible(&receiver), visible(&sender));
    assert_eq!(*revision.borrow(), sender.revision(), "the watch survives the switch");
    let receiver = receiver.restart(to.path()).await;
    assert_eq!(visible(&receiver), visible(&sender));
}

/// The watch dispatcher continues from the old state into the new one. No history that it still
/// needs is erased in between.
#[tokio::test]
async fn the_follower_of_the_old_state_follows_the_new_one() {
    let (from, to) = directories();
    let (mut sender, mut receiver) = (Member::open(from.path()), Member::open(to.path()));
    for value in 0..20 {
        sender.put("key", &value.to_string()).await.expect("a put");
    }
    receiver.opened.state.store().keep_from(2);
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
    receiver.compact(21).await;
    receiver.run_gc();
    let store = receiver.opened.state.store();
    assert_eq!(store.remaining_history(2, 21, usize::MAX).expect("it is all there").0.len(), 20);
    store.keep_from(22);
    receiver.run_gc();
    store.remaining_history(2, 21, usize::MAX).expect_err("the history is released");
}

#[tokio::test]
async fn what_is_applied_meanwhile_is_no_part_of_it() {
    let (from, to) = directories();
    let mut sender = Member::open(from.path());
    for key in 0..3000 {
        sender.put(&format!("key{key}"), &"x".repeat(300)).await.expect("a put");
    }
    let before = visible(&sender);
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    let mut sent = vec![outgoing.next_chunk().expect("a head").expect("a head")];
    sender.delete("key", "kez").await;
    sender.apply(Kind::Compact(Compact { revision: 3002 })).await.expect("compacts");
    let store = sender.opened.state.store();
    while store.compact_step().expect("a step") {}
    sent.extend(chunks(&mut outgoing));
    let mut receiver = Member::open(to.path());
    install(&mut receiver, &meta, sent).await;
    assert_eq!(visible(&receiver), before);
    drop(outgoing);
    while store.compact_step().expect("a step") {}
    assert_eq!(sender.opened.state.store().key_count(), 0);
}

#[tokio::test]
async fn a_transfer_that_is_repeated_gets_the_same_point() {
    let (from, _to) = directories();
    let mut sender = Member::open(from.path());
    sender.put("a", "1").await.expect("a put");
    let (first_meta, mut first) = outgoing(&mut sender).await;
    sender.put("a", "2").await.expect("a put");
    let (second_meta, mut second) = outgoing(&mut sender).await;
    assert_eq!(first_meta, second_meta);
    assert_eq!(chunks(&mut first), chunks(&mut second));
    let hold = first.hold();
    drop((first, second));
    let (held_meta, _) = outgoing(&mut sender).await;
    assert_eq!(held_meta, first_meta, "a transfer that broke holds it, too");
    drop(hold);
    let (third_meta, third) = outgoing(&mut sender).await;
    assert!(third_meta.last_log_id > first_meta.last_log_id);
    // A receiver of the old snapshot would next need log entries that are purged here.
    sender.put("a", "3").await.expect("a put");
    sender.settle().await;
    sender.opened.engine.purge(
        sender.opened.state.applied().expect("applied"),
        Box::new(|result| result.expect("purged")),
    );
    let (fourth_meta, _fourth) = outgoing(&mut sender).await;
    assert!(fourth_meta.last_log_id > third_meta.last_log_id);
    drop(third);
}

/// One revision is larger than a message, and the last frame of records holds only
/// the last revision.
#[tokio::test]
async fn frames_of_any_size_keep_their_place() {
    let (from, to) = directories();
    let mut sender = Member::open(from.path());
    let operations = (0..20_000)
        .map(|key| Operation {
            operation: Some(operation::Operation::Put(put(
                &format!("key{key:05}"),
                &"x".repeat(60),
                0,
            ))),
        })
        .collect();
    sender
        .apply(Kind::Txn(Txn { success: operations, ..Txn::default() }))
        .await
        .expect("a large txn");
    sender.put("last", &"y".repeat(100_000)).await.expect("a put");
    let mut receiver = Member::open_with(to.path(), 0);
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
    assert_eq!(
        visible(&receiver),
        visible(&sender),
        "nothing is resident at the receiver: all of it is found in frames"
    );
    let mut receiver = receiver.restart(to.path()).await;
    for member in [&mut sender, &mut receiver] {
        member.put("last", "z").await.expect("a put");
    }
    assert_eq!(visible(&receiver), visible(&sender));
}

#[tokio::test]
async fn the_replaced_state_writes_nothing_into_the_new_one() {
    let (from, to) = directories();
    let mut sender = Member::open(from.path());
    let mut receiver = Member::open(to.path());
    for key in 0..2000 {
        receiver.put(&format!("old{}", key % 7), &"x".repeat(100)).await.expect("a put");
    }
    receiver.apply(Kind::Compact(Compact { revision: 1990 })).await.expect("compacts");
    let old = receiver.opened.state.store();
    while sender.next < receiver.next + 1 {
        sender.put("new", "1").await.expect("a put");
    }
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
    // A compaction of the old store may still be running.
    while old.compact_step().expect("a step") {}
    drop(old);
    assert_eq!(visible(&receiver), visible(&sender));
    let receiver = receiver.restart(to.path()).await;
    assert_eq!(visible(&receiver), visible(&sender));
}

/// With millions of leases the image is larger than the largest message.
#[tokio::test]
async fn an_image_larger_than_a_message_goes_in_parts() {
    use rusd_storage::raft::types::{Membership, Node, Payload};
    use std::collections::{BTreeMap, BTreeSet};
    const MESSAGE_BYTES_MAX: usize = 64 << 20;
    let (from, to) = directories();
    let mut sender = Member::open(from.path());
    // The URL is both in the membership and in the member's record.
    let node = Node { peer_urls: vec!["u".repeat(MESSAGE_BYTES_MAX / 2 + 1)] };
    let membership = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, node)]))
        .expect("a voter with a node");
    sender
        .apply_payload(Payload { command: None, membership: Some(membership) })
        .await
        .expect("the node is well");
    sender.put("a", "1").await.expect("a put");
    let mut receiver = Member::open(to.path());
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    let chunks = chunks(&mut outgoing);
    assert!(
        chunks.iter().all(|chunk| chunk.len() < MESSAGE_BYTES_MAX),
        "{:?}",
        chunks.iter().map(bytes::Bytes::len).collect::<Vec<_>>()
    );
    let mut taking = rusd_storage::transfer::Receiver::begin(receiver.opened.engine.clone())
        .expect("a partial store");
    chunks.into_iter().for_each(|chunk| taking.chunk(chunk).expect("a good chunk"));
    rusd_testkit::store::moving::switch(&mut receiver, &meta, taking).await;
    assert_eq!(visible(&receiver), visible(&sender));
    assert_eq!(receiver.opened.state.members(), sender.opened.state.members());
}

/// The first frame has a lease, and one in the middle has a record that is not yet erased.
#[tokio::test]
async fn only_frames_with_something_to_omit_are_rebuilt() {
    let (from, to) = directories();
    let mut sender = Member::in_format(from.path(), StorageFormat::Segmented);
    sender.apply(Kind::LeaseGrant(LeaseGrant { id: 7, ttl_secs: 60 })).await.expect("a lease");
    for key in (0..42).chain([20]) {
        sender.put(&format!("key{key}"), &compressible(key, 14_000)).await.expect("a put");
    }
    sender.settle().await;
    sender.compact(sender.revision()).await;
    sender.put("last", "").await.expect("a put");
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    let sent = chunks(&mut outgoing);

    let files = |path: &std::path::Path| {
        std::fs::read_dir(path).into_iter().flatten().map(|entry| entry.expect("listed").path())
    };
    let segments = files(from.path()).filter(|path| path.to_string_lossy().contains("/state-"));
    let read = |path| std::fs::read(path).expect("a segment");
    let stored = segments.flat_map(|path| files(&path)).map(read).collect::<Vec<_>>().concat();
    // The only part of a packed frame follows 62 bytes of headers.
    let frames = sent.iter().filter(|chunk| chunk[0] == 6).map(|chunk| &chunk[62..]);
    let is_stored = |part: &[u8]| stored.windows(part.len()).any(|window| window == part);
    let kinds: String = frames.map(|part| if is_stored(part) { 's' } else { 'r' }).collect();
    assert_eq!(kinds, "rssssrsssssr", "s is a stored frame, and r is a rebuilt one");

    let mut receiver = Member::open(to.path());
    install(&mut receiver, &meta, sent).await;
    assert_eq!(visible(&receiver), visible(&sender));
}

#[tokio::test]
async fn frames_are_merged_for_a_receiver_that_accepts_no_packed_ones() {
    let (from, _to) = directories();
    let mut sender = Member::open(from.path());
    for key in 0..6 {
        sender.put(&format!("key{key}"), &compressible(key, 20_000)).await.expect("a put");
        sender.settle().await;
    }
    let (_, mut outgoing) = outgoing(&mut sender).await;
    outgoing.pack_frames(false);
    let kinds: Vec<u8> = chunks(&mut outgoing).iter().map(|chunk| chunk[0]).collect();
    assert_eq!(kinds, [1, 2, 2, 3], "the head, two frames and the end");
}
