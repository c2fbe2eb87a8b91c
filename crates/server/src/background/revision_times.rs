//! Maps time to revisions, for periodic compaction and `rusd undo --before=5m`; etcd's data model
//! has no timestamps. The samples reveal nothing about keys. They are 5 s apart for at least the
//! last 40 minutes, and older ones are thinned in proportion to their age.
//!
//! No single clock gives a sample's age. The system clock may be set, or wrong after a boot. The
//! monotonic clock stands still while the host sleeps or the member is down. So a sample has both:
//!
//! | age | from | used for |
//! |---|---|---|
//! | *least* | the time for which this member has run since | compaction, which must not be early |
//! | *likely* | the system clock, unless that gives less | display, and `undo` if both agree |
//!
//! The samples are appended to a file without a sync. A lost or damaged line only leaves a wider
//! gap, which makes a compaction keep more.

use crate::Server;
use parking_lot::Mutex;
use rusd_config::Retention;
use rusd_storage::engine::{keep_owner, write_durably};
use rusd_storage::markers;
use rusd_storage::raft::run_blocking;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between samples, unless the retention is short.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Compacting more often costs more than it frees.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Takes 64 KiB, and reaches back for years.
const MAX_SAMPLES: usize = 2048;
/// Thinning leaves gaps of at most this fraction of their age.
const AGE_PER_GAP: u32 = 64;

/// A revision that was current at some time.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// By the monotonic clock. For an earlier process, as if there had been no downtime.
    at: Instant,
    /// By the system clock, in Unix milliseconds.
    unix_millis: i64,
    revision: i64,
}

/// The samples, oldest first. Clones share them.
#[derive(Clone, Default)]
pub struct RevisionTimes(Arc<Mutex<Vec<Sample>>>);

/// How old a sampled revision is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SampleAge {
    /// The revision.
    pub revision: i64,
    /// It is at least this old, whatever has happened to the system clock.
    pub least: Duration,
    /// It is this old, if the system clock was right then and is right now.
    pub likely: Duration,
}

fn now_millis() -> i64 {
    chrono::Utc::now().timestamp_millis()
}

impl RevisionTimes {
    /// Records `revision` as current at `at`.
    pub(super) fn add(&self, at: Instant, revision: i64) {
        let unix_millis = now_millis() - at.elapsed().as_millis() as i64;
        self.push(Sample { at, unix_millis, revision });
    }

    fn push(&self, sample: Sample) {
        let Sample { at, revision, .. } = sample;
        let mut samples = self.0.lock();
        // Higher revisions are from a history that was rolled back.
        while samples.pop_if(|known| known.revision > revision || known.at > at).is_some() {}
        if samples.last().is_some_and(|known| known.revision == revision) {
            return;
        }
        if samples.len() == MAX_SAMPLES {
            let recent = MAX_SAMPLES - MAX_SAMPLES / 4;
            // Keep the first sample: it marks when sampling started.
            let mut kept = vec![samples[0]];
            for pair in samples[1..=recent].windows(2) {
                let next = pair[1].at;
                if next - kept[kept.len() - 1].at > (at - next) / AGE_PER_GAP {
                    kept.push(pair[0]);
                }
            }
            if kept.len() == recent {
                kept.remove(1);
            }
            samples.splice(..recent, kept);
        }
        samples.push(sample);
    }

    /// The latest revision that is known to be at least this old.
    pub(super) fn older_than(&self, age: Duration) -> Option<i64> {
        let time = Instant::now().checked_sub(age)?;
        self.0.lock().iter().rfind(|sample| sample.at <= time).map(|sample| sample.revision)
    }

    fn newest(&self) -> Option<i64> {
        self.0.lock().last().map(|sample| sample.revision)
    }

    /// Returns a revision that was current at least `ago` (or else the first sample's), and an
    /// upper bound on the running time in which all later revisions were written. `None` before the
    /// first sample.
    pub fn since(&self, ago: Duration) -> Option<(i64, Duration)> {
        let (now, samples) = (Instant::now(), self.0.lock());
        let age = |sample: &Sample| now.saturating_duration_since(sample.at);
        let position = samples.iter().rposition(|sample| age(sample) >= ago).unwrap_or(0);
        let (sample, next) = (samples.get(position)?, samples.get(position + 1));
        // Only new revisions are sampled, so nothing was written until one interval before the next
        // sample.
        Some((sample.revision, age(sample).min(next.map_or(Duration::ZERO, age) + SAMPLE_INTERVAL)))
    }

