//! What is known about a cluster as a whole.

use super::member::Member;
use std::time::Duration;

/// Timeout for the member list and for hashes. Without quorum a linearizable list never returns.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The observed state of a cluster.
#[derive(Debug, Default)]
pub struct Cluster {
    /// The listed members, or else one for each endpoint.
    pub members: Vec<Member>,
    /// Whether a linearizable member list request has just succeeded.
    pub has_quorum: bool,
    /// Whether the member list is known, rather than only the endpoints.
    pub is_listed: bool,
    /// Endpoints that lead to another cluster.
    pub foreign: Vec<ForeignEndpoint>,
    /// Checks that were skipped, and why. Informational only.
    pub notes: Vec<String>,
}

/// An endpoint that is not part of the cluster under inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignEndpoint {
    /// Its URL.
    pub endpoint: String,
    /// The evidence, as the predicate of a sentence.
    pub why: String,
}
