//! Progress reporting while a snapshot is received. The first and the last log line are etcd's.

use rusd_storage::progress::{LogBackoff, ProgressTracker};

/// A transfer in progress. Dropping it clears the reported progress.
pub struct ReceiveProgress<'a> {
    progress: &'a ProgressTracker,
    from: String,
    received_bytes: u64,
    reminder: LogBackoff,
}

impl<'a> ReceiveProgress<'a> {
    /// Starts reporting a transfer from a member. If it is resumed, `received_bytes` of its `bytes`
    /// are already here.
    pub fn begin(
        progress: &'a ProgressTracker,
        from: u64,
        index: u64,
        received_bytes: u64,
        bytes: u64,
    ) -> Self {
        let from = format!("{from:x}");
        tracing::info!(
            remote_snapshot_sender_id = from,
            incoming_snapshot_index = index,
            incoming_snapshot_message_size_bytes = bytes,
            "receiving database snapshot"
        );
        progress.begin("receiving a snapshot from another member", received_bytes, bytes);
        Self { progress, from, received_bytes, reminder: LogBackoff::default() }
    }

    /// Records that `bytes` more have arrived.
    pub fn advance(&mut self, bytes: u64) {
        self.received_bytes += bytes;
        self.progress.reached(self.received_bytes, bytes);
        if self.reminder.is_due()
            && let Some(description) = self.progress.describe()
        {
            tracing::info!(remote_snapshot_sender_id = self.from, "{description}");
        }
    }

    /// The snapshot is complete, and is being installed.
    pub fn arrived(&self) {
        self.progress.begin("installing the received snapshot", 0, 0);
    }

    /// The snapshot is durable.
    pub fn saved(&self) {
        tracing::info!(
            remote_snapshot_sender_id = self.from,
            incoming_snapshot_size_bytes = self.received_bytes,
            download_took = ?self.reminder.elapsed(),
            "received and saved database snapshot"
        );
    }
}

impl Drop for ReceiveProgress<'_> {
    fn drop(&mut self) {
        self.progress.end();
    }
}
