//! Stress test beyond the bounds of queues, batches, chunks and the recent-event cache: hundreds of
//! watches on fast, slow and stalled streams, revisions with thousands of changes or megabytes of
//! data, and concurrent compactions.

use super::*;
use crate::KeyRange;
use crate::hub::{BATCH_BYTES, CATCH_UP_REVISIONS};
use crate::recent::RECENT_EVENTS;

const KEYS: u64 = 2 * RECENT_EVENTS as u64;

fn key(number: u64) -> Bytes {
    format!("k{:05}", number % KEYS).into()
}

struct Watch {
    range: KeyRange,
    start: i64,
    /// Revision and sub revision.
    seen: Vec<(i64, i64)>,
    overtaken: bool,
}

#[derive(Default)]
struct Client {
    watches: Vec<Watch>,
}

impl Client {
    /// Reads up to `max_responses` responses.
    async fn read(&mut self, stream: &mut WatchStream, max_responses: usize) {
        let mut taken = 0;
        // Paused time advances only when all tasks are idle.
        while taken < max_responses
            && tokio::time::timeout(Duration::from_millis(1), stream.wait()).await.is_ok()
        {
            while let Some(response) = stream.pop().await {
                taken += 1;
                let watch = &mut self.watches[usize::try_from(response.watch_id).expect("an id")];
                assert!(!watch.overtaken, "a response after the cancellation");
                watch.overtaken = response.canceled;
                watch.seen.extend(
                    response
                        .events()
                        .iter()
                        .map(|event| (event.revision(), event.record.revision.sub)),
                );
            }
        }
    }

    /// Checks that each watch got all its events in order, or a prefix of them if it may have been
    /// cancelled as compacted.
    fn check(&self, history: &FakeHistory, may_be_overtaken: bool, label: &str) {
        let records = history.records.lock();
        for (id, watch) in self.watches.iter().enumerate() {
            let wanted = records.iter().filter(|record| {
                record.revision.main >= watch.start && watch.range.contains(&record.kv.key)
            });
            let all: Vec<(i64, i64)> =
                wanted.map(|record| (record.revision.main, record.revision.sub)).collect();
            let expected = if watch.overtaken && may_be_overtaken {
                &all[..watch.seen.len().min(all.len())]
            } else {
                &all
            };
            assert!(
                watch.seen == *expected,
                "{label}, watch {id} from {}: {} events of {}",
                watch.start,
                watch.seen.len(),
                all.len()
            );
        }
    }
}

fn write(history: &FakeHistory, first: u64, changes: u64, len: usize) {
    let main = *history.published.borrow() + 1;
    let value = Bytes::from(vec![1; len]);
    let record = |sub: u64| {
        let kv = KeyValue {
            key: key(first + sub),
            value: value.clone(),
            create_revision: main,
            mod_revision: main,
            version: 1,
            lease: 0,
        };
        Record { revision: Revision::new(main, sub as i64), tombstone: false, kv }
    };
    history.records.lock().extend((0..changes).map(record));
    history.published.send_replace(main);
}

/// Streams 0 to 3 always read, 4 to 7 now and then and little, 8 to 11 hardly ever.
#[tokio::test(start_paused = true)]
async fn hundreds_of_watches_beyond_all_bounds() {
    for seed in 1..=2u64 {
        let mut state = seed;
        let mut random = |below: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % below
        };
        let fixture = Fixture::new();
        let mut streams: Vec<(WatchStream, Client)> =
            (0..12).map(|_| (fixture.stream_with(100_000), Client::default())).collect();
        for step in 0..600u64 {
            let published = *fixture.history.published.borrow();
            let (stream, client) = &mut streams[step as usize % 12];
            if step < 300 {
                let (first, second) = (random(KEYS), random(KEYS));
                let (from, end) = match step % 3 {
                    0 => (key(first), Bytes::new()),
                    1 => (
                        key(first.min(second)),
                        key(first.max(second)).into_iter().chain([0]).collect(),
                    ),
                    _ => (key(first), Bytes::from_static(&[0])),
                };
                // The watch starts now, or in the past as far as history is there.
                let oldest = (*fixture.history.compacted.lock()).max(2) as u64;
                let start_revision = if random(2) == 0 {
                    0
                } else {
                    (oldest + random(published as u64 + 3 - oldest.min(published as u64))) as i64
                };
                let range = KeyRange::from_request(from.clone(), end.clone()).expect("a range");
                stream.create(CreateRequest {
                    key: from,
                    range_end: end,
                    start_revision,
                    fragment: random(2) == 0,
                    ..CreateRequest::default()
                });
                let start = if start_revision == 0 { published + 1 } else { start_revision };
                client.watches.push(Watch { range, start, seen: Vec::new(), overtaken: false });
                // A watch that starts in the past may be overtaken before it has caught up.
                if step % 12 < 4 {
                    client.read(stream, usize::MAX).await;
                }
            }
            match random(100) {
                0 => write(&fixture.history, random(KEYS), RECENT_EVENTS as u64 + 100, 10),
                1 => write(&fixture.history, random(KEYS), 3, BATCH_BYTES),
                2 => (0..=CATCH_UP_REVISIONS)
                    .for_each(|_| write(&fixture.history, random(KEYS), 1, 10)),
                _ => (0..random(12))
                    .for_each(|_| write(&fixture.history, random(KEYS), 1 + random(3), 300)),
            }
            if random(40) == 0 {
                fixture.history.compact(*fixture.history.published.borrow());
            }
            fixture.history.erase();
            for (at, (stream, client)) in streams.iter_mut().enumerate() {
                match at {
                    0..4 => client.read(stream, usize::MAX).await,
                    4..8 if random(4) == 0 => client.read(stream, 20).await,
                    8.. if random(200) == 0 => client.read(stream, usize::MAX).await,
                    _ => {}
                }
            }
        }
        for (at, (stream, client)) in streams.iter_mut().enumerate() {
            client.read(stream, usize::MAX).await;
            fixture.settle().await;
            client.read(stream, usize::MAX).await;
            client.check(&fixture.history, at >= 4, &format!("seed {seed}, stream {at}"));
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        fixture.history.erase();
        assert_eq!(
            fixture.history.oldest(),
            *fixture.history.compacted.lock(),
            "seed {seed}: nothing is held back for ever"
        );
    }
}
