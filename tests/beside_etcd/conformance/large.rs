//! Large ranges, which are sent while they are still being read.

use crate::conformance::build::{Op, compact, compare, delete, get, put, range, then, txn};
use crate::conformance::pair::Pair;
use crate::conformance::watching::{Seen, Streams, span};
use rusd::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{
    HashKvRequest, RangeRequest, RangeResponse, RequestOp, WatchCreateRequest, request_op,
};
use rusd_testkit::client::Client;

/// How many operations a transaction may have by default.
const OPS: usize = 128;

/// Puts of the keys `from`, `from + step`, ... below `to`. Their values have many different lengths
/// and repeat `word`.
fn puts(from: usize, to: usize, step: usize, word: &str) -> Vec<Vec<RequestOp>> {
    let puts: Vec<RequestOp> = (from..to)
        .step_by(step)
        .map(|number| {
            let put = put(&format!("key{number:06}"), &word.repeat(1 + number * 7919 % 400));
            RequestOp { request: Some(request_op::Request::RequestPut(put)) }
        })
        .collect();
    puts.chunks(OPS).map(<[RequestOp]>::to_vec).collect()
}

#[tokio::test]
async fn large_ranges_are_the_same_at_all_revisions() {
    let pair = Pair::start(&[]).await;
    for ops in puts(0, 4000, 1, "first").into_iter().chain(puts(0, 4000, 3, "second")) {
        pair.accepted(then(ops)).await;
    }
    let all = range("key", "kez");
    for revision in [0, 20, 33, 35] {
        for limit in [0, 1500, 3999, 4000, 5000] {
            pair.same(RangeRequest { revision, limit, ..all.clone() }).await;
        }
        pair.same(RangeRequest { revision, serializable: true, ..range("key001", "\0") }).await;
    }
    pair.same(RangeRequest { keys_only: true, ..all.clone() }).await;
    pair.same(RangeRequest { sort_order: 2, ..all.clone() }).await;
    pair.accepted(compact(33)).await;
    for revision in [32, 33, 34] {
        pair.same(RangeRequest { revision, ..all.clone() }).await;
    }
}

/// Values of 12 KB on average, as pods have. A page of them is not buffered.
#[tokio::test]
async fn pages_of_large_values_are_the_same() {
    let pair = Pair::start(&[]).await;
    let [first, second] = ["first", "later"].map(|word| word.repeat(12));
    for ops in puts(0, 600, 1, &first).concat().chunks(50) {
        pair.accepted(then(ops.to_vec())).await;
    }
    pair.accepted(then(puts(0, 600, 7, &second).concat())).await;
    pair.accepted(delete("key000100", "key000110")).await;
    for revision in [0, 10, 13] {
        for limit in [300, 450, 589, 590, 600] {
            pair.same(RangeRequest { revision, limit, ..range("key", "kez") }).await;
        }
        pair.same(RangeRequest { revision, limit: 300, ..range("key000299\0", "kez") }).await;
    }
}

/// All keys differ in every field by which they are sorted, because etcd returns equal ones in
/// a random order.
#[tokio::test]
async fn large_ranges_are_sorted() {
    let pair = Pair::start(&[]).await;
    for number in (0..600).map(|number| number * 7 % 600) {
        pair.accepted(put(
            &format!("key{number:03}"),
            &format!("{:03}{}", number * 11 % 600, "v".repeat(3000)),
        ))
        .await;
    }
    for (sort_order, sort_target) in
        (0..3).flat_map(|order| [0, 2, 3, 4].map(|target| (order, target)))
    {
        for limit in [0, 1, 550] {
            pair.same(RangeRequest { sort_order, sort_target, limit, ..range("key", "kez") }).await;
        }
    }
}

