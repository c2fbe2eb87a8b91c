//! Detects that the leader's process has exited, so that nobody waits for an election timeout.
//!
//! A dead process shows signs that a slow, paused or partitioned one does not: all its streams
//! close, its peer port refuses connections, and a ping on the existing connection fails. A member
//! that sees all three tells the election machine. If connections are not refused, as behind a
//! firewall that drops packets, the election timeout applies.

use crate::consensus::Consensus;
use rusd_network::Liveness;
use rusd_network::election::{Action, Event};
use rusd_transport::port_is_closed;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Delay before each probe of the leader. An exiting process closes its sockets one by one, so its
/// port may briefly outlive a stream.
const PROBE_DELAYS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(3),
    Duration::from_millis(10),
    Duration::from_millis(30),
];
/// The interval between further probes, while the leader does not respond.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Monitors the peers' append streams and pings until the member stops.
pub async fn watch(consensus: Arc<Consensus>, liveness: Arc<Liveness>) {
    let mut ended = consensus.links().appends_ended.subscribe();
    let mut seen = liveness.watch();
    let stop = consensus.stopping().clone();
    let work = async {
        let mut unclear_until: Option<Instant> = None;
        loop {
            let woken = tokio::select! {
                woken = ended.changed() => woken,
                woken = seen.changed() => woken,
                // On a busy machine the signs may appear after both of these events.
                () = tokio::time::sleep(RECHECK_INTERVAL), if unclear_until.is_some() => Ok(()),
            };
            if woken.is_err() {
                return;
            }
            report_exit(&consensus, &liveness).await;
            let is_unclear = liveness.gone(consensus.believed_leader()).is_some();
            let until =
                unclear_until.unwrap_or_else(|| Instant::now() + consensus.timeouts().election);
            // After that the election timer applies, as when connections are not refused.
            unclear_until = (is_unclear && (Instant::now() < until)).then_some(until);
        }
    };
    stop.run_until_cancelled(work).await;
}

async fn report_exit(consensus: &Consensus, liveness: &Liveness) {
    let mut changed = consensus.watch_leader();
    let leader = *changed.borrow_and_update();
    if leader == 0 || leader == consensus.member_id() {
        return;
    }
    let has_exited = tokio::select! {
        has_exited = has_exited(consensus, liveness, leader) => has_exited,
        _ = changed.changed() => false,
    };
    if has_exited
        && consensus.links().elections.step(Event::LeaderExited(leader)) == Some(Action::Hurry)
    {
        tracing::warn!(
            leader = format!("{leader:x}"),
            "leader is down (peer port closed); starting an election immediately"
        );
    }
}

/// Pings the member on the existing connection, which settles almost every case. A timeout is
/// inconclusive: the kernel of a dead process refuses at once. So does a firewall, but then the
/// connections that the member has dialed stay open.
async fn has_exited(consensus: &Consensus, liveness: &Liveness, id: u64) -> bool {
    let (links, timeout) = (consensus.links(), consensus.timeouts().election);
    for delay in PROBE_DELAYS {
        tokio::time::sleep(delay).await;
        let urls = links.table.to_dial(id);
        let is_closed =
            async { !links.has_stream_from(id) && port_is_closed(&urls, timeout).await };
        match tokio::join!(tokio::time::timeout(timeout, liveness.responds(id)), is_closed) {
            (Ok(true), _) => return false,
            (Ok(false), true) => return true,
            _ => {}
        }
    }
    false
}
