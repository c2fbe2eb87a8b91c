//! An in-memory fake of the frame store, for tests.

use super::Frames;
use crate::engine::{FrameId, StateFrame};
use crate::error::StorageError;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Keeps the frames in a map.
#[derive(Default)]
pub(crate) struct FakeFrames {
    inner: Mutex<(u64, BTreeMap<u64, StateFrame>)>,
    reads: AtomicUsize,
    /// After how many reads, as [`Self::reads`] counts them, one read fails.
    fails_after: Mutex<Option<usize>>,
}

impl FakeFrames {
    /// All frames, as `Engine::open` would report them.
    pub(crate) fn all(&self) -> Vec<(FrameId, StateFrame)> {
        self.inner.lock().1.iter().rev().map(|(id, frame)| (FrameId(*id), frame.clone())).collect()
    }

    /// Removes a frame from the middle, to simulate damage.
    pub(crate) fn lose(&self) {
        let mut inner = self.inner.lock();
        let id = *inner.1.keys().nth(inner.1.len() / 2).expect("there are frames");
        inner.1.remove(&id);
    }

    /// Makes one read fail after this many.
    pub(crate) fn fail_after(&self, reads: usize) {
        *self.fails_after.lock() = Some(self.reads.load(Ordering::Relaxed) + reads);
    }

    /// How many frames were read since the last call.
    pub(crate) fn reads(&self) -> usize {
        self.reads.swap(0, Ordering::Relaxed)
    }

    /// Whether these bytes lie inside the body of a stored frame, rather than in a copy.
    pub(crate) fn hold(&self, bytes: &[u8]) -> bool {
        self.inner
            .lock()
            .1
            .values()
            .any(|frame| frame.body.as_ptr_range().contains(&bytes.as_ptr()))
    }

    fn put(inner: &mut (u64, BTreeMap<u64, StateFrame>), frame: StateFrame) -> FrameId {
        inner.0 += 1;
        inner.1.insert(inner.0, frame);
        FrameId(inner.0)
    }
}

impl Frames for FakeFrames {
    fn put_state(&self, frame: StateFrame) -> FrameId {
        Self::put(&mut self.inner.lock(), frame)
    }
    fn replace_state(&self, new: Option<StateFrame>, old: Vec<FrameId>) -> Option<FrameId> {
        let mut inner = self.inner.lock();
        for id in old {
            assert!(inner.1.remove(&id.0).is_some(), "only frames in use are replaced");
        }
        new.map(|frame| Self::put(&mut inner, frame))
    }
    fn read_state(&self, id: FrameId) -> Result<Option<Bytes>, StorageError> {
        let reads = self.reads.fetch_add(1, Ordering::Relaxed);
        if self.fails_after.lock().take_if(|after| *after == reads).is_some() {
            return Err(StorageError::Ended("a test disk"));
        }
        Ok(self.inner.lock().1.get(&id.0).map(|frame| frame.body.clone()))
    }
    /// Returns as little as the engine may, so that a reader that asks for too little fails.
    fn read_revisions(
        &self,
        id: FrameId,
        revisions: &std::ops::RangeInclusive<i64>,
    ) -> Result<Option<Bytes>, StorageError> {
        Ok(self.read_state(id)?.map(|body| {
            let mut cuts = super::find_cuts(&body);
            cuts.retain(|cut| !cut.is_inner());
            let from = cuts.iter().rfind(|cut| cut.last_revision < *revisions.start());
            let last = *revisions.end().max(revisions.start());
            let to = cuts.iter().find(|cut| cut.last_revision >= last);
            body.slice(from.map_or(0, |cut| cut.offset)..to.map_or(body.len(), |cut| cut.offset))
        }))
    }
}
