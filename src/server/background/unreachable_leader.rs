//! A leader that its followers cannot dial transfers leadership.
//!
//! Raft needs only the leader's outbound connections, so a leader behind a firewall keeps its
//! quorum. But followers forward writes and reads over connections of their own, and their clients
//! would time out for as long as it leads. A follower keeps a forward stream open to its leader, so
//! one that replicates without such a stream cannot dial. Neither can one whose pings have stopped:
//! if a firewall drops packets, the stream stays open here until TCP's keepalive gives up. If these
//! members are a quorum, they can elect one of them and serve without this member. They campaign
//! on their own (`consensus/election.rs`), but while this leader keeps appending, a candidate's log
//! may always be outdated by the time its request arrives.

use crate::server::Server;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay after a leader transfer, successful or not. The successor may be just as unreachable.
const TRANSFER_COOLDOWN: Duration = Duration::from_secs(10);

/// Transfers leadership whenever a quorum has been unable to dial this leader for as long as
/// connecting may take.
pub async fn watch(server: &Server) {
    let (consensus, transfer) = (&server.consensus, server.members.leader_transfer());
    let timeouts = consensus.timeouts();
    let mut blocked: Option<(u64, Instant)> = None;
    loop {
        consensus.wait_until_leader().await;
        let term = consensus.term();
        let mut cut_off = transfer.successors();
        cut_off.retain(|id| {
            let peer = consensus.links().metrics(*id);
            peer.forward_streams.load(Relaxed) == 0 || !peer.pinged.is_within(timeouts.round_trip)
        });
        if cut_off.len() <= consensus.voters().len() / 2 {
            blocked = None;
        } else if let Some((_, since)) = blocked.filter(|(blocked_term, _)| *blocked_term == term) {
            if since.elapsed() >= timeouts.stall + timeouts.round_trip {
                tracing::warn!(
                    to = format!("{:x}", cut_off[0]),
                    "a quorum cannot connect to this leader's peer URLs; transferring leadership. \
                     Check the firewall, and the URLs and certificate of this member"
                );
                if let Err(error) = transfer.to(cut_off[0], timeouts.election, timeouts.stall).await
                {
                    tracing::warn!(%error, "leader transfer failed");
                }
                tokio::time::sleep(TRANSFER_COOLDOWN).await;
                blocked = None;
            }
        } else {
            blocked = Some((term, Instant::now()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
