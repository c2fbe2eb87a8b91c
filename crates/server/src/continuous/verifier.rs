//! Polls the leader for its progress, and verifies the backup when it asks this member to.
//!
//! The leader asks a follower if it has one. A verification covers every base since the last
//! verified one, with all segments, and ends with a comparison with this member's own state.
//!
//! Only damage fails a verification. If a member can't finish one, because of its credentials, its
//! disk or a throttled store, the leader asks another.

use super::status::{Session, StepError, TICK, VERIFY_RETRY_DELAY, uploader_id};
use crate::Server;
use parking_lot::Mutex;
use rusd_backup::continuous::TargetError;
use rusd_backup::continuous::catalog::Catalog;
use rusd_backup::continuous::names::{Cut, Timeline};
use rusd_backup::continuous::verify::{Depth, StateDigest, Verification};
use rusd_backup::continuous::{Archive, ArchiveError};
use rusd_config::ContinuousConfig;
use rusd_network::pb::{BackupProgress, BackupReport};
use rusd_network::{Client, TrafficClass};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Interval between polls of the leader.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new leader waits for a follower to offer itself.
const FOLLOWER_WAIT: Duration = Duration::from_secs(5);
/// A follower reports a failing backup if no leader has reported uploads for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the state to compare with may take to be uploaded.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum time between two verifications, in which the leader learns the result.
const VERIFY_PAUSE: Duration = Duration::from_secs(3);
/// A member that has not been asked for this long forgets its failures, and so gets its turn again.
const FAILURE_MEMORY: Duration = Duration::from_secs(60 * 60);
/// After damage, a verification starts again from at most this many of the newest bases.
const RESTARTS_MAX: usize = 3;

impl super::status::ContinuousBackup {
    /// Answers a member's poll; with nothing unless `server` is a leader that uploads.
    pub fn serve(&self, server: &Server, report: BackupReport) -> BackupProgress {
        let me = server.identity.member_id;
        let config = server.config.backups.continuous.as_ref();
        let is_its_backup = server.config.local_backup_bytes.is_none() || report.member_id == me;
        let Some(config) = config.filter(|_| is_its_backup && uploader_id(server) == me) else {
            return BackupProgress::default();
        };
        let may_verify = server.consensus.leader_since().elapsed() > FOLLOWER_WAIT
            || server.consensus.single_member_term().is_some();
        let applied_index = server.state.with_feed(|feed| feed.head().position.index);
        BackupProgress {
            applied_index,
            ..self.exchange(config.verify_interval, report, (me, may_verify))
        }
    }
}

/// Runs until cancelled, and sends each response of the leader to `polled`.
pub async fn run(
    server: &Server,
    config: &ContinuousConfig,
    polled: watch::Sender<BackupProgress>,
) {
    let me = server.identity.member_id;
    // The latest result, and its time.
    let latest = Mutex::new((BackupReport::default(), Instant::now()));
    let mut polls = polled.subscribe();
    let verifying = async {
        loop {
            let turn = async { polls.wait_for(|at| at.verifier == me).await.map(|at| *at) };
            let Ok(Ok(asked)) = tokio::time::timeout(FAILURE_MEMORY, turn).await else {
                latest.lock().0 = BackupReport::default();
                continue;
            };
            let result = verify(server, config, asked).await;
            record(&mut latest.lock(), asked, result);
            let factor = 2_u32.saturating_pow(latest.lock().0.failures.saturating_sub(1));
            let longest = config.verify_interval.clamp(VERIFY_PAUSE, VERIFY_RETRY_DELAY);
            tokio::time::sleep(longest.min(VERIFY_PAUSE * factor)).await;
        }
    };
    let polling = async {
        let mut heard = Instant::now();
        let mut compare_at = Instant::now();
        loop {
            let (result, at) = *latest.lock();
            let report = BackupReport {
                member_id: me,
                age_ms: at.elapsed().as_millis() as u64,
                can_supply: !crate::repair::may_be_wrong(server),
                held_index: server.state.with_feed(|feed| feed.complete_after()),
                held_revision: server.state.store().oldest(),
                ..result
            };
            server.continuous.forget_former_incarnation(server);
            let incarnation = server.state.incarnation();
            let progress = poll(server, report).await;
            if incarnation != server.state.incarnation() {
                continue;
            }
            polled.send_replace(progress);
            // A lag of less than the usual interval does not make entries late.
            if progress != BackupProgress::default() && Instant::now() >= compare_at {
                let own = server.state.with_feed(|feed| feed.head().position.index);
                server.continuous.times.lock().polled(own, progress.applied_index);
                heard = Instant::now();
                compare_at = heard + POLL_INTERVAL;
            }
            if uploader_id(server) != me {
                let mut known = server.continuous.progress.lock();
                *known = if progress.timeline == 0 { *known } else { progress };
                known.is_failing |= progress.is_failing || heard.elapsed() > SILENCE_TIMEOUT;
            }
            // Held history fills the store until this member learns of its upload.
            let is_uploading = progress.timeline != 0 && !progress.is_failing;
            let due = Instant::now() + POLL_INTERVAL;
            while Instant::now() < due {
                tokio::time::sleep(2 * TICK).await;
                if is_uploading && server.state.store().compact_revision() > progress.revision {
                    break;
                }
            }
        }
    };
    tokio::join!(verifying, polling);
}

