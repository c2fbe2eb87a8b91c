//! The driver of the election timer. It has no rule of its own: `rusd_network::election` decides,
//! and this keeps the time, asks for pre-votes and lets openraft campaign. openraft's own timer is
//! off, because it is tied to its RPC timeouts (`rusd_network::timeouts`).

use crate::consensus::Consensus;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::raft::VoteRequest;
use rusd_network::election::{Action, Event, Machine, RaftFacts, Round};
use rusd_network::voting;
use rusd_storage::raft::types::{LogId, TypeConfig, Vote};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Campaigns whenever there is no leader, starting after `delay`. `early` shortens the first
/// timeout, like etcd's `--initial-election-tick-advance`. Must be cancelled when consensus stops.
pub async fn run(consensus: Arc<Consensus>, early: bool, delay: Duration) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    let elections = &consensus.links().elections;
    elections.step(Event::Started { pre_vote: consensus.pre_vote, is_early: early });
    let (mut view, mut vote) = (consensus.view.subscribe(), consensus.vote.watch());
    let mut hastened = elections.watch();
    // Each ends with its RPC's timeout at the latest.
    let mut requests = FuturesUnordered::new();
    // openraft has stopped when this ends, which `track_metrics` reports.
    while let Some((facts, last_log_id)) = consensus.raft_facts().await {
        let candidacy = Vote::new(facts.term + 1, consensus.member_id);
        match elections.step(Event::Timer(facts)) {
            None => {}
            Some(Action::Ask { voters, lead }) => {
                consensus.learn_urls().await;
                let request = VoteRequest::new(candidacy, last_log_id);
                requests
                    .extend(voters.into_iter().map(|id| consensus.ask(id, request.clone(), lead)));
            }
            Some(Action::Campaign) => drop(consensus.raft.trigger().elect(false).await),
            Some(other) => unreachable!("a timer leads to {other:?}"),
        }
        loop {
            hastened.mark_unchanged();
            let deadline = elections.read(Machine::deadline);
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                break;
            }
            let sleep = deadline.map(|deadline| tokio::time::sleep_until(deadline.into()));
            tokio::select! {
                // The deadline has usually moved, but the machine must learn of new voters.
                Some(()) = futures::future::OptionFuture::from(sleep) => break,
                Some(()) = requests.next() => {}
                Ok(()) = hastened.changed() => {}
                Ok(()) = view.changed() => break,
                Ok(()) = vote.changed() => break,
            }
        }
    }
}

impl Consensus {
    /// Also returns the end of the log; `None` once openraft has stopped.
    async fn raft_facts(&self) -> Option<(RaftFacts, Option<LogId>)> {
        let me = self.member_id;
        self.read_state(move |state| {
            let memberships = &state.membership_state;
            let voters = Vec::from_iter(memberships.effective().voter_ids());
            // A voter whose removal is not committed may have the only complete log.
            let may_lead =
                voters.contains(&me) || memberships.committed().voter_ids().any(|id| id == me);
            let term = state.vote_ref().leader_id.term;
            let facts = RaftFacts { term, state: state.server_state, voters, may_lead };
            (facts, state.log_ids.last().copied())
        })
        .await
    }

    /// A voter may be known only from an entry that is not applied yet.
    async fn learn_urls(&self) {
        let membership = self.read_state(|state| state.membership_state.effective().clone()).await;
        for (id, node) in membership.iter().flat_map(|membership| membership.nodes()) {
            self.links.table.add_if_missing(*id, &node.peer_urls);
        }
    }

    /// Asks one voter for its pre-vote.
    async fn ask(&self, voter: u64, request: VoteRequest<TypeConfig>, lead: Duration) {
        let response = voting::request(&self.links, voter, Round::PreVote, &request, lead).await;
        match response {
            // openraft has no call that only adopts a term. A vote request that nobody awaits does
            // the same, and it still compares the logs when that candidate really asks.
            Ok((_, Some(Action::Adopt(later)))) => {
                let vote = Vote::new(later.leader_id.term, later.leader_id.voted_for);
                let leadership_transfer_from = self.vote.get();
                let _ =
                    self.raft.vote(VoteRequest { vote, leadership_transfer_from, ..request }).await;
            }
            Ok((_, action)) => assert_eq!(action, None, "a response leads to nothing else"),
            Err(error) => tracing::debug!(%error, "failed while requesting pre-vote"),
        }
    }
}
