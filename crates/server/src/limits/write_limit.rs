//! A write-rate limit that the folders below its prefix share fairly.
//!
//! All writes of a Kubernetes cluster come from its API server, so only the key tells a flood of
//! ConfigMaps from a leader's lease. One token bucket holds the total. A folder that has lately
//! written less than the busiest one may borrow from the empty bucket, and the less it has written,
//! the more it may borrow. The busiest folder has no credit, so it waits until the debt is paid.
//!
//! So a quiet folder passes, busy folders get equal shares, and a single folder gets the whole
//! rate.

use super::token_bucket::TokenBucket;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

/// How far ahead an idle folder may borrow.
const CREDIT_SECS: f64 = 0.5;
/// The credit at a low rate, in writes. It must exceed the fraction of a token that a flood leaves.
const MIN_CREDIT: f64 = 2.0;
/// Past writes count half after each such period.
const HALF_LIFE: Duration = Duration::from_secs(2);
/// A folder with fewer recent writes than this is forgotten.
const NEGLIGIBLE_WRITES: f64 = 0.1;
/// Bounds the memory of a limit. Further folders count as one.
const MAX_FOLDERS: usize = 1024;

/// Identifies the first path segment below a prefix. It is a hash, because a key may be large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folder(u64);

impl Folder {
    /// Stands for the keys directly below the prefix, and for folders beyond [`MAX_FOLDERS`].
    const OTHER: Self = Self(0);

