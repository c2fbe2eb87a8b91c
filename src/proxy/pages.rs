//! The gRPC proxy's HTTP endpoints. As in etcd's proxy, `/health` and `/metrics` describe the
//! cluster, and those under `/proxy` the proxy itself.

use super::members::Members;
use crate::http::{health, squeezed};
use crate::identity::remote;
use crate::pb::etcdserverpb::RangeRequest;
use crate::pb::etcdserverpb::kv_client::KvClient;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

/// Timeout of a health check.
const PATIENCE: Duration = Duration::from_secs(1);
/// Timeout for fetching a member's metrics.
const SCRAPE: Duration = Duration::from_secs(10);
const PAGE: &str = "text/plain; version=0.0.4";
/// A member's error for an anonymous request when authentication is enabled. It implies nothing
/// about the cluster's health.
const WHO_ASKS: &str = "etcdserver: user name is empty";

/// Serves all endpoints.
pub fn router(members: Arc<Members>) -> Router {
    Router::new()
        .route("/health", get(is_healthy))
        .route("/metrics", get(of_member))
        .route("/proxy/health", get(is_healthy))
        .route("/proxy/metrics", get(of_proxy))
        .with_state(members)
}

/// Reads a key, as etcd's proxy does. This checks the whole path: proxy, member and quorum.
async fn is_healthy(State(members): State<Arc<Members>>) -> Response {
    let request = RangeRequest { key: "a".into(), keys_only: true, ..Default::default() };
    let mut member = KvClient::new(members.ways.next());
    let asked = tokio::time::timeout(PATIENCE, member.range(request)).await;
    health::page(match asked.unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded"))) {
        Ok(_) => None,
        Err(status) if status.code() == Code::PermissionDenied => None,
        Err(status) if status.message() == WHO_ASKS && page(&members, "/health", PATIENCE).await.is_some() => None,
        Err(status) => Some(format!("GET ERROR:{}", status.message())),
    })
}

/// Returns a member's metrics.
async fn of_member(State(members): State<Arc<Members>>, headers: HeaderMap) -> Response {
    match page(&members, "/metrics", SCRAPE).await {
        Some(text) => squeezed::page(&headers, PAGE, text),
        None => (StatusCode::INTERNAL_SERVER_ERROR, "Internal server error\n").into_response(),
    }
}

/// Returns this process's metrics, including client RPCs.
async fn of_proxy(State(members): State<Arc<Members>>, headers: HeaderMap) -> Response {
    squeezed::page(&headers, PAGE, members.metrics.render_alone())
}

async fn page(members: &Members, path: &str, patience: Duration) -> Option<bytes::Bytes> {
    remote::page(&members.dialer, &members.ways.urls(), path, patience).await
}
