//! Decides which web pages may use a member. CORS headers alone do not: a browser sends a plain
//! POST or opens a WebSocket without asking first, and adds its client certificate.

use super::serve::ConnInfo;
use axum::extract::Request;
use http::uri::Authority;
use http::{HeaderValue, header};
use rusd_config::Config;
use std::net::IpAddr;

/// Returns the value for `Access-Control-Allow-Origin`, if `--cors` allows the request's origin.
pub fn allowed(config: &Config, conn: &ConnInfo, request: &Request) -> Option<HeaderValue> {
    let origin = request.headers().get(header::ORIGIN);
    // The default must not lend a certificate to every page, nor open a developer's machine.
    let is_guarded = origin.is_some() && (conn.remote.certificate.is_some() || config.is_embedded);
    if config.cors.is_empty() && !is_guarded || config.cors.iter().any(|listed| listed == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    let text = without_default_port(origin?.to_str().ok()?);
    let is_listed = |listed: &String| without_default_port(listed).eq_ignore_ascii_case(text);
    origin.filter(|_| config.cors.iter().any(is_listed)).cloned()
}

/// Whether a request may come from a page that this port has not served.
pub fn is_foreign(config: &Config, conn: &ConnInfo, request: &Request) -> bool {
    let text = |name: &str| Some(request.headers().get(name)?.to_str().unwrap_or("null"));
    let Some(origin) = text("origin") else { return false };
    let host = request.uri().authority().cloned().or_else(|| text("host")?.parse().ok());
    let Some(host) = host else { return true };
    if config.is_embedded && is_rebound(config, conn, &host) {
        return true;
    }
    // A script may set `User-Agent` on a plain request. It can set neither that on a WebSocket, nor
    // `Upgrade` on anything else, so only the two together show that no page is the sender.
    let is_library = text("upgrade").is_some()
        && !text("user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"));
    // The browser's own verdict also survives a reverse proxy that rewrites the host.
    if let Some(site) = text("sec-fetch-site") {
        return site != "same-origin";
    }
    let (scheme, rest) = origin.split_once("://").unwrap_or(("", origin));
    let own = format!("{}://{host}", if conn.is_tls && !is_library { "https" } else { scheme });
    let is_own = without_default_port(origin).eq_ignore_ascii_case(without_default_port(&own));
    if is_own || !is_library {
        return !is_own;
    }
    // WebSocket libraries make up an origin: a local one, or one that no page can have.
    let is_made_up = ["localhost", "127.0.0.1", host.host()].contains(&rest)
        || rest.contains('/')
        || !matches!(scheme, "http" | "https") && origin != "null";
    !is_made_up
}

/// Whether an unknown host name leads to a loopback port. With such a name, any page can make
/// itself the port's own origin.
fn is_rebound(config: &Config, conn: &ConnInfo, host: &Authority) -> bool {
    let name = host.host().trim_matches(['[', ']']);
    let is_known = name.parse::<IpAddr>().is_ok()
        || name.rsplit('.').next() == Some("localhost")
        || config.host_whitelist.iter().any(|listed| listed == name);
    !is_known && !conn.is_tls && conn.local.is_some_and(|at| at.ip().to_canonical().is_loopback())
}

/// Browsers omit that port, and `--cors` requires it.
fn without_default_port(origin: &str) -> &str {
    let port = if origin.starts_with("https:") { ":443" } else { ":80" };
    origin.strip_suffix(port).unwrap_or(origin)
}
