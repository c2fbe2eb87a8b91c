//! Decides when unused disk space is reclaimed, and when the storage format is converted.

use crate::consensus::log_purging::{is_any_member_absent, retention_bytes};
use crate::requests::version_gate::published_protocol;
use crate::{Error, Server};
use rusd_storage::StorageError;
use rusd_storage::command::DELTAS_SINCE;
use rusd_storage::engine::{Engine, Usage};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between checks of the file size.
const RECLAIM_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After each defragmentation step, sleep this many times as long as it took. With longer sleeps,
/// concurrent writes would make the new file as large as the old one.
const STEP_SLEEP_FACTOR: u32 = 2;
/// After a defragmentation, wait this many times as long as it took; only once as long if writes or
/// a compaction have severely fragmented the file again.
const COOLDOWN_FACTOR: u32 = 9;
/// Above this many bytes written per poll the member is busy and needs its disk and CPU. The file
/// may then grow to three times its live size plus [`BUSY_SPARE_BYTES`].
const BUSY_BYTES: u64 = 2 << 20;
const BUSY_SPARE_BYTES: u64 = 128 << 20;
/// Number of purge attempts, and the delay between them.
const PURGE_ATTEMPTS: usize = 50;
const PURGE_RETRY_DELAY: Duration = Duration::from_millis(50);
const TRIM_ATTEMPTS: usize = 10;
/// Less than the 5 s that `etcdctl defrag` waits.
const QUEUED_FREES_TIMEOUT: Duration = Duration::from_secs(3);
/// Cooldown after concurrent writes kept the file from shrinking much.
const INEFFECTIVE_COOLDOWN: Duration = Duration::from_secs(30);
/// Slack allowed above 1.5 times the file's live size; a quarter of it when disk space is low.
const SPARE_BYTES: u64 = 32 << 20;
/// With this many bytes of spare journals the slack is halved, because they may take the other
/// half. A defragmentation frees them too, so they cause only one.
const SPARE_JOURNAL_BYTES: u64 = 4 << 20;

/// Defragments in the background when much of the file is unused, or to convert the storage format.
/// It is throttled to limit the impact on requests.
pub async fn run(server: &Server) {
    let log_bytes = || server.engine.metrics().log_bytes.get();
    let (mut written, mut last) = (log_bytes(), None::<ReclaimOutcome>);
    let mut peak_bytes = 0;
    loop {
        tokio::time::sleep(RECLAIM_POLL_INTERVAL).await;
        if server.engine.needs_reclaim() {
            let engine = server.engine.clone();
            blocking(move || engine.reclaim()).await;
        }
        let before = server.engine.db_usage();
        let is_tight = server.engine.is_tight();
        peak_bytes = before.frame_bytes.max(peak_bytes);
        let was_written = log_bytes() - std::mem::replace(&mut written, log_bytes());
        let is_busy = was_written > BUSY_BYTES;
        let is_due = if is_busy && !is_tight {
            is_severely_fragmented(expected_usage(before, peak_bytes))
        } else {
            is_fragmented(before, server.engine.spare_journal_bytes(), server.engine.is_low())
        };
        // The copy must be made while it still fits.
        last = last.filter(|last| !is_tight || last.failed || last.ineffective);
        if !(is_due || server.engine.needs_conversion())
            || awaits_delta_purge(server)
            || last.as_ref().is_some_and(|last| last.at.elapsed() < last.delay(is_busy, before))
        {
            continue;
        }
        if !is_busy && !is_any_member_absent(&server.state, server.members.presence()) {
            trim_log(server).await;
        }
        let begun = Instant::now();
        let requests = Arc::clone(&server.requests);
        // Under heavy writes, the longer it takes the less it gains.
        let factor = if is_busy || is_tight { 0 } else { STEP_SLEEP_FACTOR };
        // Do not throttle while a Defragment RPC waits for this run.
        let delay = move |took: Duration| {
            if requests.defragmenting.get() == 0 {
                std::thread::sleep(took * factor);
            }
        };
        let outcome = shrink(&server.engine, move |engine| engine.relocate(&delay)).await;
        let fails = outcome.is_err();
        let after = server.engine.db_usage();
        peak_bytes = after.frame_bytes;
        let gained = before.file_bytes.saturating_sub(after.file_bytes);
        match outcome {
            Ok(()) => {
                let (before, after, used) =
                    (before.file_bytes, after.file_bytes, after.frame_bytes);
                tracing::info!(before, after, used, took = ?begun.elapsed(), "background defragmentation finished");
            }
            // On a full disk this would flood the log.
            Err(error) if last.is_some_and(|last| last.failed) => {
                tracing::debug!(%error, "background defragmentation failed again")
            }
            Err(error) => tracing::warn!(%error, "background defragmentation failed"),
        }
        let ineffective = gained <= before.file_bytes.saturating_sub(before.frame_bytes) / 4;
        // Only concurrent changes can leave a new file severely fragmented.
        let was_busy =
            is_busy || (!fails && is_severely_fragmented(after) && !server.engine.is_low());
        last = Some(ReclaimOutcome {
            at: Instant::now(),
            took: begun.elapsed(),
            failed: fails,
            ineffective,
            was_busy,
        });
    }
}

