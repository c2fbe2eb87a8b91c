//! Maps time to revisions, for periodic compaction and `rusd undo --before=5m`; etcd's data model
//! has no timestamps. The samples reveal nothing about keys. They are 5 s apart for at least the
//! last 40 minutes, and older ones are thinned in proportion to their age.
//!
//! They are appended to a file without a sync. A lost or damaged line only leaves a wider gap,
//! which makes a compaction keep more.

use crate::Server;
use parking_lot::Mutex;
use rusd_config::Retention;
use rusd_storage::engine::{keep_owner, write_durably};
use rusd_storage::raft::run_blocking;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between samples, unless the retention is short.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Compacting more often costs more than it frees.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Takes 48 KiB, and reaches back for years.
const MAX_SAMPLES: usize = 2048;
/// Thinning leaves gaps of at most this fraction of their age.
const AGE_PER_GAP: u32 = 64;
/// In the member's directory.
const FILE_NAME: &str = "REVISION_TIMES";
/// If the system clock was set by more, the file is rewritten.
const MAX_CLOCK_STEP_MILLIS: u64 = 2000;

/// (time, revision) samples, oldest first. Times are from the monotonic clock. Clones share them.
#[derive(Clone, Default)]
pub struct RevisionTimes(Arc<Mutex<Vec<(Instant, i64)>>>);

impl RevisionTimes {
    /// Records `revision` as current at `at`.
    pub(super) fn add(&self, at: Instant, revision: i64) {
        let mut samples = self.0.lock();
        // Higher revisions are from a history that was rolled back.
        while samples.pop_if(|(time, known)| *known > revision || *time > at).is_some() {}
        if samples.last().is_some_and(|(_, known)| *known == revision) {
            return;
        }
        if samples.len() == MAX_SAMPLES {
            let recent = MAX_SAMPLES - MAX_SAMPLES / 4;
            // Keep the first sample: it marks when sampling started.
            let mut kept = vec![samples[0]];
            for pair in samples[1..=recent].windows(2) {
                let next = pair[1].0;
                if next - kept[kept.len() - 1].0 > (at - next) / AGE_PER_GAP {
                    kept.push(pair[0]);
                }
            }
            if kept.len() == recent {
                kept.remove(1);
            }
            samples.splice(..recent, kept);
        }
        samples.push((at, revision));
    }

