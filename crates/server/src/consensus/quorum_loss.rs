//! Quorum loss detection: logs when quorum is lost, periodically while it stays lost, and when it
//! is restored.
//!
//! Pings detect exited processes first, since their ports refuse immediately. If members hang or
//! packets are dropped, the leader's CheckQuorum notices slightly earlier. A follower that cannot
//! reach the others may be the only one partitioned from them, so while it still hears from its
//! leader it asks whether the leader has a quorum.
//!
//! Until the member has seen its first leader, `boot::startup_progress` logs which members it waits
//! for.

use super::peer_diagnosis;
use crate::Server;
use rusd_network::{UNJOINED_VOTER, tick};
use rusd_storage::progress::{LogBackoff, format_duration};
use std::time::{Duration, Instant};

/// Minimum duration of a loss. A briefly paused process sees all peers as lost when it resumes.
const DEBOUNCE: Duration = Duration::from_millis(200);

/// Which voters are reachable. Learners are not counted.
#[derive(Clone, Debug, PartialEq, Eq)]
struct VoterReachability {
    voters: usize,
    missing: Vec<u64>,
}

impl VoterReachability {
    fn of(voters: &[u64], me: u64, is_reachable: impl Fn(u64) -> bool) -> Self {
        let missing = voters.iter().copied().filter(|id| *id != me && !is_reachable(*id)).collect();
        Self { voters: voters.len(), missing }
    }

    fn reachable(&self) -> usize {
        self.voters - self.missing.len()
    }

    fn needed(&self) -> usize {
        self.voters / 2 + 1
    }

    fn has_quorum(&self) -> bool {
        self.reachable() >= self.needed()
    }
}

/// This member's current view of which voters are reachable.
fn reachability(server: &Server) -> VoterReachability {
    let (consensus, liveness) = (&server.consensus, server.members.presence());
    let silent = consensus.unresponsive_voters();
    VoterReachability::of(&consensus.voters(), consensus.member_id(), |id| {
        liveness.seen(id).is_some() && !silent.contains(&id)
    })
}

/// Whether the reachable voters cannot commit anything.
async fn is_lost(server: &Server, reach: &VoterReachability) -> bool {
    // A new member may hear from its leader before it knows any voter.
    if reach.has_quorum() || reach.voters == 0 {
        return !reach.missing.is_empty() && peer_diagnosis::needs_all_voters(server);
    }
    let leader = server.consensus.status().leader;
    leader == 0 || leader == server.consensus.member_id() || !server.read.has_quorum().await
}

/// Monitors the quorum until this member stops.
pub async fn watch(server: &Server) {
    let mut seen = server.members.presence().watch();
    loop {
        if server.consensus.had_a_leader() && is_lost(server, &reachability(server)).await {
            tokio::time::sleep(DEBOUNCE).await;
            let reach = reachability(server);
            if is_lost(server, &reach).await {
                log_until_restored(server, reach).await;
            }
        }
        tokio::select! {
            () = tick::next() => {}
            Ok(()) = seen.changed() => {}
        }
    }
}

/// Logs the loss periodically until there is a quorum and a leader again.
async fn log_until_restored(server: &Server, first: VoterReachability) {
    let (began, me) = (Instant::now(), server.consensus.member_id());
    if server.consensus.believed_leader() == me {
        // The message is that of etcd's Raft library.
        tracing::warn!("{me:x} stepped down to follower since quorum is not active");
    }
    log_loss(server, &first);
    let mut reminder = LogBackoff::default();
    loop {
        tick::next().await;
        let reach = reachability(server);
        if reach.has_quorum() && server.consensus.status().leader != 0 {
            let (reachable, voters) = (reach.reachable(), reach.voters);
            let lasted = began.elapsed();
            tracing::info!(
                ?lasted,
                "quorum restored after {}: {reachable} of {voters} voters reachable",
                format_duration(lasted)
            );
            return;
        }
        if reminder.is_due() {
            log_loss(server, &reach);
        }
    }
}

fn log_loss(server: &Server, reach: &VoterReachability) {
    let (reachable, voters, needed) = (reach.reachable(), reach.voters, reach.needed());
    if reach.has_quorum() && (reach.missing.is_empty() || !peer_diagnosis::needs_all_voters(server))
    {
        return tracing::warn!(
            "{reachable} of {voters} voters reachable again; waiting for a leader election"
        );
    }
    let (liveness, table) = (server.members.presence(), &server.consensus.links().table);
    let missing = reach.missing.iter().map(|id| {
        let (name, urls) = (peer_diagnosis::name(server, *id), table.to_dial(*id).join(" and "));
        match liveness.gone(*id) {
            Some(gone) => format!(
                "{name} at {urls} for {}: {}",
                format_duration(gone.since.elapsed()),
                gone.cause
            ),
            None => format!("{name} at {urls}: timed out"),
        }
    });
    let missing = missing.collect::<Vec<_>>().join("; ");
    if reach.has_quorum() {
        return tracing::warn!(missing, "{UNJOINED_VOTER}");
    }
    tracing::warn!(
        missing,
        "quorum lost, no majority: {reachable} of {voters} voters reachable, {needed} needed to \
         write or elect a leader"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_member_counts_if_it_votes() {
        let reach = |voters: &[u64], me, up: &[u64]| {
            let reach = VoterReachability::of(voters, me, |id| up.contains(&id));
            (reach.reachable(), reach.needed(), reach.has_quorum())
        };
        assert_eq!(reach(&[1], 1, &[]), (1, 1, true));
        assert_eq!(reach(&[1, 2, 3], 1, &[]), (1, 2, false));
        assert_eq!(reach(&[1, 2, 3], 1, &[3]), (2, 2, true));
        assert_eq!(reach(&[1, 2, 3, 4], 1, &[3]), (2, 3, false));
        assert_eq!(reach(&[1, 2, 3], 9, &[3]), (1, 2, false), "a learner");
    }
}
