//! Random watches, changes, stops and compactions.

use super::*;

/// Any mix of writes, reads, stops, creates and cancels: each watch gets exactly its
/// events, in order.
#[tokio::test(start_paused = true)]
async fn random_scenarios_are_complete_and_ordered() {
    for seed in 0..20u64 {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut random = move |below: u64| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state % below
        };
        let fixture = Fixture::new();
        let mut stream = fixture.stream();
        let mut expected: Vec<(i64, String, i64, Vec<i64>)> = Vec::new();
        for step in 0..600 {
            match random(20) {
                0 => {
                    let key = format!("k{}", random(4));
                    let start = random(*fixture.history.published.borrow() as u64 + 5) as i64;
                    let from =
                        if start == 0 { *fixture.history.published.borrow() + 1 } else { start };
                    stream.create(CreateRequest {
                        start_revision: start,
                        watch_id: 1000 + step,
                        ..create(&key)
                    });
                    expected.push((1000 + step, key, from, Vec::new()));
                }
                1..=3 => fixture.settle().await,
                4..=9 => {
                    let _ = tokio::time::timeout(Duration::from_millis(1), stream.wait()).await;
                    while let Some(response) = stream.pop().await {
                        assert!(!response.canceled, "seed {seed}: {response:?}");
                        let watch = expected
                            .iter_mut()
                            .find(|watch| watch.0 == response.watch_id)
                            .expect("a known id");
                        watch.3.extend(revisions(&response));
                    }
                }
                _ => {
                    let key = format!("k{}", random(4));
                    for _ in 0..=random(3) {
                        fixture.history.put(&key);
                    }
                }
            }
        }
        while tokio::time::timeout(Duration::from_secs(5), stream.wait()).await.is_ok() {}
        while let Some(response) = stream.pop().await {
            let watch =
                expected.iter_mut().find(|watch| watch.0 == response.watch_id).expect("a known id");
            watch.3.extend(revisions(&response));
        }
        for (id, key, from, seen) in expected {
            let records = fixture.history.records.lock();
            let all = records
                .iter()
                .filter(|record| record.kv.key == key.as_bytes() && record.revision.main >= from);
            assert_eq!(
                seen,
                all.map(|record| record.revision.main).collect::<Vec<_>>(),
                "seed {seed}, watch {id} from {from}"
            );
        }
    }
}
