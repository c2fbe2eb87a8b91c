//! History retention for the watch dispatcher, which reads every change after it is published.
//!
//! A compaction hides changes at once, and removes them shortly after. etcd sends events as they
//! are written, so a compaction never overtakes a synced watcher. To match that, the dispatcher
//! must still get the changes hidden since its last read. So it registers its next revision, and
//! nothing from there on is removed until it advances. Continuous backup holds history in the
//! same way.

use super::{Pin, ReadError, Store};
use crate::error::{Rejection, StorageError};
use crate::types::Record;
use bytes::Bytes;
use std::sync::atomic::{AtomicI64, Ordering};

/// The dispatcher's position, and how far compaction has removed changes.
pub(super) struct WatchRetention {
    /// The dispatcher's next revision; `i64::MAX` if there is no dispatcher.
    wanted: AtomicI64,
    /// The newest compaction that has started to remove changes. Written only while the pins are
    /// locked.
    erased: AtomicI64,
    /// The last revision that continuous backup has uploaded; `i64::MAX` if it holds nothing.
    held_after: AtomicI64,
}

impl WatchRetention {
    /// Starts without a dispatcher; what `compact_revision` hides may be gone.
    pub(super) fn new(compact_revision: i64) -> Self {
        Self {
            wanted: AtomicI64::new(i64::MAX),
            erased: AtomicI64::new(compact_revision),
            held_after: AtomicI64::new(i64::MAX),
        }
    }

    /// The highest revision that may be compacted physically.
    pub(super) fn limit(&self) -> i64 {
        // A compaction also removes changes of its own revision that the same entry overwrote. So
        // it must stay below the dispatcher's next revision.
        (self.wanted() - 1).min(self.held_after.load(Ordering::Acquire))
    }

    /// The dispatcher's next revision; `i64::MAX` if there is no dispatcher.
    pub(super) fn wanted(&self) -> i64 {
        self.wanted.load(Ordering::Acquire)
    }

    /// Records that a compaction starts to remove changes. The pins must be locked.
    pub(super) fn erasing(&self, revision: i64) {
        self.erased.store(revision, Ordering::Release);
    }
}

impl Store {
    /// Retains history from `revision` on for the dispatcher; `i64::MAX` releases it. There is only
    /// one dispatcher, and it must not stall for long, since compaction waits for it.
    pub fn keep_from(&self, revision: i64) {
        self.retained.wanted.store(revision, Ordering::Release);
    }

    /// Retains all changes after `revision` for continuous backup; `i64::MAX` releases them.
    pub fn hold_after(&self, revision: i64) {
        self.retained.held_after.store(revision, Ordering::Release);
    }

    /// Takes over the retained positions from `old`, the store that this one replaces.
    pub(crate) fn inherit_retention(&self, old: &Self) {
        self.keep_from(old.retained.wanted());
        self.hold_after(old.retained.held_after.load(Ordering::Acquire));
    }

    /// The lowest revision from which all changes are still stored, hidden or not.
    pub fn oldest(&self) -> i64 {
        self.retained.erased.load(Ordering::Acquire)
    }

    /// Whether a compaction is waiting for the dispatcher.
    pub fn waits_for_hub(&self) -> bool {
        !self.log.retired()
            && self.work.lock().next().is_some_and(|revision| revision >= self.retained.wanted())
    }

    /// Whether a compaction is waiting for continuous backup.
    pub fn waits_for_backup(&self) -> bool {
        !self.log.retired()
            && self.compact_revision() > self.retained.held_after.load(Ordering::Acquire)
    }

    /// Like [`Store::history`], but includes logically compacted changes while all of them are
    /// still stored. Fails with `Compacted` if `from` is below [`Store::oldest`].
    pub fn remaining_history(
        &self,
        from: i64,
        to: i64,
        bytes_max: usize,
    ) -> Result<(Vec<Record>, i64), ReadError> {
        let pin = self.pin_from(from).ok_or(Rejection::Compacted)?;
        let to = to.min(pin.revision());
        if let Some(recent) = self.index.read().recent.history(from, to, bytes_max) {
            return Ok(recent);
        }
        Ok(self.log.history_copied(from, to, bytes_max)?)
    }

    /// Passes the main revision, key and size of the same changes to `visit`, without buffering,
    /// until it returns false. Returns the revision to continue from. `visit` must be quick: it may
    /// block writes.
    pub fn visit_history(
        &self,
        from: i64,
        to: i64,
        visit: &mut dyn FnMut(i64, &[u8], usize) -> bool,
    ) -> Result<i64, ReadError> {
        let pin = self.pin_from(from).ok_or(Rejection::Compacted)?;
        Ok(self.log.walk(from, to.min(pin.revision()), |_, record| {
            visit(record.revision.main, record.key, record.bytes())
        })?)
    }

    /// Passes the changes of `from..=to` to `visit`, hidden or not, without collecting
    /// them: one revision may have millions. `visit` may block, and holds back neither writes nor
    /// compaction. Returns false if compaction may have removed some before they were read.
    pub fn stream_history<E: From<StorageError>>(
        &self,
        mut from: i64,
        to: i64,
        visit: &mut dyn FnMut(Record) -> Result<(), E>,
    ) -> Result<bool, E> {
        let mut visited = Ok(());
        let mut unflushed = Vec::new();
        // A compaction at `from` may remove a part of that revision.
        let is_intact = |from: i64| from > to || self.oldest() < from;
        self.log.walk(from, to, |body, record| {
            if !is_intact(from) {
                return false;
            }
            from = record.revision.main;
            match body {
                Some(body) => visited = visit(record.record(|part| body.slice_ref(part))),
                // The open frame is small, comes last, and is locked.
                None => unflushed.push(record.record(Bytes::copy_from_slice)),
            }
            visited.is_ok()
        })?;
        visited?;
        if !is_intact(from) {
            return Ok(false);
        }
        unflushed.into_iter().try_for_each(visit).map(|()| true)
    }

    /// Like [`Store::pin`], but also pins the hidden history that continuous backup holds.
    pub(crate) fn pin_with_held(&self) -> Pin {
        let mut pins = self.pins.lock();
        let held_after = self.retained.held_after.load(Ordering::Acquire).max(self.oldest());
        self.add_pin(&mut pins, self.compact_revision().min(held_after))
    }

    /// Pins every change from `from` on, hidden or not; `None` if some of them are gone.
    fn pin_from(&self, from: i64) -> Option<Pin> {
        let mut pins = self.pins.lock();
        (self.oldest() <= from).then(|| self.add_pin(&mut pins, self.compact_revision().min(from)))
    }
}
