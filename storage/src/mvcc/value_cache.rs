//! Value cache policy: decides which values are resident in memory.
//!
//! | a value | stays cached |
//! |---|---|
//! | that was only written | while it is among the most recent, since most are never read |
//! | that was read | until other read values need the whole budget |
//!
//! So a write-only store needs little memory, and reads are fast. The cache is scan-resistant: a
//! read that doesn't fit is not cached, because it would evict the working set.
//!
//! A frame holds few large values, so reading one from disk wastes little. And their main reader,
//! kube-apiserver, lists them once to fill a cache of its own. So a large value counts as read only
//! if its key was read alone. Those that were only written have their own limit ([`LargeWrites`]).

use super::item::PackedKv;
use crate::types::Revision;
use std::collections::BTreeMap;

/// Limit in bytes for small values that were never read.
const MAX_UNREAD_BYTES: u64 = if cfg!(test) { 1 << 20 } else { 8 << 20 };

/// Limit in bytes for [`LargeWrites`] and the recent changes together: 2,500 typical pods.
const MAX_WRITTEN_BYTES: u64 = 30 << 20;

/// A value of at least this size is large.
const LARGE_VALUE_BYTES: usize = 2 << 10;

/// Whether a value of this length counts as read only after a point read.
pub fn is_large(value_len: usize) -> bool {
    value_len >= LARGE_VALUE_BYTES
}

/// The length of an item's cached value, unless [`LargeWrites`] counts it.
fn budgeted_bytes(item: &PackedKv) -> u64 {
    item.resident().filter(|bytes| item.was_read() || !is_large(*bytes)).unwrap_or(0) as u64
}

/// The cached large values that are current, and were only written or loaded for an update. The
/// update of such a key needs the value as its delta's base and as `prev_kv`.
#[derive(Debug, Default)]
pub struct LargeWrites {
    /// By serial number, so oldest first.
    items: BTreeMap<u64, PackedKv>,
    serials: BTreeMap<Revision, u64>,
    bytes: usize,
}

impl LargeWrites {
    fn counts(item: &PackedKv) -> bool {
        // The first test spares small items the decoding.
        is_large(item.as_ref().len()) && !item.was_read() && item.resident().is_some_and(is_large)
    }

    /// Adds a new item, if it holds such a value.
    pub fn add(&mut self, item: &PackedKv) {
        if Self::counts(item) {
            self.bytes += item.as_ref().len();
            let serial = self.items.last_key_value().map_or(0, |(last, _)| last + 1);
            self.items.insert(serial, item.clone());
            self.serials.insert(item.revision(), serial);
        }
    }

    /// Removes an item that was superseded.
    pub fn remove(&mut self, item: &PackedKv) {
        if Self::counts(item)
            && let Some(serial) = self.serials.remove(&item.revision())
        {
            self.items.remove(&serial);
            self.bytes -= item.as_ref().len();
        }
    }

    /// Removes the oldest item if the limit is exceeded. The caller evicts its value.
    pub fn pop_excess(&mut self, budget: CacheBudget) -> Option<PackedKv> {
        if self.bytes <= budget.written_bytes() - budget.recent_bytes() {
            return None;
        }
        let (_, oldest) = self.items.pop_first()?;
        self.serials.remove(&oldest.revision());
        self.bytes -= oldest.as_ref().len();
        Some(oldest)
    }
}

/// Bytes of cached values, except for [`LargeWrites`].
#[derive(Clone, Copy, Debug, Default)]
pub struct CacheUsage {
    /// All cached values.
    pub all: u64,
    /// The values that were never read.
    unread: u64,
}

/// The cache capacity in bytes.
#[derive(Clone, Copy, Debug)]
pub struct CacheBudget(u64);

impl CacheUsage {
    /// Counts the value of a new item, if the item holds it.
    pub fn add(&mut self, item: &PackedKv) {
        let bytes = budgeted_bytes(item);
        self.all += bytes;
        self.unread += if item.was_read() { 0 } else { bytes };
    }

    /// Subtracts the value of an item that is dropped.
    pub fn remove(&mut self, item: &PackedKv) {
        let bytes = budgeted_bytes(item);
        self.all -= bytes;
        self.unread -= if item.was_read() { 0 } else { bytes };
    }

    /// Whether another unread value of this length fits.
    pub fn fits(&self, bytes: usize, budget: CacheBudget) -> bool {
        bytes == 0
            || (!is_large(bytes) && self.unread + bytes as u64 <= budget.0.min(MAX_UNREAD_BYTES))
    }

    /// This usage plus the margin that eviction frees below each limit: a 128th of the smaller.
    pub fn with_margin(self, budget: CacheBudget) -> Self {
        let margin = budget.0.min(MAX_UNREAD_BYTES) / 128;
        Self { all: self.all + margin, unread: self.unread + margin }
    }

    /// Whether this item's value must be evicted, because its class is over its limit.
    pub fn should_evict(&self, item: &PackedKv, budget: CacheBudget) -> bool {
        budgeted_bytes(item) > 0
            && (self.all > budget.0 || (self.unread > MAX_UNREAD_BYTES && !item.was_read()))
    }

    /// Whether a limit is exceeded; with `slack`, whether it is exceeded by more than an eighth.
    pub fn exceeds(&self, budget: CacheBudget, slack: bool) -> bool {
        let above = |bytes: u64, limit: u64| bytes > limit + if slack { limit / 8 } else { 0 };
        above(self.all, budget.0) || above(self.unread, MAX_UNREAD_BYTES)
    }
}

impl CacheBudget {
    /// A budget of this many bytes.
    pub fn new(bytes: u64) -> Self {
        Self(bytes)
    }

    /// What recent writes may take in addition to the budget.
    fn written_bytes(self) -> usize {
        MAX_WRITTEN_BYTES.min(self.0 / 8) as usize
    }

    /// The part of that for the recent changes.
    pub fn recent_bytes(self) -> usize {
        self.written_bytes() / 8
    }

    /// Whether a value of this length is cached when it is written. One value must not evict most
    /// of the others.
    pub fn admits_write(self, value_len: usize) -> bool {
        !is_large(value_len) || value_len <= self.written_bytes() / 4
    }

    /// The maximum readahead: an eighth of the budget, so that prefetched values don't evict each
    /// other.
    pub fn max_readahead(self) -> usize {
        usize::try_from(self.0 / 8).unwrap_or(usize::MAX)
    }

    /// How much one reader may add to the cache: the free capacity, but at least an eighth of the
    /// budget.
    pub fn admissible_bytes(self, resident: CacheUsage) -> usize {
        usize::try_from(self.0.saturating_sub(resident.all))
            .unwrap_or(usize::MAX)
            .max(self.max_readahead())
    }
}
