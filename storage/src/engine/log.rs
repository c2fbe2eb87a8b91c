//! In-memory view of the Raft log: a cache of the newest entries (the *tail*, bounded in bytes),
//! and an index of the frames that hold the rest. The *floor* is the last purged position.

use super::LogEntry;
use super::entries::ENTRY_OVERHEAD;
use super::journal::Retained;
use crate::types::LogPosition;
use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

/// A log frame on disk.
#[derive(Clone, Debug)]
pub struct LogFrame {
    /// Id of the frame or run.
    pub id: u64,
    /// Position of the first entry.
    pub first: LogPosition,
    /// Position of the last entry.
    pub last: LogPosition,
    /// One slot, or one per part of a run.
    pub slots: Vec<u32>,
    /// Stored bytes of all its parts.
    pub bytes: u64,
    /// Where they are, if the slot has only a reference.
    pub retained: Option<Arc<Retained>>,
}

impl LogFrame {
    fn retained_bytes(&self) -> u64 {
        if self.retained.is_some() { self.bytes } else { 0 }
    }
}

/// Log frames in index order, with the sum of their bytes.
#[derive(Default)]
pub struct LogFrames {
    list: VecDeque<LogFrame>,
    bytes: u64,
    retained_bytes: u64,
}

impl From<VecDeque<LogFrame>> for LogFrames {
    fn from(list: VecDeque<LogFrame>) -> Self {
        Self {
            bytes: list.iter().map(|frame| frame.bytes).sum(),
            retained_bytes: list.iter().map(LogFrame::retained_bytes).sum(),
            list,
        }
    }
}

impl Deref for LogFrames {
    type Target = VecDeque<LogFrame>;

    fn deref(&self) -> &VecDeque<LogFrame> {
        &self.list
    }
}

impl LogFrames {
    /// Stored bytes of all bodies.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The part of [`Self::bytes`] that is in journals.
    pub fn retained_bytes(&self) -> u64 {
        self.retained_bytes
    }

    /// The retained frames of one journal, from the first that has entry `index` or a later one.
    pub fn next_retained(&self, index: u64) -> Vec<LogFrame> {
        if self.retained_bytes == 0 {
            return Vec::new();
        }
        let journal = |frame: &&LogFrame| frame.retained.as_ref().map(|it| it.file.id);
        let start = self.list.partition_point(|frame| frame.last.index < index);
        let mut frames = self.list.range(start..).filter(|it| it.retained.is_some()).peekable();
        let first = frames.peek().and_then(journal);
        frames.take_while(|frame| journal(frame) == first).cloned().collect()
    }

    fn count(&mut self, frame: &LogFrame) {
        self.bytes += frame.bytes;
        self.retained_bytes += frame.retained_bytes();
    }

    fn uncount(&mut self, frame: LogFrame) -> LogFrame {
        self.bytes -= frame.bytes;
        self.retained_bytes -= frame.retained_bytes();
        frame
    }

    /// Adds newer frames, and leaves none in `newer`.
    pub fn append(&mut self, newer: &mut VecDeque<LogFrame>) {
        for frame in newer.drain(..) {
            let last = self.list.back().map(|last| last.last.index);
            assert!(last < Some(frame.first.index), "{frame:?} follows entry {last:?}");
            self.count(&frame);
            self.list.push_back(frame);
        }
    }

    /// Removes and returns the oldest frame.
    pub fn pop_front(&mut self) -> Option<LogFrame> {
        self.list.pop_front().map(|frame| self.uncount(frame))
    }

    /// Removes and returns the newest frame.
    pub fn pop_back(&mut self) -> Option<LogFrame> {
        self.list.pop_back().map(|frame| self.uncount(frame))
    }

    /// Replaces the frame that has the same id and the same first entry.
    pub fn replace(&mut self, frame: LogFrame) {
        let at = self.list.partition_point(|listed| listed.first.index < frame.first.index);
        assert_eq!(self.list[at].id, frame.id, "another frame has entry {:?}", frame.first);
        self.count(&frame);
        let old = std::mem::replace(&mut self.list[at], frame);
        self.uncount(old);
    }
}

/// The log's contents. One mutex protects it and is held only briefly.
#[derive(Default)]
pub struct LogView {
    /// Position up to which everything is purged.
    pub floor: Option<LogPosition>,
    /// Position of the last entry, or the floor if there is none.
    pub last: Option<LogPosition>,
    /// The newest entries, each with the number of the job that writes it.
    tail: VecDeque<(LogEntry, u64)>,
    tail_bytes: usize,
    /// All jobs up to this number are inserted into sled, so their entries may leave the tail.
    pub inserted: u64,
    /// Only the writer thread changes them.
    pub frames: LogFrames,
}

impl LogView {
    /// The view of a log that was just opened; its tail is empty.
    pub fn recovered(
        floor: Option<LogPosition>,
        last: Option<LogPosition>,
        frames: VecDeque<LogFrame>,
    ) -> Self {
        Self { floor, last, frames: frames.into(), ..Self::default() }
    }

