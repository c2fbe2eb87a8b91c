//! The staging Db that a snapshot or a defragmentation fills.

use super::blocks::BlockMap;
use super::body::{StoredPart, decode_body};
use super::db_writer::DbWriter;
use super::directory::{Directory, InUseGuard, RecentRemovals};
use super::disk::{Disk, INSERTED_BYTES_MIN, RingName, Slots, UNSYNCED_BYTES_MAX};
use super::frame::{FrameKind, Header};
use super::headroom::{Headroom, fill_headroom_of_copy};
use super::location::{FrameLocation, FrameLocations};
use super::sections::FindCuts;
use super::segments::Segments;
use super::{FrameId, Options, PackedBody, Shared, Span, StateFrame};
use crate::error::StorageError;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A staging Db. If it is dropped without a switch, its directory is removed. It waits for each of
/// its syncs, which bounds the dirty data and so the stalls of the disk's other users.
pub struct IncomingDb {
    disk: Arc<Disk>,
    number: u64,
    slots: Slots,
    log_slots: Slots,
    pub(super) states: FrameLocations,
    next_id: Arc<AtomicU64>,
    compresses: bool,
    pub(super) cuts: FindCuts,
    unsynced: usize,
    /// Whether a sync has failed. The kernel reports a write error only once, so nothing may
    /// succeed here afterwards.
    failed: bool,
    // Declared after the Db, so that the Db is closed before its directory is removed.
    partial: PartialDirGuard,
    // Declared last, so that no other thread removes the directory before this does.
    live: InUseGuard,
}

/// What the writer takes over from an `IncomingDb` when it switches to it.
pub struct ReadyDb {
    /// The Db.
    pub disk: Arc<Disk>,
    /// Its frames.
    pub states: FrameLocations,
    /// Number of its directory.
    pub number: u64,
    /// Free slots of its state ring.
    pub slots: Slots,
    /// Free slots of its log ring.
    pub log_slots: Slots,
    /// Bytes that were inserted since the last sync.
    pub unsynced: usize,
    /// Must be kept until the Db is current, so that its directory isn't removed.
    pub live: InUseGuard,
}

/// Removes the directories of a Db and its segments on drop unless `keep` is set.
struct PartialDirGuard {
    paths: [PathBuf; 2],
    removals: Arc<RecentRemovals>,
    keep: bool,
}

impl Drop for PartialDirGuard {
    fn drop(&mut self) {
        // If the directory can't be removed now, the next install or the next open removes it.
        for path in self.paths.iter().filter(|path| !self.keep && path.exists()) {
            if let Err(error) = self.removals.remove(path) {
                tracing::debug!(path = %path.display(), %error, "partial snapshot not removed");
            }
        }
    }
}

impl IncomingDb {
    pub(super) fn create(
        directory: &Directory,
        number: u64,
        options: &Options,
        next_id: Arc<AtomicU64>,
        has_segments: bool,
    ) -> Result<Self, StorageError> {
        let live = directory.live(number);
        let paths = [directory.db(number), directory.segments(number)];
        if let Some(path) = paths.iter().find(|path| path.exists()) {
            // Leftover frames would be recovered as valid.
            return Err(StorageError::Occupied(format!(
                "{} already exists and cannot be removed",
                path.display()
            )));
        }
        let partial = PartialDirGuard { paths, removals: directory.removals(), keep: false };
        let segments = has_segments.then(|| Segments::create(number, &partial.paths[1], options));
        let segments = segments.transpose()?.map(Arc::new);
        // This syncs the member directory.
        let disk = Arc::new(Disk::create(&partial.paths[0], options)?);
        segments.map_or(Ok(()), |segments| disk.attach(segments))?;
        let (slots, log_slots, states) =
            (Slots::default(), Slots::default(), FrameLocations::new());
        Ok(Self {
            disk,
            number,
            slots,
            log_slots,
            states,
            next_id,
            compresses: directory.format().compresses(),
            cuts: options.cuts,
            unsynced: 0,
            failed: false,
            partial,
            live,
        })
    }

    /// Writes a frame, and syncs whenever the limit of unsynced bytes is reached. It blocks.
    pub fn put_state(&mut self, frame: StateFrame) -> Result<FrameId, StorageError> {
        let id = self.next_id();
        let (parts, blocks) = self.encode_state(&frame.body, self.compresses, self.cuts);
        self.put(Header::new(FrameKind::State, id, frame.span), &parts, blocks)?;
        Ok(FrameId(id))
    }

