//! Offline defragmentation, at startup and for `rusd utl defrag`.
//!
//! It is the online one (`Engine::defragment`), after a purge of the log entries that the state
//! covers. A follower that still needs them gets a snapshot.

use crate::engine::{COPY_BATCH_BYTES, Engine, MARGIN_BYTES, Options, RecoveryEvent};
use crate::error::StorageError;
use std::cell::Cell;
use std::path::Path;
use std::sync::mpsc;

/// Rewrites a store that has been verified.
///
/// # Errors
/// The store can't be opened, or the disk fails.
pub fn defragment(directory: &Path, options: Options) -> Result<(), StorageError> {
    let progress = options.progress.clone();
    let mut applied = None;
    let options = Options { cuts: crate::statelog::find_cuts, ..options };
    let (engine, _) = Engine::open(directory, options, &mut |event| {
        match event {
            RecoveryEvent::Frame(_, frame) => applied = applied.max(Some(frame.span.last)),
            RecoveryEvent::Reset => applied = None,
        }
        Ok(())
    })?;
    let before = engine.usage();
    if let Some(last) = applied {
        tracing::info!(
            current_db_size_bytes = before.file_bytes,
            current_db_size_in_use_bytes = before.frame_bytes,
            "defragmenting"
        );
        let (done, purged) = mpsc::sync_channel(1);
        engine.purge(last, Box::new(move |result| drop(done.send(result))));
        purged.recv().unwrap_or(Err(StorageError::Ended("the writer thread has stopped")))?;
        progress.begin("copying the data into a smaller file", 0, engine.copy_bytes());
        let copied = Cell::new(0);
        engine.defragment(&|_| {
            copied.update(|bytes| bytes + COPY_BATCH_BYTES);
            progress.reached(copied.get(), COPY_BATCH_BYTES);
        })?;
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
