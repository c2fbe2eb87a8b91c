//! Scheduled backups to `--rusd-backup-dir`, written by the leader or, if so configured, by every
//! member.
//!
//! The next backup is scheduled from the newest one in the directory, so restarts and leader
//! changes cause no extra backups.

use crate::{Error, Server};
use chrono::{DateTime, Utc};
use parking_lot::Mutex;
use rusd_backup::backup_dir::{BackupDir, BackupDirError, BackupFile};
use rusd_health::EtcdQuota;
use rusd_storage::engine::Space;
use rusd_storage::measure::Counter;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Delay after a failed backup, capped at the backup interval.
const RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
/// A backup that takes longer counts as failing: its disk may hang without an error.
const STUCK_AFTER: Duration = Duration::from_secs(30 * 60);

/// The snapshots that `--rusd-drop-in` keeps beside the store may take this fraction of its volume.
const IMPLICIT_SHARE_DIVISOR: u64 = 5;
/// They begin once the member has had a leader for this long. All members of a migration start
/// together, and their clients should not wait for their snapshots.
const IMPLICIT_DELAY: Duration = Duration::from_secs(3);

/// Backup metrics of this member.
#[derive(Debug, Default)]
pub struct BackupMetrics {
    /// The newest backup.
    newest: Mutex<Option<BackupFile>>,
    /// From when on the pending backup counts as failing; `None` if none is pending.
    failing_from: Mutex<Option<Instant>>,
    /// Backups written since startup.
    pub made: Counter,
    /// Backups failed since startup.
    pub failed: Counter,
}

impl BackupMetrics {
    /// Whether the latest attempt has failed or is stuck.
    pub fn is_failing(&self) -> bool {
        self.failing_from.lock().is_some_and(|from| from <= Instant::now())
    }

    /// Start time and size of the newest backup.
    pub fn newest(&self) -> Option<(DateTime<Utc>, u64)> {
        self.newest.lock().as_ref().map(|backup| (backup.time, backup.bytes))
    }
}

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Shelf(#[from] BackupDirError),
    #[error(transparent)]
    Server(#[from] Error),
    #[error("the backup thread exited")]
    Gone,
    #[error("this member's state is damaged, or not verified yet")]
    Damaged,
}

/// Runs until cancelled.
pub async fn run(server: &Arc<Server>) {
    let config = &server.config.backups;
    let Some(directory) = config.directory.clone() else { return };
    let backup_dir = Arc::new(BackupDir {
        directory,
        data_dir: server.config.data_dir.clone(),
        cluster_id: server.identity.cluster_id,
        member_id: server.identity.member_id,
        common: config.only_leader,
        keep: config.keep,
    });
    if server.config.has_implicit_backups() {
        while server.consensus.status().leader == 0 {
            tokio::time::sleep(server.config.election_timeout).await;
        }
        tokio::time::sleep(IMPLICIT_DELAY).await;
    }
    loop {
        if config.only_leader {
            server.consensus.wait_until_leader().await;
        }
        server.backups.failing_from.lock().get_or_insert(Instant::now() + STUCK_AFTER);
        let newest = newest(&backup_dir).await;
        let due = newest
            .as_ref()
            .map_or(Duration::ZERO, |backup| time_until_due(backup.time, config.interval));
        *server.backups.newest.lock() = newest;
        if !due.is_zero() {
            *server.backups.failing_from.lock() = None;
            // The leader may have changed by then.
            tokio::time::sleep(due).await;
            continue;
        }
        match back_up(server, &backup_dir).await {
            Ok(backup) => {
                server.backups.made.inc();
                *server.backups.failing_from.lock() = None;
                tracing::info!(
                    path = %backup.path.display(),
                    bytes = backup.bytes,
                    etcd_quota_backend_bytes = EtcdQuota::for_snapshot(backup.bytes).bytes(),
                    "wrote a backup and verified it"
                );
                *server.backups.newest.lock() = Some(backup);
            }
            Err(error) => {
                server.backups.failed.inc();
                *server.backups.failing_from.lock() = Some(Instant::now());
                tracing::error!(%error, "backup failed");
                tokio::time::sleep(RETRY_DELAY.min(config.interval)).await;
            }
        }
    }
}

/// The newest backup, if the directory is readable.
async fn newest(backup_dir: &Arc<BackupDir>) -> Option<BackupFile> {
    let backup_dir = backup_dir.clone();
    tokio::task::spawn_blocking(move || backup_dir.all().ok()?.pop()).await.ok()?
}

/// Time until a backup is older than `interval`. A backup dated in the future counts as overdue.
fn time_until_due(time: DateTime<Utc>, interval: Duration) -> Duration {
    (Utc::now() - time).to_std().map_or(Duration::ZERO, |age| interval.saturating_sub(age))
}

/// How much the snapshots of `--rusd-drop-in` may take. Nobody has asked for them, so they must
/// never bring the volume near `low_bytes`, where the cluster stops taking writes.
fn implicit_bytes(space: Space, low_bytes: u64) -> u64 {
    (space.total / IMPLICIT_SHARE_DIVISOR).min(space.free.saturating_sub(2 * low_bytes))
}

async fn back_up(
    server: &Arc<Server>,
    backup_dir: &Arc<BackupDir>,
) -> Result<BackupFile, BackupError> {
    // It would rotate a good backup out.
    if crate::repair::may_be_wrong(server) || crate::repair::is_damaged(server) {
        return Err(BackupError::Damaged);
    }
    let moment = server.consensus.pinned_state().await?;
    let (backup_dir, runtime) = (backup_dir.clone(), tokio::runtime::Handle::current());
    let volume = server.engine.space().filter(|_| server.config.has_implicit_backups());
    let max_bytes =
        volume.map_or(u64::MAX, |space| implicit_bytes(space, server.engine.low_bytes(space)));
    let add = move || Ok(backup_dir.add_within(max_bytes, moment, Utc::now(), &runtime)?);
    tokio::task::spawn_blocking(add).await.map_err(|_| BackupError::Gone)?
}

#[test]
fn implicit_snapshots_leave_room_for_the_store() {
    let allowed = |free| implicit_bytes(Space { total: 1000, free }, 100);
    assert_eq!([900, 400, 260, 150].map(allowed), [200, 200, 60, 0]);
}
