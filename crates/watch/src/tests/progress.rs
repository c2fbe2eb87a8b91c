//! Progress notifications.

use super::*;

#[tokio::test(start_paused = true)]
async fn progress_never_overtakes_events() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.request_progress();
    nothing_more(&mut stream).await;
    for key in ["a", "b", "c"] {
        stream.create(create(key));
        assert!(next(&mut stream).await.created);
    }
    for round in 0..50 {
        let last = fixture.history.write(&[("a", Some("1")), ("b", Some("2")), ("c", Some("3"))]);
        // Requested before the dispatcher has run. The response must have this revision or a later
        // one, and follow its events.
        stream.request_progress();
        let mut events = 0;
        loop {
            let response = next(&mut stream).await;
            if response.watch_id == -1 {
                assert!(
                    response.revision >= last,
                    "round {round}: progress {} below {last}",
                    response.revision
                );
                break;
            }
            events += response.events().len();
        }
        assert_eq!(events, 3, "round {round}");
    }
    stream.create(CreateRequest { start_revision: 2, ..create("a") });
    stream.request_progress();
    assert!(next(&mut stream).await.created);
    assert_eq!(
        next(&mut stream).await.watch_id,
        3,
        "no progress while a watch is unsynced, then its events"
    );
    nothing_more(&mut stream).await;
}

#[tokio::test(start_paused = true)]
async fn progress_does_not_cover_a_later_watch() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(create("a"));
    assert!(next(&mut stream).await.created);
    let last = (0..5000).fold(0, |_, _| fixture.history.put("b"));
    fixture.settle().await;
    // The notification is still queued when a watch with an old start revision is created.
    stream.request_progress();
    stream.create(CreateRequest { start_revision: 2, ..create("b") });
    let progress = next(&mut stream).await;
    assert_eq!(
        (progress.watch_id, progress.revision),
        (-1, last),
        "sent before the new watch's create response"
    );
    assert!(next(&mut stream).await.created);
    // From here on, a client that reconnects resumes after the highest revision it has received.
    stream.request_progress();
    let mut seen = Vec::new();
    while seen.len() < 5000 {
        let response = next(&mut stream).await;
        assert_eq!(response.watch_id, 1, "after {} events: {response:?}", seen.len());
        seen.extend(revisions(&response));
    }
    assert_eq!(seen, (2..=last).collect::<Vec<_>>());
}

/// The dispatcher may queue it between the stream's last dequeue and the start of the watch.
#[tokio::test(start_paused = true)]
async fn progress_queued_during_a_create_is_requested_again() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(create("a"));
    assert!(next(&mut stream).await.created);
    let last = (0..5000).fold(0, |_, _| fixture.history.put("b"));
    fixture.settle().await;
    let early = || QueueItem::Progress { watch_ids: vec![-1], revision: last, newest: 1 };
    stream.create(CreateRequest { start_revision: 2, ..create("b") });
    stream.unpack(early());
    assert!(next(&mut stream).await.created);
    assert_eq!(
        collect(&mut stream, last).await,
        (2..=last).collect::<Vec<_>>(),
        "no progress precedes its events"
    );
    // Once it has all events, the notification is sent.
    fixture.settle().await;
    stream.unpack(early());
    let progress = next(&mut stream).await;
    assert_eq!((progress.watch_id, progress.revision), (-1, last));
    nothing_more(&mut stream).await;
}

/// A watch that reuses a cancelled watch's id does not get that watch's progress.
#[tokio::test(start_paused = true)]
async fn progress_does_not_cover_a_reused_id() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(CreateRequest { progress_notify: true, watch_id: 7, ..create("a") });
    assert!(next(&mut stream).await.created);
    let last = (0..5000).fold(0, |_, _| fixture.history.put("b"));
    fixture.settle().await;
    // The tick queues a notification for watch 7, which is not read yet.
    tokio::time::advance(Duration::from_secs(700)).await;
    stream.wait().await;
    stream.cancel(7);
    stream.create(CreateRequest { start_revision: 2, watch_id: 7, ..create("b") });
    assert!(next(&mut stream).await.canceled);
    assert!(next(&mut stream).await.created);
    let mut seen = Vec::new();
    while seen.last() != Some(&last) {
        let response = next(&mut stream).await;
        assert!(!response.events().is_empty(), "after {} events: {response:?}", seen.len());
        seen.extend(revisions(&response));
    }
}

#[tokio::test(start_paused = true)]
async fn idle_watches_get_progress_notifications() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(CreateRequest { progress_notify: true, ..create("a") });
    stream.create(create("a"));
    assert!(next(&mut stream).await.created && next(&mut stream).await.created);
    fixture.history.put("b");
    let start = tokio::time::Instant::now();
    let progress = next(&mut stream).await;
    assert_eq!((progress.watch_id, progress.revision, progress.events().len()), (0, 2, 0));
    assert!((600.0..=660.1).contains(&start.elapsed().as_secs_f64()), "{:?}", start.elapsed());
    // Events suppress the next notification.
    fixture.history.put("a");
    assert_eq!(next(&mut stream).await.events().len(), 1);
    assert_eq!(next(&mut stream).await.events().len(), 1);
    let start = tokio::time::Instant::now();
    assert_eq!(next(&mut stream).await.revision, 3);
    assert!(start.elapsed().as_secs() >= 1200, "{:?}", start.elapsed());
}