    /// First index that is not purged. Without a floor this is where the log begins: at 0, except
    /// in openraft's own test suite.
    pub fn first_index(&self) -> u64 {
        let begin = || {
            self.frames
                .front()
                .map(|frame| frame.first.index)
                .or_else(|| self.tail_start())
                .unwrap_or(0)
        };
        self.floor.map_or_else(begin, |floor| floor.index + 1)
    }

    /// Index of the oldest entry that exists. A log need not begin at 0.
    pub fn oldest(&self) -> u64 {
        let framed = self.frames.front().map(|frame| frame.first.index);
        let oldest = framed.into_iter().chain(self.tail_start()).min();
        oldest.unwrap_or_else(|| self.end_index()).max(self.first_index())
    }

    /// One past the last index.
    pub fn end_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    /// Adds new entries. Panics on a gap, which openraft guarantees not to leave.
    pub fn extend(&mut self, entries: &[LogEntry], job: u64, tail_bytes_max: usize) {
        for entry in entries {
            let expected = self.end_index();
            assert!(
                self.last.is_none() || entry.position.index == expected,
                "log gap: expected {expected}, got {}",
                entry.position.index
            );
            self.tail_bytes += entry.body.len() + ENTRY_OVERHEAD;
            self.last = Some(entry.position);
            self.tail.push_back((entry.clone(), job));
        }
        self.evict(tail_bytes_max);
    }

    /// Removes entries from the tail that are beyond the memory budget and already in a frame.
    pub fn evict(&mut self, tail_bytes_max: usize) {
        while self.tail_bytes > tail_bytes_max
            && self.tail.front().is_some_and(|(_, job)| *job <= self.inserted)
        {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some((entry, _)) = self.tail.pop_front() {
            self.tail_bytes -= entry.body.len() + ENTRY_OVERHEAD;
        }
    }

    /// Removes the entries from index `from` on. `before` is the position of the entry before them,
    /// if the log has one.
    pub fn truncate(&mut self, from: u64, before: Option<LogPosition>) {
        while self.tail.back().is_some_and(|(entry, _)| entry.position.index >= from) {
            if let Some((entry, _)) = self.tail.pop_back() {
                self.tail_bytes -= entry.body.len() + ENTRY_OVERHEAD;
            }
        }
        self.last = before.or(self.floor);
    }

    /// Removes the entries up to `upto`.
    pub fn purge(&mut self, upto: LogPosition) {
        if self.floor.is_some_and(|floor| floor.index >= upto.index) {
            return;
        }
        self.floor = Some(upto);
        if self.last.is_none_or(|last| last.index <= upto.index) {
            self.last = Some(upto);
        }
        while self.tail.front().is_some_and(|(entry, _)| entry.position.index <= upto.index) {
            self.pop_front();
        }
    }

    /// Index of the oldest entry in memory.
    pub fn tail_start(&self) -> Option<u64> {
        self.tail.front().map(|(entry, _)| entry.position.index)
    }

    /// Adds the entries of [first, end) that are in memory to `out`, as long as `bytes_left` bytes
    /// last, but at least one if `out` is empty.
    pub fn read_tail(&self, first: u64, end: u64, bytes_left: &mut usize, out: &mut Vec<LogEntry>) {
        let Some(start) = self.tail_start() else { return };
        let skip = usize::try_from(first.saturating_sub(start)).unwrap_or(usize::MAX);
        for (entry, _) in self.tail.iter().skip(skip) {
            if entry.position.index >= end || !take(entry, bytes_left, out) {
                return;
            }
        }
    }

    /// The frame that holds the entry with this index.
    pub fn frame_of(&self, index: u64) -> Option<&LogFrame> {
        let at = self.frames.partition_point(|frame| frame.last.index < index);
        self.frames.get(at).filter(|frame| frame.first.index <= index)
    }
}

/// Adds an entry if it fits into `bytes_left`, or if `out` is still empty. Returns false when
/// it doesn't fit.
pub fn take(entry: &LogEntry, bytes_left: &mut usize, out: &mut Vec<LogEntry>) -> bool {
    let cost = entry.body.len() + ENTRY_OVERHEAD;
    if cost > *bytes_left && !out.is_empty() {
        *bytes_left = 0;
        return false;
    }
    *bytes_left = bytes_left.saturating_sub(cost);
    out.push(entry.clone());
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn entry(index: u64) -> LogEntry {
        LogEntry { position: LogPosition { term: 1, index }, body: Bytes::from_static(b"body") }
    }

    #[test]
    fn without_a_floor_the_log_begins_where_its_first_entry_is() {
        let mut log = LogView::default();
        assert_eq!((log.first_index(), log.end_index()), (0, 0));
        log.extend(&[entry(1), entry(2), entry(3)], 1, usize::MAX);
        assert_eq!((log.first_index(), log.end_index()), (1, 4));
        log.purge(LogPosition { term: 1, index: 2 });
        assert_eq!((log.first_index(), log.end_index()), (3, 4));
    }

    #[test]
    fn what_is_not_inserted_stays_in_the_tail() {
        let mut log = LogView::default();
        log.extend(&[entry(0), entry(1)], 1, 0);
        log.extend(&[entry(2)], 2, 0);
        assert_eq!(log.tail_start(), Some(0));
        log.inserted = 1;
        log.evict(0);
        assert_eq!(log.tail_start(), Some(2));
    }
}
