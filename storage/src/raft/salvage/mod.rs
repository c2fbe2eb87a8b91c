//! Salvage: builds one state from what is intact in the damaged directories of a cluster.
//!
//! The stored states are merged first (`image.rs`, `keys.rs`). If nothing is missing there, the
//! rest of the log is applied (`tail.rs`). Otherwise its entries could have other outcomes now,
//! so they only make the keys that they name uncertain.

mod coverage;
mod image;
mod keys;
mod tail;

use super::inspect::NoWaiters;
use super::{Import, ImportEnd, OpenedStore, Options, open};
use crate::engine::remains::Remains;
use crate::error::StorageError;
use crate::transfer::PinnedState;
use bytes::Bytes;
use coverage::Coverage;
use image::MergedImage;
use keys::{Judgement, Verdict};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tail::Tail;

/// The temporary store's budget for values.
const MEMORY_BYTES: u64 = 64 << 20;

/// The files of a stopped member.
pub struct SalvageSource {
    /// The member directory.
    pub member: PathBuf,
    /// Its `--wal-dir`.
    pub journal_dir: Option<PathBuf>,
}

/// What a salvage could not recover. The default is nothing.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Revisions whose changes are unknown. A range past the salvaged revision may be longer.
    pub revisions: Vec<Range<u64>>,
    /// Keys whose newest value is not among the remains.
    pub keys: Vec<Bytes>,
    /// Keys that may have changed after their last known value, with its revision.
    pub uncertain_keys: Vec<(Bytes, i64)>,
    /// Whether leases, users, roles or members may lack changes.
    pub other_state: bool,
    /// Whether writes after the salvaged revision may be lost, to any key.
    pub newest_writes: bool,
}

/// The result of a salvage.
pub struct Salvaged {
    /// The state, which lives in the scratch directory.
    pub state: PinnedState,
    /// The damage that was found, whether or not it has cost anything.
    pub damage: Vec<String>,
    /// What the state lacks.
    pub losses: Losses,
}

/// Reads 1 to 64 directories of one cluster, and builds a store below `scratch`. It omits uncertain
/// keys unless it `keeps_uncertain`.
///
/// # Errors
/// A directory is in use or not accessible, they hold different histories, or `scratch` fails.
pub fn salvage(
    sources: &[SalvageSource],
    scratch: &Path,
    keeps_uncertain: bool,
) -> Result<Salvaged, StorageError> {
    assert!((1..=u64::BITS as usize).contains(&sources.len()), "{} directories", sources.len());
    let read =
        |source: &SalvageSource| Remains::read(&source.member, source.journal_dir.as_deref());
    let all: Vec<Remains> = sources.iter().map(read).collect::<Result<_, _>>()?;
    let mut damage: Vec<String> = all.iter().flat_map(|remains| remains.notes.clone()).collect();
    let spans = all.iter().flat_map(|remains| &remains.frames).map(|frame| frame.span());
    let applied = spans.map(|span| span.last).max_by_key(|last| last.index);
    let coverage = |remains| Coverage::of(remains, applied.unwrap_or_default().index);
    let coverages: Vec<Coverage> = all.iter().map(coverage).collect();
    let mut merged = image::merge(&all, &coverages, applied)?;
    let mut judged = keys::judge(&all, &coverages, &merged)?;
    let tail = Tail::read(&all, merged.applied.map_or(0, |last| last.index.saturating_add(1)))?;

    let is_whole = losses(&judged, &merged) == Losses::default();
    let mut replayed = None;
    if is_whole {
        let store = import(&all, &merged, &judged, &scratch.join("merged"), true)?;
        replayed = Some(replay(&store, &tail));
    } else if all.iter().any(Remains::has_first_entry) {
        let log = Tail::read(&all, 0)?;
        if log.is_complete {
            let store = open(&scratch.join("replayed"), options(), Arc::new(NoWaiters))?;
            replayed = Some(replay(&store, &log));
        }
    }
    let newest_writes = !tail.is_complete;
    match replayed {
        Some(Ok(mut state)) => {
            if is_whole && judged.is_history_uncertain {
                state.image.compact_revision = state.revision();
            }
            return Ok(Salvaged {
                state,
                damage,
                losses: Losses { newest_writes, ..Losses::default() },
            });
        }
        Some(Err(error @ StorageError::Io { .. })) => return Err(error),
        Some(Err(_)) => damage.push("the log cannot be applied to the stored state".into()),
        None => {}
    }
    tail.cast_doubt(&mut judged);
    merged.is_complete &= tail.entries.iter().all(|(_, payload)| payload.command.is_none());
    // History with gaps must not be served.
    merged.image.compact_revision = merged.image.compact_revision.max(judged.revision);
    let store = import(&all, &merged, &judged, &scratch.join("partial"), keeps_uncertain)?;
    let losses = Losses { newest_writes, ..losses(&judged, &merged) };
    Ok(Salvaged { state: store.state_machine.pinned_state(), damage, losses })
}

fn losses(judged: &Judgement, merged: &MergedImage) -> Losses {
    let with = |verdict| judged.keys.iter().filter(move |(_, status)| status.verdict == verdict);
    Losses {
        revisions: judged.lost.clone(),
        keys: with(Verdict::Outdated).map(|(key, _)| key.clone()).collect(),
        uncertain_keys: with(Verdict::Uncertain)
            .map(|(key, it)| (key.clone(), it.revision))
            .collect(),
        other_state: !merged.is_complete,
        newest_writes: false,
    }
}

fn options() -> Options {
    let mut options = Options { memory_bytes: MEMORY_BYTES, ..Options::default() };
    options.engine.without_sync = true;
    options
}

fn import(
    all: &[Remains],
    merged: &MergedImage,
    judged: &Judgement,
    directory: &Path,
    keeps_uncertain: bool,
) -> Result<OpenedStore, StorageError> {
    let Some(mut applied) = merged.applied else {
        return open(directory, options(), Arc::new(NoWaiters));
    };
    // Without its image, a snapshot's last record has the last index.
    applied.index += u64::from(!merged.is_complete);
    let mut import = Import::begin(directory, options())?;
    keys::merge(all, &mut |keys::MergedRecord { record, .. }| {
        let is_kept = judged.keys.get(&record.kv.key).is_some_and(|status| {
            Some(record.revision) > status.dead_through
                && (keeps_uncertain || status.verdict != Verdict::Uncertain)
        });
        if is_kept { import.record(&record) } else { Ok(()) }
    })?;
    let image = merged.image.clone();
    let end =
        ImportEnd { image, applied, floor: applied, vote: (applied.term, 0), committed: applied };
    import.finish(end, std::iter::empty(), Arc::new(NoWaiters))
}

fn replay(store: &OpenedStore, tail: &Tail) -> Result<PinnedState, StorageError> {
    for (position, payload) in &tail.entries {
        store.engine.wait_for_queue();
        store.state_machine.evaluate(*position, payload.clone())?;
    }
    Ok(store.state_machine.pinned_state())
}
