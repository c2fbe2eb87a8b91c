//! The Raft transport: openraft's network over gRPC, the peer service, and the auxiliary peer RPCs.
//!
//! A connection holds a member *id*; its address is looked up in the shared [`PeerTable`] at every
//! (re)connect. Every caller identifies itself in one metadata entry ([`Caller`]) and must pass
//! peer admission ([`membership::admit`]) before its request reaches openraft.

mod append_window;
mod call;
pub mod caller;
pub mod cause;
pub mod channel;
mod checksum;
pub mod codec;
mod common_log;
pub mod conflicts;
pub mod connection;
mod disconnect;
pub mod election;
pub mod factory;
pub mod forward;
mod inbound_traffic;
mod last_seen;
pub mod liveness;
mod local_member;
pub mod membership;
pub mod metrics;
mod pace;
pub mod pb;
pub mod peer_admission;
pub mod prober;
mod route;
pub mod routing;
pub mod service;
pub mod tick;
mod traffic;
mod transfer;
pub mod tunnel;
pub mod voting;

pub use call::{CallError, never_sent};
pub use caller::Caller;
pub use channel::{Client, PeerLinks, PeerTable, TrafficClass};
pub use factory::NetworkFactory;
pub use forward::{Forwarder, ProposalSource, QueuedProposal};
pub use last_seen::LastSeen;
pub use liveness::{Liveness, UnreachablePeer};
pub use local_member::LocalMember;
pub use metrics::PeerMetrics;
pub use peer_admission::{Fenced, MembershipView};
pub use rusd_transport::limits::{MAX_REQUEST_BYTES, RECEIVE_LIMIT_BYTES};
pub use rusd_transport::timeouts::{self, Timeouts};
pub use rusd_transport::versions::{OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION, protocol};
pub use service::Service;
pub use transfer::fetch_state;
pub use voting::UNJOINED_VOTER;

/// Descriptors of `rusd.peer`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/peer_descriptor.bin");

const _: () = assert!(
    rusd_storage::command::GRANTS_SINCE <= PROTOCOL_VERSION
        && rusd_storage::command::LEASE_GRANTS_SINCE <= PROTOCOL_VERSION
);
const _: () = assert!(rusd_storage::command::LIMITS_SINCE <= PROTOCOL_VERSION);
const _: () = assert!(rusd_storage::command::RANGE_COMPACTIONS_SINCE <= PROTOCOL_VERSION);
// An entry may carry a membership besides its proposal, and the message adds positions and votes.
const _: () = assert!(rusd_storage::command::PROPOSAL_BYTES_MAX + (8 << 20) <= RECEIVE_LIMIT_BYTES);
// A request grows a little when it becomes a proposal.
const _: () = assert!(MAX_REQUEST_BYTES + (8 << 20) <= rusd_storage::command::PROPOSAL_BYTES_MAX);

/// openraft with our types.
pub type Raft =
    openraft::Raft<rusd_storage::raft::types::TypeConfig, rusd_storage::raft::StateMachine>;
