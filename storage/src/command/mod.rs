//! State machine commands: the proposals in the Raft log (prost, `proto/rusd/command.proto`) and
//! the responses from applying them.

mod deferred;
mod dictionary;
mod encoded;
mod limits;
mod nested;
mod peek;
mod range;
mod redacted;
mod role;
mod since;
mod tokens;
mod value_delta;

use crate::error::Rejection;
use crate::types::{KeyValue, RangeResult};

/// The generated messages.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
mod generated {
    include!("generated/rusd.command.rs");
}
pub use deferred::Later;
pub use encoded::{
    EncodedProposal, EntryPayloadKind, InvalidProposal, PROPOSAL_BYTES_MAX, is_intact,
};
pub use generated::*;
pub use nested::{NESTED_MAX, Nested};
pub(crate) use peek::first_key;
pub use peek::is_delta_txn;
pub use redacted::Hidden;
pub use role::MemberRole;
pub use since::{
    DELTAS_SINCE, DOWNGRADES_SINCE, FIRST_PROTOCOL, GRANTS_SINCE, LEASE_GRANTS_SINCE, LIMITS_SINCE,
    OVERDRAFTS_SINCE, RAISES_SINCE, RANGE_COMPACTIONS_SINCE, STANDBYS_SINCE, since,
};
pub use tokens::TokenChange;

/// Messages stored in the state ring besides key-value records.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod state {
    include!("generated/rusd.state.rs");
}

/// The response to an applied command. `revision` goes into the response header. Each member
/// computes its own and neither stores nor sends it, so the type may change freely.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// Only a header.
    Empty {
        /// Store revision after the command.
        revision: i64,
    },
    /// A put.
    Put {
        /// Revision of the put.
        revision: i64,
        /// The previous value, if requested and present.
        prev_kv: Option<KeyValue>,
    },
    /// A delete.
    DeleteRange {
        /// Revision of the delete, or the current one if nothing was deleted.
        revision: i64,
        /// Number of keys deleted.
        deleted: i64,
        /// The deleted key-values, if requested.
        prev_kvs: Vec<KeyValue>,
    },
    /// A range inside a txn.
    Range(RangeResult),
    /// A deferred response; see [`Response::read`].
    Later(Later),
    /// A txn.
    Txn {
        /// Revision after the txn.
        revision: i64,
        /// Which branch ran.
        succeeded: bool,
        /// One response per operation in that branch.
        responses: Vec<Response>,
    },
    /// A granted lease.
    LeaseGrant {
        /// Store revision.
        revision: i64,
        /// Lease id.
        id: i64,
        /// Granted TTL.
        ttl_secs: i64,
        /// Log index of the grant, which distinguishes it from other grants of the same id.
        granted: u64,
    },
    /// Alarms touched.
    Alarms {
        /// Store revision.
        revision: i64,
        /// The alarms raised or disarmed; empty when nothing changed.
        alarms: Vec<state::AlarmMember>,
    },
    /// A token was issued. Its proposer knows it; it is kept neither here nor in the state.
    Authenticated {
        /// Store revision.
        revision: i64,
        /// Log index of the entry. A member that has applied it knows the token.
        index: u64,
        /// The auth revision at which the token was issued.
        auth_revision: u64,
    },
    /// Members after a membership change.
    Members {
        /// Store revision.
        revision: i64,
        /// All members, sorted by id.
        members: Vec<MemberRecord>,
    },
}

impl Response {
    /// The revision for the response header.
    pub fn revision(&self) -> i64 {
        match self {
            Self::Empty { revision }
            | Self::Put { revision, .. }
            | Self::DeleteRange { revision, .. }
            | Self::Txn { revision, .. }
            | Self::LeaseGrant { revision, .. }
            | Self::Alarms { revision, .. }
            | Self::Authenticated { revision, .. }
            | Self::Members { revision, .. } => *revision,
            Self::Range(range) => range.revision,
            Self::Later(_) => unreachable!("the proposer resolves a deferred response first"),
        }
    }
}

/// Result of one log entry, the same on every member.
pub type ApplyResult = Result<Response, Rejection>;