    /// Like [`Self::put_state`], but it keeps the sender's compression if that suits this Db.
    pub(crate) fn put_packed(
        &mut self,
        span: Span,
        body: &PackedBody,
    ) -> Result<FrameId, StorageError> {
        let segments = self.disk.segments().filter(|_| self.compresses);
        let Some((segments, parts)) = segments.zip(body.segment_parts(self.cuts)) else {
            return self.put_state(StateFrame { span, body: body.plain().clone() });
        };
        let id = self.next_id();
        let blocks = segments.map_blocks(parts, body.plain());
        self.put(Header::new(FrameKind::State, id, span), parts, blocks)?;
        Ok(FrameId(id))
    }

    /// Like [`Self::put_state`], for a frame that is encoded already.
    pub(super) fn put_parts(
        &mut self,
        header: Header,
        parts: &[StoredPart],
    ) -> Result<(), StorageError> {
        let blocks = self.disk.segments().and_then(|segments| {
            Some(segments.map_blocks(parts, &decode_body(parts.iter().cloned())?))
        });
        self.put(header, parts, blocks.unwrap_or_default())
    }

    fn put(
        &mut self,
        header: Header,
        parts: &[StoredPart],
        blocks: BlockMap,
    ) -> Result<(), StorageError> {
        self.check()?;
        let id = header.id;
        let location =
            self.write_state(header, parts, blocks).inspect_err(|_| self.failed = true)?;
        assert!(self.states.insert(id, location).is_none(), "frame {id} was written twice");
        if self.disk.segments().is_some_and(|segments| segments.is_commit_due()) {
            self.commit_state().inspect_err(|_| self.failed = true)?;
        }
        Ok(())
    }

    /// Stored bytes of the state frames.
    pub fn state_bytes(&self) -> u64 {
        self.states.values().map(FrameLocation::bytes).sum()
    }

    /// Preallocates this Db's headroom while the current Db still exists.
    pub(super) fn reserve(&self, shared: &Shared) -> Result<(), StorageError> {
        match fill_headroom_of_copy(&shared.directory, &self.disk) {
            Headroom::Available => Ok(()),
            _ => Err(StorageError::DiskFull("not enough disk space for both database files")),
        }
    }

    fn check(&self) -> Result<(), StorageError> {
        if self.failed {
            Err(StorageError::Abandoned("a sync of the partial snapshot has failed"))
        } else {
            Ok(())
        }
    }

    /// Makes all frames durable.
    pub fn finish(&mut self) -> Result<(), StorageError> {
        self.check()?;
        self.commit_state().inspect_err(|_| self.failed = true)?;
        self.sync()
    }

    pub(super) fn into_ready(mut self) -> Result<ReadyDb, StorageError> {
        self.check()?;
        self.commit_state()?;
        self.partial.keep = true;
        let Self { disk, number, slots, log_slots, states, unsynced, live, .. } = self;
        Ok(ReadyDb { disk, states, number, slots, log_slots, unsynced, live })
    }
}

impl DbWriter for IncomingDb {
    fn disk(&self) -> Arc<Disk> {
        Arc::clone(&self.disk)
    }

    fn slots(&mut self, ring: RingName) -> &mut Slots {
        match ring {
            RingName::Log => &mut self.log_slots,
            RingName::State => &mut self.slots,
        }
    }

    fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn count(&mut self, bytes: usize) -> Result<(), StorageError> {
        let bytes = bytes.max(INSERTED_BYTES_MIN);
        if self.unsynced + bytes > UNSYNCED_BYTES_MAX {
            self.sync()?;
        }
        self.unsynced += bytes;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.check()?;
        self.disk.sync().inspect_err(|_| self.failed = true)?;
        self.disk.raise_watermark();
        self.unsynced = 0;
        Ok(())
    }

    fn make_room(&mut self, segments: &Segments, parts: &[StoredPart]) -> Result<(), StorageError> {
        let full = StorageError::DiskFull("no space left on device for the new state");
        segments.reserve(parts)?.then_some(()).ok_or(full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Old frames would be recovered and resurrect deleted data.
    #[test]
    fn a_leftover_directory_is_not_reused() {
        let path = tempfile::tempdir().expect("a directory");
        let (directory, _) = Directory::open(path.path(), &Options::default()).expect("it opens");
        std::fs::create_dir_all(directory.db(7)).expect("made");
        let create = |number| {
            IncomingDb::create(
                &directory,
                number,
                &Options::default(),
                Arc::new(AtomicU64::new(1)),
                true,
            )
        };
        assert_eq!(directory.highest(), 7);
        assert!(create(7).is_err());
        assert!(directory.db(7).exists(), "it isn't ours to remove");
        assert!(create(8).is_ok());
    }
}
