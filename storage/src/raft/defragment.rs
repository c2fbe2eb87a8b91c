//! Offline defragmentation at startup: reclaims the unused space in sled's file.
//!
//! sled reuses space but never returns it, so its file stays at its peak size. Before the member
//! serves, the state and the log entries after it are moved to a new Db like a received snapshot
//! (`Engine::switch`), which is crash-safe at every point. Log entries that the state covers are
//! dropped; a follower that still needs them gets a snapshot.

use super::damaged;
use crate::engine::{Engine, FrameId, MARGIN_BYTES, Options, RecoveryEvent, Span, StateFrame};
use crate::error::StorageError;
use std::path::Path;
use std::sync::mpsc;

/// Rewrites a store that has been verified.
///
/// # Errors
/// The store can't be opened, or the disk fails.
pub fn defragment(directory: &Path, options: Options) -> Result<(), StorageError> {
    let (mut frames, progress): (Vec<(FrameId, Span)>, _) = (Vec::new(), options.progress.clone());
    let options = Options { cuts: crate::statelog::find_cuts, ..options };
    let (engine, _) = Engine::open(directory, options, &mut |event| {
        match event {
            RecoveryEvent::Frame(id, frame) => frames.push((id, frame.span)),
            RecoveryEvent::Reset => frames.clear(),
        }
        Ok(())
    })?;
    let applied = frames.iter().map(|(_, span)| span.last).max();
    let before = engine.usage();
    if let Some(last) = applied {
        tracing::info!(
            current_db_size_bytes = before.file_bytes,
            current_db_size_in_use_bytes = before.frame_bytes,
            "defragmenting"
        );
        frames.sort_unstable_by_key(|(id, _)| id.0);
        let mut incoming = engine.begin_install()?;
        progress.begin("copying the data into a smaller file", 0, frames.len() as u64);
        for (done, (id, span)) in (1..).zip(frames) {
            let body = engine
                .read_state(id)?
                .ok_or_else(|| damaged(directory, "state frame", "it is missing"))?;
            let bytes = body.len() as u64;
            incoming.put_state(StateFrame { span, body })?;
            progress.reached(done, bytes);
        }
        incoming.finish()?;
        let (done, switched) = mpsc::sync_channel(1);
        engine.switch(incoming, last, Box::new(move |result| drop(done.send(result))));
        switched.recv().unwrap_or(Err(StorageError::Ended("the writer thread has stopped")))?;
        let after = engine.usage().file_bytes;
        tracing::info!(
            db_size_before_bytes = before.file_bytes,
            db_size_after_bytes = after,
            "finished defragmenting directory"
        );
    }
    engine.close()
}

/// Whether a rewrite frees at least `threshold_bytes`, and both files fit on the disk.
pub fn is_worthwhile(engine: &Engine, threshold_bytes: u64) -> bool {
    let usage = engine.usage();
    let freeable = usage.file_bytes.saturating_sub(usage.frame_bytes);
    let needed = engine.copy_bytes() / 4 * 5 + MARGIN_BYTES;
    let fits = engine.free_bytes().is_none_or(|free| free >= needed);
    if freeable < threshold_bytes {
        tracing::info!(
            current_db_size_bytes = usage.file_bytes,
            current_db_size_in_use_bytes = usage.frame_bytes,
            bootstrap_defrag_threshold_bytes = threshold_bytes,
            "Skipping defragmentation"
        );
    } else if !fits {
        tracing::warn!(needed, "Skipping defragmentation: not enough disk space for a second file");
    }
    freeable >= threshold_bytes && fits
}
