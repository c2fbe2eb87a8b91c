//! Verification: recovers each base with the segments after it, as a restore does, and compares the
//! result with the next base or with a member's live state. Both were exported independently of the
//! segments.

use super::catalog::Window;
use super::digest::{Digester, KeysDigest};
use super::names::{Cut, Kind, Object};
use super::recover::{Point, Recovered, restorable};
use super::segment::upload_failed;
use super::{Archive, ArchiveError};
use crate::backup::import::{self, NullSink};
use rusd_storage::command::state::Image;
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
    /// Its records, in bounded memory.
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

    fn of_records(state: &Recovered, scratch: &Path) -> Result<Self, ArchiveError> {
        let mut digester = Digester::new(scratch)?;
        state.records_from(0)?.try_for_each(|record| digester.add(&record?))?;
        Ok(Self { point: state.point, keys: digester.finish()?, image: state.image.clone() })
    }

    fn of_import(state: &Recovered, scratch: &Path) -> Result<Self, ArchiveError> {
        let directory = tempfile::Builder::new().prefix("rusd-verify-").tempdir_in(scratch);
        let directory = directory.map_err(ArchiveError::file("create a directory in", scratch))?;
        let mut store = Import::begin(&directory.path().join("member"), import::options())?;
        for record in state.records_from(0)? {
            store.record(&record?)?;
        }
        let at = import::position(LogPosition { term: 1, index: 1 });
        let image = import::with_membership(state.image.clone(), at);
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
        let point = |cut: Cut| Point { revision: cut.revision, index: cut.position.index };
        let report = |base, digest: &StateDigest, is_compared| Passed {
            base,
            revision: digest.point.revision,
            keys: digest.keys.count,
            is_compared,
        };
        let mut previous: Option<(&Object, StateDigest)> = None;
        for (at, base) in bases.iter().enumerate() {
            let mut state = self.recover(window, base, point(base.cut), scratch)?;
            if let Some((older, digest)) = previous.take() {
                digest.compare(&StateDigest::of_records(&state, scratch)?, older, &base.name())?;
                passed(report(older, &digest, true))?;
            }
            let end = bases.get(at + 1).map(|next| point(next.cut));
            let end = end.or(live.map(|live| live.point)).unwrap_or(point(window.end()));
            self.advance(&mut state, &window.segments_for(base, end), end, scratch)?;
            let digest = match depth {
                Depth::Records => StateDigest::of_records(&state, scratch)?,
                Depth::Store => StateDigest::of_import(&state, scratch)?,
            };
            previous = Some((base, digest));
        }
        let Some((base, digest)) = previous else { return Ok(()) };
        if let Some(live) = live {
            digest.compare(live, base, "the live state")?;
        }
        passed(report(base, &digest, live.is_some()))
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
