//! Finds the timeline that a new leader continues.
//!
//! It continues one only if the newest segments there are part of its own history, which their
//! fingerprints prove. So a restored, copied or refounded cluster starts a timeline of its own,
//! without any id in the replicated state.

use super::history::judge;
use super::status::{Session, StepError};
use super::uploader::{Backoff, Chain, Uploader, confirm_leadership};
use crate::Server;
use crate::requests::principal::Principal;
use rusd_backup::continuous::names::{Object, Timeline};
use rusd_backup::continuous::{Archive, ArchiveError};
use rusd_config::ContinuousConfig;
use rusd_network::pb::BackupProgress;
use rusd_storage::command::LeaseCheckpoint;
use rusd_storage::command::proposal::Command;
use std::sync::Arc;

/// How many entries the first listing goes back, and the factor for each further one.
const FIRST_LOOKBACK: u64 = 10_000;
const LOOKBACK_FACTOR: u64 = 100;

/// Retries until the store responds.
pub async fn run<'a>(
    server: &'a Arc<Server>,
    config: &'a ContinuousConfig,
    term: u64,
) -> Uploader<'a> {
    *server.continuous.is_base_verified.lock() = None;
    server.continuous.progress.lock().needs_history = false;
    let mut backoff = Backoff::default();
    loop {
        match find(server, config, term).await {
            Ok(chain) => return Uploader::new(server, config, term, chain),
            Err(error) => {
                server.continuous.progress.lock().is_failing = true;
                backoff.after(&error).await;
            }
        }
    }
}

async fn find(
    server: &Arc<Server>,
    config: &ContinuousConfig,
    term: u64,
) -> Result<Chain, StepError> {
    // An empty command gives this term its fingerprint.
    let empty = Command::LeaseCheckpoint(LeaseCheckpoint::default());
    if server.config.local_backup_bytes.is_some() {
        server.propose.submit(empty, &Principal::member()).await?;
    } else {
        server.propose.submit_in_term(empty, term).await?;
    }
    let identity = [server.identity.cluster_id, server.state.origin().number()];
    let lineage = crc32c::crc32c(identity.map(u64::to_be_bytes).as_flattened());
    server.continuous.forget_former_incarnation(server);
    let heard = server.continuous.progress();
    let applied = server.state.with_feed(|feed| feed.head().position.index);
    let session = Session::open(config, server).await?;
    let found = session.run(move |archive, _| candidates(archive, lineage, heard, applied)).await?;
    // Afterwards this member has applied whatever its own cluster may have uploaded.
    confirm_leadership(server, term).await?;
    let own = found.iter().filter_map(|segments| {
        let tip = segments.last()?;
        let verdicts: Vec<Option<bool>> = segments.iter().map(|at| judge(server, at)).collect();
        let was_heard = tip.timeline.0 == heard.timeline;
        // This member has missed the start of that term, but its leader has reported the number.
        let is_own = verdicts.last() == Some(&Some(true))
            || was_heard && tip.cut.position.fingerprint == heard.fingerprint;
        (!verdicts.contains(&Some(false)) && (is_own || was_heard)).then_some((tip, is_own))
    });
    let Some((tip, is_own)) = own.max_by_key(|(tip, _)| tip.cut) else {
        let timeline = Timeline::random(lineage);
        if heard.timeline != 0 {
            server.continuous.report_gap(heard.revision);
            server.continuous.end_window();
        }
        if found.is_empty() {
            tracing::info!(%timeline, "continuous backup starts a timeline");
        } else {
            tracing::warn!(%timeline, "continuous backup starts a new timeline: the earlier ones are not known to be this cluster's, and never expire");
        }
        return Ok(Chain::new(timeline, None, session));
    };
    if !is_own {
        server.continuous.report_gap(tip.cut.revision);
        server.continuous.end_window();
    }
    Ok(Chain::new(tip.timeline, is_own.then_some(tip.cut), session))
}

/// The newest segments of each timeline that may be this cluster's.
fn candidates(
    archive: &Archive,
    lineage: u32,
    heard: BackupProgress,
    applied: u64,
) -> Result<Vec<Vec<Object>>, ArchiveError> {
    let newest = |timeline: Timeline, index: u64, mut lookback: u64| loop {
        let from = index.saturating_sub(lookback);
        let segments = archive.segments_from(timeline, from)?;
        if !segments.is_empty() || from == 0 {
            return Ok(segments);
        }
        lookback = lookback.saturating_mul(LOOKBACK_FACTOR).max(FIRST_LOOKBACK);
    };
    let mut found: Vec<Vec<Object>> = if heard.timeline != 0 {
        vec![newest(Timeline(heard.timeline), heard.index, 0)?]
    } else {
        let related = archive.timelines()?.into_iter().filter(|at| at.lineage() == lineage);
        let related = related.map(|timeline| newest(timeline, applied, FIRST_LOOKBACK));
        related.collect::<Result<_, ArchiveError>>()?
    };
    found.retain(|segments| !segments.is_empty());
    Ok(found)
}