    pub fn of(prefix: &[u8], key: &[u8]) -> Self {
        let rest = key.strip_prefix(prefix).unwrap_or_default();
        let rest = rest.strip_prefix(b"/").unwrap_or(rest);
        let Some(end) = rest.iter().position(|byte| *byte == b'/') else { return Self::OTHER };
        let mut hasher = DefaultHasher::new();
        rest[..end].hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// The usage of one write-rate limit.
#[derive(Debug)]
pub struct WriteLimit {
    pub bucket: TokenBucket,
    /// The recent writes of each folder, and the highest of these numbers.
    recent: BTreeMap<Folder, f64>,
    busiest: f64,
    decayed_at: Instant,
}

impl WriteLimit {
    pub fn new(now: Instant) -> Self {
        let bucket = TokenBucket::new(now);
        Self { bucket, recent: BTreeMap::new(), busiest: 0.0, decayed_at: now }
    }

    /// Takes tokens for puts into these folders. Returns whether they are admitted. They count
    /// against their folders only with [`Self::record`], because another limit may reject them.
    pub fn take(&mut self, per_second: u64, puts: &[Folder], now: Instant) -> bool {
        self.decay(now);
        let written = puts.iter().filter_map(|folder| self.recent.get(&self.tracked(*folder)));
        let written = written.copied().fold(0.0, f64::max);
        let idleness = if self.busiest > 0.0 { 1.0 - written / self.busiest } else { 0.0 };
        let credit = idleness * (per_second as f64 * CREDIT_SECS).max(MIN_CREDIT);
        self.bucket.take(per_second, puts.len() as u64, credit, now)
    }

    /// Counts an admitted write against its folder.
    pub fn record(&mut self, folder: Folder) {
        self.add(folder, 1.0);
    }

    fn add(&mut self, folder: Folder, writes: f64) {
        let written = self.recent.entry(self.tracked(folder)).or_default();
        *written += writes;
        self.busiest = self.busiest.max(*written);
    }

    /// Counts a deletion, which is always admitted and never uses up the credit of others.
    ///
    /// It counts only as far as it took a token. Otherwise a burst of deletions would make a flood
    /// in another folder look quiet.
    pub fn charge_delete(&mut self, per_second: u64, folder: Folder, now: Instant) {
        self.decay(now);
        let taken = self.bucket.charge_delete(per_second, now);
        self.add(folder, taken);
    }

    fn tracked(&self, folder: Folder) -> Folder {
        let has_place = self.recent.len() < MAX_FOLDERS || self.recent.contains_key(&folder);
        if has_place { folder } else { Folder::OTHER }
    }

    fn decay(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.decayed_at);
        if elapsed < HALF_LIFE {
            return;
        }
        let factor = 0.5f64.powf(elapsed.div_duration_f64(HALF_LIFE));
        self.recent.retain(|_, written| {
            *written *= factor;
            *written >= NEGLIGIBLE_WRITES
        });
        self.busiest = self.recent.values().copied().fold(0.0, f64::max);
        self.decayed_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECS: u64 = 100;

    /// Offers a put to each folder at its interval in milliseconds, and counts those that pass.
    fn admitted<const N: usize>(per_second: u64, intervals: [u64; N]) -> [u64; N] {
        let begin = Instant::now();
        let mut limit = WriteLimit::new(begin);
        let mut passed = [0; N];
        for millis in 1..=SECS * 1000 {
            for index in (0..N).filter(|index| millis % intervals[*index] == 0) {
                let folder = Folder::of(b"/t/", format!("/t/{index}/key").as_bytes());
                if limit.take(per_second, &[folder], begin + Duration::from_millis(millis)) {
                    limit.record(folder);
                    passed[index] += 1;
                }
            }
        }
        let total: u64 = passed.iter().sum();
        let most = per_second * (SECS + 1) + (per_second / 2).max(2);
        assert!((per_second * SECS..=most).contains(&total), "{total} at {per_second}/s");
        passed
    }

    #[test]
    fn quiet_folders_pass_during_floods() {
        assert_eq!(admitted(1, [1, 10_000])[1], 10);
        assert_eq!(admitted(5, [1, 2000])[1], 50);
        assert_eq!(admitted(20, [1, 2, 3, 2000, 500])[3..], [50, 200]);
        assert_eq!(admitted(200, [1, 20])[1], 5000);
    }

    #[test]
    fn floods_get_equal_shares_and_a_single_one_gets_all() {
        for passed in admitted(90, [1, 4, 20]) {
            assert!((2800..=3250).contains(&passed), "{passed}");
        }
        assert!((9088..=9090).contains(&admitted(90, [1])[0]));
    }

    #[test]
    fn deletions_do_not_starve_other_folders() {
        let now = Instant::now();
        let mut limit = WriteLimit::new(now);
        let pods = Folder::of(b"/t", b"/t/pods/a");
        let leases = Folder::of(b"/t", b"/t/leases/a");
        for _ in 0..1000 {
            limit.charge_delete(10, pods, now);
        }
        assert!(!limit.take(10, &[pods], now) && !limit.take(10, &[leases, pods], now));
        assert!(limit.take(10, &[leases], now));
        assert!(!limit.take(0, &[leases], now), "a limit of 0 gives no credit");
    }

    #[test]
    fn deletions_give_a_flood_no_credit() {
        let now = Instant::now();
        let mut limit = WriteLimit::new(now);
        let [flood, pods, leases] = [b"a/", b"b/", b"c/"].map(|key| Folder::of(b"", key));
        while limit.take(10, &[flood], now) {
            limit.record(flood);
        }
        (0..1000).for_each(|_| limit.charge_delete(10, pods, now));
        assert!(!limit.take(10, &[flood], now));
        assert!(limit.take(10, &[leases], now));
    }

    #[test]
    fn the_folders_are_bounded_and_forgotten() {
        let now = Instant::now();
        let mut limit = WriteLimit::new(now);
        for number in 0..3 * MAX_FOLDERS {
            limit.record(Folder::of(b"", format!("{number}/key").as_bytes()));
        }
        assert_eq!(limit.recent.len(), MAX_FOLDERS + 1);
        limit.decay(now + 20 * HALF_LIFE);
        assert_eq!((limit.recent.len(), limit.busiest), (0, 0.0));
    }
}