    /// The latest revision that is known to be at least this old.
    pub(super) fn older_than(&self, age: Duration) -> Option<i64> {
        let time = Instant::now().checked_sub(age)?;
        self.0.lock().iter().rfind(|(at, _)| *at <= time).map(|(_, revision)| *revision)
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

/// The stored samples. A line has the time in Unix milliseconds, the revision and a checksum.
struct TimesFile {
    path: PathBuf,
    /// Part of each checksum, so that the lines of another cluster or restore are invalid.
    history: u64,
    /// The number of lines and the time in the last one; `None` after a failed write.
    written: Option<(usize, i64)>,
}

impl TimesFile {
    fn line(&self, millis: i64, revision: i64) -> String {
        let checksum = crc32c::crc32c(format!("{} {millis} {revision}", self.history).as_bytes());
        format!("{millis} {revision} {checksum:08x}\n")
    }

    fn load(&mut self, times: &RevisionTimes, now_millis: i64) {
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let parse = |line: &str| {
            let mut words = line.split(' ');
            let sample: (i64, i64) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
            (self.line(sample.0, sample.1) == line).then_some(sample)
        };
        let samples: Vec<_> = text.split_inclusive('\n').filter_map(parse).collect();
        let last_millis = samples.last().map_or(0, |(millis, _)| *millis);
        let now = Instant::now();
        for (millis, revision) in samples {
            // If the clock was set back, no time has passed.
            let age = now_millis.max(last_millis).saturating_sub(millis).max(0).unsigned_abs();
            if let Some(at) = now.checked_sub(Duration::from_millis(age)) {
                times.add(at, revision);
            }
        }
        let lines = text.lines().count();
        self.written = (lines == times.0.lock().len()).then_some((lines, last_millis));
    }

    /// Appends the new samples, or rewrites the file if earlier ones have changed.
    fn save(&mut self, times: &RevisionTimes, now_millis: i64) {
        let samples = times.ages();
        let millis = |(age, _): &(Duration, i64)| now_millis.saturating_sub(age.as_millis() as i64);
        let text = |from: usize| -> String {
            samples[from..].iter().map(|sample| self.line(millis(sample), sample.1)).collect()
        };
        let is_intact = |&(lines, last_millis): &(usize, i64)| {
            let is_same = |sample| millis(sample).abs_diff(last_millis) <= MAX_CLOCK_STEP_MILLIS;
            lines == 0 || samples.get(lines - 1).is_some_and(is_same)
        };
        let is_saved = match self.written.filter(is_intact) {
            Some((lines, _)) => {
                let file = rusd_sys::private_file().append(true).open(&self.path);
                keep_owner(&self.path);
                file.and_then(|mut file| file.write_all(text(lines).as_bytes())).is_ok()
            }
            None => write_durably(&self.path, &text(0)).is_ok(),
        };
        self.written = is_saved.then(|| (samples.len(), samples.last().map_or(0, millis)));
    }
}

/// The interval that gives at least ten samples in a period of retention.
pub(super) fn sample_interval(retention: Retention) -> Duration {
    match retention {
        Retention::Periodic(period) => (period / 10).clamp(MIN_SAMPLE_INTERVAL, SAMPLE_INTERVAL),
        _ => SAMPLE_INTERVAL,
    }
}

/// Loads the stored samples, and adds one whenever the revision has changed.
pub async fn sample(server: &Server) {
    // A read before the first election would be logged as slow.
    let _ = server.consensus.watch_leader().wait_for(|leader| *leader != 0).await;
    let times = &server.revision_times;
    let now_millis = || chrono::Utc::now().timestamp_millis();
    let open = || {
        let mut file = TimesFile {
            path: server.engine.directory().join(FILE_NAME),
            history: server.identity.cluster_id ^ server.state.origin().number(),
            written: None,
        };
        file.load(times, now_millis());
        file
    };
    let mut file = None;
    loop {
        let is_new = times.newest() != Some(server.state.store().revision());
        // A member that is catching up would record a stale revision as current.
        if is_new && server.read.linearizable().await.is_ok() {
            run_blocking(|| {
                let file = file.get_or_insert_with(open);
                let revision = server.state.store().revision();
                times.add(Instant::now(), revision);
                file.save(times, now_millis());
            });
        }
        tokio::time::sleep(sample_interval(server.config.auto_compaction)).await;
    }
}

#[test]
fn only_intact_samples_of_the_same_history_are_loaded() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(FILE_NAME);
    let file = |history| TimesFile { path: path.clone(), history, written: None };
    let lines = [1, 2, 3].map(|hour| file(7).line(hour * 3_600_000, hour * 10));
    std::fs::write(&path, lines.concat().replace(" 20 ", " 29 ") + "123").expect("it writes");
    let load = |history, hour: i64| -> Vec<_> {
        let times = RevisionTimes::default();
        file(history).load(&times, hour * 3_600_000);
        times.ages().iter().map(|(age, revision)| (age.as_secs() / 3600, *revision)).collect()
    };
    assert_eq!(load(7, 100_003), [(100_002, 10), (100_000, 30)]);
    assert_eq!(load(7, 0), [(2, 10), (0, 30)]);
    assert_eq!(load(8, 5), []);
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
    for pair in samples.windows(2) {
        let age = i64::from(count) - pair[1].1;
        assert!(pair[1].1 - pair[0].1 <= (age / i64::from(AGE_PER_GAP)).max(1), "{pair:?}");
    }
    let newest = &samples[samples.len() - MAX_SAMPLES / 4..];
    assert!(
        newest.windows(2).all(|pair| pair[1].1 == pair[0].1 + 1),
        "the newest samples are not thinned"
    );
}
