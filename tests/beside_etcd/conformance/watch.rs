//! The Watch service in lockstep: each response is awaited before the next request.

use crate::conformance::build::{Op, compact, delete, grant, put, then};
use crate::conformance::pair::Pair;
use crate::conformance::watching::{Stream, Streams, key, span};
use rusd::pb::etcdserverpb::watch_create_request::FilterType;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{LeaseRevokeRequest, PutRequest, WatchCreateRequest, WatchRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;

#[tokio::test]
async fn creating_and_cancelling() {
    let pair = Pair::start(&[]).await;
    pair.accepted(put("k", "v")).await;
    let mut streams = Streams::open(&pair);
    // Without watches there are no progress notifications, and cancelling an unknown id gets no
    // response.
    streams.progress().await;
    streams.cancel(0).await;
    streams.cancel(-1).await;
    let with = |watch_id| WatchCreateRequest { watch_id, ..key("k") };
    for create in [
        with(0),
        with(0),
        with(2),
        with(0),
        with(2),
        with(-1),
        with(-1),
        with(-9),
        with(i64::MAX),
        key(""),
        span("", "\0"),
        span("k", "k"),
        span("k", "a"),
        span("\0", "\0"),
        span("k", "\0"),
        WatchCreateRequest { start_revision: -1, ..key("k") },
        WatchCreateRequest { start_revision: i64::MIN, watch_id: 77, ..key("k") },
        WatchCreateRequest { start_revision: 99, ..key("k") },
        WatchCreateRequest { filters: vec![7, -3], ..key("k") },
        WatchCreateRequest { watch_id: 2, ..span("k", "a") },
    ] {
        streams.create(create).await;
    }
    for id in [0, 2, -9, 2] {
        streams.cancel(id).await;
    }
    for _ in 0..3 {
        streams.same("a cancel").await;
    }
    streams.silent("the second cancel of the same id").await;
    streams.create(with(2)).await;
    streams.create(with(0)).await;
    for stream in &streams.0 {
        stream.send(RequestUnion::ProgressRequest(Default::default())).await;
    }
    // One watch begins in the future, so there is no progress notification for the whole stream.
    streams.silent("progress of a stream with a watch of the future").await;
}

#[tokio::test]
async fn events_as_they_happen() {
    let pair = Pair::start(&[]).await;
    pair.accepted(grant(7, 600)).await;
    pair.accepted(put("a", "old")).await;
    let mut streams = Streams::open(&pair);
    let filters =
        [vec![], vec![FilterType::Noput as i32], vec![FilterType::Nodelete as i32], vec![0, 1]];
    for prev_kv in [false, true] {
        for filters in filters.clone() {
            streams.create(WatchCreateRequest { prev_kv, filters, ..span("a", "c") }).await;
        }
    }
    streams.create(key("a")).await;
    streams.create(WatchCreateRequest { start_revision: 8, ..key("a") }).await;
    let leased = |key: &str| PutRequest { lease: 7, ..put(key, "leased") };
    // Each change comes with the number of watches above that see it. 4 watches see puts, 4 see
    // deletes, 6 see either, and the last two watches only see changes of `a`.
    let changes: Vec<(crate::conformance::call::Call, usize)> = vec![
        (put("a", "1").into(), 5),
        (put("a", "1").into(), 5),
        (put("b", "2").into(), 4),
        (put("z", "3").into(), 0),
        (delete("a", "").into(), 5),
        (put("a", "4").into(), 6),
        (leased("b").into(), 4),
        (leased("a").into(), 6),
        (then(vec![put("a", "5").op(), put("b", "5").op(), put("z", "5").op()]).into(), 6),
        (then(vec![put("a", "6").op(), delete("b", "").op()]).into(), 8),
        (delete("none", "").into(), 0),
        (then(vec![put("b", "7").op(), delete("b", "\0").op()]).into(), 6),
        (leased("b").into(), 4),
        (LeaseRevokeRequest { id: 7 }.into(), 4),
    ];
    for (change, answers) in changes {
        pair.accepted(change.clone()).await;
        streams.same_in_any_order(answers, &format!("{change:?}")).await;
        streams.progress().await;
        if pair_revision(&pair).await >= 8 {
            streams.same("progress").await;
        } else {
            streams.silent("progress before the start").await;
        }
    }
}

async fn pair_revision(pair: &Pair) -> i64 {
    let request = rusd::pb::etcdserverpb::RangeRequest { key: "k".into(), ..Default::default() };
    let answer = pair.clients()[1].kv.clone().range(request).await.expect("it serves").into_inner();
    answer.header.expect("always there").revision
}

#[tokio::test]
async fn past_events_come_first() {
    let pair = Pair::start(&[]).await;
    for value in 0..5 {
        pair.accepted(put("a", &value.to_string())).await;
        pair.accepted(then(vec![put("b", &value.to_string()).op(), delete("c", "").op()])).await;
        pair.accepted(put("c", "")).await;
    }
    // A put is acknowledged before watchers get its event. After a progress notification they have
    // all events.
    let mut received = Streams::open(&pair);
    received.create(key("z")).await;
    received.progress().await;
    received.same("all events are delivered").await;
    for start_revision in [1, 2, 3, 9, 16] {
        for (prev_kv, filters) in
            [(false, vec![]), (true, vec![0]), (true, vec![1]), (false, vec![0, 1])]
        {
            let mut streams = Streams::open(&pair);
            let nothing = filters.len() == 2;
            streams
                .create(WatchCreateRequest {
                    start_revision,
                    prev_kv,
                    filters: filters.clone(),
                    ..span("a", "d")
                })
                .await;
            // All earlier events come in a single response.
            let no_put_at_the_end = start_revision == 16 && filters == [0];
            if !nothing && !no_put_at_the_end {
                streams.same(&format!("from {start_revision} without {filters:?}")).await;
            }
            streams.create(key("a")).await;
        }
    }
}

#[tokio::test]
async fn compacted_watches() {
    let pair = Pair::start(&[]).await;
    for value in 0..8 {
        pair.accepted(put("a", &value.to_string())).await;
    }
    let mut streams = Streams::open(&pair);
    streams.create(key("a")).await;
    pair.accepted(compact(6)).await;
    for start_revision in [5, 1] {
        streams.create(WatchCreateRequest { start_revision, ..key("a") }).await;
        let answer = streams.same("compacted").await;
        assert!(answer.canceled && answer.compact_revision == 6, "{answer:?}");
    }
    // The compacted watch keeps its id until the client cancels it, and until then the stream gets
    // no progress notification.
    streams.create(WatchCreateRequest { watch_id: 1, ..key("a") }).await;
    streams.progress().await;
    streams.silent("progress of a stream with a compacted watch").await;
    streams.cancel(1).await;
    streams.same("the cancel of what was compacted").await;
    streams.cancel(2).await;
    streams.same("the cancel of what was compacted").await;
    streams.progress().await;
    streams.same("progress").await;
    for start_revision in [6, 7] {
        streams.create(WatchCreateRequest { start_revision, prev_kv: true, ..key("a") }).await;
        streams.same("from the border").await;
    }
}

/// An existing watch gets the event of a change even if the change is compacted at once.
#[tokio::test]
async fn compaction_right_after_a_write() {
    let pair = Pair::start(&[]).await;
    let mut streams = Streams::open(&pair);
    streams.create(key("a")).await;
    // The empty store is at revision 1.
    for revision in 2..102 {
        for client in pair.clients() {
            let mut kv = client.kv.clone();
            kv.put(put("a", &revision.to_string())).await.expect("accepted");
            kv.compact(rusd::pb::etcdserverpb::CompactionRequest { revision, physical: false })
                .await
                .expect("accepted");
        }
        streams.same("the change").await;
    }
}

/// The same at full speed: two puts and a compaction that hides the first of them are sent
/// together, thousands of times. With `RUSD_BIN` set to etcd, this shows that etcd sends all
/// these events, too.
#[tokio::test(flavor = "multi_thread")]
async fn no_compaction_overtakes_a_watcher() {
    let cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let mut streams: Vec<Stream> = (0..8).map(|_| Stream::open(&client)).collect();
    for stream in &mut streams {
        stream.send(RequestUnion::CreateRequest(span("a", "c"))).await;
        assert!(stream.answer().await.created);
    }
    let last = 2 * ROUNDS + 1;
    let watching: Vec<_> =
        streams.into_iter().map(|stream| tokio::spawn(all_revisions(stream, last))).collect();
    let mut compactions = 0;
    for revision in (3..=last).step_by(2) {
        let (mut kv, mut compacting) = (client.kv.clone(), client.kv.clone());
        let compact = compacting
            .compact(rusd::pb::etcdserverpb::CompactionRequest { revision, physical: false });
        let (first, second, compacted) =
            tokio::join!(client.put("a", "1"), kv.put(put("b", "2")), compact);
        assert!(first.is_ok() && second.is_ok(), "{first:?} {second:?}");
        // If the compaction arrives before the puts, it asks for a future revision and is refused.
        compactions += usize::from(compacted.is_ok());
    }
    assert!(compactions > 0);
    for watching in watching {
        watching.await.expect("it received every event");
    }
}

const ROUNDS: i64 = 2000;

async fn all_revisions(mut stream: Stream, last: i64) {
    let mut next = 2;
    while next <= last {
        let answer = stream.answer().await;
        assert!(!answer.canceled, "at {next} of {last}: {answer:?}");
        for event in answer.events {
            assert_eq!(event.kv.expect("a key").mod_revision, next);
            next += 1;
        }
    }
}

/// A response is split before the event with which it would reach the limit, previous values
/// included.
#[tokio::test]
async fn fragments() {
    let pair = Pair::start(&["--max-request-bytes=200000"]).await;
    let mut streams = Streams::open(&pair);
    for (fragment, prev_kv) in [(true, true), (true, false), (false, true)] {
        streams.create(WatchCreateRequest { fragment, prev_kv, ..span("a", "b") }).await;
    }
    // The limits are 200,000 bytes for a request and 724,288 for a response, so only previous
    // values can make a response too large.
    for (key, size) in (0..12).map(|key| (format!("a{key:02}"), 150_000 - 7_000 * key)) {
        pair.accepted(put(&key, &"v".repeat(size))).await;
        streams.same_in_any_order(3, "a put").await;
    }
    pair.accepted(delete("a", "b")).await;
    let mut received = Vec::new();
    for stream in &mut streams.0 {
        let mut parts = Vec::new();
        let mut ended = 0;
        while ended < 3 {
            let answer = stream.answer().await;
            ended += usize::from(!answer.fragment);
            parts.push((answer.watch_id, answer.fragment, answer.events.len()));
        }
        parts.sort_by_key(|(id, ..)| *id);
        received.push(parts);
    }
    assert_eq!(received[0], received[1]);
    assert!(received[1].len() > 3, "nothing was cut");
}

#[tokio::test]
async fn progress_is_notified_periodically() {
    let pair = Pair::start(&["--watch-progress-notify-interval=100ms"]).await;
    pair.accepted(put("a", "1")).await;
    let mut streams = Streams::open(&pair);
    streams.create(key("a")).await;
    // This is the last create, so all further responses are progress notifications.
    streams.create(WatchCreateRequest { progress_notify: true, ..key("a") }).await;
    for _ in 0..3 {
        let answer = streams.same("progress").await;
        assert!(answer.watch_id == 1 && answer.events.is_empty(), "{answer:?}");
    }
}

#[tokio::test]
async fn the_end_of_a_stream() {
    let pair = Pair::start(&[]).await;
    let mut streams = Streams::open(&pair);
    streams.create(key("a")).await;
    for stream in &streams.0 {
        stream.send(RequestUnion::ProgressRequest(Default::default())).await;
    }
    streams.same("progress").await;
    streams.0.iter_mut().for_each(crate::conformance::watching::Stream::close);
    pair.accepted(put("a", "1")).await;
    streams.same("a half-closed stream goes on").await;
    // A message without a request is ignored.
    let mut streams = Streams::open(&pair);
    for stream in &streams.0 {
        stream.raw(WatchRequest { request_union: None }).await;
    }
    streams.create(key("a")).await;
}
