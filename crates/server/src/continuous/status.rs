//! What a member knows about continuous backup. The leader is the source: followers poll it, and
//! report their verifications in the same call.

use super::times::Times;
use crate::Error;
use parking_lot::Mutex;
use rusd_backup::continuous::time::now_ms;
use rusd_backup::continuous::{Archive, ArchiveError, LocalLimit, Traffic};
use rusd_config::ContinuousConfig;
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
/// Fewer than in a restore: nothing waits for a verification, and it uses the member's memory.
const READS_IN_FLIGHT: usize = 2;
/// Delay after a failed verification, capped at the verification interval.
pub(super) const VERIFY_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);
/// Verification is reported as blocked when every member has failed this often in a row.
const BLOCKED_FAILURES: u32 = 4;

/// The status of continuous backup.
#[derive(Debug, Default)]
pub struct ContinuousBackup {
    pub(super) progress: Mutex<BackupProgress>,
    /// The incarnation to which the progress belongs.
    incarnation: Mutex<Option<u64>>,
    pub(super) times: Mutex<Times>,
    /// On the leader: whether the newest base is verified; `None` until the tip has a base.
    pub(super) is_base_verified: Mutex<Option<bool>>,
    /// On the leader: each member's latest report, and when it came.
    reports: Mutex<BTreeMap<u64, (Instant, BackupReport)>>,
    /// Whether a compaction waits, and the disk is close to the threshold of NOSPACE.
    pub(super) is_disk_tight: AtomicBool,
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

    /// Forgets what the leader of a former incarnation has reported. It may have uploaded entries
    /// that never arrived here, and its timeline must not be continued.
    pub(super) fn forget_former_incarnation(&self, server: &crate::Server) {
        let mut known = self.incarnation.lock();
        let now = server.state.incarnation();
        // A new cluster only learns its id with the first member that is published.
        let is_promoted = || now == server.roster.departure().incarnation;
        if known.replace(now).is_some_and(|before| before != now && (before != 0 || is_promoted()))
        {
            *self.progress.lock() = BackupProgress::default();
        }
    }

    /// Whether the newest changes can't be restored until a new base is uploaded.
    pub fn is_broken(&self) -> bool {
        let progress = self.progress();
        progress.is_broken || is_damaged(&progress)
    }

    /// Reports that the changes after a revision are lost to the backup.
    pub(super) fn report_gap(&self, after_revision: i64) {
        self.gaps.inc();
        tracing::error!(
            after_revision,
            "continuous backup has a gap, and continues with a new base"
        );
    }

    /// After a reported gap: the next base begins a window.
    pub(super) fn end_window(&self) {
        let mut progress = self.progress.lock();
        *self.is_base_verified.lock() = None;
        progress.is_broken = true;
        progress.needs_history = false;
        progress.oldest_index = 0;
    }

    /// On the leader `me`: the recent reports of the other members.
    pub(super) fn follower_reports(&self, me: u64) -> Vec<BackupReport> {
        let reports = self.reports.lock();
        let recent = reports.values().filter(|(at, _)| at.elapsed() < REPORT_TIMEOUT);
        recent.map(|(_, report)| *report).filter(|report| report.member_id != me).collect()
    }

    pub(super) fn request_flush(&self) {
        self.is_flushing.store(true, Relaxed);
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.is_flushing.load(Relaxed)
    }

    /// On the leader `me`: takes a member's report, and returns the progress. `may_verify` says
    /// whether followers have had the time to report. The member with the fewest failures verifies
    /// after `interval`, and a follower rather than the leader.
    pub fn exchange(
        &self,
        interval: Duration,
        report: BackupReport,
        (me, may_verify): (u64, bool),
    ) -> BackupProgress {
        let mut reports = self.reports.lock();
        reports.insert(report.member_id, (Instant::now(), report));
        reports.retain(|_, (at, _)| at.elapsed() < REPORT_TIMEOUT);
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
            if progress.verify_failed_ms > progress.verified_ms {
                !is_damaged(&progress)
                    || is_older(progress.verify_failed_ms, interval.min(VERIFY_RETRY_DELAY))
            } else {
                !is_verified || is_older(progress.verified_ms, interval)
            }
        });
        let rank = |(_, report): &(Instant, BackupReport)| {
            // An older release does not count its failures.
            let has_failed = report.timeline != 0 && !report.has_passed;
            (report.failures.max(has_failed.into()), report.member_id == me, report.member_id)
        };
        // The leader must not vouch for a backup whose key would be lost with it.
        let may_verify =
            may_verify && !reports.values().any(|(_, at)| at.lacks_key && at.member_id != me);
        let best = reports.values().map(rank).filter(|(_, is_me, _)| may_verify || !is_me).min();
        let (failures, _, verifier) = best.filter(|_| is_due).unwrap_or_default();
        progress.is_verification_blocked = failures >= BLOCKED_FAILURES;
        BackupProgress { verifier, ..*progress }
    }
}

