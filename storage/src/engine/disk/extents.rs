//! Reads state frames straight from sled's file.
//!
//! A lookup through sled reads every version of the slot since its leaf was last consolidated,
//! copies them twice, and fills a cache that must be emptied again. That takes several times as
//! long as one `pread`. So the engine remembers each frame's *extent*: the startup scan finds
//! those of existing frames, and following sled's log finds those of new and moved ones.
//!
//! An extent is only a hint. A state frame never changes, so bytes with its id and checksum are
//! correct wherever they are found. Anything else falls back to sled, which also reports damage.

use super::Disk;
use crate::engine::body::StoredPart;
use crate::engine::frame::{self, FrameKind, Header};
use crate::engine::sled_reader::{LogTail, Value};
use bytes::Bytes;
use parking_lot::Mutex;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// sled's log is followed once this much was inserted, so that small syncs do not pay for it.
const FOLLOW_BYTES: usize = 256 << 10;

/// Where a frame was last seen in the file.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    offset: u64,
    bytes: u32,
    checksum: u32,
}

impl Extent {
    /// The extent of a value that holds a frame.
    pub(super) fn of(value: &Value) -> Option<Self> {
        let checksum = u32::from_le_bytes(*value.bytes.first_chunk()?);
        Some(Self { offset: value.offset, bytes: value.bytes.len().try_into().ok()?, checksum })
    }
}

/// A state frame in sled's log.
pub struct Sighting {
    /// The frame's id.
    pub id: u64,
    extent: Extent,
    /// Whether this process has inserted it.
    is_new: bool,
}

impl Sighting {
    /// Updates the extent of the frame with this id. An earlier process may have used the id for a
    /// frame that it freed, so an old frame is only accepted as the new place of a known one.
    pub fn update(&self, known: &mut Option<Extent>) {
        if known.map_or(self.is_new, |known| known.checksum == self.extent.checksum) {
            *known = Some(self.extent);
        }
    }
}

/// How far sled's log was followed. Only the inserting thread uses it.
#[derive(Default)]
pub(super) struct Follower {
    tail: Mutex<Option<LogTail>>,
    /// Bytes inserted since then.
    pub(super) behind: AtomicUsize,
    /// The last sequence number of earlier processes.
    pub(super) inherited: AtomicU64,
}

impl Disk {
    /// The state frames that sled has written or moved since the last call. Call it after a
    /// sync. It omits runs, and may omit any other frame.
    pub fn new_extents(&self) -> Vec<Sighting> {
        let mut found = Vec::new();
        if self.follower.behind.load(Ordering::Relaxed) < FOLLOW_BYTES {
            return found;
        }
        self.follower.behind.store(0, Ordering::Relaxed);
        let inherited = self.follower.inherited.load(Ordering::Relaxed);
        let mut visit = |value: Value| {
            if let Some((id, extent)) = frame::single_state_id(&value.bytes).zip(Extent::of(&value))
            {
                let is_new = frame::sequence(&value.bytes) > inherited;
                found.push(Sighting { id, extent, is_new });
            }
        };
        let mut tail = self.follower.tail.lock();
        if !tail.as_mut().is_some_and(|tail| tail.advance(&self.file, &mut visit)) {
            *tail = LogTail::newest(&self.file);
            tail.iter_mut().for_each(|tail| _ = tail.advance(&self.file, &mut visit));
        }
        found
    }

    /// State frame `id`, verified, if it is still at `extent`.
    pub fn read_extent(&self, id: u64, extent: Extent) -> Option<(Header, StoredPart)> {
        let mut bytes = vec![0; extent.bytes as usize];
        self.file.read_exact_at(&mut bytes, extent.offset).ok()?;
        if !bytes.starts_with(&extent.checksum.to_le_bytes()) {
            return None;
        }
        frame::decode(&Bytes::from(bytes)).ok().filter(|(header, _)| {
            (header.kind, header.id, header.parts) == (FrameKind::State, id, 1)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::disk::{RingName, Slots};
    use crate::engine::{Options, Span};
    use std::collections::{HashMap, VecDeque};

    fn body(id: u64) -> StoredPart {
        StoredPart::encode(id.to_le_bytes().repeat(4000 + id as usize % 4000).into(), false)
    }

    #[test]
    fn a_frame_of_an_earlier_process_only_updates_its_own_extent() {
        let extent = |offset, checksum| Extent { offset, bytes: 100, checksum };
        for (mut known, is_new, expected) in [
            (None, true, Some(2)),
            (None, false, None),
            (Some(extent(1, 7)), false, Some(2)),
            (Some(extent(1, 8)), false, Some(1)),
        ] {
            Sighting { id: 1, extent: extent(2, 7), is_new }.update(&mut known);
            assert_eq!(known.map(|known| known.offset), expected);
        }
    }

    /// Frames are written and freed until sled has moved some and reused its segments.
    #[test]
    fn extents_follow_their_frames_and_stale_ones_are_rejected() {
        let directory = tempfile::tempdir().expect("a directory");
        let options = Options { without_sync: true, ..Options::default() };
        let disk = Disk::create(directory.path(), &options).expect("a new Db");
        let (mut slots, mut short_lived) = (Slots::default(), VecDeque::new());
        let (mut first, mut newest) = (HashMap::new(), HashMap::new());
        for id in 0..3000 {
            let header = Header::new(FrameKind::State, id, Span::default());
            let slot = disk.insert(RingName::State, &mut slots, &header, &body(id)).expect("put");
            short_lived.extend((id % 20 != 0).then_some(slot));
            if let Some(slot) = (short_lived.len() > 30).then(|| short_lived.pop_front()).flatten()
            {
                disk.mark(RingName::State, slot).expect("freed");
                slots.release(slot);
            }
            if id % 10 == 9 {
                disk.sync().expect("synced");
                for Sighting { id, extent, .. } in disk.new_extents() {
                    first.entry(id).or_insert(extent);
                    newest.insert(id, extent);
                }
            }
        }
        let read = |id: u64, extent: Extent| disk.read_extent(id, extent).map(|(_, body)| body);
        for id in (0..3000).step_by(20) {
            assert_eq!(read(id, newest[&id]), Some(body(id)), "frame {id}");
            assert_eq!(read(id + 1, newest[&id]), None, "another id");
        }
        let found: Vec<_> =
            first.iter().filter_map(|(id, at)| Some((*id, read(*id, *at)?))).collect();
        assert!(found.iter().all(|(id, found)| *found == body(*id)));
        assert!(found.len() < first.len(), "no segment was reused");
        assert!(
            (0..3000).step_by(20).any(|id| first[&id].offset != newest[&id].offset),
            "none moved"
        );
    }
}
