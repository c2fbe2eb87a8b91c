//! Chooses the log indexes that etcd gets.
//!
//! An import adds an offset to each index. Raft compares the indexes of logs that end in the same
//! term, and a leader believes a follower's commit index. So a member must not keep the offset
//! while a member without it can lead. Nor can it always be removed: etcd makes a client wait for
//! the index in a token of rusd, and earlier releases have converted members with the offset.
//!
//! The first entry in which a rusd publishes itself decides. It precedes all that rusd serves.
//!
//! | that entry is | offset | why this is safe |
//! |---|---|---|
//! | not in the log | removed | The positions are those that etcd knows. |
//! | committed | kept | A quorum has it, and elects nobody who lacks it. Those get a snapshot. |
//! | in the tail | unknown | The member waits: see [`super::Obstacle::Uncommitted`]. |

use rusd_storage::LogPosition;
use rusd_storage::cluster::IMPORTS_BEGIN;
use rusd_storage::command::MemberRecord;

/// Maps the positions of one member's log, from its commit position on.
#[derive(Clone, Copy)]
pub struct Numbering {
    offset: u64,
}

impl Numbering {
    /// `members` are those of the state at `committed`.
    pub fn new(committed: LogPosition, members: &[MemberRecord]) -> Self {
        let is_original = committed.index >= IMPORTS_BEGIN && !has_published(members);
        Self { offset: if is_original { IMPORTS_BEGIN } else { 0 } }
    }

    /// Whether etcd gets back the indexes from before the import.
    pub fn is_original(self) -> bool {
        self.offset > 0
    }

    /// Returns etcd's index, which counts from 1.
    pub fn index(self, position: LogPosition) -> u64 {
        position.index - self.offset + 1
    }
}

/// Whether a rusd has published itself. etcd's records and entries have no protocol version.
pub fn has_published(members: &[MemberRecord]) -> bool {
    members.iter().any(|member| member.protocol_version != 0)
}
