//! Path normalization, as in Go's servers: `//health` is redirected to `/health`, and `/%68ealth`
//! is percent-decoded and served as `/health`.

use super::access_control;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, StatusCode, Uri, header};

/// The path has an invalid percent escape, which Go's servers reject.
pub struct MalformedPath;

/// Percent-decodes a request's path. Only the gateway treats an escaped slash as a slash.
///
/// # Errors
/// The path has an invalid escape.
pub fn unescape(request: &mut Request) -> Result<(), MalformedPath> {
    let path = request.uri().path();
    if !path.contains('%') {
        return Ok(());
    }
    let parts = path.split('/').map(unescaped).collect::<Result<Vec<_>, _>>()?;
    let for_gateway =
        parts.get(1).is_some_and(|first| format!("/{first}/") == access_control::GATEWAY)
            || parts.join("/").starts_with(access_control::GATEWAY_BETA);
    // A path that needs its escapes matches no route.
    let is_plain =
        |part: &String| !part.contains(['?', '#']) && (for_gateway || !part.contains('/'));
    if !parts.iter().all(is_plain) {
        return Ok(());
    }
    let query = request.uri().query().map_or_else(String::new, |query| format!("?{query}"));
    if let Ok(path) = PathAndQuery::try_from(format!("{}{query}", parts.join("/"))) {
        let mut uri = request.uri().clone().into_parts();
        uri.path_and_query = Some(path);
        *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
    }
    Ok(())
}

/// Percent-decodes a path segment. Invalid UTF-8 matches no route, so it is replaced.
fn unescaped(part: &str) -> Result<String, MalformedPath> {
    let mut bytes = Vec::with_capacity(part.len());
    let mut rest = part.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(if byte == b'%' {
            let mut digit = || {
                rest.next().and_then(|digit| char::from(digit).to_digit(16)).ok_or(MalformedPath)
            };
            (digit()? * 16 + digit()?) as u8
        } else {
            byte
        });
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Redirects a request to its canonical path; `None` if it is canonical already. The root of
/// `subtree` is canonical with a trailing slash.
pub fn redirect(request: &Request, subtree: Option<&str>) -> Option<Response> {
    let path = request.uri().path();
    let mut clean = clean(path);
    if subtree.is_some_and(|subtree| subtree.strip_suffix('/') == Some(&clean)) {
        clean.push('/');
    }
    if clean == path {
        return None;
    }
    if let Some(query) = request.uri().query() {
        clean = format!("{clean}?{query}");
    }
    let location = HeaderValue::from_bytes(clean.as_bytes()).ok()?;
    let mut response =
        (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response();
    if matches!(*request.method(), Method::GET | Method::HEAD) {
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        *response.body_mut() =
            format!("<a href=\"{}\">Temporary Redirect</a>.\n\n", escape_html(&clean)).into();
    }
    Some(response)
}

/// Removes empty segments and resolves `.` and `..`.
fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{end}", parts.join("/"))
}

fn escape_html(text: &str) -> String {
    [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&#34;"), ('\'', "&#39;")]
        .iter()
        .fold(text.to_owned(), |text, (character, name)| text.replace(*character, name))
}

#[test]
fn percent_escapes_are_decoded() {
    for (path, expected) in [
        ("/%68ealth?a=%62", Some("/health?a=%62")),
        ("/%763/kv%2Frange", Some("/v3/kv/range")),
        ("/v3beta%2fkv%2frange", Some("/v3beta/kv/range")),
        ("/v3%2Fkv/range", Some("/v3%2Fkv/range")),
        ("/livez%2Fserializable_read", Some("/livez%2Fserializable_read")),
        ("/health%3Fexclude=NOSPACE", Some("/health%3Fexclude=NOSPACE")),
        ("/%e4%00", Some("/%e4%00")),
        ("/100%", None),
        ("/%zz", None),
    ] {
        let mut request = Request::new(axum::body::Body::empty());
        *request.uri_mut() = path.parse().expect("a path");
        let read = unescape(&mut request).ok().map(|()| request.uri().to_string());
        assert_eq!(read.as_deref(), expected, "{path}");
    }
}

#[test]
fn a_path_that_is_not_ascii_is_redirected_too() {
    let request = Request::get("/a/../é").body(axum::body::Body::empty()).expect("a request");
    let response = redirect(&request, None).expect("a redirect");
    assert_eq!(response.headers()[header::LOCATION].as_bytes(), "/é".as_bytes());
}

#[test]
fn paths_are_cleaned_as_in_go() {
    for (path, expected) in [
        ("/", "/"),
        ("/v3/kv/put", "/v3/kv/put"),
        ("/v3/", "/v3/"),
        ("//", "/"),
        ("/v3//kv/./put", "/v3/kv/put"),
        ("/../a/b/../c/", "/a/c/"),
        ("/a/..", "/"),
        ("*", "/*"),
    ] {
        assert_eq!(clean(path), expected, "{path}");
    }
}
