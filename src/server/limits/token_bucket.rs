//! Token bucket for write-rate limits.

use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

/// The writes of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// Puts and deletions.
    pub count: u64,
    /// Whether any is a put.
    pub has_puts: bool,
}

/// Holds one second's worth of writes and refills in one second. A larger transaction is admitted
/// if the bucket is full, and leaves a debt that delays later writes. Deletions are always
/// admitted, and take whatever tokens there are.
#[derive(Debug)]
pub struct TokenBucket {
    /// Negative after a large transaction.
    tokens: f64,
    at: Instant,
    /// Writes in the second that started at `began`, and in the previous second.
    now: u64,
    before: u64,
    began: Instant,
}

/// The cost of admitted writes.
#[derive(Debug)]
pub struct TakenTokens {
    count: u64,
    /// Tokens taken, which for deletions may be less than `count`.
    spent: f64,
}

impl TokenBucket {
    /// A full bucket.
    pub fn new(now: Instant) -> Self {
        Self { tokens: f64::INFINITY, at: now, now: 0, before: 0, began: now }
    }

    /// Takes tokens for these writes if they are admitted at a rate of `per_second`.
    pub fn take(
        &mut self,
        per_second: u64,
        Writes { count, has_puts }: Writes,
        now: Instant,
    ) -> Option<TakenTokens> {
        let (per_second, wanted) = (per_second as f64, count as f64);
        self.tokens = (self.tokens
            + now.saturating_duration_since(self.at).as_secs_f64() * per_second)
            .min(per_second);
        self.at = now;
        let spent = match has_puts {
            true if per_second > 0.0 && self.tokens >= wanted.min(per_second) => wanted,
            true => return None,
            false => self.tokens.clamp(0.0, wanted),
        };
        self.tokens -= spent;
        self.roll_window(now);
        self.now += count;
        Some(TakenTokens { count, spent })
    }

    /// Returns the tokens of writes that another limit rejected.
    pub fn refund(&mut self, taken: TakenTokens) {
        self.tokens += taken.spent;
        self.now = self.now.saturating_sub(taken.count);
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

    fn puts(count: u64) -> Writes {
        Writes { count, has_puts: true }
    }

    fn passes(bucket: &mut TokenBucket, per_second: u64, writes: Writes, now: Instant) -> bool {
        bucket.take(per_second, writes, now).is_some()
    }

    #[test]
    fn deletions_leave_neither_debt_nor_credit() {
        let begin = Instant::now();
        let (mut bucket, deletions) =
            (TokenBucket::new(begin), Writes { count: 128, has_puts: false });
        assert!(passes(&mut bucket, 2, deletions, begin));
        let taken = bucket.take(2, deletions, begin).expect("deletions pass");
        bucket.refund(taken);
        assert!(
            !passes(&mut bucket, 2, puts(1), begin),
            "nothing was taken, so nothing comes back"
        );
        assert!(passes(&mut bucket, 2, puts(2), begin + SECOND));
    }

    #[test]
    fn the_rate_is_enforced() {
        let begin = Instant::now();
        let mut bucket = TokenBucket::new(begin);
        let mut passed = |from: u64, to: u64| {
            (from..to)
                .filter(|millis| {
                    passes(&mut bucket, 200, puts(1), begin + Duration::from_millis(*millis))
                })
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
        assert!(passes(&mut bucket, 100, puts(300), at(0)));
        assert!(
            !passes(&mut bucket, 100, puts(1), at(1900))
                && passes(&mut bucket, 100, puts(1), at(2100))
        );
        assert!(
            !passes(&mut bucket, 100, puts(300), at(2500)),
            "it waits until the bucket is full"
        );
        let taken = bucket.take(100, puts(300), at(4000)).expect("the bucket is full");
        bucket.refund(taken);
        assert!(passes(&mut bucket, 100, puts(100), at(4000)));
        assert_eq!((bucket.last_second(at(5000)), bucket.last_second(at(9000))), (100, 0));
        assert!(!passes(&mut bucket, 0, puts(1), at(9000)), "a limit of 0 admits no puts");
    }

    #[test]
    fn deletions_always_pass_and_count() {
        let begin = Instant::now();
        let at = |millis| begin + Duration::from_millis(millis);
        let (mut bucket, deletion) =
            (TokenBucket::new(begin), Writes { count: 1, has_puts: false });
        assert!((0..250).all(|_| passes(&mut bucket, 100, deletion, at(0))));
        assert!(!passes(&mut bucket, 100, puts(1), at(0)), "they took all");
        assert!(passes(&mut bucket, 100, puts(1), at(20)), "deletions leave no debt");
        assert!(passes(&mut bucket, 0, deletion, at(20)));
    }
}
