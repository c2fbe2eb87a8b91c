//! Returns the space of freed state frames to the file system.
//!
//! Garbage collection writes before it frees, so it calls [`Engine::reclaim`] before each step and
//! cannot fill the disk. In format 3 that moves the survivors of the emptiest segments, which are
//! then unlinked. The caller's thread reads them, so that a cold read delays no write. The older
//! formats need a copy of the whole store, which is made while it still fits.

use super::copy::Throttle;
use super::headroom::free_reserve;
use super::queue::Job;
use super::segments::SegmentUsage;
use super::{Engine, FrameId, Span};
use crate::error::StorageError;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Freed frames may take this share of the live ones' space, plus two small segments. Less would
/// move more survivors.
const GARBAGE_DIVISOR: u64 = 8;
/// The same for a defragmentation.
const THOROUGH_GARBAGE_DIVISOR: u64 = 32;

/// Is offered each frame that is about to be moved. Returns whether it has queued a replacement.
pub type ShrinkFrame<'a> = &'a dyn Fn(FrameId, Span) -> bool;

/// Moves every frame as it is.
pub(super) const KEEP_FRAMES: ShrinkFrame<'static> = &|_, _| false;

impl Engine {
    /// Reclaims space if that is due. It blocks.
    pub fn reclaim(&self) {
        self.reclaim_with(KEEP_FRAMES);
    }

    /// Like [`Self::reclaim`], for a caller that can drop the dead records of the moved frames.
    pub(crate) fn reclaim_with(&self, shrink: ShrinkFrame<'_>) {
        if self.is_low() && !self.has_segments() && self.shared().is_open.load(Ordering::Relaxed) {
            // Queued frames would take the space of the copy unseen.
            let _ = self.sync_now();
        }
        let result = if !self.needs_reclaim() {
            Ok(())
        } else if self.has_segments() {
            // Going further than necessary saves syncs.
            let tolerated = self.tolerated_garbage();
            self.clean_segments(
                tolerated - (tolerated / 4).min(4 * self.shared().options.segment_bytes),
                shrink,
            )
        } else {
            self.relocate(&|_| ())
        };
        if let Err(error) = result {
            tracing::debug!(%error, "cannot reclaim space");
        }
    }

    /// Whether [`Self::reclaim`] has work. It waits for the disk only if that is low.
    pub fn needs_reclaim(&self) -> bool {
        let segments = self.shared().disk.read().segments().cloned();
        self.shared().is_open.load(Ordering::Relaxed)
            && match segments {
                Some(segments) => garbage(&segments.usage()) > self.tolerated_garbage(),
                None => self.is_low() && self.is_copy_promising(),
            }
    }

    /// Whether [`Self::reclaim`] may block for as long as a defragmentation.
    pub fn may_reclaim_block(&self) -> bool {
        self.shared().cleaning.is_locked() || self.is_low() && !self.has_segments()
    }

    /// Reclaims nearly all unused space. It blocks only the caller.
    ///
    /// # Errors
    /// As [`Self::relocate`].
    pub fn defragment(&self, throttle: Throttle<'_>) -> Result<(), StorageError> {
        self.clean_segments(self.state_bytes() / THOROUGH_GARBAGE_DIVISOR, KEEP_FRAMES)?;
        self.relocate(throttle)
    }

    /// It shrinks as the disk fills, so that garbage does not make the disk low. On a full one it
    /// must leave enough of the reserve for the survivors of a segment.
    fn tolerated_garbage(&self) -> u64 {
        let segment = self.shared().options.segment_bytes;
        let usual = self.state_bytes() / GARBAGE_DIVISOR + 2 * segment;
        self.shared()
            .disk_watch
            .spare_bytes()
            .map_or(usual, |spare| usual.min(spare.max(segment / 2)))
    }

    /// Empties segments, the emptiest first, until at most `goal` bytes of garbage are left.
    fn clean_segments(&self, goal: u64, shrink: ShrinkFrame<'_>) -> Result<(), StorageError> {
        let shared = self.shared();
        let _alone = shared.cleaning.lock();
        let Some(segments) = shared.disk.read().segments().cloned() else { return Ok(()) };
        let mut victims = segments.usage();
        let last = victims.last().map(|segment| segment.number);
        let mut left = garbage(&victims);
        victims.retain(|segment| segment.dead_bytes > 0);
        victims.sort_by_key(|segment| segment.live_bytes * 1024 / segment.dead_bytes);
        // Bytes queued since the last sync; `None` if no segment waits for one.
        let mut queued = None;
        for victim in victims {
            if left <= goal {
                break;
            }
            let sealing =
                if Some(victim.number) == last { shared.options.segment_bytes } else { 0 };
            let fits = || {
                let needed = victim.live_bytes.saturating_sub(segments.preallocated_bytes());
                self.free_bytes().is_none_or(|free| free >= needed.max(sealing))
            };
            if !fits() && queued.take().is_some() {
                self.sync_now()?;
            }
            if !fits() {
                free_reserve(shared.directory.path());
            }
            if !fits() {
                continue;
            }
            if Some(victim.number) == last {
                self.push(Job::Seal);
                self.sync_now()?;
                if segments.usage().last().map(|segment| segment.number) == last {
                    continue;
                }
            }
            let queued = queued.get_or_insert(0);
            for id in segments.frames_in(victim.number) {
                if *queued >= shared.options.segment_bytes {
                    self.sync_now()?;
                    *queued = 0;
                }
                *queued += self.move_frame(id, shrink).inspect_err(|error| self.fail(error))?;
            }
            left -= victim.dead_bytes;
        }
        if queued.is_some() {
            self.sync_now()?;
            let disk = Arc::clone(&shared.disk.read());
            shared.fill_headroom(&disk);
        }
        Ok(())
    }

    /// Queues a frame for the last segment, and returns its size.
    pub(super) fn move_frame(&self, id: u64, shrink: ShrinkFrame<'_>) -> Result<u64, StorageError> {
        let Some((disk, location)) = self.locate(id) else { return Ok(0) };
        let bytes = location.bytes();
        let Some((header, parts)) = location.read_parts(&disk, id)? else { return Ok(bytes) };
        // On a full disk a replacement would hold up the log, and a move does not.
        if !self.is_low() && shrink(FrameId(id), header.span) {
            self.wait_for_queue();
        } else {
            self.push(Job::Rewrite(Box::new((location, header, parts))));
        }
        Ok(bytes)
    }

    fn sync_now(&self) -> Result<(), StorageError> {
        self.run(Job::Sync)
    }
}

fn garbage(segments: &[SegmentUsage]) -> u64 {
    segments.iter().map(|segment| segment.dead_bytes).sum()
}
