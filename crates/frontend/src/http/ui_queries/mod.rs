//! The web UI's own queries: JSON in a POST to `/ui/api/NAME`. They are no public API, and change
//! with the scripts that use them. Bytes are in base64, and errors are those of the gateway.
//!
//! | query | returns | requires |
//! |---|---|---|
//! | `folder`, `deletions`, `accidents` | what is below a prefix | read permission for all of it |
//! | `versions`, `previews` | a key's changes; what values are | read permission for the keys |
//! | `decode`, `compare` | the bytes that were sent, as YAML | a user |
//! | `startup` | the metrics of the first minute | a user |
//! | `backups` | where backups are kept | the role `root` |
//!
//! Queries take turns on a blocking thread, so together they use at most one core, and clients'
//! requests never wait for the decoder.

mod accidents;
mod deletions;
mod keys;
mod member;
mod objects;

use super::drain_body;
use super::gateway::unary_error;
use super::serve::ConnInfo;
use crate::grpc::{Api, prefix_end};
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header;
use rusd_server::Error;
use rusd_server::access::{CertificateName, Credentials};
use rusd_server::audit::AuditedCall;
use rusd_storage::Rejection;
use rusd_storage::mvcc::Store;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::Status;

/// The start of every query's path.
pub const PATH: &str = "/ui/api/";
/// Queries that may hold a request body in memory. A browser sends six at a time.
const MAX_ADMITTED: usize = 8;
/// Timeout for a query, with its upload and its wait for a turn. The UI gives up after 15 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(12);
/// The least limit for a request body, in case `--max-request-bytes` was once higher.
const MIN_BODY_LIMIT_BYTES: usize = 5 << 20;
/// A parsed item takes ten times the memory of its text. The UI sends some hundred at most.
const MAX_BODY_ITEMS: usize = 50_000;

/// Serves the queries. The caller applies the UI's access rules.
pub fn router(api: Api) -> Router {
    let queries = Queries {
        api,
        admitted: Semaphore::new(MAX_ADMITTED),
        worker: Worker::new(),
        backup_lister: Worker::new(),
    };
    Router::new().route(&format!("{PATH}{{name}}"), post(respond)).with_state(Arc::new(queries))
}

async fn respond(
    State(queries): State<Arc<Queries>>,
    Path(name): Path<String>,
    Extension(conn): Extension<ConnInfo>,
    request: Request,
) -> Response {
    let audit =
        queries.api.access.audit().map(|log| log.begin(&format!("UI/{name}"), &conn.remote));
    let user = credentials(&request, audit);
    let query = timeout(QUERY_TIMEOUT, queries.run(&name, user.clone(), request));
    let result = match conn.disconnected.run_until_cancelled(query).await {
        Some(Ok(result)) => result,
        Some(Err(_)) => Err(Status::deadline_exceeded("the query timed out")),
        None => Err(Status::cancelled("the client has disconnected")),
    };
    user.audit(|call| call.finish(result.as_ref().err()));
    result.map_or_else(|status| unary_error(&status), |value| Json(value).into_response())
}

struct Queries {
    api: Api,
    admitted: Semaphore,
    worker: Worker,
    /// A backup directory may hang, which must not stop the other queries.
    backup_lister: Worker,
}

impl Queries {
    async fn run(&self, name: &str, user: Credentials, request: Request) -> Result<Value, Status> {
        if let Err(error) = self.api.access.require_authenticated(&user).await {
            drain_body(request.into_body()).await;
            return Err(error.into());
        }
        let _admitted = self.admitted.acquire().await.expect("never closed");
        // Two values in base64.
        let limit = self.api.server.config.max_request_bytes.saturating_mul(3);
        let body = axum::body::to_bytes(request.into_body(), limit.max(MIN_BODY_LIMIT_BYTES)).await;
        let body = body.map_err(|error| Status::invalid_argument(error.to_string()))?;
        match name {
            "folder" => self.read::<keys::Folder>(&user, body).await,
            "versions" => self.read::<keys::Versions>(&user, body).await,
            "deletions" => self.read::<deletions::Deletions>(&user, body).await,
            "accidents" => self.read::<accidents::Accidents>(&user, body).await,
            "previews" => self.read::<objects::Previews>(&user, body).await,
            "decode" => self.worker.run(move || Ok(objects::decode(&parse(body)?))).await,
            "compare" => self.worker.run(move || Ok(objects::compare(&parse(body)?))).await,
            "startup" => Ok(member::startup(&self.api.metrics)),
            "backups" => {
                self.api.access.require_root(&user).await?;
                Ok(member::backups(&self.api.server, &self.backup_lister).await)
            }
            _ => Err(Status::not_found("Not Found")),
        }
    }

