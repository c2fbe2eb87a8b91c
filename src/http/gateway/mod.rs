//! etcd's JSON gateway (grpc-gateway): `curl http://localhost:2379/v3/kv/put -d
//! '{"key":"Zm9v","value":"YmFy"}'`.
//!
//! ```text
//! POST /v3/... -> routes (method) -> headers (token, deadline)
//!   -> request (JSON to protobuf)
//!   -> Middleware, like any gRPC request: the same checks, limits, auth and metrics
//!   -> response (protobuf to JSON)
//! WebSocket    -> websocket: one message per request and per response line
//! ```
//!
//! Formats, status codes and error messages match etcd's. Requests are fully buffered before
//! parsing, up to the size that etcd accepts; responses are streamed.

mod answer;
mod headers;
mod json;
mod refusal;
mod request;
mod routes;
mod schema;
mod socket;

use super::serve::Visit;
use super::take_rest;
use crate::grpc::deadline;
use crate::grpc::front::{Front, Sent};
use answer::JsonAnswer;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use rusd_transport::Remote;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The gateway, shared by all connections.
#[derive(Clone)]
pub struct Gateway {
    front: Front,
    /// etcd's gateway uses a single gRPC connection, so `--max-concurrent-streams` limits all
    /// gateway RPCs together, and the excess waits.
    turns: Arc<Semaphore>,
    arriving: request::Arriving,
}

impl Gateway {
    /// Creates a gateway that dispatches to this middleware.
    pub fn new(front: Front) -> Self {
        let turns = usize::try_from(front.max_concurrent_streams()).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self { front, turns: Arc::new(Semaphore::new(turns)), arriving: request::Arriving::default() }
    }

    /// Handles a request whose path starts with `/v3/`.
    pub async fn answer(&self, visit: &Visit, request: Request) -> Response {
        match socket::is_upgrade(request.headers()) {
            true => socket::begin(self, visit, request),
            false => self.call(&visit.remote, &visit.left, request).await,
        }
    }

    /// Makes one RPC. As in etcd, it is cancelled when the client has `disconnected`, which must
    /// not then acquire a lock that it was waiting for.
    async fn call(&self, remote: &Remote, left: &CancellationToken, request: Request) -> Response {
        let status = match routes::find(request.uri().path()) {
            Some(method) if request.method() == Method::POST && !headers::mean_another_method(request.headers()) => {
                let outcome = left.run_until_cancelled(self.ask(remote, left, method, request)).await;
                return outcome.unwrap_or_else(|| Err(given_up())).unwrap_or_else(|status| refusal::answer(&status));
            }
            Some(_) => Status::unimplemented("Method Not Allowed"),
            None => Status::not_found("Not Found"),
        };
        take_rest(request.into_body()).await;
        refusal::answer(&status)
    }

    async fn ask(
        &self,
        remote: &Remote,
        left: &CancellationToken,
        method: &'static schema::Method,
        request: Request,
    ) -> Result<Response, Status> {
        let (parts, body) = request.into_parts();
        let caller = parts.extensions.get().cloned();
        let deadline = deadline::of(&parts.headers)?;
        let bytes_max = self.front.request_bytes_max();
        let body = match method.takes_many {
            true => Body::new(request::Many::new(body, method.request, bytes_max)),
            false => Body::from(request::one(body, method.request, bytes_max, &self.arriving).await?),
        };
        let asked = async {
            let turn = Arc::clone(&self.turns).acquire_owned().await.expect("never closed");
            let Ok::<_, Infallible>(response) =
                self.front.for_gateway(remote, caller).answer(grpc(method, &parts.headers, deadline, body)).await;
            (response, turn)
        };
        Ok(match in_time(deadline, asked).await {
            Ok((response, turn)) => JsonAnswer::new(response, method, deadline, left.clone(), turn).send().await,
            Err(status) if method.gives_many => refusal::line(&status),
            Err(status) => return Err(status),
        })
    }
}

/// Builds the request that a gRPC client would send.
fn grpc(method: &schema::Method, headers: &HeaderMap, deadline: Option<Instant>, body: Body) -> http::Request<Sent> {
    let mut request = http::Request::new(Sent::Gateway(body));
    *request.method_mut() = Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = method.path.clone();
    *request.headers_mut() = headers::metadata(headers);
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    // The middleware uses this deadline only for metrics; the gateway enforces it.
    if let Some(millis) = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()).as_millis().max(1))
        && let Ok(timeout) = HeaderValue::try_from(format!("{millis}m"))
    {
        request.headers_mut().insert("grpc-timeout", timeout);
    }
    request
}

async fn in_time<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Result<T, Status> {
    match deadline {
        None => Ok(work.await),
        // Do not start the work, because some of it continues after cancellation.
        Some(deadline) if deadline <= Instant::now() => Err(too_late()),
        Some(deadline) => tokio::time::timeout_at(deadline, work).await.map_err(|_| too_late()),
    }
}

fn too_late() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

fn given_up() -> Status {
    Status::cancelled("context canceled")
}

/// Builds a response with a JSON body.
fn in_json(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
