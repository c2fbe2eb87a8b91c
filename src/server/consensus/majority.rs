//! Quorum loss detection: logs when quorum is lost, periodically while it stays lost, and when it
//! is restored.
//!
//! Pings detect exited processes first, since their ports refuse immediately. If members hang or
//! packets are dropped, the leader's CheckQuorum notices slightly earlier. A follower that cannot
//! reach the others may be the only one partitioned from them, so while it still hears from its
//! leader it asks whether the leader has a quorum.
//!
//! Until the member has seen its first leader, `boot::patience` logs which members it waits for.

use super::reach;
use crate::server::Server;
use rusd_storage::headway::{Reminder, rounded};
use std::time::{Duration, Instant};

/// Interval between checks. A change in a member's liveness triggers one earlier.
const LOOK: Duration = Duration::from_millis(250);
/// Minimum duration of a loss. A briefly paused process sees all peers as lost when it resumes.
const DOUBT: Duration = Duration::from_millis(200);

/// Which voters are reachable. Learners are not counted.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Reach {
    voters: usize,
    missing: Vec<u64>,
}

impl Reach {
    fn of(voters: &[u64], me: u64, answers: impl Fn(u64) -> bool) -> Self {
        let missing = voters.iter().copied().filter(|id| *id != me && !answers(*id)).collect();
        Self { voters: voters.len(), missing }
    }

    fn there(&self) -> usize {
        self.voters - self.missing.len()
    }

    fn needed(&self) -> usize {
        self.voters / 2 + 1
    }

    fn is_majority(&self) -> bool {
        self.there() >= self.needed()
    }
}

/// This member's current view of which voters are reachable.
fn reach_of(server: &Server) -> Reach {
    let (consensus, presence) = (&server.consensus, server.members.presence());
    let silent = consensus.silent();
    Reach::of(&consensus.voters(), consensus.member_id(), |id| presence.seen(id).is_some() && !silent.contains(&id))
}

/// Whether the reachable voters cannot commit anything.
async fn is_lost(server: &Server, reach: &Reach) -> bool {
    // A new member may hear from its leader before it knows any voter.
    if reach.is_majority() || reach.voters == 0 {
        return false;
    }
    let leader = server.consensus.status().leader;
    leader == 0 || leader == server.consensus.member_id() || !server.read.has_quorum().await
}

/// Monitors the quorum until this member stops.
pub async fn watch(server: &Server) {
    let mut seen = server.members.presence().watch();
    loop {
        if server.consensus.had_a_leader() && is_lost(server, &reach_of(server)).await {
            tokio::time::sleep(DOUBT).await;
            let reach = reach_of(server);
            if is_lost(server, &reach).await {
                outlast(server, reach).await;
            }
        }
        let _ = tokio::time::timeout(LOOK, seen.changed()).await;
    }
}

/// Logs the loss periodically until there is a quorum and a leader again.
async fn outlast(server: &Server, first: Reach) {
    let (began, me) = (Instant::now(), server.consensus.member_id());
    if server.consensus.believed_leader() == me {
        // The message is that of etcd's Raft library.
        tracing::warn!("{me:x} stepped down to follower since quorum is not active");
    }
    tell(server, &first);
    let mut reminder = Reminder::default();
    loop {
        tokio::time::sleep(LOOK).await;
        let reach = reach_of(server);
        if reach.is_majority() && server.consensus.status().leader != 0 {
            let (there, voters) = (reach.there(), reach.voters);
            let lasted = began.elapsed();
            tracing::info!(?lasted, "quorum restored after {}: {there} of {voters} voters reachable", rounded(lasted));
            return;
        }
        if reminder.is_due() {
            tell(server, &reach);
        }
    }
}

fn tell(server: &Server, reach: &Reach) {
    let (there, voters, needed) = (reach.there(), reach.voters, reach.needed());
    if reach.is_majority() {
        return tracing::warn!("{there} of {voters} voters reachable again; waiting for a leader election");
    }
    let (presence, table) = (server.members.presence(), &server.consensus.links().table);
    let missing = reach.missing.iter().map(|id| {
        let (name, urls) = (reach::name(server, *id), table.to_dial(*id).join(" and "));
        match presence.gone(*id) {
            Some(gone) => format!("{name} at {urls} for {}: {}", rounded(gone.since.elapsed()), gone.why),
            None => format!("{name} at {urls}: timed out"),
        }
    });
    let missing = missing.collect::<Vec<_>>().join("; ");
    tracing::warn!(missing, "quorum lost, no majority: {there} of {voters} voters reachable, {needed} needed to write or elect a leader");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_member_counts_if_it_votes() {
        let reach = |voters: &[u64], me, up: &[u64]| {
            let reach = Reach::of(voters, me, |id| up.contains(&id));
            (reach.there(), reach.needed(), reach.is_majority())
        };
        assert_eq!(reach(&[1], 1, &[]), (1, 1, true));
        assert_eq!(reach(&[1, 2, 3], 1, &[]), (1, 2, false));
        assert_eq!(reach(&[1, 2, 3], 1, &[3]), (2, 2, true));
        assert_eq!(reach(&[1, 2, 3, 4], 1, &[3]), (2, 3, false));
        assert_eq!(reach(&[1, 2, 3], 9, &[3]), (1, 2, false), "a learner");
    }
}
