//! Live migration (`--rusd-take-over`): a member starts beside the etcd that runs on its data dir,
//! and replaces it when it exits.
//!
//! ```text
//! etcd runs    its snapshots are imported, the first in full, later ones incrementally;
//!              all that could fail later is checked (`preflight`); no port is bound yet
//! etcd exits   its database lock is free: the remaining keys, the metadata and the log are
//!              read, which takes moments
//! afterwards   bind the ports, open the store (it is already in memory), serve
//! ```
//!
//! Each member continues with the log, term and vote of its etcd. To the others it is a restarted
//! member, so Raft's safety argument applies: every acknowledged write is in the log of a quorum,
//! and only a member that has it can be elected.

use super::BootError;
use super::assemble::store_options;
use super::preflight::source::SnapshotSource;
use super::preflight::{CheckError, peers, try_lock};
use rusd_config::Config;
use rusd_etcdfiles::bolt::read::Database;
use rusd_migration::takeover::{PreparedTakeover, StagedKeys, Survey, TakeOver, TakeOverError};
use rusd_server::access::Tokens;
use rusd_storage::layout;
use rusd_transport::Dialer;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Interval between attempts to take the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often a new snapshot is taken while etcd runs. Kubernetes compacts revisions that are five
/// minutes old, and once a compaction passes the imported revision, everything has to be read
/// again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(4 * 60);
/// How often etcd is asked whether that has happened.
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after a failed attempt. It doubles up to `MAX_RETRY_DELAY`.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Removes the snapshot file that an earlier release left if it was killed beside etcd.
pub fn clean_up(config: &Config) {
    // Usually there is none.
    let _ = std::fs::remove_file(config.data_dir.join(layout::ETCD_SNAPSHOT));
}

/// Waits for etcd to exit, if there is one, and returns all that is needed to replace it.
pub fn wait(config: &Config, dialer: &Dialer) -> Result<Option<PreparedTakeover>, BootError> {
    let place = &TakeOver::new(config);
    place.begin()?;
    if !place.holds_etcd() {
        return Ok(None);
    }
    Tokens::new(&config.auth_token, config.auth_token_ttl)?;
    place.check_directories()?;
    clean_up(config);
    let (source, mut base) = (SnapshotSource::new(config), place.base(store_options(config)));
    base.clear()?;
    let mut standby = Standby { config, dialer, place, source, base, was_ready: false };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(BootError::Threads)?;
    let exited = runtime.block_on(async {
        tokio::select! {
            biased;
            locked = wait_for_lock(place) => Ok(locked?),
            // etcd's exit may be what made a check fail.
            error = standby.run() => try_lock(place)?.ok_or(BootError::Preflight(error)),
        }
    });
    // A pending name lookup must not add to the downtime.
    runtime.shutdown_background();
    // The next start removes any leftover.
    let database = exited.inspect_err(|_| _ = standby.base.clear())?;
    if !standby.was_ready {
        tracing::warn!("etcd has exited before the checks were complete");
    }
    tracing::info!("etcd has exited; taking over");
    Ok(Some(place.ready(standby.base, database)?))
}

async fn wait_for_lock(place: &TakeOver) -> Result<Database, TakeOverError> {
    loop {
        if let Some(database) = try_lock(place)? {
            return Ok(database);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The work beside the running etcd.
struct Standby<'a> {
    config: &'a Config,
    dialer: &'a Dialer,
    place: &'a TakeOver,
    source: SnapshotSource,
    base: StagedKeys,
    /// From then on any etcd may stop at any moment. So this process must stay, and the other
    /// members can no longer be compared.
    was_ready: bool,
}

impl Standby<'_> {
    /// Keeps the copy current. Returns only to refuse the takeover.
    async fn run(&mut self) -> CheckError {
        let mut delay = MIN_RETRY_DELAY;
        loop {
            match self.round().await {
                Ok(()) => delay = MIN_RETRY_DELAY,
                Err(error) if error.is_final() && !self.was_ready => return error,
                Err(error) => back_off(&error, &mut delay).await,
            }
        }
    }

    /// Checks and copies, and returns when the next copy is due.
    async fn round(&mut self) -> Result<(), CheckError> {
        let began = Instant::now();
        let snapshot = self.source.fetch(self.place).await?;
        let transfer = began.elapsed();
        let survey = self.place.survey_running(&snapshot, self.base.resume_from(&snapshot)?)?;
        self.place.check_room(&survey)?;
        let revision = self.base.catch_up(&snapshot)?.max(survey.compact_revision);
        drop(snapshot);
        if !self.was_ready {
            self.check_peers(&survey).await?;
        }
        self.was_ready = true;
        tracing::info!(
            revision,
            "takeover ready: prepared to go on in the place of the etcd on this data dir: stop it \
             now, and don't start it again"
        );
        let outdated = async {
            // However often etcd compacts, it sends snapshots for less than half of the time.
            sleep(transfer).await;
            while !self.source.has_compacted(revision).await {
                sleep(COMPACTION_POLL_INTERVAL).await;
            }
        };
        if timeout(REFRESH_INTERVAL, outdated).await.is_ok() {
            tracing::info!(
                revision,
                "takeover not ready: etcd has compacted beyond the copy; copying again"
            );
            self.base.clear()?;
        }
        Ok(())
    }

    /// Waits for members that are down, without further snapshots.
    async fn check_peers(&self, survey: &Survey) -> Result<(), CheckError> {
        let mut delay = MIN_RETRY_DELAY;
        loop {
            match peers::check(self.config, self.dialer, survey).await {
                Err(error @ (CheckError::Unseen { .. } | CheckError::Incomparable)) => {
                    back_off(&error, &mut delay).await
                }
                checked => {
                    return checked
                        .map(|passed| tracing::info!(passed, "checked the other members"));
                }
            }
        }
    }
}

async fn back_off(error: &CheckError, delay: &mut Duration) {
    tracing::warn!(%error, "takeover not ready: keep etcd running while it has a quorum; retrying");
    sleep(*delay).await;
    *delay = (*delay * 2).min(MAX_RETRY_DELAY);
}
