//! Range reads, with etcd's semantics.

use super::compact::Pin;
use super::readahead::PageSize;
use super::scan::{BatchLimits, RangeKey, ScanCursor, kvs};
use super::{ReadError, Store};
use crate::command::Range;
use crate::command::{SortOrder, SortTarget};
use crate::error::{Rejection, StorageError};
use crate::types::{KeyValue, RangeResult, Revision};
use bytes::Bytes;

/// A range of up to this many keys is read inline at apply time, if all of it is cached.
pub(super) const MAX_INLINE_KEYS: usize = 512;

/// A range whose revision is fixed but whose keys may be read later. Its history is
/// pinned until then.
#[derive(Debug)]
pub struct PinnedRange {
    pub(super) range: Range,
    /// The keys are read as they were after this change.
    at: Revision,
    /// The revision for the header of the response.
    pub(super) revision: i64,
    /// Number of keys in the range; `None` if that takes a full scan.
    count: Option<i64>,
    pub(super) pin: Pin,
}

/// The result of an operation in an entry: the data itself if it is small and cached, else a pinned
/// range that is read later, and only if a client needs it.
#[derive(Debug)]
pub enum MaybeDeferred<T> {
    /// The result itself.
    Ready(T),
    /// The range to pass to [`Store::read_pinned`].
    Deferred(PinnedRange),
}

impl PinnedRange {
    fn limit(&self) -> usize {
        usize::try_from(self.range.limit).unwrap_or(0)
    }

    /// Number of keys that must be scanned.
    fn keys_max(&self) -> usize {
        let pushed_down = self.limit() > 0 && self.range.stops_at_limit();
        if pushed_down { self.limit().saturating_add(1) } else { usize::MAX }
    }

    pub(super) fn walk(&self) -> ScanCursor {
        ScanCursor::new(&self.range.key, &self.range.range_end, self.at)
    }
}

impl Store {
    /// Pins a range as of change `at`, when it had `count` keys.
    pub(super) fn pinned_range(
        &self,
        key: &Bytes,
        range_end: &Bytes,
        at: Revision,
        count: usize,
    ) -> PinnedRange {
        let range = Range { key: key.clone(), range_end: range_end.clone(), ..Range::default() };
        let count = Some(i64::try_from(count).unwrap_or(i64::MAX));
        PinnedRange { range, at, revision: at.main, count, pin: self.pin() }
    }

    /// Number of keys in a range at revision `at`.
    pub(super) fn count(&self, start: &Bytes, end: &Bytes, at: i64) -> i64 {
        if let Some(count) = self.index.read().count(start, end, at) {
            return count;
        }
        let mut walk = ScanCursor::new(start, end, Revision::new(at, i64::MAX));
        let mut count = 0;
        while walk.next.is_some() {
            self.visit(&mut walk, &mut |_, _| {
                count += 1;
                true
            });
        }
        count
    }

    /// Pins history, and resolves the revision at which a range is read. `now` is the last change
    /// visible to a range without a revision; within an entry, it is unpublished.
    pub(super) fn pin_range(
        &self,
        range: &Range,
        now: Option<Revision>,
    ) -> Result<PinnedRange, Rejection> {
        let pin = self.pin();
        let revision =
            now.map_or(pin.revision(), |now| if now.sub < 0 { now.main - 1 } else { now.main });
        let at = match range.revision {
            ..=0 => now.unwrap_or(Revision::new(revision, i64::MAX)),
            requested if requested > pin.revision() => return Err(Rejection::FutureRevision),
            requested if requested < self.compact_revision_of(&range.key, &range.range_end) => {
                return Err(Rejection::Compacted);
            }
            requested => Revision::new(requested, i64::MAX),
        };
        let count = self.index.read().count(&range.key, &range.range_end, counted_at(at));
        Ok(PinnedRange { range: range.clone(), at, revision, count, pin })
    }

    /// Number of keys in the range, regardless of the limit. May need a full scan, which is too
    /// slow for the apply thread.
    pub(super) fn count_of(&self, pinned_range: &PinnedRange) -> i64 {
        pinned_range.count.unwrap_or_else(|| {
            self.count(
                &pinned_range.range.key,
                &pinned_range.range.range_end,
                counted_at(pinned_range.at),
            )
        })
    }

    /// Reads a range at a pinned revision, under short read locks.
    pub fn range(&self, range: &Range) -> Result<RangeResult, ReadError> {
        if let Some(result) = self.point(range) {
            return Ok(result);
        }
        Ok(self.read_pinned(&self.pin_range(range, None)?)?)
    }

