//! Progress reporting while a snapshot is received. The first and the last log line are etcd's.

use rusd_storage::headway::{Headway, Reminder};

/// A transfer in progress. Dropping it clears the reported progress.
pub struct Intake<'a> {
    headway: &'a Headway,
    from: String,
    have: u64,
    reminder: Reminder,
}

impl<'a> Intake<'a> {
    /// Starts reporting a transfer from a member. If it is resumed, `received_bytes` of its `bytes`
    /// are already here.
    pub fn begin(headway: &'a Headway, from: u64, index: u64, have: u64, bytes: u64) -> Self {
        let from = format!("{from:x}");
        tracing::info!(
            remote_snapshot_sender_id = from,
            incoming_snapshot_index = index,
            incoming_snapshot_message_size_bytes = bytes,
            "receiving database snapshot"
        );
        headway.begin("receiving a snapshot from another member", have, bytes);
        Self { headway, from, have, reminder: Reminder::default() }
    }

    /// Records that `bytes` more have arrived.
    pub fn more(&mut self, bytes: u64) {
        self.have += bytes;
        self.headway.reached(self.have, bytes);
        if self.reminder.is_due()
            && let Some(told) = self.headway.describe()
        {
            tracing::info!(remote_snapshot_sender_id = self.from, "{told}");
        }
    }

    /// The snapshot is complete, and is being installed.
    pub fn arrived(&self) {
        self.headway.begin("installing the received snapshot", 0, 0);
    }

    /// The snapshot is durable.
    pub fn saved(&self) {
        tracing::info!(
            remote_snapshot_sender_id = self.from,
            incoming_snapshot_size_bytes = self.have,
            download_took = ?self.reminder.elapsed(),
            "received and saved database snapshot"
        );
    }
}

impl Drop for Intake<'_> {
    fn drop(&mut self) {
        self.headway.end();
    }
}
