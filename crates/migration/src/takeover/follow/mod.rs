//! Follows the log of a running etcd cluster, for a canary.
//!
//! The canary's log holds etcd's bytes, which are translated when they are applied. So there is no
//! command for canaries only, and an entry that is never committed is never decoded.

#[cfg(test)]
mod fuzz;
mod snapshot;

pub use super::interpreter::Interpreter;
pub use super::prior::PriorState;
pub use super::requests::RequestError;
pub use rusd_snapshot::import::position;
pub use snapshot::{SnapshotError, empty_state, import_snapshot};

use bytes::Bytes;
use prost::Message;
use rusd_etcdfiles::wal::Entry;
use rusd_storage::apply::State;
use rusd_storage::command::Proposal;
use rusd_storage::raft::types;

/// An entry in a canary's log. No proposal has these fields, so other members refuse it.
#[derive(Clone, PartialEq, Message)]
struct Logged {
    #[prost(int32, tag = "1000")]
    kind: i32,
    #[prost(bytes = "bytes", tag = "1001")]
    data: Bytes,
}

/// Wraps an entry for the canary's log; `None` if it is blank.
pub fn logged(entry: &Entry) -> Option<types::Command> {
    let bytes = Logged { kind: entry.kind, data: entry.data.clone() }.encode_to_vec();
    (!bytes.is_empty()).then(|| types::Command::logged(bytes.into()))
}

/// Describes a request that etcd may apply differently than rusd, given the state before it.
pub fn dispute(state: &State, proposal: &Proposal) -> Option<&'static str> {
    super::disputes::dispute(state, proposal)
}

impl Interpreter {
    /// Translates what [`logged`] made, given the state before it; `None` for a no-op.
    ///
    /// # Errors
    /// The effect of the entry is unknown, or rusd cannot represent it.
    pub fn translate(
        &mut self,
        state: &State,
        logged: Bytes,
    ) -> Result<Option<Proposal>, RequestError> {
        let Logged { kind, data } = Logged::decode(logged)?;
        self.translate_entry(state, kind, data)
    }
}
