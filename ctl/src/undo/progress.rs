//! Progress output for long-running comparisons and restores.

use crate::print::{Format, stdout};
use rusd_gocompat::quote;
use std::time::Duration;
use tokio::time::Instant;

/// How often progress is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Periodically prints a count of processed keys.
pub struct Progress {
    verb: &'static str,
    count: u64,
    printed_at: Instant,
}

impl Progress {
    pub fn new(verb: &'static str) -> Self {
        Self { verb, count: 0, printed_at: Instant::now() }
    }

    pub fn step(&mut self, count: u64) {
        self.count += count;
        if self.printed_at.elapsed() > REPORT_INTERVAL {
            crate::print::stderr_line(format_args!("{} keys {} so far", self.count, self.verb));
            self.printed_at = Instant::now();
        }
    }
}

/// Reports a key that was not restored, and why.
pub fn report_skipped(key: &[u8], why: &str, format: Format) {
    if format != Format::Json {
        stdout(format!("skipped: {} {why}\n", quote(key)).as_bytes());
    }
}
