//! Counters of the object store's use, for metrics and progress bars.

use rusd_storage::measure::Counter;

/// Counts the use of the store.
#[derive(Debug, Default)]
pub struct Traffic {
    /// HTTP requests, including retries.
    pub requests: Counter,
    /// Bytes of finished uploads.
    pub uploaded_bytes: Counter,
    /// Bytes downloaded.
    pub downloaded_bytes: Counter,
}
