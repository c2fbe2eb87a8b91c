//! Finds out which peers are healthy, and which of them agree.

use super::Obstacle;
use crate::kv_hash::{KvHash, RPC_TIMEOUT, request_hash};
use futures::future::join_all;
use rand::seq::IndexedRandom;
use rusd_network::{Client, PeerLinks, TrafficClass, pb};

/// The peers' responses to one round of pings.
pub(super) struct Survey<'a> {
    links: &'a PeerLinks,
    /// How many members there are, this one included.
    members: usize,
    responses: Vec<(u64, pb::PingResponse)>,
}

impl<'a> Survey<'a> {
    pub async fn take(links: &'a PeerLinks, peers: &[u64]) -> Self {
        let pings = peers.iter().map(|id| async move {
            let send = |mut client: Client, request| async move { client.ping(request).await };
            let timeout = Some(links.timeouts.round_trip);
            let call = links.call(*id, TrafficClass::Heartbeat, timeout, pb::PingRequest {}, send);
            Some((*id, call.await.ok()?))
        });
        let responses = join_all(pings).await.into_iter().flatten().collect();
        Self { links, members: peers.len() + 1, responses }
    }

    /// Leaves those of these members that do not respond out of every count.
    pub fn without_absent(mut self, learners: impl Iterator<Item = u64>) -> Self {
        self.members -= learners.filter(|id| !self.responds(*id)).count();
        self
    }

    /// The peers whose state is a copy that no majority has confirmed.
    pub fn unconfirmed(&self) -> impl Iterator<Item = u64> {
        self.healthy().filter(|(_, response)| response.is_unconfirmed_copy).map(|(id, _)| *id)
    }

    pub fn is_everyone(&self, count: usize) -> bool {
        count == self.members
    }

    /// Whether too few peers can vouch for a donor.
    pub fn lacks_witnesses(&self) -> bool {
        !self.is_majority(self.healthy_count() - self.unconfirmed().count())
    }

    fn healthy(&self) -> impl Iterator<Item = &(u64, pb::PingResponse)> {
        self.responses.iter().filter(|(_, response)| !response.is_damaged)
    }

    pub fn healthy_count(&self) -> usize {
        self.healthy().count()
    }

    pub fn responds(&self, id: u64) -> bool {
        self.responses.iter().any(|(peer, _)| *peer == id)
    }

    pub fn is_healthy(&self, id: u64) -> bool {
        self.healthy().any(|(peer, _)| *peer == id)
    }

    /// Whether a peer is fit to lead.
    pub fn is_serving(&self, id: u64) -> bool {
        self.healthy().any(|(peer, response)| *peer == id && !response.disk_is_slow)
    }

    pub fn is_complete(&self) -> bool {
        self.responses.len() + 1 == self.members
    }

    pub fn is_majority(&self, count: usize) -> bool {
        count * 2 > self.members
    }

    /// The newest revision of a healthy peer. Older releases report none.
    pub fn revision(&self) -> Option<i64> {
        self.healthy().map(|(_, response)| response.revision).max().filter(|newest| *newest > 0)
    }

    /// The hashes of those healthy peers that have one.
    pub async fn hashes(&self, question: pb::HashQuestion) -> Vec<(u64, KvHash)> {
        let requests = self.healthy().map(|(id, _)| async move {
            Some((*id, request_hash(self.links, *id, question, RPC_TIMEOUT).await?))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Chooses a peer whose hash a majority shares. With `accepts_fewer` it is enough that all
    /// healthy peers share it.
    pub async fn donor(&self, accepts_fewer: bool) -> Result<u64, Obstacle> {
        let revision = self.revision().ok_or(Obstacle::NoDonor)?;
        let healthy = self.healthy_count();
        let suffices = |count| self.is_majority(count) || (accepts_fewer && count == healthy);
        if !suffices(healthy) {
            return Err(Obstacle::NoMajority);
        }
        let hashes = self.hashes(pb::HashQuestion { revision, ..Default::default() }).await;
        let can_donate = |id| self.healthy().any(|(peer, it)| *peer == id && it.revision > 0);
        let donors: Vec<u64> = (hashes.iter())
            .filter(|(id, hash)| can_donate(*id) && suffices(sharing(&hashes, *hash)))
            .map(|(id, _)| *id)
            .collect();
        // A retry then avoids a donor that keeps failing.
        donors.choose(&mut rand::rng()).copied().ok_or(Obstacle::NoMajority)
    }
}

/// How many peers have this hash.
pub(super) fn sharing(hashes: &[(u64, KvHash)], hash: KvHash) -> usize {
    hashes.iter().filter(|(_, other)| *other == hash).count()
}
