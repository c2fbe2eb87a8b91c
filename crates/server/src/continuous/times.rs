//! Samples when entries are applied, on every member, so that a restore can choose by time.
//!
//! Samples are kept in memory until their entries are uploaded. A member that has restarted or
//! fallen behind applies entries later than its cluster did. It knows that from its polls of the
//! leader, and marks those samples as late.

use rusd_backup::continuous::segment::TimeSample;
use rusd_backup::continuous::time::now_ms;
use rusd_storage::feed::FeedHead;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Beyond this every second sample is dropped. It lasts for an outage of almost two hours.
const SAMPLES_MAX: usize = 1 << 16;
/// After this long without a poll, a member may have been behind. An election takes less.
const POLL_GAP_MAX: Duration = Duration::from_secs(4);

/// The times of the entries that are not uploaded.
#[derive(Debug, Default)]
pub struct Times {
    /// Each with the feed's byte count.
    samples: VecDeque<(TimeSample, u64)>,
    /// The index and byte count of the last sample that was released.
    released: (u64, u64),
    /// The last poll: when, and how far this member and the leader had applied.
    polled: Option<(Instant, u64, u64)>,
    /// The entries after the first index and up to the second may have been applied late.
    late: Option<(u64, u64)>,
}

impl Times {
    /// Samples the head, if it has moved. The time is read after it, so a sample never has a change
    /// from after its time.
    pub fn sample(&mut self, FeedHead { position, revision, bytes }: FeedHead) {
        if self.samples.back().map_or(self.released.0, |(last, _)| last.index) < position.index {
            let sample =
                TimeSample { index: position.index, revision, time_ms: now_ms(), is_late: false };
            self.samples.push_back((sample, bytes));
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples = self.samples.iter().skip(1).step_by(2).copied().collect();
        }
    }

    /// Notes how far this member and the leader have applied.
    pub fn polled(&mut self, own: u64, leader: u64) {
        let before = self.polled.replace((Instant::now(), own, leader));
        if before.is_none_or(|(at, _, was)| at.elapsed() > POLL_GAP_MAX || own < was) {
            let after = before.map_or(0, |(_, own, _)| own);
            self.late = Some((self.late.map_or(after, |(after, _)| after), leader));
        }
    }

    /// Drops what is uploaded up to `index`, and returns roughly the bytes that remain.
    pub fn release(&mut self, index: u64, head: FeedHead) -> u64 {
        while let Some((sample, bytes)) = self.samples.pop_front_if(|(at, _)| at.index <= index) {
            self.released = (sample.index, bytes);
        }
        self.late = self.late.filter(|(_, last)| *last > index);
        // A snapshot install restarts the count.
        self.released.1 = self.released.1.min(head.bytes);
        head.bytes - self.released.1
    }

    /// The time by which an entry was applied, if it is sampled.
    pub fn applied_ms(&self, index: u64) -> Option<i64> {
        let first = self.samples.partition_point(|(sample, _)| sample.index < index);
        self.samples.get(first).map(|(sample, _)| sample.time_ms)
    }

    /// The samples of the entries after `after`, up to and with `last`.
    pub fn between(&self, mut after: u64, last: TimeSample) -> Vec<TimeSample> {
        let first = after;
        let known = self.samples.iter().map(|(sample, _)| *sample);
        let known = known.filter(|sample| first < sample.index && sample.index <= last.index);
        let mark = |sample: TimeSample| {
            let before = std::mem::replace(&mut after, sample.index);
            let is_late = self.late.is_some_and(|(from, to)| before < to && from < sample.index);
            let time_ms = sample.time_ms.min(last.time_ms);
            (before < sample.index).then_some(TimeSample { time_ms, is_late, ..sample })
        };
        known.chain([last]).filter_map(mark).collect()
    }
}

#[test]
fn entries_that_a_member_catches_up_with_are_late() {
    let mut times = Times::default();
    let sample = |times: &mut Times, index| {
        let position = rusd_storage::LogPosition { term: 1, index };
        times.sample(FeedHead { position, ..FeedHead::default() });
    };
    // It starts behind, catches up, and later lags for one poll.
    for (own, leader) in [(5, 20), (20, 20), (30, 40), (35, 50), (60, 60), (70, 70)] {
        sample(&mut times, own);
        times.polled(own, leader);
        if own == 20 {
            assert!(times.between(0, TimeSample { index: 20, ..Default::default() })[1].is_late);
            times.release(20, FeedHead::default());
        }
    }
    let found = times.between(20, TimeSample { index: 70, ..TimeSample::default() });
    let found: Vec<_> = found.iter().map(|sample| (sample.index, sample.is_late)).collect();
    assert_eq!(found, [(30, false), (35, true), (60, true), (70, false)]);
}
