//! Fencing: takes this member out of service when its peers' rejections require it. The rules are
//! in `rusd_network::membership`; this gathers the facts for them, and measures the time.

use crate::server::consensus::Consensus;
use rusd_network::membership::{Leaderless, LocalView};
use rusd_storage::apply::State;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause between two checks while a peer rejects this member.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until this member is fenced. Must be cancelled when consensus stops.
pub async fn watch(consensus: Arc<Consensus>, state: Arc<State>) {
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
        leaderless_since =
            (consensus.status().leader == 0).then(|| leaderless_since.unwrap_or_else(Instant::now));
        let leaderless = match leaderless_since.map(|since| since.elapsed()) {
            Some(time) if time >= timeouts.election * 5 => Leaderless::Long,
            Some(time) if time >= timeouts.election * 2 => Leaderless::Briefly,
            _ => Leaderless::No,
        };
        let (members, voters) = (state.members(), consensus.voters());
        let fenced = rejections.fence(&LocalView {
            me: links.me(),
            voters: &voters,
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
