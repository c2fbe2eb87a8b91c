//! The metrics of `rusd copy --follow`.

use crate::kv::copy_record::Record;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use tokio::net::TcpListener;

/// What a follower reports.
pub struct Metrics {
    started_at_ms: i64,
    /// The record's time; 0 until the first copy is complete.
    current_at_ms: AtomicI64,
    revision: AtomicI64,
    written: AtomicU64,
}

impl Metrics {
    /// Serves `/metrics` at an address, if there is one, until the process ends.
    pub async fn start(address: Option<SocketAddr>) -> Outcome<Arc<Self>> {
        let metrics = Arc::new(Self {
            started_at_ms: chrono::Utc::now().timestamp_millis(),
            current_at_ms: AtomicI64::new(0),
            revision: AtomicI64::new(0),
            written: AtomicU64::new(0),
        });
        let Some(address) = address else { return Ok(metrics) };
        let listener = TcpListener::bind(address)
            .await
            .or_else(|error| fail(FAILED, format!("cannot listen on {address}: {error}")))?;
        let served = metrics.clone();
        let page = axum::routing::get(move || std::future::ready(served.page()));
        tokio::spawn(
            axum::serve(listener, axum::Router::new().route("/metrics", page)).into_future(),
        );
        Ok(metrics)
    }

    /// Takes the state of the target, and the number of keys that were written since the last call.
    pub fn update(&self, record: &Record, written: u64) {
        // A record that is read again after a failure may be older than what is known here.
        self.current_at_ms.fetch_max(record.time_ms, Relaxed);
        self.revision.fetch_max(record.revision, Relaxed);
        self.written.fetch_add(written, Relaxed);
    }

    /// The lag is computed for each request, so that it grows while the copier is stuck.
    fn page(&self) -> String {
        let now_ms = chrono::Utc::now().timestamp_millis();
        let since_ms = match self.current_at_ms.load(Relaxed) {
            0 => self.started_at_ms,
            current_at_ms => current_at_ms,
        };
        let lag = now_ms.saturating_sub(since_ms).max(0) as f64 / 1000.0;
        let revision = self.revision.load(Relaxed);
        let written = self.written.load(Relaxed);
        format!(
            "# HELP rusd_copy_lag_seconds The target has all writes that are older than this.\n\
             # TYPE rusd_copy_lag_seconds gauge\n\
             rusd_copy_lag_seconds {lag}\n\
             # HELP rusd_copy_source_revision The source's revision that the target has.\n\
             # TYPE rusd_copy_source_revision gauge\n\
             rusd_copy_source_revision {revision}\n\
             # HELP rusd_copy_written_keys_total Keys that were written or deleted on the target.\n\
             # TYPE rusd_copy_written_keys_total counter\n\
             rusd_copy_written_keys_total {written}\n"
        )
    }
}
