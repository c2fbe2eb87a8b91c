//! openraft's `RaftNetworkFactory`: creates a [`Connection`] for each peer and traffic class.

use crate::channel::{PeerLinks, TrafficClass};
use crate::connection::Connection;
use openraft::RaftNetworkFactory;
use rusd_storage::raft::types::{Node, TypeConfig};
use std::sync::Arc;

/// Creates connections that address their target by member id.
#[derive(Clone)]
pub struct NetworkFactory {
    links: Arc<PeerLinks>,
}

impl NetworkFactory {
    /// All connections share `links`.
    pub fn new(links: Arc<PeerLinks>) -> Self {
        Self { links }
    }

    /// `node` comes from openraft's membership, which may be ahead of the applied one. Its URLs are
    /// used only for a member that isn't known yet.
    fn connection(&self, target: u64, node: &Node, purpose: TrafficClass) -> Connection {
        self.links.table.add_if_missing(target, &node.peer_urls);
        Connection::new(self.links.clone(), target, purpose)
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Node) -> Connection {
        self.connection(target, node, TrafficClass::Append)
    }
    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> Connection {
        self.connection(target, node, TrafficClass::Heartbeat)
    }
    async fn new_snapshot_client(&mut self, target: u64, node: &Node) -> Connection {
        self.connection(target, node, TrafficClass::Snapshot)
    }
}
