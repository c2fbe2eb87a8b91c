//! gzip content encoding for clients that prefer it. The metrics are long and are scraped every few
//! seconds.

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, header};
use rusd_storage::raft::run_blocking;
use std::io::{self, Write};

/// Builds a response of this content type, compressed if the request headers prefer it.
pub fn response(headers: &HeaderMap, kind: &'static str, text: impl Into<Bytes>) -> Response {
    let (kind, text) = ((header::CONTENT_TYPE, kind), text.into());
    if prefers_gzip(headers)
        && let Ok(compressed) = run_blocking(|| gzip(&text))
    {
        return ([kind, (header::CONTENT_ENCODING, "gzip")], compressed).into_response();
    }
    ([kind], text).into_response()
}

/// Uses the fastest level, which achieves nearly all of the savings.
fn gzip(text: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text)?;
    encoder.finish()
}

/// Whether a client prefers gzip, by the rules of Prometheus' Go library: a tie means no
/// compression.
fn prefers_gzip(headers: &HeaderMap) -> bool {
    let values =
        headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    let (mut gzip, mut identity) = (0.0_f32, 0.0_f32);
    for accepted in values.flat_map(|value| value.split(',')) {
        let (name, weight) = accepted.split_once(';').unwrap_or((accepted, "q=1"));
        let Some(Ok(weight)) = weight.trim().strip_prefix("q=").map(str::parse::<f32>) else {
            continue;
        };
        let name = name.trim();
        if name == "gzip" || name == "*" {
            gzip = gzip.max(weight);
        }
        if name == "identity" || name == "*" {
            identity = identity.max(weight);
        }
    }
    gzip > identity
}

#[test]
fn gzip_is_used_only_if_preferred() {
    for (accepted, expected) in [
        (&["gzip"][..], true),
        (&["deflate, gzip;q=1.0, *;q=0.5"], true),
        (&["br", "gzip ; q=0.2"], true),
        (&["gzip;q=0"], false),
        (&["gzip;q=0.5, identity"], false),
        (&["gzip, identity"], false),
        (&["*"], false),
        (&["br"], false),
        (&["gzip;q=x"], false),
        (&[], false),
    ] {
        let mut headers = HeaderMap::new();
        for value in accepted {
            headers.append(header::ACCEPT_ENCODING, http::HeaderValue::from_static(value));
        }
        assert_eq!(prefers_gzip(&headers), expected, "{accepted:?}");
    }
}
