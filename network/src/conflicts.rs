//! The peers that hold another history of this cluster. Both sides may keep serving, so an operator
//! must learn of it.

use crate::membership::MAX_PEERS;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long a conflict is reported after the last rejection. A rejected ping is repeated sooner.
const RETENTION: Duration = Duration::from_secs(5);

/// When each of these peers last rejected this member, or was rejected by it.
#[derive(Debug, Default)]
pub struct Conflicts(watch::Sender<BTreeMap<u64, Instant>>);

impl Conflicts {
    pub(crate) fn record(&self, peer: u64) {
        self.0.send_modify(|peers| {
            peers.retain(|_, at| at.elapsed() < RETENTION);
            if peers.len() < MAX_PEERS {
                peers.insert(peer, Instant::now());
            }
        });
    }

    /// Forgets a peer that accepts this member again.
    pub(crate) fn resolve(&self, peer: u64) {
        self.0.send_if_modified(|peers| peers.remove(&peer).is_some());
    }

    /// The member ids of the peers in conflict.
    pub fn peers(&self) -> Vec<u64> {
        let peers = self.0.borrow();
        peers.iter().filter(|(_, at)| at.elapsed() < RETENTION).map(|(id, _)| *id).collect()
    }

    /// Waits until a conflict is next seen or resolved.
    pub async fn changed(&self) {
        // `self` is the sender.
        let _ = self.0.subscribe().changed().await;
    }
}
