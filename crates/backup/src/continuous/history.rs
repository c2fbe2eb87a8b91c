//! The changes of keys in a window, streamed without temporary files.

use super::catalog::Window;
use super::names::Object;
use super::replay::{Point, Replay};
use super::segment::{Link, SegmentHead, read_records};
use super::{Archive, ArchiveError};
use bytes::Bytes;
use rusd_storage::{KeyValue, Record};
use std::collections::VecDeque;

/// A request costs about as much as downloading this much.
const REQUEST_COST_BYTES: u64 = 64 << 10;

/// A change of a key, with the time by which it was applied.
pub type TimedRecord = (Record, Option<i64>);

impl Archive {
    /// Passes the records of a base and all changes from there to a point to `visit`.
    ///
    /// # Errors
    /// An object is unreadable or corrupt.
    pub fn changes_until(
        &self,
        window: &Window,
        base: &Object,
        point: Point,
        visit: &mut dyn FnMut(Record),
    ) -> Result<(), ArchiveError> {
        let replayed = Replay::new(self, window, base, point)?.run(&mut |record| {
            visit(record);
            Ok(())
        });
        replayed.map(drop)
    }

    /// Passes the changes of keys after `revision` to `visit`, until it returns false.
    ///
    /// # Errors
    /// A segment is unreadable or corrupt.
    pub fn changes_after(
        &self,
        window: &Window,
        revision: i64,
        visit: &mut dyn FnMut(TimedRecord) -> bool,
    ) -> Result<(), ArchiveError> {
        let mut links = with_records(window);
        links.retain(|link| link.segment.cut.revision > revision);
        self.read_segments(&links, &mut |_| Ok(()), &mut |head, record| {
            Ok(record.revision.main <= revision || visit(timed(head, record)))
        })
    }

    /// Returns a key as it was at the start of a window. A base that is unreadable goes to
    /// `skipped`; the next one has the key too, unless it was changed in between.
    ///
    /// # Errors
    /// No base is readable.
    pub fn key_at_start(
        &self,
        window: &Window,
        key: &[u8],
        skipped: &dyn Fn(&ArchiveError),
    ) -> Result<Option<KeyValue>, ArchiveError> {
        let mut found = self.key_in_base(&window.bases[0], key);
        for base in &window.bases[1..] {
            let Err(error) = &found else { break };
            skipped(error);
            found = self.key_in_base(base, key);
        }
        Ok(found?.filter(|kv| kv.mod_revision <= window.start().revision))
    }

    /// Returns the last `count` changes of a key, oldest first, and also the one before them unless
    /// they begin with its creation. It reads backwards, and no further than that.
    ///
    /// # Errors
    /// A segment is unreadable or corrupt.
    pub fn last_changes(
        &self,
        window: &Window,
        key: &[u8],
        count: usize,
    ) -> Result<VecDeque<TimedRecord>, ArchiveError> {
        let mut links = with_records(window);
        let mut found = VecDeque::new();
        for base in window.bases.iter().rev() {
            let older = links.partition_point(|link| link.after_revision < base.cut.revision);
            let mut opener = self.read(links[older..].iter().rev().map(|link| link.segment))?;
            for link in links.drain(older..).rev() {
                let head = link.read_head(&mut opener)?;
                let mut changes = VecDeque::new();
                read_records(&mut opener, &link.segment, &head, &mut |record| {
                    if record.kv.key == key {
                        if found.len() + changes.len() > count {
                            changes.pop_front();
                        }
                        changes.push_back(timed(&head, detached(record)));
                    }
                    Ok(true)
                })?;
                for change in changes.into_iter().rev() {
                    found.push_front(change);
                }
                let is_created = found.front().is_some_and(|(first, _)| first.kv.version == 1);
                if found.len() + usize::from(is_created) > count {
                    return Ok(found);
                }
            }
            // The base knows when the key last changed. The segments do without a damaged one.
            let cost: u64 = links.iter().map(|link| link.segment.bytes + REQUEST_COST_BYTES).sum();
            if base.bytes < cost
                && links.last().is_some_and(|link| link.segment.cut.revision == base.cut.revision)
                && let Ok(Some(kv)) = self.key_in_base(base, key)
            {
                links.retain(|link| link.after_revision < kv.mod_revision);
            }
        }
        Ok(found)
    }

    fn key_in_base(&self, base: &Object, key: &[u8]) -> Result<Option<KeyValue>, ArchiveError> {
        let mut found = None;
        self.read_base(base, &mut |record| {
            if record.kv.key == key {
                found = (!record.tombstone).then_some(record.kv);
            }
            Ok(())
        })?;
        Ok(found)
    }
}

/// The segments of a window that change keys.
fn with_records(window: &Window) -> Vec<Link> {
    let mut links = window.segments_for(&window.bases[0], window.end().into());
    links.retain(|link| link.after_revision < link.segment.cut.revision);
    links
}

fn timed(head: &SegmentHead, record: Record) -> TimedRecord {
    let sample = head.times.partition_point(|sample| sample.revision < record.revision.main);
    (record, head.times.get(sample).map(|sample| sample.time_ms))
}

/// A decoded record would keep its whole chunk of the segment in memory.
fn detached(mut record: Record) -> Record {
    record.kv.key = Bytes::copy_from_slice(&record.kv.key);
    record.kv.value = Bytes::copy_from_slice(&record.kv.value);
    record
}
