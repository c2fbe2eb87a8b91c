//! Tells when the majority is lost, again as long as it is, and when it is back.
//!
//! Pings know it first when processes end, since their ports refuse at once. When members hang or
//! the network drops packets, a leader whose quorum doesn't answer any more knows it a little
//! earlier. A follower that can't reach the others may be the only one that is cut off from them,
//! so as long as it hears its leader it asks whether that one has a quorum.
//!
//! Before a member has found a leader for the first time, `boot::patience` tells whom it waits for.

use super::reach;
use crate::server::Server;
use rusd_storage::headway::{Reminder, rounded};
use std::time::{Duration, Instant};

/// Pause between two looks, unless a member comes or goes.
const LOOK: Duration = Duration::from_millis(250);
/// A loss must last so long to count. A process that was paused for a moment seems to have lost
/// everybody when it goes on.
const DOUBT: Duration = Duration::from_millis(200);

/// Which voters can be reached. Learners don't count.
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

/// The voters that this member can reach, as far as it knows now.
fn reach_of(server: &Server) -> Reach {
    let (consensus, presence) = (&server.consensus, server.members.presence());
    let silent = consensus.silent();
    Reach::of(&consensus.voters(), consensus.member_id(), |id| presence.seen(id).is_some() && !silent.contains(&id))
}

/// Whether nothing can be decided with those who can be reached.
async fn is_lost(server: &Server, reach: &Reach) -> bool {
    // A new member may hear its leader before it knows any voter.
    if reach.is_majority() || reach.voters == 0 {
        return false;
    }
    let leader = server.consensus.status().leader;
    leader == 0 || leader == server.consensus.member_id() || !server.read.has_quorum().await
}

/// Watches the majority until this member stops.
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

/// Tells of the loss now and then, until there is a majority again that has a leader.
async fn outlast(server: &Server, first: Reach) {
    let (began, me) = (Instant::now(), server.consensus.member_id());
    if server.consensus.believed_leader() == me {
        // The words are those of etcd's Raft.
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
            tracing::info!(?lasted, "the majority is back after {}: {there} of {voters} members can be reached", rounded(lasted));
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
        return tracing::warn!("{there} of {voters} members can be reached again, and have yet to elect a leader");
    }
    let (presence, table) = (server.members.presence(), &server.consensus.links().table);
    let missing = reach.missing.iter().map(|id| {
        let (name, urls) = (reach::name(server, *id), table.to_dial(*id).join(" and "));
        match presence.gone(*id) {
            Some(gone) => format!("{name} at {urls} for {}: {}", rounded(gone.since.elapsed()), gone.why),
            None => format!("{name} at {urls}: it doesn't answer in time"),
        }
    });
    let missing = missing.collect::<Vec<_>>().join("; ");
    tracing::warn!(missing, "no majority: {there} of {voters} members can be reached, {needed} are needed to write or to elect a leader");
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
