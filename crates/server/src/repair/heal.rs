//! Replaces the state of a running member by a peer's.

use super::unblock::{reject_unreadable, unblock};
use super::{
    Attempts, Obstacle, PEER_TIMEOUT, between_entries, blocking, is_blocked, is_damaged, is_lone,
    permit_now, set_trust, survey, trust, update_record, wait_until,
};
use crate::Server;
use rusd_identity::repair_record::{RepairRecord, Trust};
use rusd_network::{fetch_state, tick};
use rusd_storage::engine::correct_flipped_bits;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// Never returns.
pub(super) async fn run(server: &Server) {
    let has_work = || is_damaged(server) || server.state.is_paused();
    loop {
        server.repair.are_all_peers_damaged.store(false, Relaxed);
        wait_until(server, has_work).await;
        let mut attempts = Attempts::new();
        let mut logged = None;
        while has_work() {
            let fault = server.engine.damage().borrow().as_ref().map(|error| error.fault());
            if fault.is_some() && fault != logged {
                tracing::error!(error = fault, "a read of the state has failed");
                logged = fault;
            }
            let Err(obstacle) = attempt(server, attempts.has_waited()).await else { continue };
            attempts.log(&obstacle);
            // Apply goes on between attempts, as far as it can.
            let _ = unblock(server).await;
            let _ = reject_unreadable(server).await;
            let was_blocked = is_blocked(server);
            let has_news = wait_until(server, || !has_work() || is_blocked(server) != was_blocked);
            let _ = tokio::time::timeout(attempts.next_delay(), has_news).await;
        }
    }
}

async fn attempt(server: &Server, has_waited: bool) -> Result<(), Obstacle> {
    let unblocked = unblock(server).await;
    if is_lone(server) && trust(server) == Trust::Diverged {
        // The operator has chosen this copy.
        set_trust(server, Trust::Trusted).await;
    }
    let is_diverged = trust(server) == Trust::Diverged;
    let is_unreadable = server.engine.is_damaged() && !is_diverged;
    if !is_unreadable && !is_diverged && (unblocked.is_ok() || !has_waited) {
        return unblocked;
    }
    let engine = server.engine.clone();
    if is_unreadable && blocking(move || engine.recheck_state()).await.is_ok() {
        tracing::info!("the whole state is readable again");
        return Ok(());
    }
    let survey = survey(server).await;
    let is_only_copy = survey.is_complete() && survey.healthy_count() == 0;
    server.repair.are_all_peers_damaged.store(is_only_copy, Relaxed);
    permit_now(server)?;
    if !is_only_copy && server.repair.record.borrow().is_cooling_down() {
        return Err(Obstacle::Cooldown);
    }
    // Any intact copy is better than an unreadable one. A readable one yields only to a majority.
    let accepts_fewer = is_unreadable && (has_waited || survey.is_complete());
    match survey.donor(accepts_fewer).await {
        Ok(donor) => fetch(server, donor, survey.lacks_witnesses()).await,
        Err(Obstacle::NoDonor) if accepts_fewer => correct(server).await,
        Err(obstacle) => unblocked.and(Err(obstacle)),
    }
}

async fn fetch(server: &Server, donor: u64, is_unconfirmed: bool) -> Result<(), Obstacle> {
    // A leader needs apply for its leases, so it first gets time to hand over.
    let deadline = Instant::now() + PEER_TIMEOUT;
    while server.consensus.is_leader() && Instant::now() < deadline {
        tick::next().await;
    }
    tracing::info!(peer = format!("{donor:x}"), "fetching the state from a peer");
    let min_index = between_entries(server, |state| Box::pin(async { Ok(state.pause()) })).await?;
    let links = server.consensus.links();
    let progress = &server.repair.progress;
    let received = fetch_state(links, donor, min_index, &server.engine, progress).await?;
    let at = received.position();
    let deadline = Instant::now() + PEER_TIMEOUT;
    while !between_entries(server, move |it| Box::pin(async move { Ok(it.has_committed(at)) }))
        .await?
    {
        if Instant::now() >= deadline {
            tokio::task::spawn_blocking(|| drop(received));
            return Err(Obstacle::Behind);
        }
        tick::next().await;
    }
    update_record(server, |record| {
        record.begin_repair();
        record.is_unconfirmed_copy = is_unconfirmed;
    })
    .await;
    if between_entries(server, |state| Box::pin(state.replace_state(received))).await? {
        set_trust(server, Trust::Unverified).await;
    }
    Ok(())
}

/// The last resort: corrects flipped bits.
async fn correct(server: &Server) -> Result<(), Obstacle> {
    let damage = server.engine.damage().borrow().clone();
    if let Some(path) = damage.and_then(|error| Some(error.damaged_segment()?.to_owned()))
        && correct_segment(path).await
    {
        update_record(server, RepairRecord::begin_repair).await;
        return Ok(());
    }
    Err(Obstacle::NoDonor)
}

/// Returns whether a bit was corrected.
pub(super) async fn correct_segment(path: std::path::PathBuf) -> bool {
    let shown = path.display().to_string();
    let bits = blocking(move || correct_flipped_bits(&path)).await.unwrap_or(0);
    if bits > 0 {
        tracing::warn!(
            path = shown,
            bits,
            "no peer has an intact copy; corrected flipped bits from the checksums"
        );
    }
    bits > 0
}
