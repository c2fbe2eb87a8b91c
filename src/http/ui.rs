//! The page for people, at `/ui`: its files, which are part of the program, and who gets them.
//!
//! Whatever the page shows it asks the JSON gateway for, in the name of whoever has signed in. So
//! these files hold no secret. But over a plain port without users that gateway gives everything to
//! everybody, and a page makes that known to people who have never heard of etcd. Hence
//! `--rusd-ui=auto`.
//!
//! The files may load nothing from elsewhere, and run no script that isn't a file here. So a key
//! that holds markup is never more than text.

use super::serve::Visit;
use super::{lines, squeezed};
use crate::config::Visitors;
use crate::server::Server;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use rusd_transport::{Address, Remote};
use serde_json::json;
use sha1::{Digest, Sha1};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Names files of the folder `ui`. What type each has, its ending says.
macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("ui/", $name)))),*] };
}

/// The files of the page, by their names below `/ui/`.
const FILES: &[(&str, &str)] = files![
    "page.html",
    "style.css",
    "views.css",
    "api.js",
    "bytes.js",
    "clients.js",
    "cluster.js",
    "components.js",
    "diff.js",
    "dom.js",
    "edit.js",
    "format.js",
    "groups.js",
    "health.js",
    "history.js",
    "key.js",
    "keys.js",
    "kinds.js",
    "kubernetes.js",
    "layout.js",
    "main.js",
    "map.js",
    "plot.js",
    "prefixes.js",
    "preview.js",
    "protobuf.js",
    "recent.js",
    "route.js",
    "session.js",
    "signin.js",
    "state.js",
    "text.js",
    "treemap.js",
];
/// The file that is the page itself.
const PAGE: &str = "page.html";

/// Endings of files, and their types.
const TYPES: [(&str, &str); 4] = [
    (".html", "text/html; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".svg", "image/svg+xml"),
];

/// What a browser may do for the page. `connect-src` is for the gateway.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// What every answer below `/ui` says.
const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    // A browser may keep a file, but asks each time whether it is still the same.
    (header::CACHE_CONTROL, "no-cache"),
];

/// By these headers a proxy tells for whom it asks.
const FOR_OTHERS: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// Serves the page with its files, unless nobody gets it.
pub fn router(server: Arc<Server>) -> Router {
    if server.config.ui.visitors == Visitors::Nobody {
        return Router::new();
    }
    let about = Router::new().route("/ui/about.json", get(about)).with_state(server.clone());
    let pages = FILES.iter().fold(about, |pages, (name, text)| {
        let file = File::new(name, text);
        let answer = get(move |headers: HeaderMap| std::future::ready(file.answer(&headers)));
        let pages = if *name == PAGE { pages.route("/ui", answer.clone()) } else { pages };
        pages.route(&format!("/ui/{name}"), answer)
    });
    // The page names its files as seen from `/ui`, whatever is before that on the way here.
    pages.route("/ui/", get(|| async { Redirect::temporary("../ui") })).layer(from_fn_with_state(server, receive))
}

/// Gives the page to whoever may have it.
async fn receive(State(server): State<Arc<Server>>, Extension(visit): Extension<Visit>, request: Request, next: Next) -> Response {
    let mut response = match refusal(&server, &visit, request.headers()) {
        None => next.run(request).await,
        Some(refusal) => lines(StatusCode::FORBIDDEN, refusal),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Why somebody doesn't get the page; `None` if they do.
fn refusal(server: &Server, visit: &Visit, headers: &HeaderMap) -> Option<&'static str> {
    let is_open = server.config.ui.visitors == Visitors::All || visit.is_tls || server.state.is_auth_enabled();
    if !is_open && !is_from_here(&visit.remote, headers) {
        return Some(
            "This page is only for browsers on the member's own machine, because its client port has neither TLS nor users; \
             with --rusd-ui=on it is for everybody.\n",
        );
    }
    let needs = "This page needs the JSON gateway, which --enable-grpc-gateway=false has switched off.\n";
    (!server.config.gateway).then_some(needs)
}

/// Whether somebody on this machine asks. Proxies on this machine ask for others, too, and most of
/// them tell so.
fn is_from_here(remote: &Remote, headers: &HeaderMap) -> bool {
    let is_connected = match remote.address {
        Address::Tcp(address) => is_here(address.ip()),
        Address::Unix => true,
    };
    let told = FOR_OTHERS.iter().flat_map(|name| headers.get_all(*name));
    is_connected && told.map(|value| value.to_str().unwrap_or_default()).all(names_only_this_machine)
}

fn is_here(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

/// Whether all that a header of a proxy names are addresses of this machine. Who hides is somebody
/// else.
fn names_only_this_machine(value: &str) -> bool {
    value.split(',').all(|one| {
        // `Forwarded` has several fields for each: `for="[::1]:4711";proto=http`.
        let named = one.split(';').filter_map(|field| field.trim().split_once('=')).find(|(name, _)| name.eq_ignore_ascii_case("for"));
        let one = named.map_or(one, |(_, address)| address);
        let text = one.trim().trim_matches('"');
        let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        let address = bare.parse().ok().or_else(|| text.parse().ok().map(|address: SocketAddr| address.ip()));
        address.is_some_and(is_here)
    })
}

/// What the page must know before anybody has signed in.
async fn about(State(server): State<Arc<Server>>) -> Response {
    Json(json!({"version": env!("CARGO_PKG_VERSION"), "name": server.config.name, "edit": server.config.ui.edit})).into_response()
}

/// A file of the page.
#[derive(Clone)]
struct File {
    kind: &'static str,
    text: &'static str,
    /// Differs whenever the text does.
    tag: HeaderValue,
}

impl File {
    fn new(name: &str, text: &'static str) -> Self {
        let kind = TYPES.iter().find(|(ending, _)| name.ends_with(ending)).map(|(_, kind)| *kind);
        let kind = kind.unwrap_or_else(|| panic!("say in TYPES what {name} is"));
        // It is weak, because the same text is sent compressed or not.
        let tag = format!("W/\"{}\"", STANDARD.encode(Sha1::digest(text)));
        Self { kind, text, tag: HeaderValue::try_from(tag).expect("letters and digits") }
    }

    /// Sends the file, unless the browser has it already.
    fn answer(&self, headers: &HeaderMap) -> Response {
        let known = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
        let is_known = known.flat_map(|value| value.split(',')).any(|tag| tag.trim().as_bytes() == self.tag.as_bytes());
        let mut response = match is_known {
            true => StatusCode::NOT_MODIFIED.into_response(),
            false => squeezed::page(headers, self.kind, self.text),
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
    fn who_comes_through_a_proxy_is_known_by_what_it_tells() {
        let here: Remote = Address::Tcp("127.0.0.1:1".parse().expect("an address")).into();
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
            assert_eq!(is_from_here(&here, &headers), expected, "{name}: {value}");
        }
        for (address, expected) in [("192.0.2.1:1", false), ("[::ffff:127.0.0.1]:1", true), ("[::1]:1", true)] {
            let remote = Address::Tcp(address.parse().expect("an address")).into();
            assert_eq!(is_from_here(&remote, &HeaderMap::new()), expected, "{address}");
        }
        assert!(is_from_here(&Address::Unix.into(), &HeaderMap::new()));
    }
}
