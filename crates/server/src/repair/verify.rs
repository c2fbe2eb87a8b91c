//! Compares this member's hash with its peers', whenever its state is not trusted.

use super::survey::sharing;
use super::{
    Attempts, Obstacle, is_lone, is_unconfirmed_copy, set_trust, survey, trust, wait_until,
};
use crate::Server;
use crate::kv_hash::local_hash;
use rusd_config::RepairMode;
use rusd_identity::repair_record::Trust;
use rusd_network::{CallError, Client, TrafficClass, pb};
use std::time::Duration;

/// How long a start waits for its first comparison, and the largest store for which that suffices.
const FIRST_COMPARISON_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_COMPARISON_BYTES_MAX: u64 = 16 << 20;

/// After a migration or restore, lets a small store be compared before clients read it.
pub async fn await_first_comparison(server: &Server) {
    let is_first = server.repair.record.borrow().trust.is_none();
    let is_small = server.state.sizes().live <= FIRST_COMPARISON_BYTES_MAX;
    if is_first && is_small && server.config.repair_mode() != RepairMode::Off {
        let compared = wait_until(server, || trust(server) != Trust::Uncompared);
        let _ = tokio::time::timeout(FIRST_COMPARISON_TIMEOUT, compared).await;
    }
}

/// Never returns.
pub(super) async fn run(server: &Server) {
    let due = || {
        let trust = trust(server);
        let can_compare = !server.engine.is_damaged() && !server.state.is_paused();
        (can_compare && matches!(trust, Trust::Uncompared | Trust::Unverified)).then_some(trust)
    };
    loop {
        wait_until(server, || due().is_some()).await;
        let Some(before) = due() else { continue };
        // A pause of apply does not end it: unfit deltas would starve the comparison they ask for.
        let repairs = server.repair.record.borrow().repairs.clone();
        let is_obsolete = || {
            server.engine.is_damaged()
                || trust(server) != before
                || server.repair.record.borrow().repairs != repairs
        };
        let after = tokio::select! {
            biased;
            () = wait_until(server, is_obsolete) => continue,
            after = decide(server, before) => after,
        };
        if after == Trust::Diverged {
            tracing::error!("data corruption: this member's hash differs from the majority's");
        } else if before == Trust::Unverified {
            tracing::info!(confirmed_by_majority = after == Trust::Trusted, "repaired the state");
        }
        set_trust(server, after).await;
    }
}

/// Compares until there is a result. A difference must be seen twice in a row.
async fn decide(server: &Server, before: Trust) -> Trust {
    let mut attempts = Attempts::new();
    let mut previous = None;
    loop {
        let result = compare(server, before, attempts.has_waited()).await;
        match result {
            Some(Trust::Diverged) if previous != result => {}
            // The leader raises the CORRUPT alarm instead, and no deltas are proposed here.
            Some(Trust::Diverged)
                if server.config.repair_mode() == RepairMode::Off
                    && before == Trust::Uncompared =>
            {
                std::future::pending().await
            }
            Some(after) => return after,
            None if before == Trust::Unverified => attempts.log(&Obstacle::NoMajority),
            None => {}
        }
        previous = result;
        let delay = attempts.next_delay();
        let is_urgent = result.is_some() || server.consensus.status().leader == 0;
        tokio::time::sleep(if is_urgent { Attempts::MIN_DELAY } else { delay }).await;
    }
}

async fn compare(server: &Server, before: Trust, has_waited: bool) -> Option<Trust> {
    if is_lone(server) {
        return Some(Trust::Trusted);
    }
    // Without a leader it cannot catch up, and its peers may still be starting.
    if server.consensus.status().leader == 0 {
        return None;
    }
    let survey = survey(server).await;
    let healthy = survey.healthy_count();
    let accepts_fewer = before == Trust::Unverified && has_waited;
    let is_copy = is_unconfirmed_copy(server);
    let witnesses = healthy - survey.unconfirmed().count() + usize::from(!is_copy);
    let may_confirm = survey.is_majority(witnesses) || survey.is_everyone(healthy + 1);
    let may_serve = |count| before == Trust::Unverified && survey.is_majority(count);
    if !may_confirm && !may_serve(healthy + 1) && !accepts_fewer {
        return None;
    }
    // A diverged member may have more revisions than the others.
    let revision = server.state.store().revision().min(survey.revision().unwrap_or(i64::MAX));
    // A paced hash of a large store outlasts the RPC's timeout.
    let paced = before == Trust::Uncompared && !has_waited;
    let question = pb::HashQuestion { revision, paced, ..Default::default() };
    let (own, mut others) =
        tokio::join!(local_hash(&server.state, question), survey.hashes(question));
    let own = own?;
    others.retain(|(_, (_, compact_revision))| *compact_revision == own.1);
    let agreeing = sharing(&others, own);
    others.retain(|(peer, _)| survey.unconfirmed().all(|copy| copy != *peer));
    let is_proven = survey.is_majority(sharing(&others, own) + usize::from(!is_copy));
    if is_proven || survey.is_everyone(agreeing + 1) {
        for (peer, hash) in &others {
            if *hash != own {
                request_comparison(server, *peer).await;
            }
        }
        Some(Trust::Trusted)
    } else if others.iter().any(|(_, hash)| survey.is_majority(sharing(&others, *hash))) {
        Some(Trust::Diverged)
    } else {
        (may_serve(agreeing + 1) || (accepts_fewer && agreeing == healthy))
            .then_some(Trust::Uncompared)
    }
}

/// Has a member compare its hash itself. Returns false if it would not repair a difference. One
/// that does not respond is asked again after the next check.
pub(crate) async fn request_comparison(server: &Server, id: u64) -> bool {
    if id == server.identity.member_id {
        return super::distrust(server).await;
    }
    let links = server.consensus.links();
    let send = |mut client: Client, request| async move { client.compare_state(request).await };
    let request = pb::CompareStateRequest {};
    match links.call(id, TrafficClass::Forward, Some(links.timeouts.stall), request, send).await {
        Ok(response) => response.would_repair,
        Err(CallError::Failed(status)) => status.code() != tonic::Code::Unimplemented,
        Err(_) => true,
    }
}
