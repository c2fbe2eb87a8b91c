//! Polls the leader for its progress, and verifies the backup when it asks this member to.
//!
//! The leader asks a follower if it has one. A verification covers every base since the last
//! verified one, with all segments, and ends with a comparison with this member's own state.

use super::status::{Session, StepError, TICK};
use crate::backup::continuous::TargetError;
use crate::backup::continuous::names::Timeline;
use crate::backup::continuous::verify::{Depth, StateDigest, Verification};
use crate::backup::continuous::{Archive, ArchiveError};
use crate::config::ContinuousConfig;
use crate::server::Server;
use parking_lot::Mutex;
use rusd_network::pb::{BackupProgress, BackupReport};
use rusd_network::{Client, TrafficClass};
use std::path::Path;
use std::time::{Duration, Instant};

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

impl super::status::ContinuousBackup {
    /// Answers a member's poll; with nothing unless `server` is a leader that uploads.
    pub fn serve(&self, server: &Server, report: BackupReport) -> BackupProgress {
        let me = server.identity.member_id;
        let config = server.config.backups.continuous.as_ref();
        let Some(config) = config.filter(|_| server.consensus.believed_leader() == me) else {
            return BackupProgress::default();
        };
        let may_verify = server.consensus.leader_since().elapsed() > FOLLOWER_WAIT
            || server.consensus.single_member_term().is_some();
        let applied_index = server.state.with_feed(|feed| feed.head().position.index);
        BackupProgress { applied_index, ..self.exchange(config, report, (me, may_verify)) }
    }
}

/// Runs until cancelled.
pub async fn run(server: &Server, config: &ContinuousConfig) {
    let me = server.identity.member_id;
    // The latest verification: its timeline, whether it passed, and when.
    let latest = Mutex::new((0, false, Instant::now()));
    let (ask, mut asked) = tokio::sync::watch::channel(BackupProgress::default());
    let verifying = async {
        while let Ok(progress) = asked.wait_for(|at| at.verifier == me).await.map(|at| *at) {
            match verify(server, config, progress).await {
                Ok(()) => *latest.lock() = (progress.timeline, true, Instant::now()),
                // That is the uploader's failure, which is reported as such.
                Err(StepError::Behind | StepError::Server(_)) => {}
                Err(error) => {
                    tracing::error!(%error, "continuous backup has failed its verification");
                    *latest.lock() = (progress.timeline, false, Instant::now());
                }
            }
            tokio::time::sleep(VERIFY_PAUSE).await;
        }
    };
    let polling = async {
        let mut heard = Instant::now();
        loop {
            let (timeline, has_passed, at) = *latest.lock();
            let age_ms = at.elapsed().as_millis() as u64;
            let progress =
                poll(server, BackupReport { member_id: me, timeline, has_passed, age_ms }).await;
            ask.send_replace(progress);
            if progress != BackupProgress::default() {
                let own = server.state.with_feed(|feed| feed.head().position.index);
                server.continuous.times.lock().polled(own, progress.applied_index);
                heard = Instant::now();
            }
            if server.consensus.believed_leader() != me {
                let mut known = server.continuous.progress.lock();
                *known = if progress.timeline == 0 { *known } else { progress };
                known.is_failing |= progress.is_failing || heard.elapsed() > SILENCE_TIMEOUT;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::join!(verifying, polling);
}

/// Returns the default if there is no leader, or it does not respond.
async fn poll(server: &Server, report: BackupReport) -> BackupProgress {
    let leader = server.consensus.believed_leader();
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
    let session = Session::open(config, &server.continuous).await?;
    // A follower that is catching up might be before the first base.
    server.read.linearizable().await?;
    let state = server.consensus.pinned_state().await?;
    let (scratch, also) = (server.config.data_dir.clone(), server.config.data_dir.clone());
    let live = session.run(move |_, _| StateDigest::of_pinned(&state, &also)).await?;
    let uploaded = async {
        while server.continuous.progress().index < live.point.index {
            tokio::time::sleep(TICK).await;
        }
    };
    tokio::time::timeout(UPLOAD_TIMEOUT, uploaded).await.map_err(|_| StepError::Behind)?;
    let is_retry = asked.verify_failed_ms > asked.verified_ms;
    let timeline = Timeline(asked.timeline);
    let check = move |archive: &Archive, _: &dyn Fn() -> bool| {
        let attempt =
            |only_newest| verify_timeline(archive, timeline, &live, only_newest, &scratch);
        match attempt(false) {
            // Damage before the newest base would fail every later verification.
            Err(damage) if is_retry && damage.is_permanent() => Ok((attempt(true)?, Some(damage))),
            result => Ok((result?, None)),
        }
    };
    let (true, skipped) = session.run(check).await? else { return Err(StepError::Behind) };
    if let Some(error) = skipped {
        server.continuous.gaps.inc();
        tracing::error!(%error, "continuous backup has a gap before its newest base");
    }
    Ok(())
}

/// Returns false if the live state is in a gap.
fn verify_timeline(
    archive: &Archive,
    timeline: Timeline,
    live: &StateDigest,
    only_newest: bool,
    scratch: &Path,
) -> Result<bool, ArchiveError> {
    let (all, index) = (archive.bases(timeline)?, live.point.index);
    let older = &all.bases[..all.bases.partition_point(|base| base.cut.position.index <= index)];
    let verified = older.iter().rfind(|base| only_newest || all.verified_ms(base).is_some());
    let catalog = archive.catalog_from(&all, verified.map_or(0, |base| base.cut.position.index))?;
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
    let verified =
        bases.iter().rposition(|base| only_newest || catalog.verified_ms(base).is_some());
    let bases = &bases[verified.unwrap_or(0)..];
    // A newer base must not hide a segment that is missing before it.
    if let Some((name, _)) =
        catalog.missing().into_iter().find(|(_, next)| next.position.index <= index)
    {
        return Err(ArchiveError::Missing(name));
    }
    let verification =
        Verification { window, bases, live: Some(live), depth: Depth::Records, scratch };
    archive.verify(verification, &mut |passed| archive.mark_verified(passed.base))?;
    let (revision, bases) = (live.point.revision, bases.len());
    tracing::info!(%timeline, revision, bases, "verified the continuous backup");
    Ok(true)
}
