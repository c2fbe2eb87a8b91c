//! openraft's type configuration. Each term has a single leader, a node is its peer URLs, and an
//! entry may carry both a command and a membership, so that a member record changes atomically with
//! the voters.

use super::responder::Responder;
use crate::command::{EncodedProposal, state};
use bytes::Bytes;
use openraft::OptionalSend;
use openraft::entry::RaftPayload;
use openraft::impls::leader_id_std;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// An encoded [`crate::command::Proposal`]. A new one can only be made from [`EncodedProposal`],
/// which has checked that every reader of the log can decode it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Command {
    bytes: Bytes,
    is_deferred: bool,
}

impl Command {
    /// The command of an entry that is in a log already, ours or the leader's.
    pub fn logged(bytes: Bytes) -> Self {
        Self { bytes, is_deferred: false }
    }

    /// A placeholder for a command that the state machine must read from the log.
    pub(super) fn deferred() -> Self {
        Self { bytes: Bytes::new(), is_deferred: true }
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    /// The encoded proposal.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The encoded proposal.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl From<EncodedProposal> for Command {
    fn from(encoded: EncodedProposal) -> Self {
        Self::logged(encoded.into_bytes())
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Command({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A member as openraft knows it: nothing but its sorted peer URLs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    /// The peer URLs, sorted.
    pub peer_urls: Vec<String>,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.peer_urls.join(","))
    }
}

/// openraft's membership with our type of node.
pub type Membership = openraft::Membership<u64, Node>;

/// The payload of an entry: a command, a membership, both, or nothing (the first entry
/// of a new leader).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    /// The command that the state applies.
    pub command: Option<Command>,
    /// The membership that takes effect with this entry.
    pub membership: Option<Membership>,
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl RaftPayload for Payload {
    type D = Command;
    type Membership = Membership;

    fn blank() -> Self {
        Self::default()
    }
    fn with_normal(mut self, command: Command) -> Self {
        self.command = Some(command);
        self
    }
    fn with_membership(mut self, membership: Membership) -> Self {
        self.membership = Some(membership);
        self
    }
    fn get_membership(&self) -> Option<Membership> {
        self.membership.clone()
    }
}

/// The result that openraft carries. The actual result goes to the proposer through
/// [`super::ResultSink`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// Index of the applied entry.
    pub index: u64,
}

impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "applied {}", self.index)
    }
}

/// The types with which rusd uses openraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

// This is written by hand, since openraft's macro doesn't accept a responder type.
impl openraft::RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = Applied;
    type NodeId = u64;
    type Node = Node;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Node>;
    type Payload = Payload;
    type Entry = openraft::Entry<CommittedLeaderId, Payload>;
    type Responder<T>
        = Responder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// openraft's log id: term and index.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// openraft's vote.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// openraft's log entry.
pub type Entry = <TypeConfig as openraft::RaftTypeConfig>::Entry;
/// The committed form of a leader id, which is its term.
pub type CommittedLeaderId =
    <leader_id_std::LeaderId<u64, u64> as openraft::vote::RaftLeaderId>::Committed;
/// A membership with the log id of the entry that set it.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// openraft's metadata of a snapshot.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// Converts openraft's log id into a position.
pub fn position(id: &LogId) -> crate::types::LogPosition {
    crate::types::LogPosition { term: id.leader_id.term, index: id.index }
}

/// Converts a position into openraft's log id.
pub fn log_id(position: crate::types::LogPosition) -> LogId {
    LogId::new(CommittedLeaderId::new(position.term), position.index)
}

/// Converts a membership into its protobuf message.
pub fn membership_to_state(membership: &Membership) -> state::Membership {
    state::Membership {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|ids| state::Voters { ids: ids.iter().copied().collect() })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, node)| state::Node { id: *id, peer_urls: node.peer_urls.clone() })
            .collect(),
    }
}

/// Converts the protobuf message into a membership; `None` if it has a voter without a node, or an
/// empty set of voters.
pub fn membership_from_state(message: &state::Membership) -> Option<Membership> {
    let configs: Vec<BTreeSet<u64>> =
        message.configs.iter().map(|voters| voters.ids.iter().copied().collect()).collect();
    let nodes: BTreeMap<u64, Node> = message
        .nodes
        .iter()
        .map(|node| (node.id, Node { peer_urls: node.peer_urls.clone() }))
        .collect();
    if configs.iter().any(BTreeSet::is_empty) {
        return None;
    }
    Membership::new(configs, nodes).ok()
}
