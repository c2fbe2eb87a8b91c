//! The part of S3 that small backups use, in memory. While it is faulty it is slow, fails, and
//! loses responses; a request that its client has given up on may still take effect later.

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use chrono::{DateTime, Utc};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

type Parameters = BTreeMap<String, String>;

pub struct ObjectStore {
    objects: Mutex<BTreeMap<String, (DateTime<Utc>, Bytes)>>,
    random: Mutex<StdRng>,
    /// The share of requests that meet a fault.
    fault_rate: Mutex<f64>,
}

impl ObjectStore {
    pub fn new(seed: u64) -> Arc<Self> {
        let random = Mutex::new(StdRng::seed_from_u64(seed));
        Arc::new(Self { objects: Mutex::default(), random, fault_rate: Mutex::default() })
    }

    pub fn set_fault_rate(&self, rate: f64) {
        *self.fault_rate.lock().expect("no panic") = rate;
    }

    /// Serves until it is dropped.
    pub async fn serve(self: Arc<Self>, address: &str) {
        let listener = tokio::net::TcpListener::bind(address).await.expect("the port is free");
        let router = axum::Router::new().fallback(handle).layer(DefaultBodyLimit::disable());
        axum::serve(listener, router.with_state(self)).await.expect("it never fails");
    }

    /// The delay of a request, whether it takes effect, and whether it gets its response.
    fn draw(&self) -> (Duration, bool, bool) {
        let mut random = self.random.lock().expect("no panic");
        if !random.random_bool(*self.fault_rate.lock().expect("no panic")) {
            return (Duration::from_millis(random.random_range(0..30)), true, true);
        }
        // Only quick failures use up the client's own retries, and so reach the uploader's.
        if random.random_bool(0.6) {
            return (Duration::ZERO, random.random_bool(0.3), false);
        }
        let delay = Duration::from_secs_f64(random.random_range(0.0..2.5_f64).powi(3));
        let takes_effect = random.random_bool(0.7);
        (delay, takes_effect, takes_effect && random.random_bool(0.4))
    }

    fn execute(
        &self,
        method: &Method,
        name: &str,
        query: &Parameters,
        range: &str,
        body: Bytes,
    ) -> Response {
        let mut objects = self.objects.lock().expect("no panic");
        match (method.as_str(), objects.get(name)) {
            ("PUT", _) => {
                objects.insert(name.into(), (Utc::now(), body));
                [("etag", "1")].into_response()
            }
            ("GET", _) if query.contains_key("list-type") => list(&objects, query).into_response(),
            ("GET", Some((_, content))) => {
                let (first, last) = range.split_once('-').expect("a range");
                let [first, last] = [first, last].map(|at| at.parse::<usize>().expect("a number"));
                let range = [("content-range", format!("bytes {first}-{last}/{}", content.len()))];
                (StatusCode::PARTIAL_CONTENT, range, content.slice(first..=last)).into_response()
            }
            ("GET", None) => StatusCode::NOT_FOUND.into_response(),
            // Like a bucket that forbids deletes.
            _ => StatusCode::FORBIDDEN.into_response(),
        }
    }
}

async fn handle(
    State(store): State<Arc<ObjectStore>>,
    (method, uri, headers): (Method, Uri, HeaderMap),
    Query(query): Query<Parameters>,
    body: Bytes,
) -> Response {
    let (delay, takes_effect, responds) = store.draw();
    // A task of its own outlives the connection.
    let executing = tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        let name = uri.path().splitn(3, '/').nth(2).unwrap_or_default();
        let range = headers.get("range").and_then(|range| range.to_str().ok()).unwrap_or_default();
        let range = range.trim_start_matches("bytes=");
        takes_effect.then(|| store.execute(&method, name, &query, range, body))
    });
    let response = executing.await.expect("no panic").filter(|_| responds);
    response.unwrap_or_else(|| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

fn list(objects: &BTreeMap<String, (DateTime<Utc>, Bytes)>, query: &Parameters) -> String {
    let parameter = |name: &str| query.get(name).map_or("", String::as_str);
    let (prefix, mut directories, mut xml) = (parameter("prefix"), BTreeSet::new(), String::new());
    // The order of a listing is not promised.
    for (name, (time, content)) in objects.iter().rev() {
        let Some(rest) = name.strip_prefix(prefix).filter(|_| **name > *parameter("start-after"))
        else {
            continue;
        };
        if let Some((directory, _)) = rest.split_once('/').filter(|_| parameter("delimiter") == "/")
        {
            directories.insert(format!(
                "<CommonPrefixes><Prefix>{prefix}{directory}/</Prefix></CommonPrefixes>"
            ));
        } else {
            let (time, size) = (time.to_rfc3339(), content.len());
            let fields =
                format!("<Key>{name}</Key><LastModified>{time}</LastModified><Size>{size}</Size>");
            write!(xml, "<Contents>{fields}</Contents>").expect("it is a string");
        }
    }
    format!("<ListBucketResult>{xml}{}</ListBucketResult>", String::from_iter(directories))
}
