//! What a member knows about continuous backup. The leader is the source: followers poll it, and
//! report their verifications in the same call.

use super::times::Times;
use crate::backup::continuous::time::now_ms;
use crate::backup::continuous::{Archive, ArchiveError, Traffic};
use crate::config::ContinuousConfig;
use crate::server::Error;
use parking_lot::Mutex;
use rusd_network::pb::{BackupProgress, BackupReport};
use rusd_storage::measure::Counter;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Interval of the polling loops, and so the resolution of restores to a time.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// A follower that has not reported for this long is not asked to verify.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same report arrives every second, with a different delay.
const REPORT_JITTER_MS: i64 = 2000;
/// Verification leaves this much free on the member's disk: twice the threshold of NOSPACE.
const SPARE_BYTES: u64 = 256 << 20;
/// Fewer than in a restore: nothing waits for a verification, and it uses the member's memory.
const READS_IN_FLIGHT: usize = 2;
/// Delay after a failed verification, capped at the verification interval.
const VERIFY_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);

/// The status of continuous backup.
#[derive(Debug, Default)]
pub struct ContinuousBackup {
    pub(super) progress: Mutex<BackupProgress>,
    pub(super) times: Mutex<Times>,
    /// On the leader: whether the newest base is verified; `None` until the tip has a base.
    pub(super) is_base_verified: Mutex<Option<bool>>,
    /// On the leader: when each follower last reported.
    reporters: Mutex<BTreeMap<u64, Instant>>,
    is_flushing: AtomicBool,
    /// Roughly the bytes of the writes that are not uploaded.
    pub pending_bytes: AtomicU64,
    /// Whether compaction may remove changes that are not uploaded.
    pub is_over_cap: AtomicBool,
    /// Gaps that this member has recorded since startup.
    pub gaps: Counter,
    /// This member's use of the store.
    pub traffic: Arc<Traffic>,
}

impl ContinuousBackup {
    /// The leader's progress, as far as it is known here.
    pub fn progress(&self) -> BackupProgress {
        *self.progress.lock()
    }

    pub(super) fn request_flush(&self) {
        self.is_flushing.store(true, Relaxed);
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.is_flushing.load(Relaxed)
    }

    /// On the leader `me`: takes a member's report, and returns the progress. `may_verify` says
    /// whether followers have had the time to report, so that the leader has to verify without one.
    pub fn exchange(
        &self,
        config: &ContinuousConfig,
        report: BackupReport,
        (me, may_verify): (u64, bool),
    ) -> BackupProgress {
        let mut reporters = self.reporters.lock();
        reporters.insert(report.member_id, Instant::now());
        reporters.retain(|id, at| *id != me && at.elapsed() < REPORT_TIMEOUT);
        let mut progress = self.progress.lock();
        let (now, mut is_base_verified) = (now_ms(), self.is_base_verified.lock());
        let latest = progress.verified_ms.max(progress.verify_failed_ms);
        let reported = now.saturating_sub_unsigned(report.age_ms);
        // A time in the future is from a wrong clock, and would hide all later results.
        if latest > now + REPORT_JITTER_MS {
            (progress.verified_ms, progress.verify_failed_ms) = (0, 0);
        } else if report.timeline == progress.timeline
            && report.timeline != 0
            && reported > latest + REPORT_JITTER_MS
        {
            if report.has_passed {
                progress.verified_ms = reported;
                // Until the next listing shows which bases that has covered.
                *is_base_verified = is_base_verified.map(|_| true);
            } else {
                progress.verify_failed_ms = reported;
            }
        }
        let is_older =
            |time_ms: i64, age: Duration| u128::from(now.abs_diff(time_ms)) >= age.as_millis();
        let is_due = is_base_verified.is_some_and(|is_verified| {
            let interval = config.verify_interval;
            if progress.verify_failed_ms > progress.verified_ms {
                is_older(progress.verify_failed_ms, interval.min(VERIFY_RETRY_DELAY))
            } else {
                !is_verified || is_older(progress.verified_ms, interval)
            }
        });
        let verifier = reporters.keys().next().copied().or(may_verify.then_some(me));
        BackupProgress { verifier: verifier.filter(|_| is_due).unwrap_or(0), ..*progress }
    }
}

/// Why a step of continuous backup failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Server(#[from] Error),
    #[error("this member is corrupt, and uploads nothing")]
    Corrupt,
    #[error("the store is nearly at its quota, and compaction can't wait for the base")]
    Quota,
    #[error("the backup has not reached the state to compare it with")]
    Behind,
}

/// An open archive for async code. Dropping it interrupts its requests.
pub(super) struct Session {
    archive: Arc<Archive>,
    cancel: CancellationToken,
    _guard: DropGuard,
}

impl Session {
    /// Reads the credentials again, so a new session picks up rotated ones.
    pub async fn open(
        config: &ContinuousConfig,
        status: &ContinuousBackup,
    ) -> Result<Self, ArchiveError> {
        let (access, traffic) = (config.access.clone(), status.traffic.clone());
        let cancel = CancellationToken::new();
        let (token, guard) = (cancel.clone(), cancel.clone().drop_guard());
        let mut archive = blocking(move || Archive::open(&access, traffic, token)).await?;
        (archive.spare_bytes, archive.reads_in_flight) = (SPARE_BYTES, READS_IN_FLIGHT);
        Ok(Self { archive: Arc::new(archive), cancel, _guard: guard })
    }

    /// Runs `work` on a blocking thread. Its second argument says whether it is still wanted.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Archive, &dyn Fn() -> bool) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let (archive, cancel) = (self.archive.clone(), self.cancel.clone());
        blocking(move || work(&archive, &|| !cancel.is_cancelled())).await
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, ArchiveError> {
    tokio::task::spawn_blocking(work).await.unwrap_or(Err(ArchiveError::Cancelled))
}
