//! The protobuf messages in the WAL, with the field numbers of raft and etcd.

use bytes::Bytes;
use prost::Message;

/// A WAL record; each frame holds one.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(uint32, tag = "2")]
    pub crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

/// Kinds of records.
pub const METADATA: i64 = 1;
pub const ENTRY: i64 = 2;
pub const STATE: i64 = 3;
pub const CRC: i64 = 4;
pub const SNAPSHOT: i64 = 5;

/// WAL metadata: the member and cluster that the WAL belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Owner {
    /// The member's id.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    /// The cluster's id.
    #[prost(uint64, tag = "2")]
    pub cluster: u64,
}

/// An entry of the log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Entry {
    /// The type of `data`; see [`EntryKind`]. An unknown value must not be ignored.
    #[prost(enumeration = "EntryKind", tag = "1")]
    pub kind: i32,
    /// The term of the leader that proposed it.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The log index.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// An `InternalRaftRequest`, a [`ConfChange`], or empty for a leader's first entry.
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// Kinds of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum EntryKind {
    /// A request.
    Normal = 0,
    /// A membership change.
    ConfChange = 1,
    /// A joint-consensus change (`ConfChangeV2`), which etcd never proposes.
    ConfChanges = 2,
}

/// Raft's persistent state.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HardState {
    /// The current term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The member voted for in that term; 0 for none.
    #[prost(uint64, tag = "2")]
    pub vote: u64,
    /// The commit index. It may lag, because a change to it alone is not synced.
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// A position up to which the state was saved.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Snapshot {
    /// The last entry that it contains.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The term of that entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The members at that entry. Missing before 3.5.
    #[prost(message, optional, tag = "3")]
    pub members: Option<ConfState>,
}

/// The cluster's membership, by id.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfState {
    /// The voters.
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub voters: Vec<u64>,
    /// The learners.
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    pub learners: Vec<u64>,
}

/// Adds, removes or updates one member.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfChange {
    /// The id of the request.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The type of change; see [`ConfChangeKind`].
    #[prost(enumeration = "ConfChangeKind", tag = "2")]
    pub kind: i32,
    /// The affected member.
    #[prost(uint64, tag = "3")]
    pub member: u64,
    /// The member as etcd's JSON, with `isPromote` for a learner promotion. Empty for a removal.
    #[prost(bytes = "bytes", tag = "4")]
    pub context: Bytes,
}

/// Kinds of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ConfChangeKind {
    /// Adds a voter or promotes a learner.
    AddNode = 0,
    /// Removes a member permanently.
    RemoveNode = 1,
    /// Updates a member's peer URLs.
    UpdateNode = 2,
    /// Adds a learner.
    AddLearner = 3,
}

/// `raftpb.Snapshot`: what a `.snap` file holds, and what precedes a database sent by the leader.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RaftSnapshot {
    /// The v2 store, as JSON.
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
    /// Its position in the log.
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

/// The fields of a [`Snapshot`], with raft's numbers.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotMetadata {
    /// The members at the last entry.
    #[prost(message, optional, tag = "1")]
    pub members: Option<ConfState>,
    /// The last entry that it contains.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The term of that entry.
    #[prost(uint64, tag = "3")]
    pub term: u64,
}
