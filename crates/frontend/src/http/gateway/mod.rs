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

mod error;
mod headers;
mod json;
mod request;
mod response;
mod routes;
mod schema;
mod websocket;

use super::drain_body;
use super::serve::ConnInfo;
use crate::grpc::deadline;
use crate::grpc::middleware::{Middleware, RequestBody};
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
pub(super) use error::unary_error;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use response::JsonResponse;
use rusd_server::access::CertificateName;
use rusd_transport::RemotePeer;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The gateway, shared by all connections.
#[derive(Clone)]
pub struct Gateway {
    middleware: Middleware,
    /// etcd's gateway uses a single gRPC connection, so `--max-concurrent-streams` limits all
    /// gateway RPCs together, and the excess waits.
    permits: Arc<Semaphore>,
    body_budget: request::BodyBudget,
}

impl Gateway {
    /// Creates a gateway that dispatches to this middleware.
    pub fn new(middleware: Middleware) -> Self {
        let permits = usize::try_from(middleware.max_concurrent_streams())
            .unwrap_or(usize::MAX)
            .min(Semaphore::MAX_PERMITS);
        Self {
            middleware,
            permits: Arc::new(Semaphore::new(permits)),
            body_budget: request::BodyBudget::default(),
        }
    }

    /// Handles a request whose path starts with `/v3/`.
    pub async fn answer(&self, conn: &ConnInfo, request: Request) -> Response {
        match websocket::is_upgrade(request.headers()) {
            true => websocket::upgrade_response(self, conn, request),
            false => self.call(&conn.remote, &conn.disconnected, request).await,
        }
    }

    /// Makes one RPC. As in etcd, it is cancelled when the client has `disconnected`, which must
    /// not then acquire a lock that it was waiting for.
    async fn call(
        &self,
        remote: &RemotePeer,
        disconnected: &CancellationToken,
        request: Request,
    ) -> Response {
        let status = match routes::find(request.uri().path()) {
            Some(method)
                if request.method() == Method::POST
                    && !headers::has_method_override(request.headers()) =>
            {
                let outcome = disconnected
                    .run_until_cancelled(self.dispatch(remote, disconnected, method, request))
                    .await;
                return outcome
                    .unwrap_or_else(|| Err(cancelled()))
                    .unwrap_or_else(|status| error::unary_error(&status));
            }
            Some(_) => Status::unimplemented("Method Not Allowed"),
            None => Status::not_found("Not Found"),
        };
        drain_body(request.into_body()).await;
        error::unary_error(&status)
    }

    async fn dispatch(
        &self,
        remote: &RemotePeer,
        disconnected: &CancellationToken,
        method: &'static schema::Method,
        request: Request,
    ) -> Result<Response, Status> {
        let (parts, body) = request.into_parts();
        let caller = parts.extensions.get().cloned();
        let deadline = deadline::of(&parts.headers)?;
        let bytes_max = self.middleware.request_bytes_max();
        let body = match method.is_client_streaming {
            true => Body::new(request::RequestStream::new(body, method.request, bytes_max)),
            false => Body::from(
                request::read_unary(body, method.request, bytes_max, &self.body_budget).await?,
            ),
        };
        let rpc = async {
            let permit = Arc::clone(&self.permits).acquire_owned().await.expect("never closed");
            let mut request = grpc_request(method, &parts.headers, deadline, body);
            // Only `rusd ui` has one: see `AccessControl`.
            if let Some(name) = parts.extensions.get::<CertificateName>() {
                request.extensions_mut().insert(name.clone());
            }
            let Ok::<_, Infallible>(response) =
                self.middleware.for_gateway(remote, caller).answer(request).await;
            (response, permit)
        };
        Ok(match with_deadline(deadline, rpc).await {
            Ok((response, permit)) => {
                let json = JsonResponse::new(response, method, disconnected.clone(), permit);
                json.over(parts.version).send().await
            }
            Err(status) if method.is_server_streaming => error::stream_error(&status),
            Err(status) => return Err(status),
        })
    }
}

/// Builds the request that a gRPC client would send.
fn grpc_request(
    method: &schema::Method,
    headers: &HeaderMap,
    deadline: Option<Instant>,
    body: Body,
) -> http::Request<RequestBody> {
    let mut request = http::Request::new(RequestBody::Gateway(body));
    *request.method_mut() = Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = method.path.clone();
    *request.headers_mut() = headers::metadata(headers);
    request
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    // gRPC allows eight digits. A deadline beyond 27 hours is rounded to hours.
    request.headers_mut().remove("grpc-timeout");
    if let Some(deadline) = deadline {
        let millis = deadline.saturating_duration_since(Instant::now()).as_millis() + 1;
        let timeout = if millis < 100_000_000 {
            format!("{millis}m")
        } else {
            format!("{}H", millis.div_ceil(3_600_000))
        };
        request.headers_mut().insert("grpc-timeout", timeout.try_into().expect("it is plain text"));
    }
    request
}

async fn with_deadline<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = T>,
) -> Result<T, Status> {
    match deadline {
        None => Ok(work.await),
        // Do not start the work, because some of it continues after cancellation.
        Some(deadline) if deadline <= Instant::now() => Err(deadline_exceeded()),
        Some(deadline) => {
            tokio::time::timeout_at(deadline, work).await.map_err(|_| deadline_exceeded())
        }
    }
}

fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

fn cancelled() -> Status {
    Status::cancelled("context canceled")
}

/// Builds a response with a JSON body.
fn json_response(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