/// An older release must not find deltas in a converted directory, and every copy converts it.
fn awaits_delta_purge(server: &Server) -> bool {
    server.engine.needs_conversion()
        && published_protocol(&server.engine) < DELTAS_SINCE
        && server.state.delta_entries().last().is_some()
}

/// Outcome of the last background defragmentation.
struct ReclaimOutcome {
    at: Instant,
    took: Duration,
    failed: bool,
    /// The file barely shrank.
    ineffective: bool,
    /// There were heavy writes at some point during the run.
    was_busy: bool,
}

impl ReclaimOutcome {
    /// Delay before the next run may start.
    fn delay(&self, is_busy: bool, usage: Usage) -> Duration {
        // Concurrent writes spoiled the last run, and they have stopped.
        if self.was_busy && !is_busy {
            return Duration::ZERO;
        }
        let delay = if is_severely_fragmented(usage) && !self.failed {
            self.took
        } else {
            self.took * COOLDOWN_FACTOR
        };
        if self.ineffective { delay.max(INEFFECTIVE_COOLDOWN) } else { delay }
    }
}

/// Under writes, what a regular compaction frees is soon filled again, and a copy would only raise
/// the peak disk use. So the peak size counts, unless two thirds of it are gone. A third is added,
/// because reused slots keep old values, which makes the file up to 3.5 times the peak.
fn expected_usage(usage: Usage, peak_bytes: u64) -> Usage {
    if usage.frame_bytes >= peak_bytes / 3 {
        Usage { frame_bytes: peak_bytes / 3 * 4, ..usage }
    } else {
        usage
    }
}

fn is_severely_fragmented(usage: Usage) -> bool {
    usage.file_bytes > 3 * usage.frame_bytes + BUSY_SPARE_BYTES
}

fn is_fragmented(usage: Usage, spare_journal_bytes: u64, disk_is_low: bool) -> bool {
    let slack = if disk_is_low {
        SPARE_BYTES / 4
    } else if spare_journal_bytes >= SPARE_JOURNAL_BYTES {
        SPARE_BYTES / 2
    } else {
        SPARE_BYTES
    };
    usage.file_bytes > usage.frame_bytes / 2 * 3 + slack
}

/// Runs a defragmentation on a thread that may block.
async fn shrink(
    engine: &Engine,
    work: impl FnOnce(&Engine) -> Result<(), StorageError> + Send + 'static,
) -> Result<(), StorageError> {
    let engine = engine.clone();
    let moved = blocking(move || work(&engine)).await;
    moved.unwrap_or(Err(StorageError::Ended("the defragmentation thread exited")))
}

/// Purges applied log until a copy fits on the disk, which takes openraft several attempts. Members
/// that need that log get a snapshot.
async fn purge_log(server: &Server) {
    // If purging the whole log is not enough, it would only force needless snapshots.
    if server.engine.missing_space_for_copy() > server.engine.log_bytes() / 4 * 5 {
        return;
    }
    for _ in 0..PURGE_ATTEMPTS {
        let (engine, consensus) = (&server.engine, &server.consensus);
        if engine.missing_space_for_copy() == 0
            || consensus.make_snapshot().await.is_err()
            || consensus.purge_log().await.is_err()
        {
            return;
        }
        tokio::time::sleep(PURGE_RETRY_DELAY).await;
    }
}

/// Gives the log purger time to drop log beyond the retention size, so that it is not copied.
async fn trim_log(server: &Server) {
    let (consensus, catchup) = (&server.consensus, server.config.snapshot_catchup_entries);
    let is_needed = consensus.is_any_member_behind(
        &server.state,
        server.members.presence(),
        consensus.applied_index().saturating_sub(catchup),
    );
    let covered = consensus.snapshot_index();
    let needs_snapshot = covered < consensus.applied_index();
    if is_needed || consensus.make_snapshot().await.is_err() {
        return;
    }
    let (deadline, mut attempts) = (Instant::now() + server.config.request_timeout(), 0);
    while server.engine.log_bytes() > retention_bytes(&server.state, &server.engine)
        && attempts < TRIM_ATTEMPTS
        && Instant::now() < deadline
    {
        // The purger needs the snapshot first, which takes as long as the disk's syncs.
        attempts += usize::from(!needs_snapshot || consensus.snapshot_index() > covered);
        tokio::time::sleep(PURGE_RETRY_DELAY).await;
    }
}

