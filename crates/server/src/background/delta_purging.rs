//! Removes value deltas from this member's Raft log once any member does not accept them.
//!
//! The state never holds a delta. So after the purge an older release can run a converted data
//! directory, and one that has joined, and rejects those entries, gets a snapshot.

use crate::Server;
use crate::requests::version_gate::{VersionGate, published_protocol};
use rusd_storage::command::DELTAS_SINCE;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between the steps of a purge, which openraft runs asynchronously.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the leader keeps the deltas for a member that is catching up from them.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs until consensus stops.
pub async fn run(server: &Server) {
    let liveness = server.members.presence();
    let gate = VersionGate { state: server.state.clone(), presence: liveness.clone() };
    let entries = server.state.delta_entries();
    let mut members = server.state.members_changed();
    let mut reachable = liveness.watch();
    let mut has_logged = false;
    loop {
        if entries.last().is_some() && !std::mem::replace(&mut has_logged, true) {
            tracing::info!("the Raft log holds compare-and-swap deltas");
        }
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while let Some(last) = entries.last()
            && (published_protocol(&server.engine) < DELTAS_SINCE || gate.forbids_deltas())
        {
            let may_purge = Instant::now() >= deadline || !is_any_reader_behind(server, last);
            if may_purge && server.consensus.purge_through(last).await.is_err() {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            if entries.last().is_none() {
                tracing::info!("purged all deltas from the Raft log");
                has_logged = false;
            }
        }
        // `server` keeps both senders alive.
        tokio::select! {
            _ = members.changed() => {}
            _ = reachable.changed() => {}
            () = entries.first_appended() => {}
        }
    }
}

/// Whether this is the leader, and a reachable member that can read deltas lacks the entry `index`.
fn is_any_reader_behind(server: &Server, index: u64) -> bool {
    let Some(progress) = server.consensus.progress() else { return false };
    !server.state.all_members(|member| {
        server.members.presence().seen(member.id).is_none_or(|seen| seen.protocol < DELTAS_SINCE)
            || progress.matched.get(&member.id).is_some_and(|matched| *matched > index)
    })
}
