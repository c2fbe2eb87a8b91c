//! Progress output for long-running comparisons and restores.

use rusd_ctl::print::{Format, stderr, stdout};
use rusd_gocompat::quote;
use std::io::IsTerminal;
use std::time::Duration;
use tokio::time::Instant;

/// How often progress is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const BAR_WIDTH: usize = 30;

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
            rusd_ctl::print::stderr_line(format_args!("{} keys {} so far", self.count, self.verb));
            self.printed_at = Instant::now();
        }
    }
}

/// A progress bar on stderr. It is redrawn on a terminal; a log gets a line now and then.
pub struct ProgressBar {
    count: usize,
    total: usize,
    printed_at: Instant,
    is_line_open: bool,
}

impl ProgressBar {
    pub fn new(total: usize) -> Self {
        Self { count: 0, total: total.max(1), printed_at: Instant::now(), is_line_open: false }
    }

    pub fn advance(&mut self, more: usize) {
        self.count += more;
        let Self { count, total, .. } = *self;
        let bar = "#".repeat(BAR_WIDTH * count / total);
        let line = format!("[{bar:BAR_WIDTH$}] {:3}% {count}/{total}", 100 * count / total);
        if std::io::stderr().is_terminal() {
            stderr(format_args!("\r{line} "));
            self.is_line_open = true;
        } else if count == total || self.printed_at.elapsed() > REPORT_INTERVAL {
            stderr(format_args!("{line}\n"));
            self.printed_at = Instant::now();
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.is_line_open {
            stderr("\n");
        }
    }
}

/// Reports a key that was not restored, and why.
pub fn report_skipped(key: &[u8], why: &str, format: Format) {
    if format != Format::Json {
        stdout(format!("skipped: {} {why}\n", quote(key)).as_bytes());
    }
}
