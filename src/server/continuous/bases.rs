//! Uploads bases and applies retention, beside the segments, which never wait for either.
//!
//! A base is due if the newest segment can't be restored, after `--rusd-backup-base-interval`, when
//! the segments since the last one have outgrown it, when the key has changed, and after a failed
//! verification. The timeline is listed only when one of these may have changed.

use super::hold::{QUOTA_GRACE, is_near_quota};
use super::status::{Session, StepError};
use super::uploader::Uploader;
use crate::backup::continuous::catalog::{Catalog, Window};
use crate::backup::continuous::key_id;
use crate::backup::continuous::names::{Cut, Kind, Object};
use crate::backup::continuous::time::now_ms;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Interval between checks whether a base is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Segments may always grow to this size, so that a small store does not upload a base a minute.
const MIN_SEGMENTS_BYTES: u64 = 256 << 20;
/// A failed verification replaces a base only if it is this old. The fault may not be the base's.
const FAILED_BASE_AGE: Duration = Duration::from_secs(60 * 60);
/// First and longest delay after a failure. A base reads the whole state.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// A larger difference between an uploader's clock and the store's is logged.
const CLOCK_MS_MAX: u64 = 5 * 60_000;

/// What the last listing showed.
struct Listing {
    base: Object,
    /// Bytes of the segments after the base, and this member's uploaded bytes then.
    bytes: (u64, u64),
    verified_ms: i64,
}

/// Runs until cancelled.
pub async fn run(uploader: &Uploader<'_>) {
    let (status, mut delay) = (&uploader.server.continuous, Duration::ZERO);
    loop {
        let result = maintain(uploader).await;
        uploader.is_base_failing.store(result.is_err(), Relaxed);
        let wait = async {
            match result {
                Ok(listing) => {
                    delay = Duration::ZERO;
                    let Some(listing) = listing else { return };
                    while status.progress().verified_ms <= listing.verified_ms
                        && !is_due(uploader, &listing).await
                    {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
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

/// Uploads a base if one is due, and returns `None` then. Otherwise applies retention.
async fn maintain(uploader: &Uploader<'_>) -> Result<Option<Listing>, StepError> {
    let session = Session::open(uploader.config, &uploader.server.continuous).await?;
    let (timeline, tip) = uploader.tip().await;
    if let Some(tip) = tip {
        let catalog = session.run(move |archive, _| archive.catalog(timeline)).await?;
        if uploader.owns(&catalog.segments).await?
            && let Some(window) = catalog.windows().into_iter().rfind(|at| reaches(at, tip))
        {
            let listing = publish(uploader, &catalog, &window).await;
            if !is_due(uploader, &listing).await {
                let retention = uploader.config.retention;
                match session.run(move |archive, _| archive.expire(&catalog, retention)).await {
                    Ok(0) => {}
                    Ok(objects) => tracing::info!(objects, "deleted expired backups"),
                    // The bucket may forbid deletes on purpose.
                    Err(error) => tracing::warn!(%error, "failed to delete expired backups"),
                }
                return Ok(Some(listing));
            }
        } else {
            *uploader.server.continuous.window_start_ms.lock() = None;
        }
    }
    upload(uploader, &session).await?;
    // A store whose listing lags must not cause one base after the other.
    tokio::time::sleep(POLL_INTERVAL / 4).await;
    Ok(None)
}

fn reaches(window: &Window, tip: Cut) -> bool {
    window.start().position <= tip.position && tip.position <= window.end().position
}

async fn publish(uploader: &Uploader<'_>, catalog: &Catalog, window: &Window) -> Listing {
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
    let is_current = uploader.tip().await.0 == catalog.timeline;
    *status.window_start_ms.lock() = is_current.then_some(window.start().time_ms);
    let marked_ms = catalog.verified.iter().map(|mark| mark.cut.time_ms).max().unwrap_or(0);
    let mut progress = status.progress.lock();
    progress.verified_ms = progress.verified_ms.max(marked_ms);
    progress.uploaded_ms = progress.uploaded_ms.max(window.end().time_ms);
    let segments = window.changes_after(base.cut.position).map(|segment| segment.bytes).sum();
    let bytes = (segments, status.traffic.uploaded_bytes.get());
    Listing { base, bytes, verified_ms: progress.verified_ms }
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
