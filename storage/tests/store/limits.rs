//! Size limits stay exact to the byte, whatever happens to the keys. `RUSD_KEYS` sets the number of
//! keys.

use rusd_storage::Rejection;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_testkit::store::moving::{chunks, install, outgoing};
use rusd_testkit::store::{Member, put};

/// Little enough that most values are on disk only.
const MEMORY_BYTES: u64 = 100_000;
const PREFIX: &str = "/a/";

fn key(number: usize) -> String {
    format!("/{}/{number:06}", if number.is_multiple_of(3) { "b" } else { "a" })
}

async fn limit(member: &mut Member, most: u64) {
    let limit = Limit { kind: limit::Kind::Size as i32, name: PREFIX.into(), most };
    member
        .apply(Kind::ChangeLimits(ChangeLimits { set: vec![limit], removed: Vec::new() }))
        .await
        .expect("there is room for one");
}

/// Sets the limit so that four bytes are left, and tries to put five, and then four.
async fn check(member: &mut Member, when: &str) {
    let all = member.all();
    let held = all
        .iter()
        .filter(|kv| kv.key.starts_with(PREFIX.as_bytes()))
        .map(|kv| (kv.key.len() + kv.value.len()) as u64);
    limit(member, held.sum::<u64>() + 4).await;
    assert_eq!(
        member.put("/a/x", "y").await.err(),
        Some(Rejection::PrefixFull(PREFIX.into())),
        "{when}"
    );
    member.put("/a/x", "").await.unwrap_or_else(|error| panic!("{when}: {error}"));
    member.delete("/a/x", "").await;
}

#[tokio::test]
async fn the_last_byte_counts_after_all_that_can_happen_to_keys() {
    let keys = std::env::var("RUSD_KEYS").ok().and_then(|keys| keys.parse().ok()).unwrap_or(12_000);
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open_with(directory.path(), MEMORY_BYTES);
    for round in 0..3 {
        for numbers in (0..keys).collect::<Vec<_>>().chunks(100) {
            let put = |number: &usize| Operation {
                operation: Some(operation::Operation::Put(put(
                    &key(*number),
                    &"x".repeat((number + 7 * round) % 90),
                    0,
                ))),
            };
            let success = numbers.iter().map(put).collect();
            member.apply(Kind::Txn(Txn { success, ..Txn::default() })).await.expect("a txn");
        }
        if round == 0 {
            check(&mut member, "written").await;
        }
        limit(&mut member, u64::MAX).await;
    }
    check(&mut member, "written again").await;
    member.delete(&key(100), &key(keys / 6)).await;
    check(&mut member, "deleted in part").await;
    member.compact(member.revision() - 3).await;
    check(&mut member, "compacted").await;
    member.run_gc();
    check(&mut member, "swept").await;
    let mut member = member.restart_with(directory.path(), MEMORY_BYTES).await;
    check(&mut member, "opened again").await;
    let other = tempfile::tempdir().expect("a directory");
    let mut receiver = Member::open_with(other.path(), MEMORY_BYTES);
    let (meta, mut outgoing) = outgoing(&mut member).await;
    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
    assert_eq!(
        receiver.put("/a/x", "xyzzy").await.err(),
        Some(Rejection::PrefixFull(PREFIX.into())),
        "the limit came along"
    );
    check(&mut receiver, "moved").await;
    let mut receiver = receiver.restart_with(other.path(), MEMORY_BYTES).await;
    assert_eq!(
        receiver.put("/a/x", "xyzzy").await.err(),
        Some(Rejection::PrefixFull(PREFIX.into())),
        "the limit stays"
    );
    check(&mut receiver, "moved, and opened again").await;
}

/// After this many changes an image supersedes all earlier ones, which are then removed from disk.
#[tokio::test]
async fn limits_outlive_the_command_that_set_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = Member::open(directory.path());
    limit(&mut member, 4).await;
    for number in 0..10_100 {
        let version = format!("3.6.{number}");
        member
            .apply(Kind::SetClusterVersion(SetClusterVersion { version }))
            .await
            .expect("a version");
    }
    member.settle().await;
    member.opened.state.request_full_gc();
    member.run_gc();
    let mut member = member.restart(directory.path()).await;
    assert_eq!(member.put("/a/x", "y").await.err(), Some(Rejection::PrefixFull(PREFIX.into())));
    member.put("/a/x", "").await.expect("it fits exactly");
}
