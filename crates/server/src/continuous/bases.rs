//! Checks that a base leads to the newest segment, and uploads bases. Segments wait for neither.
//!
//! A base is due at once if none leads there, or a verification has found damage. It is also due
//! after `--rusd-backup-base-interval`, when the segments since the last one have outgrown it, and
//! when the key has changed.

use super::hold::{GRACE, is_out_of_room};
use super::status::{Session, StepError, TICK, is_damaged};
use super::uploader::Uploader;
use super::window::{WindowCheck, set_oldest};
use rusd_backup::continuous::catalog::{Catalog, ancestors};
use rusd_backup::continuous::key_id;
use rusd_backup::continuous::names::{Cut, Kind, Object, Timeline};
use rusd_backup::continuous::time::now_ms;
use rusd_backup::continuous::{Archive, ArchiveError};
use rusd_network::pb::BackupProgress;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Interval between checks whether a base is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between listings, unless verifications are more frequent.
const LIST_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Segments may always grow to this size, so that a small store does not upload a base a minute.
const MIN_SEGMENTS_BYTES: u64 = 256 << 20;
/// First and longest delay between repairs while no verification passes: bases don't help then.
const REPAIR_DELAYS: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(60 * 60));
/// First and longest delay after a failure. A base reads the whole state.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The store's clock may be ahead, and an earlier verification must not hide the next one.
const MARK_AGE_MS_MIN: i64 = 5000;
/// A larger difference between an uploader's clock and the store's is logged.
const CLOCK_MS_MAX: u64 = 5 * 60_000;

/// A leader's work on bases.
struct Bases<'a> {
    uploader: &'a Uploader<'a>,
    window: WindowCheck,
    /// The last repair: `verified_ms` then, when it was, and the delay after it.
    repair: Option<(i64, Instant, Duration)>,
}

/// Runs until cancelled.
pub async fn run(uploader: &Uploader<'_>) {
    let status = &uploader.server.continuous;
    let mut bases = Bases { uploader, window: WindowCheck::new(status.progress()), repair: None };
    let mut delay = Duration::ZERO;
    loop {
        let before = status.progress();
        let result = bases.maintain().await;
        if uploader.is_base_failing.swap(result.is_err(), Relaxed) && result.is_ok() {
            // An idle cluster's next segment would clear it only after a minute.
            status.progress.lock().is_failing = false;
        }
        let wait = async {
            match result {
                // A store that does not list new bases must not get one after the other.
                Ok(None) => {
                    tokio::time::sleep(delay).await;
                    delay = (delay * 2).clamp(RETRY_DELAYS.0, RETRY_DELAYS.1);
                }
                Ok(Some(base)) => {
                    delay = Duration::ZERO;
                    bases.wait_for_change(&base, before).await;
                }
                Err(error) => {
                    tracing::error!(%error, "continuous backup has failed to upload a base");
                    status.progress.lock().is_failing = true;
                    // Without a tip nothing is uploaded, and an attempt fails early.
                    let has_tip = uploader.tip().await.1.is_some();
                    let longest = if has_tip { RETRY_DELAYS.1 } else { RETRY_DELAYS.0 * 2 };
                    delay = (delay * 2).clamp(RETRY_DELAYS.0, longest);
                    tokio::time::sleep(delay).await;
                }
            }
        };
        tokio::select! {
            () = wait => {}
            () = uploader.needs_listing.notified() => {}
        }
    }
}

