//! Fencing: takes this member out of service when its peers' rejections require it. The rules are
//! in `rusd_network::membership`; this gathers the facts for them, and measures the time.

use crate::Error;
use crate::consensus::Consensus;
use rusd_identity::fenced;
use rusd_network::liveness::Liveness;
use rusd_network::membership::{LocalView, Verdict};
use rusd_storage::apply::State;
use rusd_storage::engine::Engine;
use std::time::{Duration, Instant};

/// Pause between two checks while a peer rejects this member.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Election timeouts without a quorum, after which a member that has served counts as leaderless.
const LEADERLESS_TIMEOUTS: u32 = 5;

/// Fences this member when it must stop. `read` is a linearizable read. Must be cancelled when
/// consensus stops.
pub async fn watch<F: Future<Output = Result<(), Error>>>(
    consensus: &Consensus,
    liveness: &Liveness,
    state: &State,
    engine: &Engine,
    read: impl Fn() -> F,
) {
    let links = consensus.links();
    let timeouts = consensus.timeouts();
    let mut changed = links.rejections.subscribe();
    let mut forked = fenced::load_forked(&engine.directory());
    let mut last_quorum = Instant::now();
    loop {
        let rejections = changed.borrow_and_update().clone();
        if rejections.peers().next().is_none() {
            // The sender lives as long as `links`.
            let _ = changed.changed().await;
            last_quorum = Instant::now();
            continue;
        }
        let me = links.me();
        let voters = consensus.voters();
        let accepts = |id: &&u64| **id == me.member_id || liveness.seen(**id).is_some();
        if me.is_serving || voters.iter().filter(accepts).count() > voters.len() / 2 {
            last_quorum = Instant::now();
        }
        let fenced = rejections.fence(&LocalView {
            me,
            record: &|id| links.roster.record(id),
            is_lone: state.members_ever() == 1 && voters == [me.member_id],
            is_leaderless: !consensus.had_a_leader()
                || last_quorum.elapsed() >= timeouts.election * LEADERLESS_TIMEOUTS,
            forked: &forked,
        });
        if let Some(why) = fenced {
            return links.fenced.set(why);
        }
        // A quorum that serves beside a forced member must also survive its members' restarts.
        let is_forced = |id: &u64| rejections.verdict_of(*id) == Some(Verdict::Removed);
        if let Some(id) = rejections.peers().filter(is_forced).find(|id| !forked.contains(id))
            && me.is_serving
            && let Ok(Ok(())) = tokio::time::timeout(timeouts.round_trip, read()).await
        {
            forked.push(id);
            let save = (engine.directory(), forked.clone());
            let _ =
                tokio::task::spawn_blocking(move || fenced::save_forked(&save.0, &save.1)).await;
        }
        // A peer that is not pinged cannot withdraw its rejection. Its next RPC repeats it.
        for id in rejections.peers().filter(|id| links.table.urls(*id).is_empty()) {
            links.set_rejection(id, None);
        }
        let _ = tokio::time::timeout(POLL_INTERVAL, changed.changed()).await;
    }
}