    /// Likely age and revision of each sample, oldest first.
    pub fn ages(&self) -> Vec<(Duration, i64)> {
        self.both_ages().into_iter().map(|age| (age.likely, age.revision)).collect()
    }

    /// Both ages of each sample, oldest first.
    pub fn both_ages(&self) -> Vec<SampleAge> {
        self.ages_at(Instant::now(), now_millis())
    }

    fn ages_at(&self, now: Instant, now_millis: i64) -> Vec<SampleAge> {
        let mut previous = Duration::MAX;
        let age = |sample: &Sample| {
            let least = now.saturating_duration_since(sample.at);
            let millis = now_millis.saturating_sub(sample.unix_millis).max(0).unsigned_abs();
            // A sample from a time when the clock was behind is no older than the one before it.
            previous = Duration::from_millis(millis).max(least).min(previous);
            SampleAge { revision: sample.revision, least, likely: previous }
        };
        self.0.lock().iter().map(age).collect()
    }
}

/// The stored samples. A line has the Unix time, the revision, the running time and a checksum,
/// such as `1767225600000 42 -5000 1c291ca3`. Times are in milliseconds. Running times count from
/// an arbitrary point, since only their differences matter. Release 0.3.0 omits them, because it
/// derives the Unix times from the monotonic clock.
struct TimesFile {
    path: PathBuf,
    /// Part of each checksum, so that the lines of another cluster or restore are invalid.
    history: u64,
    /// When the file was loaded, and the running time that stands for that moment.
    loaded_at: Instant,
    loaded_millis: i64,
    /// The number of lines and the revision in the last one; `None` after a failed write.
    written: Option<(usize, i64)>,
}

impl TimesFile {
    fn new(path: PathBuf, history: u64) -> Self {
        Self { path, history, loaded_at: Instant::now(), loaded_millis: 0, written: None }
    }

    fn line(&self, fields: &str) -> String {
        let checksum = crc32c::crc32c(format!("{} {fields}", self.history).as_bytes());
        format!("{fields} {checksum:08x}\n")
    }

    /// Returns the Unix time, the revision and the running time of an intact line.
    fn parse(&self, line: &str) -> Option<[i64; 3]> {
        let (fields, _) = line.rsplit_once(' ').filter(|(fields, _)| self.line(fields) == line)?;
        let numbers: Vec<i64> = fields.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
        match numbers[..] {
            [unix_millis, revision] => Some([unix_millis, revision, unix_millis]),
            _ => numbers.try_into().ok(),
        }
    }

    /// The running time goes on from the last sample. What the system clock says about the time
    /// since then may be wrong: a host can boot with its clock hours ahead.
    fn load(&mut self, times: &RevisionTimes) {
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<_> = text.split_inclusive('\n').filter_map(|it| self.parse(it)).collect();
        self.loaded_millis = lines.last().map_or(0, |[.., running_millis]| *running_millis);
        for [unix_millis, revision, running_millis] in lines {
            let age = self.loaded_millis.saturating_sub(running_millis).max(0).unsigned_abs();
            if let Some(at) = self.loaded_at.checked_sub(Duration::from_millis(age)) {
                times.push(Sample { at, unix_millis, revision });
            }
        }
        let lines = text.lines().count();
        let is_complete = lines == times.0.lock().len();
        self.written = is_complete.then(|| (lines, times.newest().unwrap_or(0)));
    }

