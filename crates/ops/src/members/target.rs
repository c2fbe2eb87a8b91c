//! Where a command sends its changes: to members that it has just seen in the right incarnation.
//!
//! The operator's endpoints may list both sites, hung members and members that have left. A client
//! of all of them would use whichever connects first, and its errors would name none.

use crate::status::{Cluster, Inspector, Member};
use rusd_ctl::client::{Client, Deadline, NO_RESPONSE, NOT_FOR_LEARNERS, RpcError};
use std::cell::{Cell, RefCell};
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Code;

/// Timeout of one request, and of the login before it. Removing the leader includes a transfer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Errors from members that have been connected for less than five seconds, or have just elected a
/// leader.
const TRANSIENT_ERRORS: [&str; 8] = [
    "etcdserver: unhealthy cluster",
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: not leader",
    "etcdserver: too many requests",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: request timed out, possibly due to connection lost",
];

/// One member at a time gets the requests. After a transient failure, the next one does.
pub struct Target<'a> {
    inspector: &'a Inspector,
    endpoints: Vec<String>,
    at: Cell<usize>,
    client: RefCell<Option<Client>>,
}

/// A request that has failed at an endpoint.
#[derive(Debug)]
pub struct Failure {
    pub endpoint: String,
    pub error: RpcError,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.endpoint, self.error.reason())
    }
}

impl<'a> Target<'a> {
    /// The voters that have a leader. If none can be reached from here, the other members that
    /// have one, because a standby forwards the changes that concern standbys.
    pub fn of(inspector: &'a Inspector, cluster: &Cluster) -> Self {
        let mut serving = Vec::from_iter(cluster.members.iter().filter(|it| it.is_reachable()));
        let rank = |it: &Member| (!it.has_leader, it.is_canary, !it.member_role().has_vote());
        let best = serving.iter().map(|it| rank(it)).min();
        serving.retain(|member| Some(rank(member)) == best);
        serving.sort_by_key(|member| !member.is_endpoint);
        let endpoints = Vec::from_iter(serving.iter().filter_map(|it| it.endpoint.clone()));
        Self::at(inspector, endpoints)
    }

    /// These endpoints, in this order.
    pub fn at(inspector: &'a Inspector, endpoints: Vec<String>) -> Self {
        assert!(!endpoints.is_empty(), "a cluster with a quorum has a member that responds");
        Self { inspector, endpoints, at: Cell::new(0), client: RefCell::default() }
    }

    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Sends one request, which ends within its timeout.
    pub async fn ask<T>(
        &self,
        send: impl AsyncFnOnce(&Client, Deadline) -> Result<T, RpcError>,
    ) -> Result<T, Failure> {
        let endpoint = &self.endpoints[self.at.get()];
        let asked = async {
            let client = match self.client.take() {
                Some(client) => client,
                None => timeout(REQUEST_TIMEOUT, self.inspector.client(endpoint))
                    .await
                    .unwrap_or_else(|_| Err(RpcError::timed_out(NO_RESPONSE.into())))?,
            };
            self.client.replace(Some(client.clone()));
            send(&client, Some(Instant::now() + REQUEST_TIMEOUT)).await
        };
        asked.await.map_err(|error| {
            if is_transient(&error) {
                self.client.take();
                self.at.set((self.at.get() + 1) % self.endpoints.len());
            }
            Failure { endpoint: endpoint.clone(), error }
        })
    }
}

/// Whether a retry may succeed.
pub fn is_transient(failure: &RpcError) -> bool {
    // A standby that lags refuses what needs its voters, and the next member may not.
    failure.is_timeout
        || failure.is(NOT_FOR_LEARNERS)
        || failure.code == Code::Unavailable
        || TRANSIENT_ERRORS.contains(&&failure.text[..])
}

#[test]
fn only_transient_errors_are_retried() {
    let failure = |code, text: &str| RpcError::new(code, text);
    assert!(is_transient(&failure(Code::Unavailable, "etcdserver: unhealthy cluster")));
    assert!(is_transient(&failure(Code::FailedPrecondition, NOT_FOR_LEARNERS)));
    assert!(is_transient(&RpcError::timed_out("it hangs".into())));
    assert!(!is_transient(&failure(
        Code::FailedPrecondition,
        "etcdserver: re-configuration failed due to not enough started members"
    )));
    assert!(!is_transient(&failure(Code::PermissionDenied, "etcdserver: permission denied")));
}
