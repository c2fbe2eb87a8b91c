//! Finds the oldest point from which everything can be restored, and applies retention.
//!
//! If that point moves forward for any other reason than retention, objects are lost or damaged.
//! That counts as a gap.

use super::status::{Session, StepError};
use super::uploader::Uploader;
use rusd_backup::continuous::catalog::Catalog;
use rusd_backup::continuous::names::Cut;
use rusd_backup::continuous::outline::Outline;
use rusd_backup::continuous::retention::Expiry;
use rusd_network::pb::BackupProgress;
use std::time::{Duration, Instant};

/// The pause after a listing of the whole timeline grows with it: 42 minutes for a busy week.
const PAUSE_PER_SEGMENT: Duration = Duration::from_millis(12);
/// A listing of this many segments is one request, and needs no pause.
const PAGE_SEGMENTS: usize = 1000;

/// A leader's checks of its whole timeline.
pub struct WindowCheck {
    /// Whether no member remembers where the window began, so only leftovers can show a loss.
    is_start_unknown: bool,
    /// The bases and marks at the last check. A change ends the pause.
    seen: Vec<Cut>,
    due: Instant,
}

/// Publishes the start of the window.
pub fn set_oldest(progress: &mut BackupProgress, base: Cut) {
    progress.oldest_index = base.position.index;
    progress.oldest_revision = base.revision;
    progress.oldest_ms = base.time_ms;
}

impl WindowCheck {
    pub fn new(heard: BackupProgress) -> Self {
        Self {
            is_start_unknown: heard.oldest_ms == 0,
            seen: Default::default(),
            due: Instant::now(),
        }
    }

    /// Runs a check if one is due. `catalog` has all bases, and `newest` leads to the tip.
    pub async fn run(
        &mut self,
        uploader: &Uploader<'_>,
        catalog: Catalog,
        newest: Cut,
    ) -> Result<(), StepError> {
        let status = &uploader.server.continuous;
        let cuts = catalog.bases.iter().chain(&catalog.verified).map(|object| object.cut);
        let seen: Vec<Cut> = cuts.collect();
        if seen == self.seen && Instant::now() < self.due {
            return Ok(());
        }
        self.seen.clear();
        let session = Session::open_retrying(uploader.config, uploader.server).await?;
        let retention = uploader.config.retention;
        let listing = session.run(move |archive, _| {
            let outline = archive.outline(&catalog)?;
            let expiry = Expiry::of(&catalog, &outline, newest.position.index, retention);
            Ok((catalog, outline.ancestors(newest.position.index), expiry, outline))
        });
        let (catalog, chain, expiry, Outline { segments, intact_from, .. }) =
            listing.await.inspect_err(|_| status.progress.lock().is_retention_failing = true)?;
        uploader.confirm_leadership().await?;
        self.seen = seen;
        self.due =
            Instant::now() + PAUSE_PER_SEGMENT * segments.saturating_sub(PAGE_SEGMENTS) as u32;

        let bases = || catalog.bases.iter().map(|base| base.cut);
        let intact = intact_from.last().copied();
        let is_usable = |base: &Cut| Some(*base) >= intact && chain.contains(&base.position.index);
        let start = bases().find(is_usable).unwrap_or(newest);
        let has_leftovers = std::mem::take(&mut self.is_start_unknown)
            && (!chain.contains(&0) && bases().any(|base| base < start)
                || catalog.lost_bases().iter().any(|(_, base)| *base < start));
        let has_moved = move_start(&mut status.progress.lock(), start);
        // A local backup also deletes to stay within its size.
        let is_shared = uploader.server.config.local_backup_bytes.is_none();
        if is_shared
            && (has_moved || has_leftovers)
            && expiry.is_none_or(|expiry| expiry.kept < start)
        {
            status.gaps.inc();
            tracing::error!(
                before_revision = start.revision,
                "continuous backup has a gap: objects are missing or damaged, and `rusd backup \
                 verify` names them"
            );
        }

        let Some(expiry) = expiry else {
            status.progress.lock().is_retention_failing = false;
            return Ok(());
        };
        let deleted = session.run(move |archive, _| archive.expire(&catalog, expiry)).await;
        let mut progress = status.progress.lock();
        progress.is_retention_failing = deleted.is_err();
        match deleted {
            Ok(0) => {}
            Ok(objects) => {
                move_start(&mut progress, start.max(expiry.kept));
                tracing::info!(objects, "deleted expired backups");
            }
            Err(error) => tracing::warn!(%error, "failed to delete expired backups"),
        }
        Ok(())
    }
}

/// Returns whether the start has moved forward. It stays if a gap has ended the window meanwhile.
fn move_start(progress: &mut BackupProgress, start: Cut) -> bool {
    if progress.oldest_index == 0 {
        return false;
    }
    let known = (progress.oldest_index, progress.oldest_ms);
    set_oldest(progress, start);
    known < (start.position.index, start.time_ms)
}
