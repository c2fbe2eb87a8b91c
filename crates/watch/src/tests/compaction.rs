//! Watches racing with compactions that remove history they have not read yet.

use super::*;

#[tokio::test(start_paused = true)]
async fn compacted_history_cancels_and_keeps_the_id() {
    let fixture = Fixture::new();
    for _ in 0..10 {
        fixture.history.put("a");
    }
    fixture.history.compact(5);
    let mut stream = fixture.stream();
    stream.create(CreateRequest { start_revision: 4, watch_id: 9, ..create("a") });
    stream.create(CreateRequest { start_revision: 5, ..create("a") });
    assert!(next(&mut stream).await.created && next(&mut stream).await.created);
    let (mut canceled, mut seen) = (None, Vec::new());
    while canceled.is_none() || seen.len() < 7 {
        let response = next(&mut stream).await;
        match response.canceled {
            true => canceled = Some(response),
            false => seen.extend(revisions(&response)),
        }
    }
    let canceled = canceled.expect("just seen");
    assert_eq!((canceled.watch_id, canceled.compact_revision, canceled.revision), (9, 5, 0));
    assert!(canceled.cancel_reason.is_empty());
    assert_eq!(seen, (5..=11).collect::<Vec<_>>());
    // Its id stays taken and suppresses progress notifications until the client cancels it.
    stream.create(CreateRequest { watch_id: 9, ..create("a") });
    assert_eq!(next(&mut stream).await.cancel_reason, stream::DUPLICATE_ID);
    stream.request_progress();
    nothing_more(&mut stream).await;
    stream.cancel(9);
    assert!(next(&mut stream).await.canceled);
    stream.request_progress();
    let progress = next(&mut stream).await;
    assert_eq!((progress.watch_id, progress.revision), (-1, 11));
}

#[tokio::test(start_paused = true)]
async fn compacted_history_cancels_even_while_it_is_cached() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(create("a"));
    assert!(next(&mut stream).await.created);
    for _ in 0..4 {
        fixture.history.put("a");
    }
    assert_eq!(
        collect(&mut stream, 5).await,
        [2, 3, 4, 5],
        "they are now in the recent-event cache"
    );
    fixture.history.compact(4);
    stream.create(CreateRequest { start_revision: 2, watch_id: 9, ..create("a") });
    assert!(next(&mut stream).await.created);
    let canceled = next(&mut stream).await;
    assert_eq!((canceled.watch_id, canceled.canceled, canceled.compact_revision), (9, true, 4));
}

#[tokio::test(start_paused = true)]
async fn an_installed_snapshot_loses_nothing_or_cancels() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(create("k"));
    assert!(next(&mut stream).await.created);
    fixture.history.jump(5000, -1);
    assert_eq!(collect(&mut stream, 5001).await, (2..=5001).collect::<Vec<_>>());
    fixture.settle().await;
    fixture.history.jump(100, 5050);
    let response = next(&mut stream).await;
    assert!(response.canceled && response.compact_revision == 5050, "{response:?}");
    stream.create(create("k"));
    assert!(next(&mut stream).await.created);
    fixture.history.jump(1, 5050);
    assert_eq!(collect(&mut stream, 5102).await, [5102]);
}

/// There is no await between writing and compacting, so the dispatcher cannot run in between.
#[tokio::test(start_paused = true)]
async fn events_compacted_immediately_are_still_delivered() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(create("a"));
    assert!(next(&mut stream).await.created);
    for _ in 0..100 {
        let first = fixture.history.put("a");
        let last = fixture.history.put("a");
        fixture.history.compact(last);
        fixture.history.erase();
        assert_eq!(collect(&mut stream, last).await, [first, last]);
        fixture.settle().await;
        fixture.history.erase();
        assert_eq!(fixture.history.oldest(), last, "delivered events are not pinned");
    }
    // This holds from the creation of a watch.
    stream.create(create("b"));
    let last = fixture.history.put("b").max(fixture.history.put("b"));
    fixture.history.compact(last);
    fixture.history.erase();
    assert!(next(&mut stream).await.created);
    assert_eq!(collect(&mut stream, last).await, [last - 1, last]);
}

/// A briefly slow reader is not cancelled; a stalled one does not block GC beyond the grace period.
#[tokio::test(start_paused = true)]
async fn gc_waits_a_grace_period_for_a_full_queue() {
    for (stall_secs, overtaken) in [(1, false), (10, true)] {
        let fixture = Fixture::new();
        let mut stream = fixture.stream();
        stream.create(create("a"));
        assert!(next(&mut stream).await.created);
        let large = "x".repeat(1 << 20);
        for _ in 0..5 {
            fixture.history.write(&[("a", Some(&large))]);
            fixture.settle().await;
        }
        assert_eq!(fixture.hub.counts().lagging, 1);
        fixture.history.compact(6);
        fixture.history.erase();
        assert!(fixture.history.oldest() < 2);
        tokio::time::sleep(Duration::from_secs(stall_secs)).await;
        fixture.history.erase();
        assert_eq!(fixture.history.oldest() == 6, overtaken);
        assert_eq!(revisions(&next(&mut stream).await), [2]);
        if overtaken {
            let canceled = next(&mut stream).await;
            assert!(canceled.canceled && canceled.compact_revision == 6, "{canceled:?}");
        } else {
            assert_eq!(collect(&mut stream, 6).await, [3, 4, 5, 6]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_or_stopped_dispatcher_pins_nothing() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(create("a"));
    assert!(next(&mut stream).await.created);
    let kept = || *fixture.history.kept.lock();
    fixture.history.broken.store(true, Ordering::SeqCst);
    fixture.history.put("a");
    fixture.settle().await;
    assert_eq!(kept(), 2);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(kept(), i64::MAX);
    // It resumes once reads succeed.
    fixture.history.broken.store(false, Ordering::SeqCst);
    assert_eq!(collect(&mut stream, 2).await, [2]);
    fixture.settle().await;
    assert_eq!(kept(), 3);
    drop(stream);
    fixture.history.put("a");
    fixture.settle().await;
    assert_eq!(kept(), 4, "there are no watchers");
    fixture.cancel.cancel();
    fixture.settle().await;
    assert_eq!(kept(), i64::MAX);
}
