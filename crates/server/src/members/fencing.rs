//! Fencing: takes this member out of service when its peers' rejections require it. The rules are
//! in `rusd_network::membership`; this gathers the facts for them, and measures the time.

use crate::Error;
use crate::consensus::Consensus;
use parking_lot::Mutex;
use rusd_identity::fenced;
use rusd_network::liveness::Liveness;
use rusd_network::membership::{Leaderless, LocalView, Verdict};
use rusd_storage::apply::State;
use rusd_storage::engine::Engine;
use std::time::{Duration, Instant};

/// Pause between two checks while a peer rejects this member.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fences this member when it must stop. `read` is a linearizable read. Must be cancelled when
/// consensus stops.
pub async fn watch<F: Future<Output = Result<(), Error>>>(
    consensus: &Consensus,
    liveness: &Liveness,
    state: &State,
    engine: &Engine,
    read: impl Fn() -> F,
) {
    let forked = Mutex::new(fenced::load_forked(&engine.directory()));
    tokio::join!(
        decide(consensus, liveness, state, &forked),
        refute_removals(consensus, state, engine, &forked, read)
    );
}

/// Finds members that have forced a new cluster while this one has a quorum. They claim that this
/// member was removed, which it would believe at its next restart or election. A linearizable read
/// that begins after the claim would show a real removal.
async fn refute_removals<F: Future<Output = Result<(), Error>>>(
    consensus: &Consensus,
    state: &State,
    engine: &Engine,
    forked: &Mutex<Vec<u64>>,
    read: impl Fn() -> F,
) {
    let links = consensus.links();
    let mut changed = links.rejections.subscribe();
    loop {
        let rejections = changed.borrow_and_update().clone();
        let claimants: Vec<u64> = rejections
            .peers()
            .filter(|id| rejections.verdict_of(*id) == Some(Verdict::Removed))
            .filter(|id| !forked.lock().contains(id))
            .collect();
        if claimants.is_empty() {
            // The sender lives as long as `links`.
            let _ = changed.changed().await;
            continue;
        }
        let has_quorum = consensus.status().leader != 0 && read().await.is_ok();
        if !has_quorum || state.is_removed(links.me().member_id) {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        forked.lock().extend(&claimants);
        let all = forked.lock().clone();
        let directory = engine.directory();
        let _ = tokio::task::spawn_blocking(move || fenced::save_forked(&directory, &all)).await;
        for id in claimants {
            tracing::error!(
                peer = format!("{id:x}"),
                "split brain: a member has forced a cluster of its own; its claims are ignored"
            );
        }
    }
}

/// Runs until this member is fenced.
async fn decide(
    consensus: &Consensus,
    liveness: &Liveness,
    state: &State,
    forked: &Mutex<Vec<u64>>,
) {
    let (links, timeouts) = (consensus.links(), consensus.timeouts());
    let mut changed = links.rejections.subscribe();
    let mut leaderless_since: Option<Instant> = None;
    loop {
        let rejections = changed.borrow_and_update().clone();
        if rejections.peers().next().is_none() {
            leaderless_since = None;
            // The sender lives as long as `links`.
            let _ = changed.changed().await;
            continue;
        }
        let voters = consensus.voters();
        let me = links.me();
        let accepting = voters
            .iter()
            .filter(|id| **id == me.member_id || liveness.seen(**id).is_some())
            .count();
        // A connected majority that has served may take any time to elect its next leader.
        let is_electing = consensus.had_a_leader() && accepting > voters.len() / 2;
        leaderless_since = (consensus.status().leader == 0 && !is_electing)
            .then(|| leaderless_since.unwrap_or_else(Instant::now));
        let leaderless = match leaderless_since.map(|since| since.elapsed()) {
            Some(time) if time >= timeouts.election * 5 => Leaderless::Long,
            Some(time) if time >= timeouts.election * 2 => Leaderless::Briefly,
            _ => Leaderless::No,
        };
        let members = state.members();
        let fenced = rejections.fence(&LocalView {
            me,
            voters: &voters,
            is_member: &|id| !links.table.urls(id).is_empty(),
            forked: &forked.lock(),
            applied: state.applied(),
            last_index: consensus.last_index(),
            data_dir_of: &|id| {
                members.iter().find(|member| member.id == id).map_or(0, |member| member.data_dir_id)
            },
            had_a_leader: consensus.had_a_leader(),
            leaderless,
        });
        if let Some(why) = fenced {
            return links.fenced.set(why);
        }
        // A peer that is not pinged cannot withdraw its rejection, so drop it. The peer's next RPC
        // repeats it.
        rejections
            .peers()
            .filter(|id| links.table.urls(*id).is_empty())
            .for_each(|id| links.set_rejection(id, None));
        let _ = tokio::time::timeout(POLL_INTERVAL, changed.changed()).await;
    }
}