    /// Appends the new samples, or rewrites the file if earlier ones have changed.
    fn save(&mut self, times: &RevisionTimes) {
        let samples = times.0.lock().clone();
        let line = |sample: &Sample| {
            let after = sample.at.saturating_duration_since(self.loaded_at).as_millis() as i64;
            let before = self.loaded_at.saturating_duration_since(sample.at).as_millis() as i64;
            let running_millis = self.loaded_millis.saturating_add(after - before);
            self.line(&format!("{} {} {running_millis}", sample.unix_millis, sample.revision))
        };
        let text = |from: usize| -> String { samples[from..].iter().map(line).collect() };
        let is_intact = |&(lines, revision): &(usize, i64)| {
            lines == 0 || samples.get(lines - 1).is_some_and(|sample| sample.revision == revision)
        };
        let is_saved = match self.written.filter(is_intact) {
            Some((lines, _)) => {
                let file = rusd_sys::private_file().append(true).open(&self.path);
                keep_owner(&self.path);
                file.and_then(|mut file| file.write_all(text(lines).as_bytes())).is_ok()
            }
            None => write_durably(&self.path, &text(0)).is_ok(),
        };
        self.written =
            is_saved.then(|| (samples.len(), samples.last().map_or(0, |it| it.revision)));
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
    let open = || {
        let history = server.identity.cluster_id ^ server.state.origin().number();
        let mut file =
            TimesFile::new(server.engine.directory().join(markers::REVISION_TIMES), history);
        file.load(times);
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
                file.save(times);
            });
        }
        tokio::time::sleep(sample_interval(server.config.auto_compaction)).await;
    }
}

#[cfg(test)]
const HOUR_MILLIS: i64 = 3_600_000;

/// The revision, least and likely age of each sample in hours, when the system clock shows `hour`.
#[cfg(test)]
fn hours_at(times: &RevisionTimes, now: Instant, hour: i64) -> Vec<(i64, u64, u64)> {
    let hours =
        |age: SampleAge| (age.revision, age.least.as_secs() / 3600, age.likely.as_secs() / 3600);
    times.ages_at(now, hour * HOUR_MILLIS).into_iter().map(hours).collect()
}

#[test]
fn only_intact_samples_of_the_same_history_are_loaded() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(markers::REVISION_TIMES);
    let file = |history| TimesFile::new(path.clone(), history);
    // In the format of release 0.3.0.
    let lines =
        [1, 2, 3].map(|hour| file(7).line(&format!("{} {}", hour * HOUR_MILLIS, hour * 10)));
    std::fs::write(&path, lines.concat().replace(" 20 ", " 29 ") + "123").expect("it writes");
    let load = |history, hour| {
        let times = RevisionTimes::default();
        file(history).load(&times);
        hours_at(&times, Instant::now(), hour)
    };
    assert_eq!(load(7, 100_003), [(10, 2, 100_002), (30, 0, 100_000)]);
    assert_eq!(load(7, 0), [(10, 2, 2), (30, 0, 0)]);
    assert_eq!(load(8, 5), []);
}

#[test]
fn no_step_of_the_clock_ages_history_for_compaction() {
    let directory = tempfile::tempdir().expect("a directory");
    let hour = Duration::from_secs(3600);
    // Each start samples after an hour. The clock is 8 hours ahead at the second, and behind at the
    // third.
    let mut last = Vec::new();
    for (revision, clock_hour) in [(1, 101), (2, 110), (3, 95), (4, 104)] {
        let times = RevisionTimes::default();
        let mut file = TimesFile::new(directory.path().join(markers::REVISION_TIMES), 7);
        file.load(&times);
        assert_eq!(times.older_than(hour / 2), Some(revision - 2).filter(|older| *older > 0));
        let at = file.loaded_at + hour;
        times.push(Sample { at, unix_millis: clock_hour * HOUR_MILLIS, revision });
        file.save(&times);
        last = hours_at(&times, at, clock_hour);
    }
    assert_eq!(last, [(1, 3, 3), (2, 2, 2), (3, 1, 2), (4, 0, 0)]);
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
    assert!(samples.len() <= MAX_SAMPLES && samples.is_sorted_by_key(|sample| sample.at));
    assert_eq!(
        (samples[0].revision, samples[samples.len() - 1].revision),
        (0, i64::from(count) - 1)
    );
    for pair in samples.windows(2) {
        let age = i64::from(count) - pair[1].revision;
        assert!(
            pair[1].revision - pair[0].revision <= (age / i64::from(AGE_PER_GAP)).max(1),
            "{pair:?}"
        );
    }
    let newest = &samples[samples.len() - MAX_SAMPLES / 4..];
    assert!(
        newest.windows(2).all(|pair| pair[1].revision == pair[0].revision + 1),
        "the newest samples are not thinned"
    );
}
