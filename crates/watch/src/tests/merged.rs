//! Response merging for clients with a backlog in their queue.

use super::{CreateRequest, Fixture, create, next, nothing_more, revisions};
use crate::WatchStream;
use crate::merge::MAX_MERGED_BYTES;
use crate::stream::{INVALID_ID, SLOW_CLIENT_ITEMS};

async fn watching(
    fixture: &Fixture,
    creates: impl IntoIterator<Item = CreateRequest>,
) -> WatchStream {
    let mut stream = fixture.stream();
    for create in creates {
        stream.create(create);
        assert!(next(&mut stream).await.created);
    }
    stream
}

/// Writes each value in its own batch and returns the revisions.
async fn write_batches(fixture: &Fixture, count: usize, value: &str) -> Vec<i64> {
    let mut written = Vec::new();
    for _ in 0..count {
        written.push(fixture.history.write(&[("a", Some(value))]));
        fixture.settle().await;
    }
    written
}

#[tokio::test(start_paused = true)]
async fn a_short_backlog_is_sent_as_is_and_a_long_one_is_merged() {
    let fixture = Fixture::new();
    let mut stream = watching(&fixture, [create("a"), create("a")]).await;
    for revision in write_batches(&fixture, SLOW_CLIENT_ITEMS - 1, "v").await {
        assert_eq!(
            [revisions(&next(&mut stream).await), revisions(&next(&mut stream).await)],
            [[revision], [revision]]
        );
    }
    let written = write_batches(&fixture, SLOW_CLIENT_ITEMS, "v").await;
    let responses = [next(&mut stream).await, next(&mut stream).await];
    assert_eq!(responses[0].watch_id + responses[1].watch_id, 1, "one is for each watch");
    for response in responses {
        assert_eq!(
            (revisions(&response), Some(&response.revision)),
            (written.clone(), written.last())
        );
    }
    nothing_more(&mut stream).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_is_slow_until_it_has_caught_up() {
    let fixture = Fixture::new();
    let mut stream = watching(&fixture, [create("a")]).await;
    for count in [SLOW_CLIENT_ITEMS, 2, 1] {
        let written = write_batches(&fixture, count, "v").await;
        assert_eq!(revisions(&next(&mut stream).await), written);
    }
    for revision in write_batches(&fixture, 2, "v").await {
        assert_eq!(revisions(&next(&mut stream).await), [revision]);
    }
}

#[tokio::test(start_paused = true)]
async fn lists_that_many_watches_share_are_not_copied_for_each() {
    let fixture = Fixture::new();
    let mut stream = watching(&fixture, std::iter::repeat_n(create("a"), 500)).await;
    for _ in 0..SLOW_CLIENT_ITEMS {
        fixture.history.write(&[("a", Some("v")); 100]);
        fixture.settle().await;
    }
    let (one, other) = (next(&mut stream).await, next(&mut stream).await);
    assert_eq!((one.events().len(), one.events().as_ptr()), (100, other.events().as_ptr()));
    assert_eq!(fixture.hub.counts().pending_events, (SLOW_CLIENT_ITEMS - 1) * 500 * 100);
}

#[tokio::test(start_paused = true)]
async fn no_event_overtakes_a_progress_notification() {
    let fixture = Fixture::new();
    let mut stream = watching(&fixture, [create("a")]).await;
    let before = write_batches(&fixture, SLOW_CLIENT_ITEMS, "v").await;
    stream.request_progress();
    let after = write_batches(&fixture, SLOW_CLIENT_ITEMS, "v").await;
    assert_eq!(revisions(&next(&mut stream).await), before);
    let progress = next(&mut stream).await;
    assert_eq!((progress.watch_id, Some(&progress.revision)), (INVALID_ID, before.last()));
    assert_eq!(revisions(&next(&mut stream).await), after);
}

#[tokio::test(start_paused = true)]
async fn a_merged_response_stays_small_and_no_event_overtakes_a_large_one() {
    let fixture = Fixture::new();
    let mut stream = watching(&fixture, [create("a")]).await;
    let thirds = write_batches(&fixture, 4, &"v".repeat(MAX_MERGED_BYTES * 3 / 10)).await;
    let large = write_batches(&fixture, 1, &"v".repeat(MAX_MERGED_BYTES)).await;
    let small = write_batches(&fixture, SLOW_CLIENT_ITEMS, "v").await;
    for expected in [&thirds[..3], &thirds[3..], &large, &small] {
        assert_eq!(revisions(&next(&mut stream).await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn events_with_previous_values_of_unknown_size_stay_apart() {
    let fixture = Fixture::new();
    let previous = CreateRequest { prev_kv: true, ..create("a") };
    let (mut alone, mut mixed) = (
        watching(&fixture, [previous.clone()]).await,
        watching(&fixture, [previous, create("a")]).await,
    );
    let written = write_batches(&fixture, SLOW_CLIENT_ITEMS, "v").await;
    let mut got = [Vec::new(), Vec::new()];
    for _ in 0..=SLOW_CLIENT_ITEMS {
        let response = next(&mut mixed).await;
        got[usize::from(response.prev_kv)].push(revisions(&response));
    }
    assert_eq!(
        got,
        [vec![written.clone()], written.iter().map(|revision| vec![*revision]).collect()]
    );
    assert_eq!(revisions(&next(&mut alone).await), written[..1]);
    assert_eq!(
        fixture.hub.counts().pending_events,
        SLOW_CLIENT_ITEMS - 1,
        "the others wait where they are counted"
    );
}
