//! The HTTP endpoints of the client port (shared with gRPC), the metrics port and the peer port.

mod access_control;
mod conn_limit;
mod conn_monitor;
mod gateway;
pub mod gzip;
mod h2_compat;
pub mod health;
mod origin;
mod paths;
mod pings;
pub mod profiles;
pub mod serve;
mod sites;
pub mod startup;
mod ui;
mod ui_queries;
mod vars;

use crate::grpc::middleware::Middleware;
use crate::grpc::{self, Api};
use crate::metrics::Sources;
use access_control::AccessControl;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Extension, Router};
use gateway::Gateway;
use http_body_util::BodyExt;
use rusd_config::UiAccess;
use rusd_config::names::Commit;
use rusd_identity::remote;
use rusd_server::Server;
use rusd_storage::raft::run_blocking;
use serde_json::json;
use serve::ConnInfo;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt;

/// How much of an unused request body is drained, as in Go's servers. Some clients treat a response
/// that arrives while they send as a broken connection.
const DRAIN_BYTES_MAX: usize = 256 << 10;
/// Timeout for draining an unused request body. A slower client may see a broken connection.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves everything on the client port except gRPC. The gateway dispatches to `middleware`.
pub fn client_router(api: Api, middleware: &Middleware) -> Router {
    let server = api.server.clone();
    let audit = api.access.audit().cloned();
    let routes = metrics_router(api.clone())
        .merge(version_router(server.clone()))
        .merge(vars::router(server.clone()))
        .merge(sites::router(server.clone()));
    let routes = routes.merge(revisions_router(server.clone())).merge(ui::router(api));
    let has_ui = server.config.ui.access != UiAccess::Off;
    let routes = routes.fallback(move |request: Request| not_found_with_hint(request, has_ui));
    let routes = if server.config.enable_pprof { routes.merge(profiles::router()) } else { routes };
    let gateway = server.config.gateway.then(|| Gateway::new(middleware.clone()));
    Router::new().fallback(handle_client_request).with_state(ClientRoutes {
        access_control: AccessControl::new(server, audit),
        gateway,
        routes,
    })
}

/// The client port's HTTP routes and their access control.
#[derive(Clone)]
struct ClientRoutes {
    access_control: AccessControl,
    gateway: Option<Gateway>,
    routes: Router,
}

async fn handle_client_request(
    State(ClientRoutes { access_control, gateway, routes }): State<ClientRoutes>,
    Extension(conn): Extension<ConnInfo>,
    mut request: Request,
) -> Response {
    let redirect = paths::redirect(&request, gateway.as_ref().map(|_| access_control::GATEWAY));
    if paths::unescape(&mut request).is_err() {
        let headers =
            [(header::CONTENT_TYPE, "text/plain; charset=utf-8"), (header::CONNECTION, "close")];
        return (StatusCode::BAD_REQUEST, headers, "400 Bad Request").into_response();
    }
    if let Some(rejection) = access_control.check(&conn, &mut request) {
        drain_body(request.into_body()).await;
        return rejection;
    }
    let origin = access_control.allowed(&conn, &request);
    let is_for_gateway = request.uri().path().starts_with(access_control::GATEWAY)
        && request.method() != Method::OPTIONS;
    let mut response = match gateway.filter(|_| is_for_gateway && redirect.is_none()) {
        Some(gateway) => gateway.answer(&conn, request).await,
        None => {
            if !request.uri().path().starts_with(ui_queries::PATH) {
                drain_body(std::mem::take(request.body_mut())).await;
            }
            match redirect {
                _ if request.method() == Method::OPTIONS => StatusCode::OK.into_response(),
                Some(redirect) => redirect,
                None => routes.oneshot(request).await.into_response(),
            }
        }
    };
    if let Some(origin) = origin.filter(|_| response.status() != StatusCode::SWITCHING_PROTOCOLS) {
        access_control::add_cors_headers(origin, &mut response);
    }
    response
}

/// Drains an unused request body, within a size limit and a timeout.
async fn drain_body(mut body: Body) {
    let rest = async {
        let mut bytes = 0;
        while let Some(Ok(frame)) = body.frame().await
            && bytes < DRAIN_BYTES_MAX
        {
            bytes += frame.into_data().map_or(0, |data| data.len());
        }
    };
    // A client that sends more gets the response anyway.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
}

