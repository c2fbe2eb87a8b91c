//! Keeps history for the watch hub, which reads every change as it comes.
//!
//! A compaction hides changes at once, and erases them a moment later. etcd sends events to its
//! watchers as they are written, so no compaction ever overtakes a watcher that keeps up. To be as
//! good, the hub must still get the changes that were hidden since it last read. So it names the
//! revision that it goes on from, and nothing from there on is erased until it names a later one.

use super::{Pin, ReadError, Store};
use crate::error::Rejection;
use crate::types::Record;
use std::sync::atomic::{AtomicI64, Ordering};

/// What is kept for the hub, and up to where compactions have erased changes.
pub(super) struct Retained {
    /// The revision that the hub goes on from; `i64::MAX` if there is no hub.
    wanted: AtomicI64,
    /// The newest compaction that has begun to erase changes. It is only written while the
    /// pins are locked.
    erased: AtomicI64,
}

impl Retained {
    /// There is no hub yet, and what `compact_revision` hides may be gone.
    pub(super) fn new(compact_revision: i64) -> Self {
        Self { wanted: AtomicI64::new(i64::MAX), erased: AtomicI64::new(compact_revision) }
    }

    /// The revision that the hub goes on from; `i64::MAX` if there is no hub.
    pub(super) fn wanted(&self) -> i64 {
        self.wanted.load(Ordering::Acquire)
    }

    /// A compaction begins to erase changes. The pins must be locked.
    pub(super) fn erasing(&self, revision: i64) {
        self.erased.store(revision, Ordering::Release);
    }
}

impl Store {
    /// The hub goes on from `revision`: older changes may be erased, and the others are kept for
    /// it. `i64::MAX` ends this. There is only one hub, and it must not stand still for long, since
    /// compaction waits for it.
    pub fn keep_from(&self, revision: i64) {
        self.retained.wanted.store(revision, Ordering::Release);
    }

    /// This store replaces `old`, and keeps the same history for the hub.
    pub(crate) fn succeed(&self, old: &Self) {
        self.keep_from(old.retained.wanted());
    }

    /// The lowest revision from which on every change is still there, hidden or not.
    pub fn oldest(&self) -> i64 {
        self.retained.erased.load(Ordering::Acquire)
    }

    /// Whether a compaction waits for the hub.
    pub fn waits_for_hub(&self) -> bool {
        !self.log.retired() && self.work.lock().next().is_some_and(|revision| revision >= self.retained.wanted())
    }

    /// Like [`Store::history`], but with the changes that compactions have hidden, as long as all
    /// of them are still there. If `from` is below [`Store::oldest`], it is refused as `Compacted`.
    pub fn remaining_history(&self, from: i64, to: i64, bytes_max: usize) -> Result<(Vec<Record>, i64), ReadError> {
        let pin = self.pin_from(from).ok_or(Rejection::Compacted)?;
        Ok(self.log.history_apart(from, to.min(pin.revision()), bytes_max)?)
    }

    /// Passes main revision, key and bytes of the same changes to `see` and keeps nothing, until it
    /// returns false. Returns the revision to go on from. `see` must be quick: writes may wait.
    pub fn visit_history(&self, from: i64, to: i64, see: &mut dyn FnMut(i64, &[u8], usize) -> bool) -> Result<i64, ReadError> {
        let pin = self.pin_from(from).ok_or(Rejection::Compacted)?;
        Ok(self.log.walk(from, to.min(pin.revision()), |_, record| see(record.revision.main, record.key, record.bytes()))?)
    }

    /// Pins every change from `from` on, hidden or not; `None` if some of them are gone.
    fn pin_from(&self, from: i64) -> Option<Pin> {
        let mut pins = self.pins.lock();
        (self.oldest() <= from).then(|| self.add_pin(&mut pins, self.compact_revision().min(from)))
    }
}