impl Bases<'_> {
    /// Lists the timeline, and uploads a base if one is due. Returns the newest base, or `None` if
    /// the timeline must be listed again.
    async fn maintain(&mut self) -> Result<Option<Object>, StepError> {
        let uploader = self.uploader;
        let status = &uploader.server.continuous;
        let session = Session::open(uploader.config, uploader.server).await?;
        if let (timeline, Some(tip)) = uploader.tip().await {
            let (catalog, base) =
                session.run(move |archive, _| list(archive, timeline, tip)).await?;
            // A leader that was paused has listed its successor's objects.
            if uploader.confirm_leadership().await.is_err() {
                return Ok(None);
            }
            let is_current = uploader.is_current(&catalog.segments).await?;
            match base {
                Some(base) if is_current && !self.is_repair_due() => {
                    publish(uploader, &catalog, &base);
                    let catalog = Catalog { segments: Vec::new(), ..catalog };
                    let checked = tokio::select! {
                        checked = self.window.run(uploader, catalog, base.cut) => checked,
                        // Its requests are retried for minutes, which a repair must not wait for.
                        () = wait_for_fault(uploader) => return Ok(None),
                    };
                    if let Err(error) = &checked {
                        tracing::warn!(%error, "failed to check the older backups");
                    }
                    if !self.is_due(&base).await {
                        return Ok(checked.ok().map(|()| base));
                    }
                }
                None if is_current => publish_break(uploader, &catalog),
                _ => {}
            }
        }
        let before = status.progress();
        upload(uploader, &session).await?;
        if is_damaged(&before) {
            status.progress.lock().repaired_ms = before.verify_failed_ms;
            let last = self.repair.filter(|(verified_ms, ..)| *verified_ms == before.verified_ms);
            let delay = last.map_or(REPAIR_DELAYS.0, |(.., delay)| REPAIR_DELAYS.1.min(delay * 4));
            self.repair = Some((before.verified_ms, Instant::now(), delay));
        }
        Ok(None)
    }

    /// Returns when a base or a listing is due, or a verification has passed since `before`.
    async fn wait_for_change(&self, base: &Object, before: BackupProgress) {
        let began = Instant::now();
        while self.uploader.server.continuous.progress().verified_ms == before.verified_ms
            && began.elapsed() < LIST_INTERVAL.min(self.uploader.config.verify_interval)
            && !self.is_due(base).await
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_repair_due(&self) -> bool {
        let progress = self.uploader.server.continuous.progress();
        is_damaged(&progress)
            && self.repair.is_none_or(|(verified_ms, at, delay)| {
                verified_ms != progress.verified_ms || at.elapsed() >= delay
            })
    }

    async fn is_due(&self, base: &Object) -> bool {
        let config = self.uploader.config;
        let progress = self.uploader.server.continuous.progress();
        // A local backup deletes a base with its segments, which must not be most of it.
        let local_share = self.uploader.server.config.local_backup_bytes.unwrap_or(u64::MAX) / 4;
        let access = config.access.clone();
        let key = tokio::task::spawn_blocking(move || key_id(&access).ok());
        Duration::from_millis(now_ms().abs_diff(base.cut.time_ms)) >= config.base_interval
            || progress.segment_bytes > progress.base_bytes.max(MIN_SEGMENTS_BYTES).min(local_share)
            || self.is_repair_due()
            || key.await.ok().flatten().is_some_and(|key| base.kind != Kind::Base(key))
    }
}

