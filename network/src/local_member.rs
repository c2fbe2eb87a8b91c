//! What the peer service needs from the member that it serves.

use crate::pb;
use rusd_storage::raft::types::Vote;
use rusd_storage::transfer::Outgoing;
use tonic::Status;

/// The RPC handlers that need the rest of the member.
#[tonic::async_trait]
pub trait LocalMember: Send + Sync + 'static {
    /// The newest vote that this member has started to persist.
    fn vote(&self) -> Option<Vote>;
    /// Whether `leader` is still the leader of `term`, as far as this member knows.
    fn confirms(&self, term: u64, leader: u64) -> bool;
    /// Returns a read index that was confirmed after the request of `from` arrived. `from` confirms
    /// that this member is the leader of `granted_term`; 0 means no confirmation.
    async fn read_index(&self, from: u64, granted_term: u64) -> Result<u64, pb::Refusal>;
    /// Proposes on behalf of another member. Returns the rejections, once all outcomes are known.
    async fn propose(&self, batch: Vec<pb::ForwardedProposal>) -> Vec<pb::ForwardRefusal>;
    /// Responds to the ping of an admitted member.
    fn ping(&self, from: u64) -> pb::PingResponse;
    /// Makes a membership change, if this member is the leader.
    async fn change_member(&self, request: pb::ChangeMemberRequest) -> pb::ChangeMemberResponse;
    /// Returns the hash of this member's history.
    async fn hash(&self, request: pb::HashQuestion) -> pb::HashAnswer;
    /// Returns this member's log indexes and store size.
    fn describe(&self) -> pb::DescribeResponse;
    /// Takes a follower's report on continuous backup, and returns what this member has uploaded.
    fn backup(&self, report: pb::BackupReport) -> pb::BackupProgress;
    /// Returns the state for a peer's repair, if it is intact and has reached that entry.
    async fn donate(&self, min_index: u64) -> Option<Outgoing>;
    /// Returns a key's value at a revision.
    async fn read_value(&self, request: pb::ReadValueRequest) -> pb::ReadValueResponse;
    /// Starts a hash comparison. Returns whether this member would repair a difference.
    async fn compare_state(&self) -> bool;
    /// Whether no snapshot may replace the state, because it may be the only right one.
    fn keeps_state(&self) -> bool;
    /// Replaces member `old`, if this member is the leader.
    async fn replace(
        &self,
        old: u64,
        request: pb::ReplaceRequest,
    ) -> Result<pb::ReplaceResponse, Status>;
    /// Renews leases and returns their remaining TTLs, if this member is the leader.
    async fn leases(
        &self,
        request: pb::LeaseForwardRequest,
    ) -> Result<pb::LeaseForwardResponse, Status>;
}
