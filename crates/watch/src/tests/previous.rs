//! Previous values (`prev_kv`).

use super::*;

#[tokio::test(start_paused = true)]
async fn a_value_before_the_compact_revision_is_gone_even_if_cached() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(CreateRequest { prev_kv: true, ..create("a") });
    assert!(next(&mut stream).await.created);
    for _ in 0..4 {
        fixture.history.put("a");
    }
    let previous = |response: &Response| {
        response.events().iter().map(|event| event.previous().is_some()).collect::<Vec<_>>()
    };
    assert_eq!(previous(&next(&mut stream).await), [false, true, true, true]);
    fixture.history.compact(4);
    let mut late = fixture.stream();
    late.create(CreateRequest { prev_kv: true, start_revision: 4, ..create("a") });
    assert!(next(&mut late).await.created);
    assert_eq!(previous(&next(&mut late).await), [false, true]);
}

/// Each lookup reads every frame that has one of the values.
#[tokio::test(start_paused = true)]
async fn previous_values_of_many_events_are_looked_up_together() {
    let fixture = Fixture::new();
    let keys: Vec<String> = (0..1000).map(|number| format!("k{number:04}")).collect();
    fixture.history.write(&keys.iter().map(|key| (key.as_str(), Some("v"))).collect::<Vec<_>>());
    let deleted =
        fixture.history.write(&keys.iter().map(|key| (key.as_str(), None)).collect::<Vec<_>>());
    for fragment in [false, true] {
        let mut stream = fixture.stream();
        stream.create(CreateRequest {
            prev_kv: true,
            fragment,
            start_revision: deleted,
            ..prefix("k", "l")
        });
        assert!(next(&mut stream).await.created);
        let mut values = 0;
        while values < keys.len() {
            let response = next(&mut stream).await;
            assert!(
                response
                    .events()
                    .iter()
                    .all(|event| event.previous().is_some_and(|kv| kv.value == "v"))
            );
            values += response.events().len();
        }
        nothing_more(&mut stream).await;
    }
    assert!(
        fixture.history.lookup_calls.load(Ordering::SeqCst) <= 2,
        "one for each stream at most"
    );
}

#[tokio::test(start_paused = true)]
async fn previous_values_are_looked_up_once() {
    let fixture = Fixture::new();
    let mut streams: Vec<WatchStream> = (0..10).map(|_| fixture.stream()).collect();
    for stream in &mut streams {
        stream.create(CreateRequest { prev_kv: true, ..create("a") });
        assert!(next(stream).await.created);
    }
    fixture.history.put("a");
    fixture.settle().await;
    fixture.history.write(&[("a", Some("w"))]);
    fixture.settle().await;
    fixture.history.write(&[("a", None)]);
    for stream in &mut streams {
        let mut previous = Vec::new();
        while previous.len() < 3 {
            let response = next(stream).await;
            assert!(response.prev_kv);
            previous.extend(
                response.events().iter().map(|event| event.previous().map(|kv| kv.value.clone())),
            );
        }
        assert_eq!(
            previous,
            [None, Some(Bytes::from_static(b"v")), Some(Bytes::from_static(b"w"))]
        );
    }
    assert_eq!(fixture.history.lookups.load(Ordering::SeqCst), 2);
}

/// More than a few lookups would move to another thread.
#[tokio::test(start_paused = true)]
async fn only_previous_values_that_are_not_at_hand_are_looked_up() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(CreateRequest { prev_kv: true, ..create("a") });
    assert!(next(&mut stream).await.created);
    let revisions: Vec<i64> = (0..50).map(|_| fixture.history.put("a")).collect();
    *fixture.history.recent_from.lock() = revisions[3];
    let response = next(&mut stream).await;
    let previous = response.events().iter().filter_map(|it| Some(it.previous()?.mod_revision));
    assert_eq!(previous.collect::<Vec<_>>(), revisions[..49]);
    assert_eq!(fixture.history.lookups.load(Ordering::SeqCst), 2);
}