/// Records the result of [`verify`].
fn record(
    latest: &mut (BackupReport, Instant),
    asked: BackupProgress,
    result: Result<(), StepError>,
) {
    let failures = latest.0.failures.saturating_add(1);
    let lacks_key = matches!(result, Err(StepError::Archive(ArchiveError::WrongKey { .. })));
    let report = BackupReport { timeline: asked.timeline, lacks_key, ..BackupReport::default() };
    match result {
        Ok(()) => {
            *latest = (BackupReport { has_passed: true, ..report }, Instant::now());
        }
        Err(StepError::Archive(error)) if is_damage(&error, &asked) => {
            tracing::error!(%error, "continuous backup has failed its verification");
            *latest = (BackupReport { failures, ..report }, Instant::now());
        }
        // That is the uploader's failure, which is reported as such.
        Err(StepError::Behind) => {}
        Err(error) => {
            tracing::warn!(%error, "this member could not verify the continuous backup");
            latest.0 = BackupReport { failures, lacks_key, ..latest.0 };
        }
    }
}

/// Whether the stored objects are at fault. For a key that is so only if no follower has it.
fn is_damage(error: &ArchiveError, asked: &BackupProgress) -> bool {
    match error {
        ArchiveError::WrongKey { .. } | ArchiveError::Unencrypted(_) => {
            asked.is_verification_blocked || asked.verify_failed_ms > asked.verified_ms
        }
        _ => error.is_permanent(),
    }
}

/// Returns the default if there is no leader, or it does not respond.
async fn poll(server: &Server, report: BackupReport) -> BackupProgress {
    let leader = uploader_id(server);
    if leader == 0 || leader == report.member_id {
        return server.continuous.serve(server, report);
    }
    let send = |mut client: Client, request| async move { client.backup(request).await };
    let timeout = Some(server.config.request_timeout());
    let links = server.consensus.links();
    links.call(leader, TrafficClass::Read, timeout, report, send).await.unwrap_or_default()
}

async fn verify(
    server: &Server,
    config: &ContinuousConfig,
    asked: BackupProgress,
) -> Result<(), StepError> {
    let session = Session::open(config, server).await?;
    // A follower that is catching up might be before the first base.
    server.read.linearizable_within(None).await?;
    // A wrong state would make a good backup look damaged.
    if crate::repair::may_be_wrong(server) {
        return Err(StepError::Corrupt);
    }
    let state = server.consensus.pinned_state().await?;
    let (scratch, also) = (server.config.data_dir.clone(), server.config.data_dir.clone());
    let live = session.run(move |_, _| StateDigest::of_pinned(&state, &also)).await?;
    let uploaded = async {
        while server.continuous.progress().index < live.point.index {
            tokio::time::sleep(TICK).await;
        }
    };
    tokio::time::timeout(UPLOAD_TIMEOUT, uploaded).await.map_err(|_| StepError::Behind)?;
    // A member that can't reach the store fails here at once, and another is asked.
    let all = session.run(move |archive, _| archive.bases(Timeline(asked.timeline))).await?;
    let session = Session::open_retrying(config, server).await?;
    let check = move |archive: &Archive, _: &dyn Fn() -> bool| {
        let older = all.bases.iter().filter(|base| base.cut.position.index <= live.point.index);
        let verified = older.clone().rfind(|base| all.verified_ms(base).is_some());
        let first = verified.or(all.bases.first()).map(|base| base.cut).unwrap_or_default();
        let later = older.map(|base| base.cut).filter(|base| *base > first);
        let mut later: Vec<Cut> = later.rev().take(RESTARTS_MAX).collect();
        let mut from = first;
        loop {
            match (verify_from(archive, &all, from, from != first, &live, &scratch), later.pop()) {
                // Damage before the newest base would fail every later verification.
                (Err(error), Some(next)) if is_damage(&error, &asked) => {
                    tracing::error!(%error, "continuous backup is damaged; trying a newer base");
                    from = next;
                }
                (result, _) => return result,
            }
        }
    };
    session.run(check).await?.then_some(()).ok_or(StepError::Behind)
}

/// Verifies those of `all` bases that are not before `from`. Returns false if the live state is in
/// a gap.
fn verify_from(
    archive: &Archive,
    all: &Catalog,
    from: Cut,
    mut follows_damage: bool,
    live: &StateDigest,
    scratch: &Path,
) -> Result<bool, ArchiveError> {
    let timeline = all.timeline;
    let index = live.point.index;
    let mut catalog = archive.catalog_from(all, from.position.index)?;
    catalog.bases.retain(|base| base.cut >= from);
    let windows = catalog.windows();
    let Some(window) = windows.iter().rfind(|window| {
        (window.start().position.index..=window.end().position.index).contains(&index)
    }) else {
        return match catalog.missing().pop() {
            Some((name, _)) => Err(ArchiveError::Missing(name)),
            None if windows.is_empty() => Err(TargetError::NoTimeline(timeline.to_string()).into()),
            None => Ok(false),
        };
    };
    let bases = &window.bases[..window.bases.partition_point(|at| at.cut.position.index <= index)];
    // A newer base must not hide a segment that is missing before it.
    if let Some((name, _)) =
        catalog.missing().into_iter().find(|(_, next)| next.position.index <= index)
    {
        return Err(ArchiveError::Missing(name));
    }
    let verification =
        Verification { window, bases, live: Some(live), depth: Depth::Records, scratch };
    archive.verify(verification, &mut |passed| match all.verified_ms(passed.base) {
        Some(_) => Ok(()),
        None => {
            if std::mem::take(&mut follows_damage) {
                archive.mark_intact_from(passed.base)?;
            }
            archive.mark_verified(passed.base)
        }
    })?;
    let (revision, bases) = (live.point.revision, bases.len());
    tracing::info!(%timeline, revision, bases, "verified the continuous backup");
    Ok(true)
}