    /// Fast path for the current value of a single key: one lock acquisition and no pin. `None` for
    /// other ranges, or if the value isn't cached.
    fn point(&self, range: &Range) -> Option<RangeResult> {
        if !range.range_end.is_empty() || range.revision > 0 || range.is_filtered() {
            return None;
        }
        let index = self.index.read();
        // The revision is read with the index locked, so nothing above it can have been compacted.
        let revision = self.revision();
        let found = index.tree.get(&range.key).and_then(|entry| {
            let seen = entry.seen_at(revision)?;
            Some(RangeKey::of(entry.key(), &seen, !range.keys_only && !range.count_only))
        });
        drop(index);
        if found.as_ref().is_some_and(RangeKey::is_partial) {
            return None;
        }
        let count = i64::from(found.is_some());
        let mut kvs: Vec<KeyValue> =
            found.into_iter().filter(|_| !range.count_only).map(|found| found.kv).collect();
        strip(range, &mut kvs);
        Some(RangeResult { revision, kvs, more: false, count })
    }

    /// Reads a pinned range inline if it has few keys and all are cached; otherwise defers it.
    pub(super) fn read_or_defer(
        &self,
        pinned_range: PinnedRange,
    ) -> Result<MaybeDeferred<RangeResult>, StorageError> {
        let Some(count) = pinned_range.count else {
            return Ok(MaybeDeferred::Deferred(pinned_range));
        };
        if pinned_range.range.count_only {
            return self.read_pinned(&pinned_range).map(MaybeDeferred::Ready);
        }
        let keys = usize::try_from(count).unwrap_or(usize::MAX).min(pinned_range.keys_max());
        if keys > MAX_INLINE_KEYS {
            return Ok(MaybeDeferred::Deferred(pinned_range));
        }
        let found = self.gather(
            &mut pinned_range.walk(),
            BatchLimits::of_keys(pinned_range.keys_max()),
            wants_values(&pinned_range.range),
        );
        if found.iter().any(RangeKey::is_partial) {
            Ok(MaybeDeferred::Deferred(pinned_range))
        } else {
            self.finish(&pinned_range, found).map(MaybeDeferred::Ready)
        }
    }

    /// Reads a pinned range. For a page of a paginated read, also prefetches the following values.
    pub fn read_pinned(&self, pinned_range: &PinnedRange) -> Result<RangeResult, StorageError> {
        let PinnedRange { range, revision, .. } = pinned_range;
        if range.count_only {
            return Ok(RangeResult {
                revision: *revision,
                kvs: Vec::new(),
                more: false,
                count: self.count_of(pinned_range),
            });
        }
        let mut walk = pinned_range.walk();
        let mut found = self.gather(
            &mut walk,
            BatchLimits::of_keys(pinned_range.keys_max()),
            wants_values(range),
        );
        let ahead = self.page_readahead(pinned_range, &walk, &found);
        if ahead > 0 {
            self.prefetch(pinned_range.walk(), usize::MAX, ahead)?;
            found = self.gather(
                &mut pinned_range.walk(),
                BatchLimits::of_keys(pinned_range.keys_max()),
                true,
            );
        }
        self.finish(pinned_range, found)
    }

    /// Returns the bytes to read ahead, if these keys are a page.
    fn page_readahead(
        &self,
        pinned_range: &PinnedRange,
        walk: &ScanCursor,
        found: &[RangeKey],
    ) -> usize {
        let limit = pinned_range.limit();
        let (Some(last), Some(next)) =
            (limit.checked_sub(1).and_then(|last| found.get(last)), found.get(limit))
        else {
            return 0;
        };
        if walk.next.is_none() || pinned_range.keys_max() == usize::MAX {
            return 0;
        }
        self.readahead_bytes(&pinned_range.range.key, &last.kv.key, &next.kv.key, found)
    }

    fn readahead_bytes(&self, start: &[u8], last: &[u8], next: &[u8], found: &[RangeKey]) -> usize {
        let needs_disk = found.iter().any(RangeKey::is_prefetchable);
        let size = PageSize {
            bytes: found.iter().map(RangeKey::value_len).sum(),
            max_window: if needs_disk { self.index.read().budget.max_readahead() } else { 0 },
        };
        self.readahead.lock().on_page(start, last, next, size)
    }

