//! The gRPC services: etcd's API and two rusd extensions (`inspect.rs`, `limits.rs`). Each is a
//! trait that [`Api`] implements in its own file. The handlers are thin and delegate to `server`.
//!
//! ```text
//! middleware -> service -> pb (validate) -> server (propose, read) -> pb -> header
//! ```

mod auth;
mod behind;
mod budgets;
mod child_spans;
mod cluster;
pub mod deadline;
mod direct;
mod election;
mod header;
pub mod health;
mod history;
mod inspect;
mod keep_alive;
mod kv;
mod large_range;
mod lease;
mod limits;
mod local_txn;
mod lock;
mod maintenance;
pub mod middleware;
mod queue;
mod range;
mod range_stream;
mod read_ahead;
mod recipe;
mod repair;
pub mod response_budget;
mod response_size;
mod revisions;
mod search;
mod send_timeout;
mod sites;
mod snapshot;
pub mod transport;
mod watch;

use crate::metrics::Metrics;
pub use budgets::Budgets;
pub use recipe::prefix_end;
use rusd_logging::spans::Spans;
use rusd_server::access::{Access, Credentials};
use rusd_server::leases::{LeaderLeases, Leases};
use rusd_server::requests::propose::PendingProposal;
pub use rusd_server::status;
use rusd_server::{Error, Server};
use rusd_storage::command::{Response, proposal};
use rusd_watch::Hub;
use std::borrow::BorrowMut;
use std::sync::Arc;

/// State shared by all services. Each service's trait is implemented for it in its own file.
#[derive(Clone)]
pub struct Api {
    /// This member's components.
    pub server: Arc<Server>,
    /// Authentication and authorization.
    pub access: Arc<Access>,
    /// Counts requests and clients.
    pub metrics: Arc<Metrics>,
    /// The memory budget for responses.
    pub response_budget: Arc<response_budget::ResponseBudget>,
    /// The budgets for expensive requests.
    pub budgets: Arc<Budgets>,
    /// The watch dispatcher.
    pub hub: Arc<Hub>,
    /// This member's lease timers, which run only while it is the leader.
    pub leases: Arc<Leases>,
    /// Lease operations on the leader, local or forwarded.
    pub leader_leases: Arc<dyn LeaderLeases>,
    /// The status that the gRPC health service reports.
    pub serving_state: Arc<health::ServingState>,
    /// Creates spans for traced RPCs; `None` if tracing is off.
    pub spans: Option<Arc<Spans>>,
    /// Whether the clients use the API of etcd 3.8 or later. They get extra header fields, which
    /// older clients do not, because those may compare responses byte by byte.
    pub is_v3_8_client: bool,
}

impl Api {
    /// Reserves response memory, waiting until some is available.
    async fn reserve_for(
        &self,
        buffering: response_budget::Buffering,
        bytes: usize,
    ) -> Result<Arc<response_budget::Reservation>, tonic::Status> {
        let reserved = self
            .response_budget
            .reserve(buffering, bytes, self.server.config.request_timeout())
            .await;
        reserved.map_err(|response_budget::BudgetExhausted| Error::TooManyRequests.into())
    }

    /// Reserves memory for a buffered response, if it is large enough to count. `bytes` is the
    /// estimated size of its keys and values.
    async fn reserve(
        &self,
        bytes: usize,
    ) -> Result<Option<Arc<response_budget::Reservation>>, tonic::Status> {
        if bytes < response_budget::COUNTED_BYTES {
            return Ok(None);
        }
        // A large response is in memory twice while it is encoded.
        let bytes =
            if bytes < response_budget::LARGE_BYTES { bytes } else { bytes.saturating_mul(2) };
        Box::pin(self.reserve_for(response_budget::Buffering::Whole, bytes)).await.map(Some)
    }

    /// Proposes a command as the user of these credentials, and waits until this member has applied
    /// it.
    fn propose(
        &self,
        command: proposal::Command,
        credentials: &Credentials,
    ) -> impl Future<Output = Result<Response, Error>> {
        self.propose_tracked(command, credentials, PendingProposal::default())
    }

    /// Like [`Self::propose`], and leaves a proposal of unknown outcome in `pending`.
    async fn propose_tracked(
        &self,
        command: proposal::Command,
        credentials: &Credentials,
        pending: impl BorrowMut<PendingProposal>,
    ) -> Result<Response, Error> {
        let mut principal = self.access.write(credentials, &command).await?;
        if !matches!(command, proposal::Command::Txn(_) | proposal::Command::DeleteRange(_)) {
            principal = self.access.actor(credentials, principal);
        }
        // Locks and elections have passed no quota check, and apply does not know this alarm.
        if self.server.quota.has_low_disks() && rusd_server::requests::quota::cost(&command) > 0 {
            return Err(rusd_storage::Rejection::NoSpace.into());
        }
        let deletes = rusd_server::limits::admit(&self.server, &command)?;
        let response = self.server.propose.submit_tracked(command, &principal, pending).await?;
        credentials.audit(|call| call.applied(&response));
        deletes.charge(&response);
        Ok(response)
    }
}

/// Returns the first value of a header. A request has so few that a scan is faster than hashing.
fn find_header<'h>(headers: &'h http::HeaderMap, name: &str) -> Option<&'h http::HeaderValue> {
    headers.iter().find(|(key, _)| key.as_str() == name).map(|(_, value)| value)
}

/// Splits a request into its credentials and its message.
fn unpack<T>(request: tonic::Request<T>) -> (Credentials, T) {
    (Credentials::of(&request), request.into_inner())
}

/// Returns the cluster version as `/version` and the metrics report it.
pub fn cluster_version(server: &Server) -> String {
    let version = server.state.cluster_version();
    if version.is_empty() { "not_decided".into() } else { version }
}

/// Builds a response that holds its memory reservation until the client has read it.
fn with_reservation<T>(
    message: T,
    reserved: Option<Arc<response_budget::Reservation>>,
) -> tonic::Response<T> {
    let mut response = tonic::Response::new(message);
    if let Some(reserved) = reserved {
        response.extensions_mut().insert(reserved);
    }
    response
}

/// Runs a large or disk-bound read on a blocking thread.
async fn blocking_read<T: Send + 'static>(
    budgets: &Budgets,
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, tonic::Status> {
    let permit = budgets.reads.clone().acquire_owned().await.expect("never closed");
    let read = move || {
        // Hold the permit until the read ends, even if the request is cancelled.
        let _turn = permit;
        read()
    };
    blocking(read).await
}

/// Runs slow work on a blocking thread, so that it does not delay other requests.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, tonic::Status> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => Ok(result?),
        Err(error) => {
            tracing::error!(%error, "a read failed unexpectedly");
            Err(tonic::Status::internal("the read failed unexpectedly"))
        }
    }
}