/// Serves only health and metrics, for `--listen-metrics-urls`.
pub fn metrics_router(api: Api) -> Router {
    let checks = health::HealthChecker {
        timeout: api.server.config.request_timeout(),
        metrics: api.metrics.clone(),
        member: api.server.clone(),
    };
    Router::new().route("/metrics", any(metrics)).with_state(api).merge(health::router(checks))
}

/// Serves the plain HTTP endpoints of the peer port.
pub fn peer_router(server: Arc<Server>) -> Router {
    let leases = Router::new()
        .route("/leases", any(retry_lease_request))
        .route("/leases/internal", any(retry_lease_request));
    let downgrade = Router::new()
        .route("/downgrade/enabled", get(is_downgrading))
        .layer(axum::middleware::from_fn(only_get));
    Router::new()
        .route("/members", get(members))
        .merge(downgrade)
        .with_state(server.clone())
        .merge(version_router(server))
        .merge(leases)
}

/// Makes an etcd member retry a lease request. It sends one here if this member was its leader just
/// before becoming a rusd. It would take a 404 for an expired lease, and report that to its client.
async fn retry_lease_request() -> Response {
    plain_text(
        StatusCode::REQUEST_TIMEOUT,
        "waiting for node to catch up its applied index has timed out\n",
    )
}

fn version_router(server: Arc<Server>) -> Router {
    Router::new()
        .route("/version", get(version))
        .with_state(server)
        .layer(axum::middleware::from_fn(only_get))
}

/// Serves the endpoint that `rusd undo --before=5m` uses.
fn revisions_router(server: Arc<Server>) -> Router {
    Router::new()
        .route("/rusd/revisions", get(revisions))
        .with_state(server)
        .layer(axum::middleware::from_fn(only_get))
}

/// Returns this member's samples of (likely age in seconds, revision), and their least ages.
async fn revisions(State(server): State<Arc<Server>>) -> Response {
    let samples = server.revision_times.both_ages();
    let ages: Vec<_> = samples.iter().map(|it| (it.likely.as_secs_f64(), it.revision)).collect();
    let least: Vec<_> = samples.iter().map(|it| it.least.as_secs_f64()).collect();
    let known = ages.first().map_or(0.0, |(oldest, _)| *oldest);
    axum::Json(json!({"known_seconds": known, "revisions": ages, "least_seconds": least}))
        .into_response()
}

/// Builds a plain text response with `nosniff`, like Go's `http.Error`.
fn plain_text(status: StatusCode, text: impl Into<Body>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, text.into()).into_response()
}

/// Returns Go's 404 response.
async fn not_found() -> Response {
    plain_text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Returns Go's 404 response, with usage hints for interactive clients.
async fn not_found_with_hint(request: Request, has_ui: bool) -> Response {
    if !is_interactive(request.headers()) {
        return not_found().await;
    }
    let ui_hint = if has_ui { "Web UI: /ui\n" } else { "" };
    let text = "404 page not found\n\nThis is rusd, an etcd v3 server. Keys are read and written over \
         gRPC, by `etcdctl` for example, and with curl:\ncurl http://localhost:2379/v3/kv/put -d \
         '{\"key\":\"Zm9v\",\"value\":\"YmFy\"}'\nOther endpoints: /health, /livez, /readyz, \
         /version and /metrics.\n";
    plain_text(StatusCode::NOT_FOUND, format!("{text}{ui_hint}"))
}

/// Responds to clients that mistook the peer port for the client port.
pub async fn wrong_port(request: Request, client_urls: String) -> Response {
    let text = format!("this is the peer port; clients are served at {client_urls}");
    let is_grpc = request
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    if is_grpc {
        return tonic::Status::unimplemented(text).into_http::<Body>();
    }
    match is_interactive(request.headers()) {
        true => plain_text(StatusCode::NOT_FOUND, format!("404 page not found\n\n{text}\n")),
        false => not_found().await,
    }
}

/// Whether the client looks interactive: a browser, curl or wget.
fn is_interactive(headers: &HeaderMap) -> bool {
    let has = |name, needles: &[&str]| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .is_some_and(|text| needles.iter().any(|needle| text.contains(needle)))
    };
    has(header::ACCEPT, &["text/html"]) || has(header::USER_AGENT, &["curl/", "Wget/"])
}

