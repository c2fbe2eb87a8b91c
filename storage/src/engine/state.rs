//! The index of state frames, and the staging Db that a snapshot or a defragmentation fills.

use super::body::{StoredPart, encode_state_body, stored_bytes};
use super::directory::{Directory, InUseGuard, RecentRemovals};
use super::disk::{
    Disk, Extent, INSERTED_BYTES_MIN, RingName, Sighting, Slots, UNSYNCED_BYTES_MAX,
};
use super::frame::{FrameKind, HEADER, Header};
use super::headroom::{Headroom, fill_headroom_of_copy};
use super::sections::FindCuts;
use super::{FrameId, Options, Shared, StateFrame};
use crate::error::StorageError;
use bytes::Bytes;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Where a state frame is.
#[derive(Clone, Debug)]
pub enum FrameLocation {
    /// The frame is still in the writer's queue.
    Queued(Bytes),
    /// The frame is in these slots, one per part.
    Slots {
        /// The slots, in the order of the parts.
        slots: Vec<u32>,
        /// Stored bytes of the body.
        bytes: u64,
        /// Where it is in the file, if that is known.
        extent: Option<Extent>,
    },
}

impl FrameLocation {
    /// Bytes of the body.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Queued(body) => body.len() as u64,
            Self::Slots { bytes, .. } => *bytes,
        }
    }
}

/// All state frames by id.
pub type FrameLocations = HashMap<u64, FrameLocation>;

/// Records the result of [`Disk::new_extents`].
pub fn update_extents(states: &mut FrameLocations, sightings: Vec<Sighting>) {
    for sighting in sightings {
        if let Some(FrameLocation::Slots { extent, .. }) = states.get_mut(&sighting.id) {
            sighting.update(extent);
        }
    }
}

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

/// Removes a directory on drop unless `keep` is set.
struct PartialDirGuard {
    path: PathBuf,
    removals: Arc<RecentRemovals>,
    keep: bool,
}

impl Drop for PartialDirGuard {
    fn drop(&mut self) {
        // If the directory can't be removed now, the next install or the next open removes it.
        if !self.keep
            && let Err(error) = self.removals.remove(&self.path)
        {
            tracing::debug!(path = %self.path.display(), %error, "partial snapshot not removed");
        }
    }
}

impl IncomingDb {
    pub(super) fn create(
        directory: &Directory,
        number: u64,
        options: &Options,
        next_id: Arc<AtomicU64>,
    ) -> Result<Self, StorageError> {
        let live = directory.live(number);
        let path = directory.db(number);
        if path.exists() {
            // Leftover frames would be recovered as valid.
            return Err(StorageError::Occupied(format!(
                "{} already exists and cannot be removed",
                path.display()
            )));
        }
        let partial = PartialDirGuard { path, removals: directory.removals(), keep: false };
        let disk = Arc::new(Disk::create(&partial.path, options)?);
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
        self.check()?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let parts = encode_state_body(&frame.body, self.compresses, self.cuts);
        let mut header = Header::new(FrameKind::State, id, frame.span);
        let mut slots = Vec::with_capacity(parts.len());
        for (part, body) in parts.iter().enumerate() {
            header.set_part(part, parts.len());
            slots.push(self.insert(RingName::State, &header, body)?);
        }
        self.states
            .insert(id, FrameLocation::Slots { slots, bytes: stored_bytes(&parts), extent: None });
        Ok(FrameId(id))
    }

    /// Stored bytes of the state frames.
    pub fn state_bytes(&self) -> u64 {
        self.states.values().map(FrameLocation::bytes).sum()
    }

    fn slots(&mut self, ring: RingName) -> &mut Slots {
        match ring {
            RingName::Log => &mut self.log_slots,
            RingName::State => &mut self.slots,
        }
    }

    /// Writes one frame as it is, and returns its slot.
    pub(super) fn insert(
        &mut self,
        ring: RingName,
        header: &Header,
        body: &StoredPart,
    ) -> Result<u32, StorageError> {
        self.count(body.bytes.len() + HEADER)?;
        let disk = Arc::clone(&self.disk);
        disk.insert(ring, self.slots(ring), header, body)
    }

    /// Frees slots. This Db has no readers yet, so the order does not matter.
    pub(super) fn free(&mut self, ring: RingName, slots: &[u32]) -> Result<(), StorageError> {
        for slot in slots {
            self.count(INSERTED_BYTES_MIN)?;
            self.disk.mark(ring, *slot)?;
            self.slots(ring).release(*slot);
        }
        Ok(())
    }

    /// Counts bytes that are about to be inserted, and syncs first when they would exceed the limit
    /// of unsynced bytes.
    fn count(&mut self, bytes: usize) -> Result<(), StorageError> {
        let bytes = bytes.max(INSERTED_BYTES_MIN);
        if self.unsynced + bytes > UNSYNCED_BYTES_MAX {
            self.finish()?;
        }
        self.unsynced += bytes;
        Ok(())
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
        self.disk.sync().inspect_err(|_| self.failed = true)?;
        self.disk.raise_watermark();
        self.unsynced = 0;
        update_extents(&mut self.states, self.disk.new_extents());
        Ok(())
    }

    pub(super) fn into_ready(mut self) -> Result<ReadyDb, StorageError> {
        self.check()?;
        self.partial.keep = true;
        let Self { disk, number, slots, log_slots, states, unsynced, live, .. } = self;
        Ok(ReadyDb { disk, states, number, slots, log_slots, unsynced, live })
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
            IncomingDb::create(&directory, number, &Options::default(), Arc::new(AtomicU64::new(1)))
        };
        assert_eq!(directory.highest(), 7);
        assert!(create(7).is_err());
        assert!(directory.db(7).exists(), "it isn't ours to remove");
        assert!(create(8).is_ok());
    }
}
