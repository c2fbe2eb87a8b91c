//! Constants shared by several modules: version and build information, alarm names and log targets.

use std::sync::OnceLock;

/// The etcd version that this release is compatible with. Status, /version and metrics report it,
/// because clients use it for feature detection.
pub const ETCD_VERSION: &str = "3.7.4";

/// The Git commit that this binary was built from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Commit {
    /// Full hash; empty if unknown.
    pub hash: &'static str,
    /// Commit time in UTC; empty if unknown.
    pub date: &'static str,
    /// Whether the working tree had uncommitted changes.
    pub is_dirty: bool,
}

static COMMIT: OnceLock<Commit> = OnceLock::new();

impl Commit {
    /// Sets the commit. Only `main.rs` knows it, so that a new commit doesn't recompile anything
    /// else.
    pub fn set(hash: &'static str, date: &'static str, is_dirty: bool) {
        let _ = COMMIT.set(Self { hash, date, is_dirty });
    }

    /// Returns the commit of this binary.
    pub fn current() -> Self {
        COMMIT.get().copied().unwrap_or_default()
    }

    /// The abbreviated hash, as etcd shows it.
    pub fn short(&self) -> &'static str {
        match self.hash.get(..9).unwrap_or(self.hash) {
            "" => "Not provided",
            short => short,
        }
    }

    /// The commit date, with a note if there were uncommitted changes.
    pub fn dated(&self) -> String {
        let date = if self.date.is_empty() { "Not provided" } else { self.date };
        format!("{date}{}", if self.is_dirty { ", with uncommitted changes" } else { "" })
    }
}

/// Returns major and minor of a version: `3.7.4` is (3, 7).
pub fn major_minor(version: &str) -> Option<(u64, u64)> {
    let mut parts = version.split('.').map(str::parse);
    Some((parts.next()?.ok()?, parts.next()?.ok()?))
}

/// etcd's name for an alarm in responses, metrics and health checks.
pub fn alarm_name(number: i32) -> &'static str {
    match number {
        0 => "NONE",
        1 => "NOSPACE",
        2 => "CORRUPT",
        _ => "UNKNOWN",
    }
}

/// Target of log lines meant only for human-readable output: a sentence instead of fields.
pub const HUMAN_LOG_TARGET: &str = "rusd::for_people";
/// Target of log lines with long field lists, meant only for structured output and
/// `--log-level=debug`.
pub const STRUCTURED_LOG_TARGET: &str = "rusd::for_programs";
/// Target of the lines about changes of users, roles, limits and members. They have no rate limit.
pub const CHANGE_LOG_TARGET: &str = "rusd::changes";