/// A compaction returns once it has queued its last frame to be freed. Until the writer has done
/// so, those frames would count towards the size of the copy.
async fn wait_for_queued_frees(engine: &Engine) {
    let (done, synced) = tokio::sync::oneshot::channel();
    engine.sync(Box::new(move |_| _ = done.send(())));
    // On a full disk the writer may be waiting for space.
    let _ = tokio::time::timeout(QUEUED_FREES_TIMEOUT, synced).await;
}

/// Defragments immediately, without throttling.
///
/// # Errors
/// The disk has failed or is full, or the store is out of service.
pub async fn defragment(server: &Server) -> Result<(), Error> {
    let began = Instant::now();
    while awaits_delta_purge(server) {
        if began.elapsed() > server.config.request_timeout() {
            return Err(Error::Timeout);
        }
        tokio::time::sleep(PURGE_RETRY_DELAY).await;
    }
    wait_for_queued_frees(&server.engine).await;
    let before = server.engine.usage();
    trim_log(server).await;
    purge_log(server).await;
    // `etcdctl` times out after 5 s, so do not throttle; requests briefly compete for the disk.
    shrink(&server.engine, |engine| engine.defragment(&|_| ())).await?;
    let after = server.engine.usage();
    tracing::info!(
        before = before.file_bytes,
        after = after.file_bytes,
        used = after.frame_bytes,
        "defragmented"
    );
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::task::spawn_blocking(work).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOK: Duration = Duration::from_secs(10);
    const FRAGMENTED: Usage = Usage { frame_bytes: 100 << 20, file_bytes: 200 << 20 };
    const SEVERELY_FRAGMENTED: Usage = Usage { frame_bytes: 100 << 20, file_bytes: 700 << 20 };

    fn calm() -> ReclaimOutcome {
        ReclaimOutcome {
            at: Instant::now(),
            took: TOOK,
            failed: false,
            ineffective: false,
            was_busy: false,
        }
    }

    #[test]
    fn a_severely_fragmented_file_skips_the_long_cooldown() {
        assert_eq!(calm().delay(false, FRAGMENTED), TOOK * COOLDOWN_FACTOR);
        for is_busy in [false, true] {
            assert_eq!(calm().delay(is_busy, SEVERELY_FRAGMENTED), TOOK);
            assert_eq!(
                ReclaimOutcome { ineffective: true, ..calm() }.delay(is_busy, SEVERELY_FRAGMENTED),
                INEFFECTIVE_COOLDOWN
            );
            assert_eq!(
                ReclaimOutcome { failed: true, ..calm() }.delay(is_busy, SEVERELY_FRAGMENTED),
                TOOK * COOLDOWN_FACTOR
            );
        }
    }

    #[test]
    fn a_busy_member_shrinks_its_file_after_a_purge_of_data_but_not_after_each_compaction() {
        let is_due = |peak_mib: u64| {
            is_severely_fragmented(expected_usage(SEVERELY_FRAGMENTED, peak_mib << 20))
        };
        assert_eq!([100, 200, 400].map(is_due), [true, false, true]);
    }

    #[test]
    fn the_file_and_the_spare_journals_share_their_slack() {
        let usage = Usage { frame_bytes: 2 << 20, file_bytes: 24 << 20 };
        let is_due = |spare_mib: u64| is_fragmented(usage, spare_mib << 20, false);
        assert_eq!([0, 1, 8].map(is_due), [false, false, true]);
        let smallest = Usage { frame_bytes: 0, file_bytes: 16 << 20 };
        assert!(!is_fragmented(smallest, 256 << 20, false), "a copy would be no smaller");
    }

    #[test]
    fn a_run_spoiled_by_writes_is_repeated_once_they_stop() {
        let spoiled = ReclaimOutcome { ineffective: true, was_busy: true, ..calm() };
        assert_eq!(
            (spoiled.delay(true, SEVERELY_FRAGMENTED), spoiled.delay(false, FRAGMENTED)),
            (INEFFECTIVE_COOLDOWN, Duration::ZERO)
        );
    }
}
