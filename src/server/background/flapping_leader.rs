//! A leader whose quorum flaps transfers leadership.
//!
//! openraft's leader never steps down by itself: it resumes its term whenever a quorum responds
//! again. That saves an election after a short outage. But behind a lossy link enough messages get
//! through to keep the other members from electing a leader, and too few for their writes.

use crate::server::Server;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The quorum flaps if it was lost this often in one term, within [`WINDOW_ROUND_TRIPS`].
const FLAPPING_LOSSES: usize = 3;
/// The window, as a multiple of the timeout of a round trip: 30 s by default.
const WINDOW_ROUND_TRIPS: u32 = 15;
/// In that unit, how long a voter may be silent, and how long the successor's election may take.
const RESPONSE_ROUND_TRIPS: u32 = 3;

/// The term and the time of this leader's latest losses of its quorum, oldest first.
#[derive(Default)]
struct QuorumLosses(VecDeque<(u64, Instant)>);

impl QuorumLosses {
    fn record(&mut self, term: u64, now: Instant) {
        if self.0.len() == FLAPPING_LOSSES {
            self.0.pop_front();
        }
        self.0.push_back((term, now));
    }

    fn is_flapping(&self, term: u64, now: Instant, window: Duration) -> bool {
        let recent = self.0.iter().filter(|(lost_in, at)| *lost_in == term && now - *at < window);
        recent.count() == FLAPPING_LOSSES
    }
}

/// Transfers leadership while the quorum flaps, if the other voters can do without this member.
pub async fn watch(server: &Server) {
    let (consensus, transfer) = (&server.consensus, server.members.leader_transfer());
    let timeouts = consensus.timeouts();
    let window = timeouts.round_trip.saturating_mul(WINDOW_ROUND_TRIPS);
    let response_timeout = timeouts.round_trip.saturating_mul(RESPONSE_ROUND_TRIPS);
    let mut losses = QuorumLosses::default();
    loop {
        consensus.wait_until_leader().await;
        let term = consensus.term();
        if losses.is_flapping(term, Instant::now(), window)
            && have_others_a_quorum(server, response_timeout)
            && let Some(successor) = transfer.healthy_successor()
        {
            tracing::warn!(
                to = format!("{successor:x}"),
                "this leader keeps losing its quorum; transferring leadership. Check this \
                 member's network for packet loss"
            );
            if let Err(error) = transfer.to(successor, timeouts.election, response_timeout).await {
                tracing::warn!(%error, "leader transfer failed");
            }
        }
        tokio::time::sleep(timeouts.round_trip / 4).await;
        if !consensus.is_leader() {
            losses.record(term, Instant::now());
        }
    }
}

/// Whether the other voters that have responded within `period` are a quorum. Otherwise a successor
/// would need the same links.
fn have_others_a_quorum(server: &Server, period: Duration) -> bool {
    let (consensus, voters) = (&server.consensus, server.consensus.voters());
    let others = voters.iter().filter(|id| {
        **id != consensus.member_id() && consensus.links().metrics(**id).followed.is_within(period)
    });
    others.count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_losses_in_one_term_are_flapping() {
        let (start, mut losses) = (Instant::now(), QuorumLosses::default());
        for (term, secs, expected) in [
            (1, 0, false),
            (1, 20, false),
            (1, 40, false),
            (1, 45, true),
            (2, 46, false),
            (2, 47, false),
            (2, 48, true),
        ] {
            let now = start + Duration::from_secs(secs);
            losses.record(term, now);
            assert_eq!(losses.is_flapping(term, now, Duration::from_secs(30)), expected, "{secs}");
        }
    }
}