/// The member that uploads this member's backup, or 0. With a local one, each is its own.
pub(super) fn uploader_id(server: &crate::Server) -> u64 {
    match server.consensus.believed_leader() {
        1.. if server.config.local_backup_bytes.is_some() => server.identity.member_id,
        leader => leader,
    }
}

/// Whether a verification has found damage, and no base has been uploaded since.
pub(super) fn is_damaged(progress: &BackupProgress) -> bool {
    progress.verify_failed_ms > progress.verified_ms
        && progress.verify_failed_ms != progress.repaired_ms
}

/// Why a step of continuous backup failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Server(#[from] Error),
    #[error("this member is corrupt, and neither uploads nor verifies")]
    Corrupt,
    #[error("this member is running out of space, and compaction can't wait for the base")]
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
    /// Reads the credentials again, so a new session picks up rotated ones. Listings and small
    /// uploads fail within a second.
    pub async fn open(
        config: &ContinuousConfig,
        server: &crate::Server,
    ) -> Result<Self, ArchiveError> {
        Self::open_with(config, server, Archive::fail_fast).await
    }

    /// Like [`Self::open`], for work that is costly to repeat: each request is retried for minutes.
    pub async fn open_retrying(
        config: &ContinuousConfig,
        server: &crate::Server,
    ) -> Result<Self, ArchiveError> {
        Self::open_with(config, server, |_| {}).await
    }

    async fn open_with(
        config: &ContinuousConfig,
        server: &crate::Server,
        configure: fn(&mut Archive),
    ) -> Result<Self, ArchiveError> {
        let (access, traffic) = (config.access.clone(), server.continuous.traffic.clone());
        let retention = config.retention;
        let limit = server.config.local_backup_bytes.map(|bytes| LocalLimit { bytes, retention });
        let cancel = CancellationToken::new();
        let (token, guard) = (cancel.clone(), cancel.clone().drop_guard());
        let open = move || {
            let mut archive = Archive::open(&access, traffic, token)?;
            if let Some(limit) = limit {
                archive.make_local(limit);
            }
            Ok(archive)
        };
        let mut archive = blocking(open).await?;
        archive.reads_in_flight = READS_IN_FLIGHT;
        configure(&mut archive);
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

#[test]
fn members_that_cannot_verify_take_turns_and_fail_no_backup() {
    let status = ContinuousBackup::default();
    *status.is_base_verified.lock() = Some(false);
    let ask = |failures: [u32; 3]| {
        let mut progress = BackupProgress::default();
        for (member_id, failures) in (1..).zip(failures) {
            let report = BackupReport { member_id, failures, ..BackupReport::default() };
            progress = status.exchange(Duration::MAX, report, (1, true));
        }
        assert!(progress.verify_failed_ms == 0 && !status.is_broken());
        (progress.verifier, progress.is_verification_blocked)
    };
    assert_eq!(ask([0, 0, 0]), (2, false));
    assert_eq!(ask([0, 9, 0]), (3, false));
    assert_eq!(ask([0, 9, 1]), (1, false));
    assert_eq!(ask([4, 9, 4]), (3, true));
    assert_eq!(ask([0, 9, 4]), (1, false));
    let report = BackupReport { member_id: 3, failures: 4, lacks_key: true, ..Default::default() };
    let progress = status.exchange(Duration::MAX, report, (1, true));
    assert_eq!((progress.verifier, progress.is_verification_blocked), (3, true));
}