    /// Runs a query of the store, with the checks of a serializable read.
    async fn read<Q: StoreQuery>(&self, user: &Credentials, body: Bytes) -> Result<Value, Status> {
        let Api { server, access, .. } = &self.api;
        if let Some(reason) = rusd_server::verdict::stopped(server) {
            return Err(Error::CanaryStopped(reason).into());
        }
        if !server.repair.condition().is_serving() {
            return Err(Error::Damaged.into());
        }
        if server.local_corruption.is_corrupt() {
            return Err(Error::from(Rejection::Corrupt).into());
        }
        let query: Q = self.worker.run(move || parse(body)).await?;
        let ranges = query.ranges();
        let ranges: Vec<_> = ranges.iter().map(|(key, end)| (&key[..], &end[..])).collect();
        let permit = access.read_keys(user, &ranges).await?;
        let store = server.state.store();
        let value = self.worker.run(move || Ok(query.run(&store)?)).await?;
        access.confirm(permit)?;
        Ok(value)
    }
}

/// A request that reads the store.
trait StoreQuery: DeserializeOwned + Send + 'static {
    /// The keys and range ends for which the user needs read permission.
    fn ranges(&self) -> Vec<(Bytes, Bytes)>;

    fn run(&self, store: &Store) -> Result<Value, Error>;
}

/// Runs one job at a time on a blocking thread.
struct Worker(Arc<Semaphore>);

impl Worker {
    fn new() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }

    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let turn = self.0.clone().acquire_owned().await.expect("never closed");
        let result = tokio::task::spawn_blocking(move || {
            // Hold the turn until the job ends, even if the request is cancelled.
            let _turn = turn;
            job()
        });
        result.await.unwrap_or_else(|_| Err(Status::internal("the query failed unexpectedly")))
    }
}

/// As in the gateway, a browser's certificate grants nothing. That of `rusd ui` may name the user.
fn credentials(request: &Request, audit: Option<Arc<AuditedCall>>) -> Credentials {
    let mut bare = http::Request::new(());
    if let Some(audit) = audit {
        bare.extensions_mut().insert(audit);
    }
    if let Some(name) = request.extensions().get::<CertificateName>() {
        bare.extensions_mut().insert(name.clone());
    }
    if let Some(token) = request.headers().get(header::AUTHORIZATION) {
        bare.headers_mut().insert(header::AUTHORIZATION, token.clone());
    }
    Credentials::from_http(&bare)
}

fn parse<T: DeserializeOwned>(body: Bytes) -> Result<T, Status> {
    if memchr::memchr_iter(b',', &body).count() > MAX_BODY_ITEMS {
        return Err(Status::invalid_argument("the query has too many items"));
    }
    serde_json::from_slice(&body).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Bytes that are a base64 string in JSON.
#[derive(Default)]
struct Base64(Bytes);

impl Base64 {
    fn copy(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }

    fn key_range(&self) -> (Bytes, Bytes) {
        (self.0.clone(), Bytes::new())
    }

    fn prefix_range(&self) -> (Bytes, Bytes) {
        let all = Bytes::from_static(&[0]);
        if self.0.is_empty() { (all.clone(), all) } else { (self.0.clone(), prefix_end(&self.0)) }
    }
}

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(deserializer)?);
        bytes.map(|bytes| Self(bytes.into())).map_err(serde::de::Error::custom)
    }
}
