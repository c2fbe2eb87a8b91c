//! Members talk to members: openraft's network over gRPC, the peer service, and the small
//! questions around it.
//!
//! A connection holds a member *id*; where that member lives is looked up in the shared
//! [`PeerTable`] at every (re)connect. Whoever calls says who it is in one metadata entry
//! ([`Caller`]) and is judged ([`membership::admit`]) before openraft sees anything of it.

mod call;
pub mod caller;
pub mod cause;
pub mod channel;
pub mod codec;
mod common_log;
pub mod connection;
pub mod contact;
mod disconnect;
pub mod factory;
pub mod forward;
mod inward;
pub mod log_targets;
pub mod membership;
pub mod metrics;
pub mod pb;
pub mod presence;
pub mod prober;
pub mod roster;
pub mod service;
pub mod timeouts;
mod traffic;
mod transfer;
mod voting;

pub use call::{CallError, never_sent};
pub use caller::Caller;
pub use channel::{Client, Links, PeerTable, Purpose};
pub use contact::{Contact, LastSeen};
pub use factory::Factory;
pub use forward::{Forwarder, Refusals};
pub use metrics::PeerMetrics;
pub use presence::{Gone, Presence};
pub use roster::{Expelled, Roster};
pub use service::{Local, Service};
pub use timeouts::Timeouts;

/// Descriptors of `rusd.peer`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/peer_descriptor.bin");

/// The newest peer protocol this release speaks, which also covers what its log may say:
/// `rusd_storage::command::since` tells what each one has brought.
pub const PROTOCOL_VERSION: u32 = 4;

/// The oldest one it still speaks; members that have none in common refuse each other.
pub const OLDEST_PROTOCOL_VERSION: u32 = 1;

/// Oldest and newest peer protocol that this process announces. `RUSD_TEST_PROTOCOL=OLDEST-NEWEST`
/// makes it announce others, so that a test can mix releases that don't exist yet; what is spoken
/// stays the same.
pub fn protocol() -> (u32, u32) {
    static ANNOUNCED: std::sync::OnceLock<(u32, u32)> = std::sync::OnceLock::new();
    *ANNOUNCED.get_or_init(|| {
        let text = std::env::var("RUSD_TEST_PROTOCOL").unwrap_or_default();
        let announced = text.split_once('-').and_then(|(oldest, newest)| Some((oldest.parse().ok()?, newest.parse().ok()?)));
        announced.unwrap_or((OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION))
    })
}

/// How large a message a member accepts. This doesn't depend on `--max-request-bytes`, because a
/// smaller flag on one member must not stop its replication.
pub const RECEIVE_LIMIT_BYTES: usize = 64 << 20;

/// The largest request that clients may be allowed: with all that is put around it, it fits into a
/// message to any member.
pub const REQUEST_BYTES_MAX: usize = RECEIVE_LIMIT_BYTES / 2;

const _: () =
    assert!(rusd_storage::command::GRANTS_SINCE <= PROTOCOL_VERSION && rusd_storage::command::LEASE_GRANTS_SINCE <= PROTOCOL_VERSION);
const _: () = assert!(rusd_storage::command::LIMITS_SINCE <= PROTOCOL_VERSION);
// An entry may carry a membership beside its proposal, and positions and votes surround it.
const _: () = assert!(rusd_storage::command::PROPOSAL_BYTES_MAX + (8 << 20) <= RECEIVE_LIMIT_BYTES);
// A request grows a little when it becomes a proposal.
const _: () = assert!(REQUEST_BYTES_MAX + (8 << 20) <= rusd_storage::command::PROPOSAL_BYTES_MAX);

/// openraft with our types.
pub type Raft = openraft::Raft<rusd_storage::raft::types::TypeConfig, rusd_storage::raft::StateMachine>;
