//! Merges the records of all directories, and judges whether each key's newest one is current.
//!
//! Every record that is found was once applied. What matters is what may have followed it:
//!
//! - Above the compact revision no revision is erased, so a missing one is lost.
//! - Below it a directory may have erased a tombstone, but only after the puts before it. So only
//!   the directories that still hold a put can vouch that nothing has followed it.
//! - A record is dead if a directory vouches for its revision, and lacks it.

use super::coverage::{Coverage, RangeSet};
use super::image::MergedImage;
use crate::engine::remains::Remains;
use crate::error::StorageError;
use crate::statelog::{Change, Units};
use crate::types::{Record, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// Revision 1 is the empty store.
const FIRST_REVISION: u64 = 2;

/// All copies of one record.
pub struct MergedRecord {
    pub record: Record,
    /// One bit for each directory that has it in a live frame.
    holders: u64,
    is_corrected: bool,
    /// Whether intact copies differ.
    is_disputed: bool,
}

/// Visits the records in revision order.
pub fn merge(
    all: &[Remains],
    visit: &mut dyn FnMut(MergedRecord) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut frames = Vec::new();
    for (source, remains) in all.iter().enumerate() {
        frames.extend(remains.frames.iter().map(|frame| (source, frame)));
    }
    frames.sort_by_key(|(_, frame)| frame.span().first_revision);
    let mut pending: BTreeMap<Revision, MergedRecord> = BTreeMap::new();
    for (source, frame) in frames {
        let later = pending.split_off(&Revision::new(frame.span().first_revision, 0));
        std::mem::replace(&mut pending, later).into_values().try_for_each(&mut *visit)?;
        for located in Units::new(frame.body()?) {
            let Change::Record(record) = located.change else { continue };
            let merged = pending.entry(record.revision).or_insert_with(|| MergedRecord {
                record: record.clone(),
                holders: 0,
                is_corrected: true,
                is_disputed: false,
            });
            merged.holders |= u64::from(frame.is_live) << source;
            if !frame.is_corrected {
                merged.is_disputed |= !merged.is_corrected && merged.record != record;
                merged.record = record;
                merged.is_corrected = false;
            }
        }
    }
    pending.into_values().try_for_each(visit)
}

/// What is known of a key's newest record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Current,
    Deleted,
    /// It may have been overwritten or deleted.
    Uncertain,
    /// It was overwritten or deleted.
    Outdated,
}

pub struct KeyStatus {
    pub verdict: Verdict,
    pub revision: i64,
    pub lease: i64,
    /// Its records up to here are dead.
    pub dead_through: Option<Revision>,
}

/// The verdicts on all keys.
#[derive(Default)]
pub struct Judgement {
    pub keys: BTreeMap<Bytes, KeyStatus>,
    pub revision: i64,
    /// Revisions that no directory has or vouches for.
    pub lost: Vec<Range<u64>>,
    /// Whether a read of an old revision could be wrong.
    pub is_history_uncertain: bool,
}

pub fn judge(
    all: &[Remains],
    coverages: &[Coverage],
    merged: &MergedImage,
) -> Result<Judgement, StorageError> {
    // A compaction may be among the lost changes.
    let compacted =
        if merged.is_complete { merged.image.compact_revision.max(0) } else { i64::MAX };
    let spans = all.iter().flat_map(|remains| &remains.frames).map(|frame| frame.span());
    let (last, last_index) =
        spans.map(|span| (span.last_revision, span.last.index)).fold((1, 0), Ord::max);
    // This one stands for all after the last known one.
    let beyond = last.cast_unsigned() + 1;
    let erasable = FIRST_REVISION..compacted.cast_unsigned().min(beyond) + 1;
    let gaps_of = |holders: u64| {
        let holding = coverages.iter().enumerate().filter(|(at, _)| holders >> at & 1 == 1);
        let covered: RangeSet = holding.flat_map(|(_, it)| it.revisions.ranges()).collect();
        covered.gaps(erasable.clone())
    };
    let mut judged = Judgement { revision: last, lost: gaps_of(u64::MAX), ..Judgement::default() };
    let mut last_gaps = BTreeMap::new();
    let mut next = erasable.end.max(FIRST_REVISION);
    merge(all, &mut |MergedRecord { record, holders, is_disputed, .. }| {
        let main = record.revision.main.cast_unsigned();
        if record.kv.key.is_empty() {
            // A raise has skipped revisions, so only a lost frame counts as a loss before it.
            let covered: RangeSet = coverages.iter().flat_map(|it| it.revisions.ranges()).collect();
            judged.lost.extend(covered.gaps(next..main));
        } else {
            judged.lost.extend((main > next).then_some(next..main));
        }
        next = next.max(main.saturating_add(1));
        let has_erased =
            |(at, it): (usize, &Coverage)| holders >> at & 1 == 0 && it.revisions.contains(main);
        let is_erased = coverages.iter().enumerate().any(has_erased);
        let is_dead = is_erased && erasable.contains(&main);
        let last_gap = last_gaps.entry(holders).or_insert_with(|| gaps_of(holders).pop());
        let verdict = if record.tombstone || record.kv.key.is_empty() {
            Verdict::Deleted
        } else if is_dead {
            Verdict::Outdated
        } else if is_disputed
            || is_erased
            || last_gap.as_ref().is_some_and(|gap| gap.end - 1 > main)
        {
            Verdict::Uncertain
        } else {
            Verdict::Current
        };
        let older = judged.keys.get(&record.kv.key);
        judged.is_history_uncertain |=
            older.is_some_and(|older| older.verdict == Verdict::Uncertain);
        let dead_through =
            is_dead.then_some(record.revision).or(older.and_then(|it| it.dead_through));
        let status = KeyStatus {
            verdict,
            revision: record.revision.main,
            lease: record.kv.lease,
            dead_through,
        };
        judged.keys.insert(Bytes::copy_from_slice(&record.kv.key), status);
        Ok(())
    })?;
    if compacted <= last
        && merged.image_at > last_index
        && !coverages.iter().any(|it| it.revisions.contains(beyond))
    {
        judged.lost.push(beyond..beyond + 1);
    }
    let last_lost = judged.lost.last().map_or(0, |gap| (gap.end - 1).cast_signed());
    for status in judged.keys.values_mut() {
        status.verdict = match (status.verdict, status.revision < last_lost) {
            (Verdict::Current, true) => Verdict::Uncertain,
            // A newer put would have been found.
            (Verdict::Outdated, false) => Verdict::Deleted,
            (verdict, _) => verdict,
        };
    }
    Ok(judged)
}
