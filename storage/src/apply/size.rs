//! Per-prefix size quotas, enforced at apply time.
//!
//! Size is what `rusd top` shows: the bytes of all live keys and their values. An entry's effect is
//! computed exactly before it changes anything, from the index's subtree sums: `after = before -
//! deleted - replaced + put`. All members have the same sums, so the decision is deterministic. An
//! entry that grows nothing always passes, even while a limit is exceeded. So does one with an
//! overdraft, which its proposer has granted (`crates/server/src/limits/overdraft.rs`).

use super::StateParts;
use crate::command::{DeleteRange, Put};
use crate::error::Rejection;
use crate::mvcc::{Spans, Store, in_range, prefix_end};
use std::collections::BTreeMap;
use std::ops::Bound;

/// An entry's effect on prefix sizes.
#[derive(Debug, Default)]
pub struct SizeEffect<'t> {
    /// The deleted ranges. Some of their keys may be put again afterwards.
    deleted: Spans<'t>,
    /// The keys that the entry puts and doesn't delete again, with the size of key and value.
    put: BTreeMap<&'t [u8], u64>,
    may_overdraw: bool,
}

impl<'t> SizeEffect<'t> {
    /// Adds a put. Operations must be added in order.
    pub fn put(&mut self, store: &Store, put: &'t Put) {
        let key = &put.key[..];
        let bytes = match put.ignore_value {
            // `ignore_value` on a missing key is rejected elsewhere.
            true => self.put.get(key).copied().or_else(|| store.bytes_of(key)).unwrap_or_default(),
            false => (key.len() + put.value.len()) as u64,
        };
        self.put.insert(key, bytes);
    }

    /// Adds a delete. Operations must be added in order.
    pub fn delete(&mut self, delete: &'t DeleteRange) {
        let (start, end) = (&delete.key[..], &delete.range_end[..]);
        let from = (Bound::Included(start), Bound::Unbounded);
        while let Some(key) = self
            .put
            .range::<[u8], _>(from)
            .next()
            .map(|(key, _)| *key)
            .filter(|key| in_range(key, start, end))
        {
            self.put.remove(key);
        }
        self.deleted.insert(start, end);
    }

    /// Exempts the entry from all size limits.
    pub fn overdraw(&mut self) {
        self.may_overdraw = true;
    }

    /// Rejects the entry if it grows a prefix beyond its limit.
    pub fn check(&self, parts: &StateParts) -> Result<(), Rejection> {
        if self.may_overdraw {
            return Ok(());
        }
        let (limits, store) = (parts.limits.view(), &parts.store);
        let sizes = limits.sizes();
        // Bytes added and replaced by puts, per limit. Without a put nothing can grow.
        let mut grown: BTreeMap<usize, (u64, u64)> = BTreeMap::new();
        for (key, bytes) in &self.put {
            let mut matches = sizes.of(key).peekable();
            if matches.peek().is_none() {
                continue;
            }
            let replaced = if self.deleted.contains(key) {
                0
            } else {
                store.bytes_of(key).unwrap_or_default()
            };
            for position in matches {
                let (added, removed) = grown.entry(position).or_default();
                (*added, *removed) = (*added + bytes, *removed + replaced);
            }
        }
        for (position, (added, replaced)) in grown {
            let (prefix, max_bytes) = sizes.at(position);
            let end = prefix_end(prefix);
            let deleted = self.deleted.within(prefix, end.as_deref());
            let removed = replaced
                + deleted
                    .iter()
                    .map(|(from, to)| store.bytes_between(from, to.as_deref()))
                    .sum::<u64>();
            if added > removed
                && store.bytes_between(prefix, end.as_deref()) + added - removed > *max_bytes
            {
                return Err(Rejection::PrefixFull(prefix.clone()));
            }
        }
        Ok(())
    }
}

/// Whether any size limit is set. Without any limits this is one relaxed load.
pub fn is_limited(parts: &StateParts) -> bool {
    parts.limits.generation() != 0 && !parts.limits.view().sizes().is_empty()
}

/// Checks a standalone put. It passes if it will be rejected for a reason that takes precedence, as
/// in txns: its lease is missing, or the key whose value or lease it keeps.
pub fn check_put(parts: &StateParts, put: &Put) -> Result<(), Rejection> {
    let has_lease = || put.lease == 0 || parts.lessor.read().contains(put.lease);
    let has_key =
        || !(put.ignore_value || put.ignore_lease) || parts.store.bytes_of(&put.key).is_some();
    if !is_limited(parts) || !has_lease() || !has_key() {
        return Ok(());
    }
    let mut effect = SizeEffect::default();
    effect.put(&parts.store, put);
    effect.check(parts)
}
