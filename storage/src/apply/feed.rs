//! Stores deltas, and feeds them to continuous backup if that is enabled ([`crate::feed`]).

use super::{State, StateParts, cluster};
use crate::command::Proposal;
use crate::command::state::{Delta, delta};
use crate::feed::Feed;
use crate::types::LogPosition;
use parking_lot::MutexGuard;
use prost::Message;
use std::sync::atomic::Ordering;

impl StateParts {
    /// The feed, if it is enabled.
    pub(super) fn feed(&self) -> Option<MutexGuard<'_, Feed>> {
        self.has_feed.load(Ordering::Relaxed).then(|| self.feed.lock())
    }

    /// Stores a delta of an entry that ends at `revision`.
    pub(super) fn delta_at(&self, revision: i64, change: delta::Delta) {
        let mut delta = Delta::of(change);
        // A lease checkpoint changes only a remaining TTL, which a restore resets.
        let is_checkpoint =
            matches!(delta.delta, Some(delta::Delta::Lease(lease)) if lease.remaining_ttl_secs > 0);
        if let Some(mut feed) = self.feed() {
            delta.revision = revision;
            if !is_checkpoint {
                feed.add(&delta);
            }
        }
        self.store_delta(&delta);
    }

    fn store_delta(&self, delta: &Delta) {
        self.deltas.fetch_add(1, Ordering::Relaxed);
        self.log.delta(delta);
    }

    pub(super) fn begin_feed(&self, position: LogPosition, proposal: Option<&Proposal>) {
        let Some(mut feed) = self.feed() else { return };
        let nonce = proposal
            .filter(|proposal| proposal.origin != 0)
            .map_or(0, |proposal| proposal.origin.wrapping_add(proposal.sequence));
        let forced = proposal.is_some_and(cluster::is_forced_start);
        let Some(epochs) = feed.begin(position, nonce, forced) else { return };
        drop(feed);
        // An older release rejects a delta without a change, so this repeats the compact revision.
        let unchanged = delta::Delta::CompactRevision(self.store.compact_revision());
        self.store_delta(&Delta { epochs, ..Delta::of(unchanged) });
    }

    pub(super) fn end_feed(&self, at: LogPosition, revision: i64, proposal: Option<&Proposal>) {
        if let Some(mut feed) = self.feed() {
            feed.end(at, revision, proposal.map_or(0, Message::encoded_len) as u64);
        }
    }
}

impl State {
    /// Enables the change feed, and holds all history until [`crate::mvcc::Store::hold_after`] is
    /// called. Call it before the first entry is applied.
    pub fn enable_feed(&self) {
        let parts = self.parts();
        parts.has_feed.store(true, Ordering::Relaxed);
        parts.store.hold_after(0);
    }

    /// Locks the change feed for `visit`, which blocks apply and so must be quick.
    pub fn with_feed<T>(&self, visit: impl FnOnce(&mut Feed) -> T) -> T {
        visit(&mut self.parts().feed.lock())
    }
}
