//! Read cost estimation from the index alone: whether a read can run inline, and how much memory
//! its response takes. So a reader can pass admission control before it allocates anything.

use super::entry::KeyVersion;
use super::scan::ScanCursor;
use super::{Store, in_range};
use crate::command::{Range, SortTarget};
use crate::types::Revision;

/// A read of more keys or bytes than this noticeably delays other requests on the same thread.
const MAX_INLINE_KEYS: usize = 500;
const MAX_INLINE_BYTES: usize = 256 << 10;
/// Maximum keys that an inline read may scan, including deleted ones.
const MAX_SCANNED_KEYS: usize = 2000;
/// Approximate overhead of a key in a response, besides key and value.
const KEY_OVERHEAD_BYTES: usize = 32;
/// Minimum cost in bytes of each scanned chunk of keys: they may all be deleted, but scanning them
/// takes time.
const SCAN_STEP_COST: usize = 4 << 10;

/// What a key adds to a response.
struct KeyCost {
    bytes: usize,
    /// Whether it needs no disk read.
    in_memory: bool,
}

impl KeyCost {
    fn of(key: &[u8], seen: &KeyVersion<'_>, values: bool) -> Self {
        let (value, in_memory) = match seen {
            KeyVersion::ChangeRef(older) => (older.value_len(), false),
            KeyVersion::Current(item) => (item.value_len(), !values || item.resident().is_some()),
        };
        Self { bytes: key.len() + KEY_OVERHEAD_BYTES + if values { value } else { 0 }, in_memory }
    }
}

fn wants_values(range: &Range) -> bool {
    !range.keys_only || range.sort_target() == SortTarget::Value
}

impl Store {
    /// Whether a range should be read inline: that takes microseconds, and a switch to another
    /// thread would cost more.
    pub fn should_read_inline(&self, range: &Range) -> bool {
        // One extra key determines `more`.
        let limit = usize::try_from(range.limit)
            .ok()
            .filter(|limit| *limit > 0 && !range.is_sorted() && !range.is_filtered());
        self.can_read_inline(range, limit.map_or(usize::MAX, |limit| limit.saturating_add(1)))
    }

    /// Whether a range is small and fully cached, so that it can be read inline. The read ends
    /// after `cutoff` keys.
    pub fn can_read_inline(&self, range: &Range, cutoff: usize) -> bool {
        let at = if range.revision > 0 { range.revision } else { self.revision() };
        let values = wants_values(range);
        let index = self.index.read();
        if range.range_end.is_empty() {
            let cost = index
                .tree
                .get(&range.key)
                .and_then(|entry| Some(KeyCost::of(entry.key(), &entry.seen_at(at)?, values)));
            return range.count_only || cost.is_none_or(|cost| cost.in_memory);
        }
        // A count at a revision that the count deltas don't cover needs a full scan.
        if index.count(&range.key, &range.range_end, at).is_none() {
            return false;
        }
        let (mut keys, mut bytes) = (0, 0);
        for (scanned, entry) in index.tree.iter_from(&range.key).enumerate() {
            if range.count_only
                || keys >= cutoff
                || !in_range(entry.key(), &range.key, &range.range_end)
            {
                break;
            }
            if let Some(seen) = entry.seen_at(at) {
                let cost = KeyCost::of(entry.key(), &seen, values);
                (keys, bytes) = (keys + 1, bytes + cost.bytes);
                if !cost.in_memory || keys > MAX_INLINE_KEYS || bytes > MAX_INLINE_BYTES {
                    return false;
                }
            }
            if scanned == MAX_SCANNED_KEYS {
                return false;
            }
        }
        true
    }

    /// Approximate size of the response to a range, up to its limit. Stops counting at `cutoff`,
    /// and reads nothing from disk.
    pub fn estimate_bytes(&self, range: &Range, cutoff: usize) -> usize {
        let values = wants_values(range);
        let mut walk = self.walk_from(range);
        let mut left =
            usize::try_from(range.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let mut bytes = 0;
        while walk.next.is_some() && left > 0 && bytes < cutoff {
            let before = bytes;
            self.visit(&mut walk, &mut |key, seen| {
                if left == 0 || bytes >= cutoff {
                    return false;
                }
                (left, bytes) = (left - 1, bytes + KeyCost::of(key, &seen, values).bytes);
                true
            });
            if walk.next.is_some() {
                bytes = bytes.max(before + SCAN_STEP_COST);
            }
        }
        bytes
    }

    /// How many of the first `keys_max` keys of a range fit into `bytes_max` bytes, but at least
    /// one.
    pub fn keys_within(&self, range: &Range, keys_max: usize, bytes_max: usize) -> usize {
        let values = wants_values(range);
        let mut walk = self.walk_from(range);
        let (mut keys, mut bytes) = (0, 0);
        while walk.next.is_some() && keys < keys_max && bytes <= bytes_max {
            self.visit(&mut walk, &mut |key, seen| {
                if keys == keys_max || bytes > bytes_max {
                    return false;
                }
                bytes += KeyCost::of(key, &seen, values).bytes;
                keys += usize::from(bytes <= bytes_max);
                true
            });
        }
        if bytes > bytes_max { keys.max(1) } else { keys_max.max(1) }
    }

    fn walk_from(&self, range: &Range) -> ScanCursor {
        let at = if range.revision > 0 { range.revision } else { self.revision() };
        ScanCursor::new(&range.key, &range.range_end, Revision::new(at, i64::MAX))
    }
}
