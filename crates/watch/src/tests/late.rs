//! Reporting of late events.

use super::{CreateRequest, Fixture, collect, create, next};
use crate::WatchStream;
use crate::client_stats::{ClientCounter, ClientStats};
use crate::delay::LATE_THRESHOLD;
use crate::stream::Options;
use crate::watcher::QUEUE_ITEMS;
use rusd_storage::measure::HistogramSnapshot;
use rusd_transport::Address;
use std::sync::Arc;
use std::time::Duration;

/// How many delays there were, and how many of them were late.
fn late(observed: &HistogramSnapshot) -> (u64, u64) {
    let in_time = observed
        .buckets
        .iter()
        .rfind(|(bound, _)| *bound <= LATE_THRESHOLD.as_secs_f64())
        .map_or(0, |(_, count)| *count);
    (observed.count, observed.count - in_time)
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_is_counted_and_a_quick_one_is_not() {
    let (fixture, callers) = (Fixture::new(), Arc::new(ClientStats::default()));
    let options = Options { progress_interval: Duration::from_secs(600), fragment_bytes: 1 << 20 };
    let stream = |name: &str| {
        let caller = callers.connected(Address::Unix, name.into(), "");
        WatchStream::open_for(Some(caller), fixture.hub.clone(), options)
    };
    let (mut slow, mut quick) = (stream("slow"), stream("quick"));
    for stream in [&mut slow, &mut quick] {
        stream.create(create("a"));
        assert!(next(stream).await.created);
    }
    // More than the slow client's queue holds, so it later reads the rest from history.
    let mut last = 0;
    for _ in 0..2 * QUEUE_ITEMS {
        last = fixture.history.put("a");
        fixture.settle().await;
        assert_eq!(next(&mut quick).await.events().len(), 1);
    }
    let delays = &fixture.hub.delays;
    assert_eq!(
        (late(&delays.kept_up.observed()), late(&delays.caught_up.observed())),
        ((2 * QUEUE_ITEMS as u64, 0), (0, 0))
    );
    let waiting = fixture.hub.pending_events_by_client();
    assert_eq!(
        waiting.iter().map(|(client, events)| (&client.host[..], *events)).collect::<Vec<_>>(),
        [("slow", QUEUE_ITEMS)]
    );

    tokio::time::sleep(10 * LATE_THRESHOLD).await;
    // The slow client has not polled in all that time.
    assert_eq!(collect(&mut slow, last).await.len(), 2 * QUEUE_ITEMS);
    let (kept_up, caught_up) =
        (late(&delays.kept_up.observed()), late(&delays.caught_up.observed()));
    assert_eq!(kept_up, (3 * QUEUE_ITEMS as u64, QUEUE_ITEMS as u64));
    assert!(caught_up.0 > 0 && caught_up.0 == caught_up.1, "{caught_up:?}");
}

#[tokio::test(start_paused = true)]
async fn historical_events_are_not_late() {
    let fixture = Fixture::new();
    for _ in 0..10 {
        fixture.history.put("a");
    }
    tokio::time::sleep(10 * LATE_THRESHOLD).await;
    let mut stream = fixture.stream();
    stream.create(CreateRequest { start_revision: 2, ..create("a") });
    assert!(next(&mut stream).await.created);
    collect(&mut stream, 11).await;
    assert_eq!(late(&fixture.hub.delays.caught_up.observed()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_disconnects_with_late_events_counts_as_slow() {
    let (fixture, callers) = (Fixture::new(), Arc::new(ClientStats::default()));
    let options = Options { progress_interval: Duration::from_secs(600), fragment_bytes: 1 << 20 };
    let mut stream = WatchStream::open_for(
        Some(callers.connected(Address::Unix, "@".into(), "ann")),
        fixture.hub.clone(),
        options,
    );
    stream.create(create("a"));
    assert!(next(&mut stream).await.created);
    fixture.history.put("a");
    tokio::time::sleep(10 * LATE_THRESHOLD).await;
    drop(stream);
    let (top, others) = callers.top_clients(ClientCounter::LateEvents);
    assert_eq!((top.len(), top[0].1, &top[0].0.user[..], others), (1, 1, "ann", 0));
}
