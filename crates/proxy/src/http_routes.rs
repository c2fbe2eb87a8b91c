//! The gRPC proxy's HTTP endpoints. As in etcd's proxy, `/health` and `/metrics` describe the
//! cluster, and those under `/proxy` the proxy itself.

use super::status::UNAUTHENTICATED;
use super::upstream::Upstream;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rusd_api::etcdserverpb::RangeRequest;
use rusd_api::etcdserverpb::kv_client::KvClient;
use rusd_frontend::http::{gzip, health};
use rusd_identity::remote;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

/// Timeout of a health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for fetching a member's metrics.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4";

/// Serves all endpoints.
pub fn router(members: Arc<Upstream>) -> Router {
    Router::new()
        .route("/health", get(is_healthy))
        .route("/metrics", get(member_metrics))
        .route("/proxy/health", get(is_healthy))
        .route("/proxy/metrics", get(proxy_metrics))
        .with_state(members)
}

/// Reads a key, as etcd's proxy does. This checks the whole path: proxy, member and quorum.
async fn is_healthy(State(members): State<Arc<Upstream>>) -> Response {
    let request = RangeRequest { key: "a".into(), keys_only: true, ..Default::default() };
    let mut member = KvClient::new(members.cluster.clone());
    let result = tokio::time::timeout(HEALTH_TIMEOUT, member.range(request)).await;
    health::page(
        match result.unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded")))
        {
            Ok(_) => None,
            Err(status) if status.code() == Code::PermissionDenied => None,
            Err(status)
                if status.message() == UNAUTHENTICATED
                    && fetch(&members, "/health", HEALTH_TIMEOUT).await.is_some() =>
            {
                None
            }
            Err(status) => Some(format!("GET ERROR:{}", status.message())),
        },
    )
}

/// Returns a member's metrics.
async fn member_metrics(State(members): State<Arc<Upstream>>, headers: HeaderMap) -> Response {
    match fetch(&members, "/metrics", SCRAPE_TIMEOUT).await {
        Some(text) => gzip::response(&headers, METRICS_CONTENT_TYPE, text),
        None => (StatusCode::INTERNAL_SERVER_ERROR, "Internal server error\n").into_response(),
    }
}

/// Returns this process's metrics, including client RPCs.
async fn proxy_metrics(State(members): State<Arc<Upstream>>, headers: HeaderMap) -> Response {
    let (watchers, events) = members.watches.coalesced();
    let text = members.metrics.render_coalescing_proxy(watchers, events);
    gzip::response(&headers, METRICS_CONTENT_TYPE, text)
}

async fn fetch(members: &Upstream, path: &str, timeout: Duration) -> Option<bytes::Bytes> {
    remote::page(&members.dialer, &members.cluster.balancer.urls(), path, timeout).await
}
