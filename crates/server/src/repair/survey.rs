//! Asks the peers about their states, and draws the conclusions from their answers.

use super::obstacle::Obstacle;
use crate::kv_hash::{KvHash, RPC_TIMEOUT, request_hash};
use futures::future::join_all;
use rand::seq::SliceRandom;
use rusd_network::{Client, PeerLinks, TrafficClass, pb};

/// What is known of a peer's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Peer {
    Absent,
    /// It is damaged, or has diverged.
    Unfit,
    /// It is empty or lags, so it can neither replace this member's state nor confirm it.
    Behind,
    /// It is current, but has given no hash. For example, it has just compacted that revision.
    Unhashed,
    Intact {
        id: u64,
        hash: KvHash,
    },
}

/// How this member's hash compares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A majority has it, but not these peers.
    Agrees(Vec<u64>),
    /// A majority has another.
    Differs,
    /// There is no majority, and a peer has another.
    Disputed,
    /// There is no majority, and a current peer could not be compared.
    Incomplete,
    /// There is no majority, but all current peers have the same.
    Unconfirmed,
}

fn intact(peers: &[Peer]) -> impl Iterator<Item = (u64, KvHash)> + Clone {
    peers.iter().filter_map(|peer| match *peer {
        Peer::Intact { id, hash } => Some((id, hash)),
        _ => None,
    })
}

fn sharing(peers: &[Peer], hash: KvHash) -> usize {
    intact(peers).filter(|(_, other)| *other == hash).count()
}

fn is_majority(count: usize, peers: &[Peer]) -> bool {
    count * 2 > peers.len() + 1
}

pub(super) fn judge(own: KvHash, peers: &[Peer]) -> Verdict {
    // Hashes from different compact revisions cover different records.
    let others = intact(peers).filter(|(_, hash)| hash.1 == own.1 && *hash != own);
    if is_majority(sharing(peers, own) + 1, peers) {
        Verdict::Agrees(others.map(|(id, _)| id).collect())
    } else if others.clone().any(|(_, hash)| is_majority(sharing(peers, hash), peers)) {
        Verdict::Differs
    } else if others.count() > 0 {
        Verdict::Disputed
    } else if peers.contains(&Peer::Unhashed) || sharing(peers, own) < intact(peers).count() {
        Verdict::Incomplete
    } else {
        Verdict::Unconfirmed
    }
}

/// Chooses a peer whose hash a majority shares. Fewer will do if all the intact ones agree, and no
/// other is about to respond.
pub(super) fn choose_donor(peers: &[Peer], has_waited: bool) -> Result<u64, Obstacle> {
    let best = intact(peers).max_by_key(|(_, hash)| sharing(peers, *hash));
    let (donor, hash) = best.ok_or(Obstacle::NoDonor)?;
    match sharing(peers, hash) {
        count if is_majority(count, peers) => Ok(donor),
        count if count < intact(peers).count() => Err(Obstacle::Dispute),
        _ if has_waited
            || peers.iter().all(|it| matches!(it, Peer::Unfit | Peer::Intact { .. })) =>
        {
            Ok(donor)
        }
        _ => Err(Obstacle::TooFewPeers),
    }
}

/// Whether no peer has anything better. One that lags gets some time to catch up.
pub(super) fn is_only_copy(peers: &[Peer], has_waited: bool) -> bool {
    peers.iter().all(|peer| *peer == Peer::Unfit || (*peer == Peer::Behind && has_waited))
}

/// The responses to one round of pings, in random order so that a retry finds another donor.
pub(super) struct Survey {
    pub responses: Vec<(u64, Option<pb::PingResponse>)>,
    /// A peer that has not applied this index is behind.
    floor: u64,
}

impl Survey {
    pub async fn take(links: &PeerLinks, peers: &[u64], floor: u64) -> Self {
        let pings = peers.iter().map(|id| async move {
            let send = |mut client: Client, request| async move { client.ping(request).await };
            let timeout = Some(links.timeouts.round_trip);
            let call = links.call(*id, TrafficClass::Heartbeat, timeout, pb::PingRequest {}, send);
            (*id, call.await.ok())
        });
        let mut responses = join_all(pings).await;
        responses.shuffle(&mut rand::rng());
        Self { responses, floor }
    }

    pub fn response(&self, id: u64) -> Option<&pb::PingResponse> {
        self.responses.iter().find(|(peer, _)| *peer == id)?.1.as_ref()
    }

    /// The revisions of the peers that are undamaged and current. Release 0.3.0 reports no index.
    pub fn revisions(&self) -> impl Iterator<Item = (u64, i64)> {
        let is_current = |it: &&pb::PingResponse| {
            !it.is_damaged
                && it.revision > 0
                && it.applied_index.is_none_or(|at| at >= self.floor.max(1))
        };
        self.responses
            .iter()
            .filter_map(move |(id, it)| Some((*id, it.as_ref().filter(is_current)?.revision)))
    }

    /// The newest of them, at which all can be compared once they have caught up.
    pub fn revision(&self) -> i64 {
        self.revisions().map(|(_, revision)| revision).max().unwrap_or(i64::MAX)
    }

    /// Has the current peers hash their states.
    pub async fn hash(&self, links: &PeerLinks, question: pb::HashQuestion) -> Vec<Peer> {
        let each = self.responses.iter().map(|(id, response)| async move {
            match response {
                None => Peer::Absent,
                Some(response) if response.is_damaged => Peer::Unfit,
                Some(_) if self.revisions().all(|(current, _)| current != *id) => Peer::Behind,
                Some(_) => match request_hash(links, *id, question, RPC_TIMEOUT).await {
                    Some(hash) => Peer::Intact { id: *id, hash },
                    None => Peer::Unhashed,
                },
            }
        });
        join_all(each).await
    }
}
