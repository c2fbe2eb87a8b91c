//! The errors that the proxy's clients see.

use rusd_client::DEADLINE_EXCEEDED;
use rusd_frontend::grpc::transport::{self, MessageKind};
use std::error::Error;
use tonic::{Status, TimeoutExpired};

/// A simple token expires on each member separately, and a restarted member may have forgotten it.
pub const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
/// A member's error for an anonymous request when authentication is enabled.
pub const UNAUTHENTICATED: &str = "etcdserver: user name is empty";
const OUTDATED_TOKEN: &str = "etcdserver: revision of auth store is old";

/// The error in a watch's cancel reason, if a new login would resolve it.
pub fn login_error(cancel_reason: &str) -> Option<&'static str> {
    [INVALID_TOKEN, UNAUTHENTICATED, OUTDATED_TOKEN]
        .into_iter()
        .find(|error| cancel_reason.ends_with(error))
}

/// Maps a transport failure to the status of an unavailable server.
pub fn upstream_error(status: Status) -> Status {
    // Only local errors have a source. Any other status came from a member.
    match status.source() {
        None => status,
        Some(_) if status.message() == TimeoutExpired(()).to_string() => {
            Status::deadline_exceeded(DEADLINE_EXCEEDED)
        }
        Some(_) => Status::unavailable(status.message()),
    }
}

/// Like [`upstream_error`], with grpc-go's message for decode errors.
pub fn for_client(status: Status) -> Status {
    transport::decode_error(&status, MessageKind::Request).unwrap_or_else(|| upstream_error(status))
}

/// Whether a member has done nothing with an RPC, because it is no voter.
pub(super) fn is_for_voters(status: Option<&Status>) -> bool {
    status.is_some_and(|status| status.message() == rusd_client::NOT_FOR_LEARNERS)
}