/// Returns when the chain may be broken, or a verification fails.
async fn wait_for_fault(uploader: &Uploader<'_>) {
    let status = &uploader.server.continuous;
    let failed_ms = status.progress().verify_failed_ms;
    let has_base = || status.is_base_verified.lock().is_some();
    while has_base() && status.progress().verify_failed_ms == failed_ms {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// All bases, the newest that leads to the tip, and the segments from there on.
fn list(
    archive: &Archive,
    timeline: Timeline,
    tip: Cut,
) -> Result<(Catalog, Option<Object>), ArchiveError> {
    let mut catalog = archive.bases(timeline)?;
    // The newest may be the late upload of a deposed leader.
    for base in catalog.bases.clone().into_iter().rev().take(2) {
        catalog.segments = archive.segments_from(timeline, base.cut.min(tip).position.index)?;
        if ancestors(&catalog.segments, tip.position).contains(&base.cut.position) {
            return Ok((catalog, Some(base)));
        }
    }
    Ok((catalog, None))
}

/// Publishes that `base` leads to the tip.
fn publish(uploader: &Uploader<'_>, catalog: &Catalog, base: &Object) {
    let status = &uploader.server.continuous;
    if let Some(newest) = catalog.segments.last()
        && newest.modified_ms.abs_diff(newest.cut.time_ms) > CLOCK_MS_MAX
    {
        let seconds = newest.cut.time_ms.saturating_sub(newest.modified_ms) / 1000;
        tracing::warn!(
            seconds,
            "the uploader's clock differs from the object store's; a restore to a time may choose the wrong state"
        );
    }
    let database_bytes = uploader.server.state.held_bytes();
    let mut progress = status.progress.lock();
    *status.is_base_verified.lock() = Some(catalog.verified_ms(base).is_some());
    if progress.verified_ms == 0 {
        let marked_ms = catalog.verified.iter().map(|mark| mark.modified_ms).max();
        progress.verified_ms = marked_ms.unwrap_or(0).min(now_ms() - MARK_AGE_MS_MIN);
    }
    if progress.oldest_index == 0 {
        set_oldest(&mut progress, base.cut);
    }
    if progress.base_bytes == 0 {
        // No member has counted the earlier segments, and a listing has only compressed sizes.
        let later = catalog.segments.iter().filter(|segment| segment.cut > base.cut);
        let listed_bytes = later.fold(0, |sum, segment| segment.bytes.saturating_add(sum));
        progress.segment_bytes = progress.segment_bytes.max(listed_bytes);
        progress.base_bytes = base.bytes.max(database_bytes);
    }
    progress.is_broken = false;
    drop(progress);
    uploader.publish_restorable();
}

/// Publishes that no base leads to the tip, and what can be restored instead.
fn publish_break(uploader: &Uploader<'_>, catalog: &Catalog) {
    let status = &uploader.server.continuous;
    let end = catalog.windows().last().map(|window| window.end()).unwrap_or_default();
    *status.is_base_verified.lock() = None;
    let mut progress = status.progress.lock();
    if progress.oldest_index != 0 && !progress.is_broken {
        tracing::error!(timeline = %catalog.timeline, "objects of the continuous backup are gone");
    }
    // The first base of a timeline may be yet to come.
    progress.is_broken = progress.oldest_ms != 0 || !catalog.bases.is_empty();
    progress.uploaded_ms = end.time_ms;
    progress.newest_revision = end.revision;
}

async fn upload(uploader: &Uploader<'_>, session: &Session) -> Result<(), StepError> {
    let server = uploader.server;
    let access = uploader.config.access.clone();
    let pinned = server.state.store().compact_revision();
    let uploading = async {
        let (timeline, cut, state) = uploader.cut_for_base().await?;
        let covered_bytes = server.continuous.progress().segment_bytes;
        let database_bytes = server.state.held_bytes();
        let written = session.run(move |archive, is_wanted| {
            let key = key_id(&access)?;
            archive.upload_base(&Object::new(timeline, Kind::Base(key), cut), state, is_wanted)
        });
        let bytes = written.await?;
        tracing::info!(%timeline, revision = cut.revision, bytes, "uploaded a base backup");
        let mut progress = server.continuous.progress.lock();
        progress.segment_bytes = progress.segment_bytes.saturating_sub(covered_bytes);
        progress.base_bytes = bytes.max(database_bytes);
        Ok(())
    };
    // The pin holds back compaction.
    let pressure = async {
        while server.state.store().compact_revision() == pinned {
            tokio::time::sleep(TICK).await;
        }
        let since = Instant::now();
        while !is_out_of_room(server, since.elapsed() > GRACE) {
            tokio::time::sleep(TICK).await;
        }
    };
    tokio::select! {
        uploaded = uploading => uploaded,
        () = pressure => Err(StepError::Quota),
    }
}
