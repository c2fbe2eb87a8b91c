//! Access control for plain HTTP requests on the client port, in etcd's order: rewrite `/v3beta/`
//! paths, check the host whitelist, and reject gateway requests that rely on a certificate's common
//! name. Then requests of foreign pages are rejected.

use super::serve::ConnInfo;
use super::{origin, plain_text};
use axum::extract::Request;
use axum::response::Response;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, StatusCode, Uri, Version, header};
use rusd_config::UiAccess;
use rusd_gocompat::quote;
use rusd_server::Server;
use rusd_server::access::CertificateName;
use rusd_server::audit::AuditLog;
use std::sync::Arc;

/// Path prefix of the JSON gateway.
pub const GATEWAY: &str = "/v3/";
/// The prefix that old clients use.
pub const GATEWAY_BETA: &str = "/v3beta/";
/// `rusd ui` puts this before a path to act as the user that its certificate names.
const AS_CERTIFICATE: &str = "/rusd.ui.AsCertificate";
/// How much of a rejected origin is logged.
const MAX_ORIGIN_BYTES: usize = 300;

/// Admits or rejects requests. Shared by all connections.
#[derive(Clone)]
pub struct AccessControl {
    server: Arc<Server>,
    audit: Option<Arc<AuditLog>>,
}

impl AccessControl {
    /// Creates the access control for this member's flags.
    pub fn new(server: Arc<Server>, audit: Option<Arc<AuditLog>>) -> Self {
        Self { server, audit }
    }

    /// Returns `None` to admit a request, or the response that rejects it.
    pub fn check(&self, conn: &ConnInfo, request: &mut Request) -> Option<Response> {
        replace_prefix(request, GATEWAY_BETA, GATEWAY);
        self.accept_certificate(conn, request);
        if !conn.is_tls {
            return self.check_host(request).or_else(|| self.check_origin(conn, request));
        }
        let text = "CommonName of client sending a request against gateway will be ignored and not \
             used as expected\n";
        // A browser cannot leave its certificate out. The web UI signs in with a password, and
        // the certificate's name grants it nothing.
        let is_ui = self.server.config.ui.access != UiAccess::Off && is_same_origin(request);
        (self.has_cert_user(conn) && !is_ui && request.uri().path().starts_with(GATEWAY))
            .then(|| plain_text(StatusCode::BAD_REQUEST, text))
            .or_else(|| self.check_origin(conn, request))
    }

    /// Lets `rusd ui` act as the user of its certificate, who may have no password.
    ///
    /// The gateway otherwise ignores that user, because browsers and reverse proxies present their
    /// certificates on behalf of others. So the request must be one that only a sender of gRPC can
    /// make, who is that user already: a POST over HTTP/2, to a path among the gRPC services, and
    /// without the `Origin` that a browser adds. A port that serves only HTTP proves nothing of
    /// the kind.
    fn accept_certificate(&self, conn: &ConnInfo, request: &mut Request) {
        let is_like_grpc = request.version() == Version::HTTP_2
            && request.method() == Method::POST
            && !request.headers().contains_key(header::ORIGIN);
        if is_like_grpc
            && self.server.config.listen_client_http_urls.is_empty()
            && self.server.config.ui.access != UiAccess::Off
            && self.has_cert_user(conn)
            && let Some(certificate) = &conn.remote.certificate
            && self.server.state.auth().user(&certificate.common_name).is_some()
            && replace_prefix(request, AS_CERTIFICATE, "")
        {
            request.extensions_mut().insert(CertificateName(certificate.common_name[..].into()));
        }
    }

    fn check_origin(&self, conn: &ConnInfo, request: &Request) -> Option<Response> {
        let path = request.uri().path();
        if !(path.starts_with(GATEWAY) || path.starts_with("/ui"))
            || request.method() == Method::OPTIONS
            || self.allowed(conn, request).is_some()
            || !origin::is_foreign(&self.server.config, conn, request)
        {
            return None;
        }
        let text = "requests from this origin are not allowed; see --cors";
        let origin = request.headers().get(header::ORIGIN)?.as_bytes();
        let origin = &*String::from_utf8_lossy(&origin[..origin.len().min(MAX_ORIGIN_BYTES)]);
        tracing::warn!(origin, remote = %conn.remote.address, "{text}");
        if let Some(log) = &self.audit {
            let call = log.begin(&format!("HTTP{path}"), &conn.remote);
            call.set_target(origin);
            call.finish(Some(&tonic::Status::permission_denied(text)));
        }
        Some(plain_text(StatusCode::FORBIDDEN, format!("{text}\n")))
    }

