//! Maps time to revisions, for `rusd undo --before=5m`; etcd's data model has no timestamps. The
//! samples are kept in memory only and reveal nothing about keys.
//!
//! Old samples are thinned exponentially, so few of them reach far back. After some hours of writes
//! they are 5 s apart for the last 40 minutes, 10 s apart for the 40 before, and so on.

use crate::Server;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Takes 24 KiB.
const MAX_SAMPLES: usize = 1024;

/// (time, revision) samples, oldest first. Times are from the monotonic clock.
#[derive(Default)]
pub struct RevisionTimes(Mutex<Vec<(Instant, i64)>>);

impl RevisionTimes {
    /// Records `revision` as current at `at`.
    fn add(&self, at: Instant, revision: i64) {
        let mut samples = self.0.lock();
        if samples.len() == MAX_SAMPLES {
            let mut position = 0;
            // Keep the first sample: it marks when sampling started.
            samples.retain(|_| {
                position += 1;
                position > MAX_SAMPLES / 2 || position % 2 == 1
            });
        }
        samples.push((at, revision));
    }

    fn newest(&self) -> Option<i64> {
        self.0.lock().last().map(|(_, revision)| *revision)
    }

    /// Returns a revision that was current at least `ago` (or else the first sample's), and an
    /// upper bound on the time in which all later revisions were written. `None` before the first
    /// sample.
    pub fn since(&self, ago: Duration) -> Option<(i64, Duration)> {
        let (now, samples) = (Instant::now(), self.0.lock());
        let age = |(at, _): &(Instant, i64)| now.saturating_duration_since(*at);
        let position = samples.iter().rposition(|sample| age(sample) >= ago).unwrap_or(0);
        let (sample, next) = (samples.get(position)?, samples.get(position + 1));
        // Only new revisions are sampled, so nothing was written until one interval before the next
        // sample.
        Some((sample.1, age(sample).min(next.map_or(Duration::ZERO, age) + SAMPLE_INTERVAL)))
    }

    /// Age and revision of each sample, oldest first.
    pub fn ages(&self) -> Vec<(Duration, i64)> {
        let now = Instant::now();
        self.0
            .lock()
            .iter()
            .map(|(at, revision)| (now.saturating_duration_since(*at), *revision))
            .collect()
    }
}

/// Samples the revision whenever it has changed.
pub async fn sample(server: &Server) {
    // A read before the first election would be logged as slow.
    let _ = server.consensus.watch_leader().wait_for(|leader| *leader != 0).await;
    loop {
        let is_new = server.revision_times.newest() != Some(server.state.store().revision());
        // A member that is catching up would record a stale revision as current.
        if is_new && server.read.linearizable().await.is_ok() {
            let revision = server.state.store().revision();
            server.revision_times.add(Instant::now(), revision);
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

#[test]
fn the_duration_of_recent_writes_is_bounded_by_the_sample_interval() {
    let (times, now) = (RevisionTimes::default(), Instant::now());
    let secs = Duration::from_secs;
    assert_eq!(times.since(secs(5)), None);
    let near =
        |found: Option<(i64, Duration)>| found.map(|(revision, took)| (revision, took.as_secs()));
    for (ago, revision) in [(100, 7), (40, 8), (7, 9), (2, 10)] {
        times.add(now.checked_sub(secs(ago)).expect("uptime is long enough"), revision);
    }
    assert_eq!(near(times.since(secs(5))), Some((9, 7)));
    // Revision 9 followed revision 8 more than 30 s later.
    assert_eq!(near(times.since(secs(30))), Some((8, 12)));
    assert_eq!(near(times.since(secs(500))), Some((7, 45)));
}

#[test]
fn samples_are_bounded_and_keep_the_first() {
    let (times, start) = (RevisionTimes::default(), Instant::now());
    let count = 100_000;
    (0..count).for_each(|number| times.add(start + SAMPLE_INTERVAL * number, i64::from(number)));
    let samples = times.0.lock();
    assert!(samples.len() <= MAX_SAMPLES && samples.is_sorted());
    assert_eq!((samples[0].1, samples[samples.len() - 1].1), (0, i64::from(count) - 1));
    let newest = &samples[samples.len() - MAX_SAMPLES / 4..];
    assert!(
        newest.windows(2).all(|pair| pair[1].1 == pair[0].1 + 1),
        "the newest samples are not thinned"
    );
}
