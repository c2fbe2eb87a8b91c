//! Concurrency limits: caps the in-flight RPCs of a user or client address, if an operator has set
//! such a limit. An RPC is in flight until its client has the whole response.
//!
//! Only RPCs that read or write keys count, because they compete with other clients. Long-lived
//! ones (watches, keep-alives, locks, elections) are exempt: a client waiting for its own lock
//! could never release it. So are the RPCs that an operator needs to find and stop a noisy client.

use super::body::{MeteredRequest, RequestBody};
use super::collect::Collector;
use super::services::{CallFuture, Services};
use crate::grpc::Api;
use http::Request;
use rusd_server::Error;
use rusd_server::access::Credentials;
use rusd_server::limits::{InFlightPermits, Limiter};
use rusd_storage::command::limit::Kind;
use rusd_watch::client_stats::{ClientConn, LimitExceeded};
use std::sync::Arc;
use tonic::Status;

/// The methods that count against the limits.
const LIMITED_METHODS: [&str; 11] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/Snapshot",
];

/// Whether a concurrency limit may apply to this method. Without limits this costs two relaxed
/// loads.
pub fn is_limited(limits: &Limiter, path: &str) -> bool {
    (limits.has(Kind::Client) || limits.has(Kind::User)) && LIMITED_METHODS.contains(&path)
}

/// Calls a service unless too many RPCs are in flight. The response carries the permits.
pub fn call(
    services: Services,
    request: Request<MeteredRequest<RequestBody>>,
    caller: Option<Arc<ClientConn>>,
) -> CallFuture {
    Box::pin(async move {
        let api = services.api();
        // Identifying the user has a cost, so do it only if there are user limits.
        let credentials =
            api.server.limits.has(Kind::User).then(|| Credentials::from_http(&request));
        match begin(api, credentials, caller.as_deref()).await {
            Ok(permits) => {
                let mut response = services.call(request.map(Collector::new)).await?;
                response.extensions_mut().insert(Arc::new(permits));
                Ok(response)
            }
            Err(exceeded) => Ok(Status::from(Error::from(exceeded)).into_http()),
        }
    })
}

async fn begin(
    api: &Api,
    credentials: Option<Credentials>,
    caller: Option<&ClientConn>,
) -> Result<InFlightPermits, LimitExceeded> {
    let limits = &api.server.limits;
    let client =
        caller.map(|caller| limits.begin(Kind::Client, &caller.address)).transpose()?.flatten();
    let user = match credentials {
        // The service itself rejects an invalid token.
        Some(credentials) => api
            .access
            .principal(&credentials)
            .await
            .ok()
            .filter(|principal| !principal.is_anonymous()),
        None => None,
    };
    let user =
        user.map(|principal| limits.begin(Kind::User, principal.name())).transpose()?.flatten();
    Ok([client, user])
}