/// Allows only GET, not even HEAD.
async fn only_get(request: Request, next: Next) -> Response {
    if request.method() == Method::GET {
        return next.run(request).await;
    }
    ([(header::ALLOW, "GET")], plain_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n"))
        .into_response()
}

async fn metrics(State(api): State<Api>, headers: HeaderMap) -> Response {
    // With `--metrics=extensive` this scans the index.
    let text = run_blocking(|| {
        let sources = Sources { server: &api.server, hub: &api.hub, leases: &api.leases };
        api.metrics.render_with(sources, api.access.audit().map(|log| &**log))
    });
    gzip::response(&headers, "text/plain; version=0.0.4; charset=utf-8; escaping=underscores", text)
}

/// Returns exactly etcd's JSON, because some clients reject other fields. rusd's own version is in
/// response headers (`curl -i`).
async fn version(State(server): State<Arc<Server>>) -> Response {
    let storage = Some(server.state.cluster_version())
        .filter(|version| !version.is_empty())
        .unwrap_or_else(|| "unknown".into());
    // Formatted by hand, because the fields must be in etcd's order.
    let text = format!(
        r#"{{"etcdserver":"{}","etcdcluster":"{}","storage":"{storage}"}}"#,
        rusd_config::names::ETCD_VERSION,
        grpc::cluster_version(&server)
    );
    let commit = Commit::current();
    let build = [
        ("rusd-version", env!("CARGO_PKG_VERSION").to_owned()),
        ("rusd-commit", commit.short().to_owned()),
        ("rusd-commit-date", commit.dated()),
    ];
    (build, [(header::CONTENT_TYPE, "application/json")], text).into_response()
}

/// Returns whether a downgrade is in progress, with a linearizable read. Joining members request
/// this.
async fn is_downgrading(State(server): State<Arc<Server>>) -> Response {
    let mut response = match server.read.linearizable().await {
        Ok(()) => {
            let is_under_way = server.state.downgrade().is_some_and(|target| !target.is_empty());
            ([(header::CONTENT_TYPE, "text/plain")], is_under_way.to_string()).into_response()
        }
        Err(error) => {
            let text =
                format!("failed linearized read: {}\n", tonic::Status::from(error).message());
            plain_text(StatusCode::INTERNAL_SERVER_ERROR, text)
        }
    };
    if let Ok(id) = HeaderValue::try_from(format!("{:x}", server.identity.cluster_id)) {
        response.headers_mut().insert("X-Etcd-Cluster-ID", id);
    }
    response
}

async fn members(State(server): State<Arc<Server>>) -> Response {
    let members: Vec<_> = server
        .state
        .members()
        .into_iter()
        .map(|member| {
            let mut json =
                json!({"id": member.id, "peerURLs": member.peer_urls, "name": member.name});
            if !member.role().is_listed_as_voter() {
                json["isLearner"] = true.into();
            }
            if !member.client_urls.is_empty() {
                json["clientURLs"] = member.client_urls.into();
            }
            json
        })
        .collect();
    let mut response = axum::Json(members).into_response();
    if let Ok(id) = HeaderValue::try_from(format!("{:x}", server.identity.cluster_id)) {
        response.headers_mut().insert("X-Etcd-Cluster-ID", id);
    }
    // This header lets a joining rusd detect an incompatible cluster immediately, instead of
    // waiting forever.
    if let Ok(range) = HeaderValue::try_from(remote::protocol_header(server.state.oldest_reader()))
    {
        response.headers_mut().insert(remote::PROTOCOL_HEADER, range);
    }
    let bound = server.state.members().into_iter().filter(|member| member.data_dir_id != 0);
    let bound: Vec<String> = bound.map(|member| format!("{:x}", member.id)).collect();
    if let Ok(bound) = HeaderValue::try_from(bound.join(",")) {
        response.headers_mut().insert(remote::BOUND_HEADER, bound);
    }
    let timing = format!(
        "{}-{}",
        server.config.heartbeat_interval.as_millis(),
        server.config.election_timeout.as_millis()
    );
    if let Ok(timing) = HeaderValue::try_from(timing) {
        response.headers_mut().insert(remote::TIMING_HEADER, timing);
    }
    response
}
