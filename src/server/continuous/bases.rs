//! Uploads bases and applies retention, beside the segments, which never wait for either.
//!
//! A base is due if the newest segment can't be restored, after `--rusd-backup-base-interval`, when
//! the segments since the last one have outgrown it, when the key has changed, and after a failed
//! verification. The timeline is listed only when one of these may have changed.

use super::hold::{QUOTA_GRACE, is_near_quota};
use super::status::{Session, StepError};
use super::uploader::{CHECK_INTERVAL, Uploader, report_gap};
use crate::backup::continuous::catalog::{Catalog, Window};
use crate::backup::continuous::key_id;
use crate::backup::continuous::names::{Cut, Kind, Object, Timeline};
use crate::backup::continuous::time::now_ms;
use crate::backup::continuous::{Archive, ArchiveError};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Interval between checks whether a base is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Segments may always grow to this size, so that a small store does not upload a base a minute.
const MIN_SEGMENTS_BYTES: u64 = 256 << 20;
/// A failed verification replaces a base only if it is this old. The fault may not be the base's.
const FAILED_BASE_AGE: Duration = Duration::from_secs(60 * 60);
/// First and longest delay after a failure. A base reads the whole state.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The store's clock may be ahead, and an earlier verification must not hide the next one.
const MARK_AGE_MS_MIN: i64 = 5000;
/// A larger difference between an uploader's clock and the store's is logged.
const CLOCK_MS_MAX: u64 = 5 * 60_000;

/// What the last listing showed.
struct Listing {
    base: Object,
    /// Bytes of the segments after the base, and this member's uploaded bytes then.
    bytes: (u64, u64),
    /// A later verification may let retention delete more.
    verified_ms: i64,
}

/// Runs until cancelled.
pub async fn run(uploader: &Uploader<'_>) {
    let (status, mut delay) = (&uploader.server.continuous, Duration::ZERO);
    loop {
        let result = maintain(uploader).await;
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
                Ok(Some(listing)) => {
                    delay = Duration::ZERO;
                    wait_for_change(uploader, &listing).await;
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
            () = uploader.needs_base.notified() => {}
        }
    }
}

/// Returns when a base is due, a verification has passed, or the newest base is gone.
async fn wait_for_change(uploader: &Uploader<'_>, listing: &Listing) {
    let (status, base, mut checked) = (&uploader.server.continuous, listing.base, Instant::now());
    while status.progress().verified_ms == listing.verified_ms && !is_due(uploader, listing).await {
        tokio::time::sleep(POLL_INTERVAL).await;
        if checked.elapsed() > CHECK_INTERVAL.min(uploader.config.verify_interval) {
            let Ok(session) = Session::open(uploader.config, status).await else { return };
            // If the store is unreachable, the segments report that.
            if session.run(move |archive, _| archive.has(&base)).await.is_ok_and(|has| !has) {
                return;
            }
            checked = Instant::now();
        }
    }
}

/// All bases, the segments from the newest on, and the window there that has the tip.
fn list(
    archive: &Archive,
    timeline: Timeline,
    tip: Cut,
) -> Result<(Catalog, Option<Window>), ArchiveError> {
    let all = archive.bases(timeline)?;
    let from = all.bases.last().map_or(tip, |base| base.cut.min(tip)).position.index;
    let recent = archive.catalog_from(&all, from)?;
    let window = recent.windows().into_iter().rfind(|window| reaches(window, tip));
    Ok((Catalog { segments: recent.segments, ..all }, window))
}

