//! Verification: recovers each base with the segments after it, as a restore does, and compares the
//! result with the next base or with a member's live state. Both were exported independently of the
//! segments.

use super::catalog::Window;
use super::digest::{Digester, KeysDigest};
use super::names::{Kind, Object};
use super::replay::{Point, Replay, Replayed, restorable};
use super::segment::upload_failed;
use super::{Archive, ArchiveError};
use rusd_snapshot::import::{self, NullSink};
use rusd_storage::command::state::Image;
use rusd_storage::layout;
use rusd_storage::raft::{Import, ImportEnd};
use rusd_storage::transfer::PinnedState;
use rusd_storage::{LogPosition, StorageError};
use std::path::Path;
use std::sync::Arc;

/// How much of a live state is read at a time.
const READ_BYTES: usize = 1 << 20;

/// What a verification compares.
#[derive(Clone, Debug)]
pub struct StateDigest {
    /// Where the state is.
    pub point: Point,
    keys: KeysDigest,
    image: Image,
}

/// How a recovered state is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Its records, as a stream. Only a hash for each key goes to disk.
    Records,
    /// A member's store, into which it is imported. That takes a member's memory.
    Store,
}

/// A base that has passed.
#[derive(Clone, Copy, Debug)]
pub struct Passed<'a> {
    /// The base.
    pub base: &'a Object,
    /// The revision that it was recovered to.
    pub revision: i64,
    /// The number of keys there.
    pub keys: u64,
    /// Whether there was a later state to compare with.
    pub is_compared: bool,
}

impl StateDigest {
    /// Digests a member's state.
    ///
    /// # Errors
    /// The state is unreadable, or `scratch` is full.
    pub fn of_pinned(state: &PinnedState, scratch: &Path) -> Result<Self, ArchiveError> {
        let (mut digester, mut from) = (Digester::new(scratch)?, 1);
        while from <= state.revision() {
            let (records, next) = state.records(from, READ_BYTES)?;
            records.iter().try_for_each(|record| digester.add(record))?;
            from = next;
        }
        let index = state.applied.unwrap_or_default().index;
        let image = restorable(Image { feed: None, ..state.image.clone() });
        Ok(Self {
            point: Point { revision: state.revision(), index },
            keys: digester.finish()?,
            image,
        })
    }

    fn of_records(replay: Replay<'_>, scratch: &Path) -> Result<Self, ArchiveError> {
        let mut digester = Digester::new(scratch)?;
        let Replayed { point, image, .. } = replay.run(&mut |record| digester.add(&record))?;
        Ok(Self { point, keys: digester.finish()?, image })
    }

    fn of_import(replay: Replay<'_>, scratch: &Path) -> Result<Self, ArchiveError> {
        let directory = tempfile::Builder::new().prefix("rusd-verify-").tempdir_in(scratch);
        let directory = directory.map_err(ArchiveError::file("create a directory in", scratch))?;
        let mut store = Import::begin(&directory.path().join(layout::MEMBER), import::options())?;
        let state = replay.compacted(scratch, &mut |record| Ok(store.record(&record)?))?;
        let at = import::position(LogPosition { term: 1, index: 1 });
        let image = import::with_membership(state.image, at);
        let end = ImportEnd { image, applied: at, floor: at, vote: (1, 0), committed: at };
        let entries = std::iter::empty::<Result<_, StorageError>>();
        let opened = store.finish(end, entries, Arc::new(NullSink))?;
        let digest = Self::of_pinned(&opened.state_machine.pinned_state(), scratch);
        opened.engine.close()?;
        digest
    }

    fn compare(&self, other: &Self, base: &Object, reference: &str) -> Result<(), ArchiveError> {
        let (ours, theirs) = (&self.image, &other.image);
        let parts = [
            ("revision", self.point.revision == other.point.revision),
            ("keys", self.keys == other.keys),
            ("leases", ours.leases == theirs.leases),
            ("users and roles", ours.auth == theirs.auth),
            ("limits", ours.limits == theirs.limits),
            ("compacted ranges", ours.compacted_ranges == theirs.compacted_ranges),
            ("compact revision", ours.compact_revision == theirs.compact_revision),
        ];
        parts.into_iter().find(|(_, is_equal)| !is_equal).map_or(Ok(()), |(what, _)| {
            Err(ArchiveError::Mismatch { base: base.name(), reference: reference.into(), what })
        })
    }
}

/// A verification of one window.
pub struct Verification<'a> {
    /// The window.
    pub window: &'a Window,
    /// The bases to verify: consecutive ones of the window, none of them after `live`.
    pub bases: &'a [Object],
    /// The state to compare the last base with. Without it that base is recovered to the window's
    /// end, and compared with nothing.
    pub live: Option<&'a StateDigest>,
    /// How the recovered states are read.
    pub depth: Depth,
    /// The directory for temporary files.
    pub scratch: &'a Path,
}

impl Archive {
    /// Runs a verification, and calls `passed` for each base that passes.
    ///
    /// # Errors
    /// An object is unreadable or corrupt, or two states differ.
    pub fn verify<'a>(
        &self,
        Verification { window, bases, live, depth, scratch }: Verification<'a>,
        passed: &mut dyn FnMut(Passed<'a>) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        for (at, base) in bases.iter().enumerate() {
            passed(self.verify_base(window, base, bases.get(at + 1), live, depth, scratch)?)?;
        }
        Ok(())
    }

    /// Recovers a base up to the `next` one, or else to `live`, or else to the window's end.
    pub(super) fn verify_base<'a>(
        &self,
        window: &Window,
        base: &'a Object,
        next: Option<&Object>,
        live: Option<&StateDigest>,
        depth: Depth,
        scratch: &Path,
    ) -> Result<Passed<'a>, ArchiveError> {
        let end = next.map(|next| next.cut.into()).or(live.map(|live| live.point));
        let replay = Replay::new(self, window, base, end.unwrap_or(window.end().into()))?;
        let digest = match depth {
            Depth::Records => StateDigest::of_records(replay, scratch)?,
            Depth::Store => StateDigest::of_import(replay, scratch)?,
        };
        if let Some(next) = next {
            let replay = Replay::new(self, window, next, next.cut.into())?;
            digest.compare(&StateDigest::of_records(replay, scratch)?, base, &next.name())?;
        } else if let Some(live) = live {
            digest.compare(live, base, "the live state")?;
        }
        let revision = digest.point.revision;
        Ok(Passed { base, revision, keys: digest.keys.count, is_compared: end.is_some() })
    }

    /// Records that a base has passed, so that retention may delete older ones.
    ///
    /// # Errors
    /// The upload failed.
    pub fn mark_verified(&self, base: &Object) -> Result<(), ArchiveError> {
        let mark = self.create(&Object::new(base.timeline, Kind::Verified, base.cut).name())?;
        mark.finish().map_err(upload_failed)?.finish().map(drop)
    }
}