    /// DNS rebinding protection: a web page whose host name resolves to this member could reach it
    /// through a browser, but cannot forge the `Host` header.
    fn check_host(&self, request: &Request) -> Option<Response> {
        let field = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let host = without_port(
            request
                .uri()
                .authority()
                .map(|authority| authority.as_str())
                .or(field)
                .unwrap_or_default(),
        );
        if is_listed(&self.server.config.host_whitelist, host) {
            return None;
        }
        tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
        let quoted = quote(host);
        Some(plain_text(
            StatusCode::MISDIRECTED_REQUEST,
            format!(
                "\netcd received your request, but the Host header was unrecognized.\n\nTo fix \
                 this, choose one of the following options:\n- Enable TLS, then any HTTPS \
                 request will be allowed.\n- Add the hostname you want to use to the whitelist \
                 in settings.\n  - e.g. etcd --host-whitelist {quoted}\n\nThis requirement has \
                 been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n\n"
            ),
        ))
    }

    /// Whether the client certificate names a user, as whom a gRPC request would be authenticated.
    fn has_cert_user(&self, conn: &ConnInfo) -> bool {
        let config = &self.server.config;
        let named = conn
            .remote
            .certificate
            .as_ref()
            .is_some_and(|certificate| !certificate.common_name.is_empty());
        named
            && config.gateway
            && config.security.clients.settings.client_cert_auth
            && self.server.state.is_auth_enabled()
    }

    /// Returns the `Access-Control-Allow-Origin` value for this origin; `None` if it is not
    /// allowed.
    pub fn allowed(&self, conn: &ConnInfo, request: &Request) -> Option<HeaderValue> {
        origin::allowed(&self.server.config, conn, request)
    }
}

/// Replaces the start of the request's path. Returns whether it has done so.
fn replace_prefix(request: &mut Request, old: &str, new: &str) -> bool {
    let rest = request.uri().path_and_query().and_then(|path| path.as_str().strip_prefix(old));
    let Some(Ok(path)) = rest.map(|rest| PathAndQuery::try_from(format!("{new}{rest}"))) else {
        return false;
    };
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = Some(path);
    *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    true
}

/// Whether a request over TLS comes from a page of this port. `Sec-Fetch-Site` also survives a
/// reverse proxy that rewrites the host.
fn is_same_origin(request: &Request) -> bool {
    let text = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let host = request.uri().authority().map(|authority| authority.as_str()).or(text("host"));
    let origin = text("origin").and_then(|origin| origin.strip_prefix("https://"));
    text("sec-fetch-site") == Some("same-origin") || (origin.is_some() && origin == host)
}

/// Adds the CORS headers.
pub fn add_cors_headers(origin: HeaderValue, response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
    );
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("accept, content-type, authorization"),
    );
}

fn is_listed(allowed: &[String], one: &str) -> bool {
    allowed.iter().any(|allowed| allowed == "*" || allowed == one)
}

/// Returns the host of `host:port` as Go's `SplitHostPort` does, or the input if it does not parse.
fn without_port(text: &str) -> &str {
    let bare = text.rsplit_once(':').and_then(|(host, _)| match host.strip_prefix('[') {
        Some(address) => address.strip_suffix(']'),
        None => (!host.contains(':')).then_some(host),
    });
    bare.filter(|host| !host.contains(['[', ']'])).unwrap_or(text)
}

#[test]
fn host_and_port_split_as_in_go() {
    for (text, host) in [
        ("localhost:2379", "localhost"),
        ("localhost", "localhost"),
        ("[::1]:2379", "::1"),
        ("[::1]", "[::1]"),
        ("::1", "::1"),
        ("a:b:c", "a:b:c"),
        (":2379", ""),
        ("", ""),
    ] {
        assert_eq!(without_port(text), host, "{text}");
    }
}
