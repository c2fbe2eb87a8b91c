//! Token bucket for write-rate limits.

use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

/// Holds one second's worth of writes and refills in one second. A larger transaction is admitted
/// if the bucket is full, and leaves a debt that delays later writes. Deletions are always
/// admitted, and take whatever tokens there are.
#[derive(Debug)]
pub struct TokenBucket {
    /// Negative after a large transaction, or a write on credit.
    tokens: f64,
    at: Instant,
    /// Writes in the second that started at `began`, and in the previous second.
    now: u64,
    before: u64,
    began: Instant,
}

impl TokenBucket {
    /// A full bucket.
    pub fn new(now: Instant) -> Self {
        Self { tokens: f64::INFINITY, at: now, now: 0, before: 0, began: now }
    }

    /// Takes tokens for `count` puts. Returns whether they are admitted at a rate of `per_second`.
    /// The bucket may go into debt by `credit` tokens.
    pub fn take(&mut self, per_second: u64, count: u64, credit: f64, now: Instant) -> bool {
        self.refill(per_second, now);
        let is_admitted = per_second > 0 && self.tokens + credit >= count.min(per_second) as f64;
        if is_admitted {
            self.tokens -= count as f64;
            self.now += count;
        }
        is_admitted
    }

    /// Takes a token for a deletion, as far as there is one. Returns how much it took.
    pub fn charge_delete(&mut self, per_second: u64, now: Instant) -> f64 {
        self.refill(per_second, now);
        let taken = self.tokens.clamp(0.0, 1.0);
        self.tokens -= taken;
        self.now += 1;
        taken
    }

    /// Returns the tokens of puts that another limit rejected.
    pub fn refund(&mut self, count: u64) {
        self.tokens += count as f64;
        self.now = self.now.saturating_sub(count);
    }

    fn refill(&mut self, per_second: u64, now: Instant) {
        let earned = now.saturating_duration_since(self.at).as_secs_f64() * per_second as f64;
        self.tokens = (self.tokens + earned).min(per_second as f64);
        self.at = self.at.max(now);
        self.roll_window(now);
    }

    /// Number of writes in the last full second.
    pub fn last_second(&mut self, now: Instant) -> u64 {
        self.roll_window(now);
        self.before
    }

    fn roll_window(&mut self, now: Instant) {
        let since = now.saturating_duration_since(self.began);
        if since >= SECOND {
            self.before = if since < 2 * SECOND { self.now } else { 0 };
            (self.now, self.began) = (0, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_count_but_leave_no_debt() {
        let begin = Instant::now();
        let mut bucket = TokenBucket::new(begin);
        let taken: f64 = (0..250).map(|_| bucket.charge_delete(100, begin)).sum();
        assert_eq!(taken.round() as u64, 100);
        assert!(!bucket.take(100, 1, 0.0, begin), "they took all");
        assert!(bucket.take(100, 1, 0.0, begin + Duration::from_millis(20)));
        assert_eq!(bucket.last_second(begin + SECOND), 251);
    }

    #[test]
    fn the_rate_is_enforced() {
        let begin = Instant::now();
        let mut bucket = TokenBucket::new(begin);
        let mut passed = |from: u64, to: u64| {
            (from..to)
                .filter(|millis| bucket.take(200, 1, 0.0, begin + Duration::from_millis(*millis)))
                .count()
        };
        // The bucket starts full. Rounding may cost one write.
        for (from, to, expected) in [(0, 1000, 400), (1000, 3000, 400), (9000, 10_000, 400)] {
            assert!((expected - 2..=expected).contains(&passed(from, to)), "{from}");
        }
    }

    #[test]
    fn a_large_transaction_passes_and_is_paid_for_later() {
        let begin = Instant::now();
        let at = |millis| begin + Duration::from_millis(millis);
        let mut bucket = TokenBucket::new(begin);
        assert!(bucket.take(100, 300, 0.0, at(0)));
        assert!(!bucket.take(100, 1, 0.0, at(1900)) && bucket.take(100, 1, 0.0, at(2100)));
        assert!(!bucket.take(100, 300, 0.0, at(2500)), "it waits until the bucket is full");
        assert!(bucket.take(100, 300, 0.0, at(4000)), "the bucket is full");
        bucket.refund(300);
        assert!(bucket.take(100, 100, 0.0, at(4000)));
        assert_eq!((bucket.last_second(at(5000)), bucket.last_second(at(9000))), (100, 0));
        assert!(!bucket.take(0, 1, 0.0, at(9000)), "a limit of 0 admits no puts");
    }
}
