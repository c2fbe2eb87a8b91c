//! CPU profiling (`--enable-pprof`), for `go tool pprof http://HOST:2379/debug/pprof/profile`.
//!
//! Samples have call stacks, rooted at their thread. etcd's other profiles describe Go's runtime
//! and have no equivalent.

mod report;
mod sampler;

use axum::Router;
use axum::extract::Query;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use std::collections::HashMap;
use std::time::Duration;

/// The default duration of a profile, as in Go.
const DEFAULT_SECONDS: u64 = 30;
/// A longer profile would add no information.
const MAX_SECONDS: u64 = 600;

/// The routes under `/debug/pprof/`.
pub fn router() -> Router {
    Router::new()
        .route("/debug/pprof/", get(INDEX))
        .route("/debug/pprof/profile", any(profile))
        .route("/debug/pprof/{*other}", any(unknown))
}

const INDEX: &str = "/debug/pprof/profile?seconds=30 returns a CPU profile with call stacks.\n\
                     View it with go tool pprof.\n";

async fn unknown() -> Response {
    (StatusCode::NOT_FOUND, "Unknown profile\n").into_response()
}

async fn profile(Query(parameters): Query<HashMap<String, String>>) -> Response {
    let seconds = parameters
        .get("seconds")
        .and_then(|text| text.parse().ok())
        .filter(|seconds| *seconds > 0)
        .unwrap_or(DEFAULT_SECONDS);
    let failed = |why: String| {
        (StatusCode::INTERNAL_SERVER_ERROR, format!("Could not enable CPU profiling: {why}\n"))
            .into_response()
    };
    let samples = match sampler::sample(Duration::from_secs(seconds.min(MAX_SECONDS))).await {
        Ok(samples) => samples,
        Err(error) => return failed(error.to_string()),
    };
    // Symbolization reads the binary, which is slow.
    match tokio::task::spawn_blocking(move || report::write(&samples)).await {
        Ok(profile) => {
            let headers = [
                (header::CONTENT_TYPE, "application/octet-stream"),
                (header::CONTENT_DISPOSITION, "attachment; filename=\"profile\""),
            ];
            (headers, profile).into_response()
        }
        Err(error) => failed(error.to_string()),
    }
}
