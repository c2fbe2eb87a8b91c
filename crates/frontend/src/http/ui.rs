//! The web UI at `/ui`: its static assets, which are embedded in the binary, and access control.
//!
//! The UI fetches all data from the JSON gateway and `ui_queries` as the signed-in user, so the
//! assets hold no secrets. But without TLS or authentication the gateway is open to everyone, and a
//! UI advertises that to people who have never heard of etcd. Hence `--rusd-ui=auto`.
//!
//! The Content Security Policy forbids external resources and inline scripts, so markup in a key
//! cannot cause XSS.

use super::serve::ConnInfo;
use super::{gzip, plain_text, ui_queries};
use crate::grpc::Api;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use rusd_config::UiAccess;
use rusd_server::Server;
use rusd_transport::{Address, RemotePeer};
use serde_json::json;
use sha1::{Digest, Sha1};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Embeds files from the `ui` directory. The extension determines the content type.
macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("ui/", $name)))),*] };
}

/// The assets, by their names under `/ui/`.
const FILES: &[(&str, &str)] = files![
    "page.html",
    "style.css",
    "views.css",
    "api.js",
    "backups.js",
    "bytes.js",
    "clients.js",
    "cluster.js",
    "compare.js",
    "components.js",
    "deletions.js",
    "diff.js",
    "dom.js",
    "edit.js",
    "folder.js",
    "format.js",
    "groups.js",
    "history.js",
    "key.js",
    "keys.js",
    "layout.js",
    "leases.js",
    "limits.js",
    "main.js",
    "map.js",
    "plot.js",
    "prefixes.js",
    "preview.js",
    "recent.js",
    "route.js",
    "search.js",
    "session.js",
    "signin.js",
    "state.js",
    "text.js",
    "times.js",
    "treemap.js",
    "users.js",
];
/// The HTML entry point.
const PAGE: &str = "page.html";

/// Content types by file extension.
const CONTENT_TYPES: [(&str, &str); 4] = [
    (".html", "text/html; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".svg", "image/svg+xml"),
];

/// The Content Security Policy. `connect-src` allows the gateway.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src \
     'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Headers of every response under `/ui`.
const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    // Browsers may cache a file, but must revalidate it.
    (header::CACHE_CONTROL, "no-cache"),
];

/// Headers in which a proxy names the original client.
const FORWARDING_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// Serves the web UI, unless it is disabled.
pub fn router(api: Api) -> Router {
    let server = api.server.clone();
    if server.config.ui.access == UiAccess::Off {
        return Router::new();
    }
    let about = Router::new().route("/ui/about.json", get(about)).with_state(server.clone());
    let routes = FILES.iter().fold(about, |routes, (name, text)| {
        let file = Asset::new(name, text);
        let respond = get(move |headers: HeaderMap| std::future::ready(file.respond(&headers)));
        let routes = if *name == PAGE { routes.route("/ui", respond.clone()) } else { routes };
        routes.route(&format!("/ui/{name}"), respond)
    });
    // Asset URLs are relative to `/ui`, so that a reverse proxy may add a path prefix.
    routes
        .route("/ui/", get(|| async { Redirect::temporary("../ui") }))
        .merge(ui_queries::router(api))
        .layer(from_fn_with_state(server, check_access))
}

