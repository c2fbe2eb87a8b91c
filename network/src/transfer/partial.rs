//! Receiver state for resuming a snapshot transfer: the part kept from an interrupted transfer, and
//! the sender of the active one.

use super::RESUME_WINDOW;
use super::expiring::{ExpiringSlot, discard};
use crate::pb;
use parking_lot::Mutex;
use rusd_storage::raft::types::Vote;
use rusd_storage::transfer::{Progress, Receiver};
use std::time::Duration;
use tokio::sync::watch;
use tokio_stream::StreamExt;
use tonic::{Status, Streaming};

/// The receiver's record of the last interrupted transfer and of the active one.
#[derive(Default)]
pub struct PartialSnapshot {
    kept: ExpiringSlot<Receiver>,
    /// The vote of the active transfer's sender, once it is known.
    sender: Mutex<Option<Vote>>,
    /// Incremented to abort the active transfer.
    interruptions: watch::Sender<u64>,
}

impl PartialSnapshot {
    /// Returns how far the interrupted transfer got.
    pub fn progress(&self) -> Option<Progress> {
        self.kept.peek(Receiver::progress)
    }

    /// Must be called when a sender is about to start. Aborts the active transfer, whose connection
    /// must be dead, unless it comes from a newer leader.
    pub fn interrupt(&self, vote: &Vote) {
        if self.sender.lock().is_none_or(|sender| *vote >= sender) {
            self.interruptions.send_modify(|count| *count += 1);
        }
    }

    /// Keeps the complete frames that have arrived.
    pub(super) async fn keep(&self, receiver: Receiver) {
        if let Ok(Some(receiver)) =
            tokio::task::spawn_blocking(move || receiver.interrupted()).await
        {
            self.kept.put(receiver, RESUME_WINDOW);
        }
    }

    /// Takes the kept part, whatever its progress.
    pub(super) fn take(&self) -> Option<Receiver> {
        self.kept.take()
    }

    /// Takes the kept part if its progress is exactly `wanted`. Otherwise drops it, and the next
    /// sender starts over.
    pub(super) fn take_exactly(&self, wanted: Progress) -> Option<Receiver> {
        let receiver = self.take()?;
        if receiver.progress() == wanted {
            return Some(receiver);
        }
        discard(receiver);
        None
    }

    /// Begins a transfer.
    pub(super) fn start_transfer(&self) -> ActiveTransfer<'_> {
        ActiveTransfer { partial: self, interrupted: self.interruptions.subscribe() }
    }
}

/// The active transfer. It ends on drop.
pub struct ActiveTransfer<'a> {
    partial: &'a PartialSnapshot,
    interrupted: watch::Receiver<u64>,
}

impl ActiveTransfer<'_> {
    /// Records the sender's vote.
    pub fn set_sender(&self, vote: Vote) {
        *self.partial.sender.lock() = Some(vote);
    }

    /// Returns the next part, or `None` at the end of the stream. An error means that the transfer
    /// was interrupted.
    pub async fn next(
        &mut self,
        parts: &mut Streaming<pb::SnapshotPart>,
        idle_timeout: Duration,
    ) -> Result<Option<pb::SnapshotPart>, Status> {
        tokio::select! {
            biased;
            Ok(()) = self.interrupted.changed() => Err(Status::aborted("superseded by a new snapshot transfer")),
            part = tokio::time::timeout(idle_timeout, parts.next()) => {
                part.map_err(|_| Status::deadline_exceeded("the transfer makes no progress"))?.transpose()
            }
        }
    }
}

impl Drop for ActiveTransfer<'_> {
    fn drop(&mut self) {
        *self.partial.sender.lock() = None;
    }
}