    /// Builds the result from the keys found. Filters, sort order and limit are evaluated before
    /// any value is read.
    fn finish(
        &self,
        pinned_range: &PinnedRange,
        mut found: Vec<RangeKey>,
    ) -> Result<RangeResult, StorageError> {
        let (range, limit) = (&pinned_range.range, pinned_range.limit());
        if range.sort_target() == SortTarget::Value {
            self.fetch(&mut found, range.range_end.is_empty())?;
        } else if range.is_filtered()
            || !wants_values(range)
            || range.sort_target() != SortTarget::Key
        {
            // As in etcd, a sort target other than the key sorts even if no order is given.
            self.load_metadata(&mut found)?;
        }
        if range.is_filtered() {
            filter(range, &mut found);
        }
        sort(range, &mut found, |found| &found.kv);
        let more = limit > 0 && found.len() > limit;
        if more {
            found.truncate(limit);
        }
        if wants_values(range) {
            self.fetch(&mut found, range.range_end.is_empty())?;
        }
        let mut kvs = kvs(found);
        strip(range, &mut kvs);
        Ok(RangeResult {
            revision: pinned_range.revision,
            kvs,
            more,
            count: self.count_of(pinned_range),
        })
    }

    /// Starts to read a range in chunks at one pinned revision, for RangeStream. The chunks follow
    /// each other in key order, and each is sorted by itself if a target is named. Filters and
    /// limit are ignored.
    pub fn cursor(&self, range: &Range) -> Result<RangeCursor<'_>, ReadError> {
        let pinned_range = self.pin_range(range, None)?;
        let count = self.count_of(&pinned_range);
        Ok(RangeCursor { store: self, walk: pinned_range.walk(), pinned_range, count })
    }
}

/// The main revision at which keys are counted for a reader that sees everything up to change `at`.
fn counted_at(at: Revision) -> i64 {
    if at.sub < 0 { at.main - 1 } else { at.main }
}

fn wants_values(range: &Range) -> bool {
    !range.keys_only || range.sort_target() == SortTarget::Value
}

fn filter(range: &Range, found: &mut Vec<RangeKey>) {
    let within = |revision: i64, min: i64, max: i64| {
        (min == 0 || revision >= min) && (max == 0 || revision <= max)
    };
    found.retain(|RangeKey { kv, .. }| {
        within(kv.mod_revision, range.min_mod_revision, range.max_mod_revision)
            && within(kv.create_revision, range.min_create_revision, range.max_create_revision)
    });
}

fn sort<T>(range: &Range, found: &mut [T], kv: impl Fn(&T) -> &KeyValue) {
    let (order, target) = (range.sort_order(), range.sort_target());
    let descend = order == SortOrder::Descend;
    if !range.is_sorted() {
        return;
    }
    found.sort_by(|a, b| {
        let (a, b) = (kv(a), kv(b));
        let ascending = match target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if descend { ascending.reverse() } else { ascending }
    });
}

/// Removes the values from a keys-only response. The leases stay, as up to etcd 3.6.
fn strip(range: &Range, kvs: &mut [KeyValue]) {
    if range.keys_only {
        for kv in kvs {
            kv.value = Bytes::new();
        }
    }
}

/// A range that is read chunk by chunk at one revision.
pub struct RangeCursor<'a> {
    store: &'a Store,
    pinned_range: PinnedRange,
    walk: ScanCursor,
    count: i64,
}

impl RangeCursor<'_> {
    /// The store's revision at the start, for the header of the response.
    pub fn revision(&self) -> i64 {
        self.pinned_range.revision
    }

    /// Number of keys in the range.
    pub fn count(&self) -> i64 {
        self.count
    }

    /// The next `keys_max` keys, in the range's sort order; empty at the end.
    pub fn next(&mut self, keys_max: usize) -> Result<Vec<KeyValue>, ReadError> {
        let (range, mut begin) = (&self.pinned_range.range, self.walk.clone());
        let (limits, values) = (BatchLimits::of_keys(keys_max), wants_values(range));
        let mut found = self.store.gather(&mut self.walk, limits, values);
        if let (Some(start), Some(last), Some(next)) = (&begin.next, found.last(), &self.walk.next)
        {
            // Each message of a stream is read with its own cursor, so it is treated like a page.
            let ahead = self.store.readahead_bytes(start, &last.kv.key, next, &found);
            if ahead > 0 {
                self.store.prefetch(begin.clone(), usize::MAX, ahead)?;
                found = self.store.gather(&mut begin, limits, values);
            }
        }
        if values {
            self.store.fetch(&mut found, range.range_end.is_empty())?
        } else {
            self.store.load_metadata(&mut found)?
        }
        let mut kvs = kvs(found);
        sort(range, &mut kvs, |kv| kv);
        strip(range, &mut kvs);
        Ok(kvs)
    }
}