/// Enforces access control and adds the security headers.
async fn check_access(
    State(server): State<Arc<Server>>,
    Extension(conn): Extension<ConnInfo>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match denial_reason(&server, &conn, request.headers()) {
        None => next.run(request).await,
        Some(refusal) => plain_text(StatusCode::FORBIDDEN, refusal),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Returns why access is denied; `None` if it is allowed.
fn denial_reason(server: &Server, conn: &ConnInfo, headers: &HeaderMap) -> Option<&'static str> {
    let is_open =
        server.config.ui.access == UiAccess::On || conn.is_tls || server.state.is_auth_enabled();
    if !is_open && !is_local_client(&conn.remote, headers) {
        return Some(
            "The web UI is restricted to localhost, because the client port has neither TLS nor \
             authentication; --rusd-ui=on allows all clients.\n",
        );
    }
    let needs =
        "The web UI needs the JSON gateway, which --enable-grpc-gateway=false has disabled.\n";
    (!server.config.gateway).then_some(needs)
}

/// Whether the client is on this machine. A local proxy may forward remote clients, and most
/// proxies declare that in a header.
fn is_local_client(remote: &RemotePeer, headers: &HeaderMap) -> bool {
    let is_connected = match remote.address {
        Address::Tcp(address) => is_loopback(address.ip()),
        Address::Unix => true,
    };
    let forwarded = FORWARDING_HEADERS.iter().flat_map(|name| headers.get_all(*name));
    is_connected
        && forwarded.map(|value| value.to_str().unwrap_or_default()).all(lists_only_loopback)
}

fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

/// Whether a forwarding header lists only loopback addresses. An obfuscated address counts as
/// remote.
fn lists_only_loopback(value: &str) -> bool {
    value.split(',').all(|one| {
        // `Forwarded` has several fields per hop: `for="[::1]:4711";proto=http`.
        let named = one
            .split(';')
            .filter_map(|field| field.trim().split_once('='))
            .find(|(name, _)| name.eq_ignore_ascii_case("for"));
        let one = named.map_or(one, |(_, address)| address);
        let text = one.trim().trim_matches('"');
        let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        let address =
            bare.parse().ok().or_else(|| text.parse().ok().map(|address: SocketAddr| address.ip()));
        address.is_some_and(is_loopback)
    })
}

/// Returns the settings that the UI needs before sign-in.
async fn about(State(server): State<Arc<Server>>) -> Response {
    Json(json!({"version": env!("CARGO_PKG_VERSION"), "name": server.config.name, "edit": server.config.ui.edit})).into_response()
}

/// A static asset.
#[derive(Clone)]
struct Asset {
    kind: &'static str,
    text: &'static str,
    /// The ETag, a hash of the content.
    tag: HeaderValue,
}

impl Asset {
    fn new(name: &str, text: &'static str) -> Self {
        let kind = CONTENT_TYPES
            .iter()
            .find(|(extension, _)| name.ends_with(extension))
            .map(|(_, kind)| *kind);
        let kind = kind.unwrap_or_else(|| panic!("no content type for {name}"));
        // A weak ETag, because the content is sent both compressed and uncompressed.
        let tag = format!("W/\"{}\"", STANDARD.encode(Sha1::digest(text)));
        Self {
            kind,
            text,
            tag: HeaderValue::try_from(tag).expect("base64 is a valid header value"),
        }
    }

    /// Sends the file, or 304 if the browser's copy is current.
    fn respond(&self, headers: &HeaderMap) -> Response {
        let known =
            headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
        let is_known = known
            .flat_map(|value| value.split(','))
            .any(|tag| tag.trim().as_bytes() == self.tag.as_bytes());
        let mut response = match is_known {
            true => StatusCode::NOT_MODIFIED.into_response(),
            false => gzip::response(headers, self.kind, self.text),
        };
        response.headers_mut().insert(header::ETAG, self.tag.clone());
        response.headers_mut().insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarding_headers_identify_remote_clients() {
        let here: RemotePeer = Address::Tcp("127.0.0.1:1".parse().expect("an address")).into();
        for (name, value, expected) in [
            ("accept", "*/*", true),
            ("x-forwarded-for", "127.0.0.1", true),
            ("x-forwarded-for", "::1, 127.0.0.2", true),
            ("x-forwarded-for", "127.0.0.1, 192.0.2.1", false),
            ("x-forwarded-for", "somebody", false),
            ("x-forwarded-for", "", false),
            ("x-real-ip", "192.0.2.1", false),
            ("forwarded", "for=127.0.0.1:80;proto=http, For=\"[::1]:4711\"", true),
            ("forwarded", "proto=http;for=\"[2001:db8::1]\"", false),
            ("forwarded", "for=_hidden", false),
            ("forwarded", "proto=http", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
            assert_eq!(is_local_client(&here, &headers), expected, "{name}: {value}");
        }
        for (address, expected) in
            [("192.0.2.1:1", false), ("[::ffff:127.0.0.1]:1", true), ("[::1]:1", true)]
        {
            let remote = Address::Tcp(address.parse().expect("an address")).into();
            assert_eq!(is_local_client(&remote, &HeaderMap::new()), expected, "{address}");
        }
        assert!(is_local_client(&Address::Unix.into(), &HeaderMap::new()));
    }
}