/// Applies retention. Uploads a base if one is due, and returns `None` then.
async fn maintain(uploader: &Uploader<'_>) -> Result<Option<Listing>, StepError> {
    let status = &uploader.server.continuous;
    let session = Session::open(uploader.config, status).await?;
    let ((timeline, tip), verified_ms) = (uploader.tip().await, status.progress().verified_ms);
    if let Some(tip) = tip {
        let (catalog, window) = session.run(move |archive, _| list(archive, timeline, tip)).await?;
        if let (true, Some(window)) = (uploader.owns(&catalog.segments).await?, window) {
            let (base, bytes) = publish(uploader, &catalog, &window).await;
            let (listing, retention) =
                (Listing { base, bytes, verified_ms }, uploader.config.retention);
            match session.run(move |archive, _| archive.expire(&catalog, retention)).await {
                Ok(0) => {}
                Ok(objects) => tracing::info!(objects, "deleted expired backups"),
                // The bucket may forbid deletes on purpose.
                Err(error) => tracing::warn!(%error, "failed to delete expired backups"),
            }
            if !is_due(uploader, &listing).await {
                return Ok(Some(listing));
            }
        } else if status.is_base_verified.lock().take().is_some() {
            tracing::error!(%timeline, "objects of the continuous backup are gone");
            report_gap(uploader.server, tip.revision);
        }
    }
    upload(uploader, &session).await?;
    Ok(None)
}

fn reaches(window: &Window, tip: Cut) -> bool {
    window.start().position <= tip.position && tip.position <= window.end().position
}

/// Returns the newest base, and the value of [`Listing::bytes`].
async fn publish(
    uploader: &Uploader<'_>,
    catalog: &Catalog,
    window: &Window,
) -> (Object, (u64, u64)) {
    let (status, base) = (&uploader.server.continuous, window.bases[window.bases.len() - 1]);
    if let Some(newest) = window.segments.last()
        && newest.modified_ms.abs_diff(newest.cut.time_ms) > CLOCK_MS_MAX
    {
        let seconds = (newest.cut.time_ms - newest.modified_ms) / 1000;
        tracing::warn!(
            seconds,
            "the uploader's clock differs from the object store's; a restore to a time may choose the wrong state"
        );
    }
    let is_current = uploader.tip().await.1.is_some_and(|tip| window.start() <= tip);
    *status.is_base_verified.lock() = is_current.then(|| catalog.verified_ms(&base).is_some());
    let mut progress = status.progress.lock();
    if progress.verified_ms == 0 {
        let marked_ms = catalog.verified.iter().map(|mark| mark.modified_ms).max();
        progress.verified_ms = marked_ms.unwrap_or(0).min(now_ms() - MARK_AGE_MS_MIN);
    }
    progress.uploaded_ms = progress.uploaded_ms.max(window.end().time_ms);
    let segments = window.changes_after(base.cut.position).map(|segment| segment.bytes).sum();
    (base, (segments, status.traffic.uploaded_bytes.get()))
}

async fn is_due(uploader: &Uploader<'_>, Listing { base, bytes, .. }: &Listing) -> bool {
    let (config, status) = (uploader.config, &uploader.server.continuous);
    let age = Duration::from_millis(now_ms().abs_diff(base.cut.time_ms));
    let segments = bytes.0 + status.traffic.uploaded_bytes.get() - bytes.1;
    let progress = status.progress();
    let has_failed = progress.verify_failed_ms > progress.verified_ms.max(base.cut.time_ms);
    let access = config.access.clone();
    let key = tokio::task::spawn_blocking(move || key_id(&access).ok());
    age >= config.base_interval
        || segments > base.bytes.max(MIN_SEGMENTS_BYTES)
        || has_failed && age >= FAILED_BASE_AGE
        || key.await.ok().flatten().is_some_and(|key| base.kind != Kind::Base(key))
}

async fn upload(uploader: &Uploader<'_>, session: &Session) -> Result<(), StepError> {
    let (server, access) = (uploader.server, uploader.config.access.clone());
    let (timeline, cut, state) = uploader.cut_for_base().await?;
    let pinned = state.compact_revision();
    let uploading = session.run(move |archive, is_wanted| {
        let key = key_id(&access)?;
        archive.upload_base(&Object::new(timeline, Kind::Base(key), cut), state, is_wanted)
    });
    // The pin holds back compaction.
    let pressure = async {
        while server.state.store().compact_revision() == pinned || !is_near_quota(server) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        tokio::time::sleep(QUOTA_GRACE).await;
    };
    let bytes = tokio::select! {
        uploaded = uploading => uploaded?,
        () = pressure => return Err(StepError::Quota),
    };
    tracing::info!(%timeline, revision = cut.revision, bytes, "uploaded a base backup");
    Ok(())
}