/// Thousands of keys, most of which are deleted and compacted, and writes that depend
/// on what is left.
#[tokio::test]
async fn what_mass_deletes_leave_is_the_same() {
    let mut pair = Pair::start(&[]).await;
    let (keys, left) = (12_000, 40);
    for ops in puts(0, keys, 1, "v") {
        pair.accepted(then(ops)).await;
    }
    let key = |number: usize| format!("key{number:06}");
    let gaps: Vec<RequestOp> = (0..keys)
        .step_by(left)
        .map(|number| delete(&key(number + 1), &key(number + left)).op())
        .collect();
    for gaps in gaps.chunks(OPS) {
        pair.accepted(then(gaps.to_vec())).await;
    }
    let revision = 1 + keys.div_ceil(OPS) + gaps.len().div_ceil(OPS);
    pair.accepted(compact(i64::try_from(revision).expect("small"))).await;
    let all = range("key", "kez");
    for restarted in [false, true] {
        for number in (0..keys).step_by(37) {
            let absent =
                compare(&key(number), CompareResult::Equal, TargetUnion::CreateRevision(0));
            pair.same(txn(
                vec![absent],
                vec![put(&key(number), "new").op()],
                vec![get(&key(number)).op()],
            ))
            .await;
        }
        pair.same(all.clone()).await;
        pair.same(RangeRequest { count_only: true, ..range(&key(1111), &key(7777)) }).await;
        pair.same(HashKvRequest::default()).await;
        if !restarted {
            for cluster in [&mut pair.etcd, &mut pair.rusd] {
                cluster.kill(0);
                cluster.start(0);
                cluster.wait_all().await;
            }
        }
    }
}

/// The deleted values lie in many frames. A frame must not be read once for each value, and a value
/// must not keep its whole frame in memory.
#[tokio::test]
async fn watchers_get_the_previous_values_of_mass_deletes() {
    let mut pair = Pair::start(&[]).await;
    for ops in puts(0, 20_000, 1, "v") {
        pair.accepted(then(ops)).await;
    }
    pair.accepted(delete("key", "kez")).await;
    let start_revision = 2 + i64::try_from(20_000_usize.div_ceil(OPS)).expect("few txns");
    let mut streams = Streams::open(&pair);
    let mut seen = Seen::both();
    let create = WatchCreateRequest { start_revision, prev_kv: true, ..span("key", "kez") };
    streams.send(RequestUnion::CreateRequest(create)).await;
    for (stream, seen) in streams.0.iter_mut().zip(&mut seen) {
        seen.take(stream).await;
        seen.catch_up(stream, start_revision).await;
    }
    Seen::assert_same(&seen[0], &seen[1]);
    assert_eq!(seen[0].count(), 20_000);
    let resident = pair.rusd.members[0].process().resident_bytes();
    assert!(resident < 500 << 20, "20,000 values of 200 bytes take {} MiB", resident >> 20);
}

async fn list(client: &Client, revision: i64) -> RangeResponse {
    let request = RangeRequest { revision, ..range("key", "kez") };
    client.kv.clone().range(request).await.expect("a range").into_inner()
}

#[tokio::test]
async fn a_large_range_shows_one_revision_whatever_happens_meanwhile() {
    let pair = Pair::start(&[]).await;
    let client = &pair.clients()[1];
    for ops in puts(0, 4000, 1, "first") {
        client.kv.clone().txn(then(ops)).await.expect("a txn");
    }
    let writes = async {
        for round in 0..4 {
            for ops in puts(round, 4000, 2, &format!("round {round} ")) {
                client.kv.clone().txn(then(ops)).await.expect("a txn");
            }
        }
    };
    let lists = async {
        let mut seen = Vec::new();
        for _ in 0..12 {
            seen.push(list(client, 0).await);
        }
        seen
    };
    let ((), seen) = tokio::join!(writes, lists);
    for answer in &seen {
        let revision = answer.header.as_ref().expect("a header").revision;
        let again = list(client, revision).await;
        assert!(again.kvs == answer.kvs && again.count == 4000, "at revision {revision}");
    }
    let revisions: std::collections::BTreeSet<i64> =
        seen.iter().filter_map(|answer| Some(answer.header.as_ref()?.revision)).collect();
    assert!(revisions.len() > 1, "nothing was written meanwhile: {revisions:?}");
}
