//! HTTP client for the peer ports: fetches `GET /members` and `GET /version` from running members,
//! before this one is a member itself.

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use rusd_client::http1::{self, HttpError};
pub use rusd_client::{channel, urls_of};
use rusd_config::names::major_minor;
use rusd_config::urls;
use rusd_transport::Dialer;
use serde::Deserialize;
use std::time::Duration;

/// A larger response can't be a member list.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// A running cluster as one of its members sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteCluster {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The cluster's members.
    pub members: Vec<RemoteMember>,
    /// Oldest and newest peer protocol of the queried member; `None` if it doesn't run rusd.
    pub protocol: Option<(u32, u32)>,
}

/// One member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct RemoteMember {
    /// Member id.
    pub id: u64,
    /// Sorted peer URLs.
    #[serde(rename = "peerURLs", default)]
    pub peer_urls: Vec<String>,
    /// Its name; empty before the member has started for the first time.
    #[serde(default)]
    pub name: String,
    /// Its client URLs; empty before the member has started for the first time.
    #[serde(rename = "clientURLs", default)]
    pub client_urls: Vec<String>,
    /// Whether it is a learner. A pending voter is not.
    #[serde(rename = "isLearner", default)]
    pub is_learner: bool,
}

/// Header with the peer protocol versions: `OLDEST-NEWEST`.
pub const PROTOCOL_HEADER: &str = "X-Rusd-Protocol";

/// Header with the election flags: `HEARTBEAT-TIMEOUT` in ms. They should be equal on all members.
pub const TIMING_HEADER: &str = "X-Rusd-Timing";

/// Header with the hex IDs of the members that have served with a data dir of rusd's. Older
/// releases omit it.
pub const BOUND_HEADER: &str = "X-Rusd-Bound";

/// Returns this release's value of [`PROTOCOL_HEADER`]. `oldest_reader` is the oldest protocol that
/// can read the cluster's log.
pub fn protocol_header(oldest_reader: u32) -> String {
    let (oldest, newest) = rusd_transport::versions::protocol();
    format!("{}-{newest}", oldest.max(oldest_reader))
}

/// The cluster version that a running member reports.
#[derive(Clone, Debug, Deserialize)]
struct Versions {
    etcdcluster: String,
}

/// Queries the URLs concurrently, and returns the first response.
pub async fn first(
    dialer: &Dialer,
    peer_urls: &[String],
    timeout: Duration,
) -> Option<RemoteCluster> {
    first_of(peer_urls.iter().map(|url| with_timeout(url, timeout, members(dialer, url)))).await
}

/// Queries all URLs concurrently until a response `suffices`, so that a silent peer delays no
/// caller who has its answer. Returns the responses so far.
pub async fn until(
    dialer: &Dialer,
    peer_urls: &[String],
    timeout: Duration,
    suffices: impl Fn(&RemoteCluster) -> bool,
) -> Vec<RemoteCluster> {
    let mut requests: FuturesUnordered<_> =
        peer_urls.iter().map(|url| with_timeout(url, timeout, members(dialer, url))).collect();
    let mut responses = Vec::new();
    while !responses.last().is_some_and(&suffices)
        && let Some(response) = requests.next().await
    {
        responses.extend(response);
    }
    responses
}

/// Runs the requests concurrently, and returns the first result.
async fn first_of<T>(requests: impl Iterator<Item = impl Future<Output = Option<T>>>) -> Option<T> {
    FuturesUnordered::from_iter(requests).filter_map(std::future::ready).next().await
}

/// Whether requests to all these URLs time out, without even an error.
pub async fn is_unresponsive(dialer: &Dialer, peer_urls: &[String], timeout: Duration) -> bool {
    let requests = peer_urls.iter().map(|url| tokio::time::timeout(timeout, members(dialer, url)));
    futures::future::join_all(requests).await.iter().all(Result::is_err)
}

/// Queries all URLs concurrently. Returns the responses that arrive within `timeout`.
pub async fn all(dialer: &Dialer, peer_urls: &[String], timeout: Duration) -> Vec<RemoteCluster> {
    let requests = peer_urls.iter().map(|url| with_timeout(url, timeout, members(dialer, url)));
    futures::future::join_all(requests).await.into_iter().flatten().collect()
}

/// Returns major and minor of the cluster version, from the first peer that knows a decided one.
pub async fn cluster_version(
    dialer: &Dialer,
    peer_urls: &[String],
    timeout: Duration,
) -> Option<(u64, u64)> {
    first_of(peer_urls.iter().map(|url| async move {
        major_minor(&with_timeout(url, timeout, version(dialer, url)).await?)
    }))
    .await
}

/// Whether the cluster is being downgraded, from the first peer that knows; false if none does.
pub async fn is_downgrading(dialer: &Dialer, peer_urls: &[String], timeout: Duration) -> bool {
    downgrade_state(dialer, peer_urls, timeout).await.unwrap_or(false)
}

/// Like [`is_downgrading`]; `None` if no peer knows.
pub(crate) async fn downgrade_state(
    dialer: &Dialer,
    peer_urls: &[String],
    timeout: Duration,
) -> Option<bool> {
    first_of(peer_urls.iter().map(|url| with_timeout(url, timeout, downgrade(dialer, url)))).await
}

/// Returns the body of `GET path`, from the first of these URLs that serves it.
pub async fn page(
    dialer: &Dialer,
    urls: &[String],
    path: &str,
    timeout: Duration,
) -> Option<Bytes> {
    for url in urls {
        if let Some(page) = with_timeout(url, timeout, get(dialer, url, path)).await {
            return Some(page.into_body());
        }
    }
    None
}

async fn with_timeout<T>(
    url: &str,
    timeout: Duration,
    request: impl Future<Output = Result<T, PeerHttpError>>,
) -> Option<T> {
    match tokio::time::timeout(timeout, request).await {
        Ok(Ok(reply)) => return Some(reply),
        Ok(Err(error)) => tracing::debug!(url, %error, "HTTP request to a peer failed"),
        Err(_) => tracing::debug!(url, "HTTP request to a peer timed out"),
    }
    None
}

/// Why a peer gave no response, or an invalid one.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum PeerHttpError {
    #[error(transparent)]
    Url(#[from] urls::UrlError),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("status {0}")]
    Status(http::StatusCode),
    #[error("no cluster id in the response")]
    NoClusterId,
    #[error("neither true nor false")]
    NotABoolean,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

impl PeerHttpError {
    /// The error of the dial, the socket or TLS, if it is one.
    pub fn io(&self) -> Option<&std::io::Error> {
        match self {
            Self::Http(HttpError::Io(error)) => Some(error),
            _ => None,
        }
    }
}

/// Fetches the member list from one URL, without a timeout.
///
/// # Errors
/// There is no response, or it doesn't come from a member.
pub async fn members(dialer: &Dialer, url: &str) -> Result<RemoteCluster, PeerHttpError> {
    let response = get(dialer, url, "/members").await?;
    let text = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let cluster_id = text("X-Etcd-Cluster-ID")
        .and_then(|id| u64::from_str_radix(id, 16).ok())
        .ok_or(PeerHttpError::NoClusterId)?;
    let protocol = text(PROTOCOL_HEADER).and_then(|range| {
        let (oldest, newest) = range.split_once('-')?;
        Some((oldest.parse().ok()?, newest.parse().ok()?))
    });
    Ok(RemoteCluster { cluster_id, members: serde_json::from_slice(response.body())?, protocol })
}

/// The members that the rusd at this URL knows by a data dir of rusd's. It rejects them with any
/// other data dir, including one that is converted from etcd's again. It is `None` for a running
/// member of release 0.3.0, which does not tell.
///
/// # Errors
/// The peer gives no valid response.
pub async fn bound_members(dialer: &Dialer, url: &str) -> Result<Option<Vec<u64>>, PeerHttpError> {
    let response = get(dialer, url, "/members").await?;
    let ids = response.headers().get(BOUND_HEADER).and_then(|value| value.to_str().ok());
    // A takeover that waits for its quorum sends neither header, and knows nobody yet.
    if ids.is_none() && response.headers().contains_key(TIMING_HEADER) {
        return Ok(None);
    }
    Ok(Some(
        ids.unwrap_or_default().split(',').flat_map(|id| u64::from_str_radix(id, 16)).collect(),
    ))
}

async fn version(dialer: &Dialer, url: &str) -> Result<String, PeerHttpError> {
    let versions: Versions = serde_json::from_slice(get(dialer, url, "/version").await?.body())?;
    Ok(versions.etcdcluster)
}

async fn downgrade(dialer: &Dialer, url: &str) -> Result<bool, PeerHttpError> {
    match &get(dialer, url, "/downgrade/enabled").await?.body()[..] {
        b"true" => Ok(true),
        b"false" => Ok(false),
        _ => Err(PeerHttpError::NotABoolean),
    }
}

async fn get(
    dialer: &Dialer,
    url: &str,
    path: &str,
) -> Result<http::Response<Bytes>, PeerHttpError> {
    let address = urls::parse(url)?;
    // A Unix socket has no host, but HTTP needs one.
    let host = address.url.authority().rsplit('@').next().filter(|host| !host.is_empty());
    let mut stream =
        dialer.dial(std::slice::from_ref(&address.text)).await.map_err(HttpError::Io)?;
    let response =
        http1::get(&mut stream, host.unwrap_or("localhost"), path, MAX_RESPONSE_BYTES).await?;
    match response.status() {
        http::StatusCode::OK => Ok(response),
        status => Err(PeerHttpError::Status(status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn peer(reply: &'static str) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(reply.as_bytes()).await;
            }
        });
        url
    }

    #[tokio::test]
    async fn the_first_valid_response_is_used() {
        let good = "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: cdf818194e3a8c32\r\nConnection: \
             close\r\n\r\n[{\"id\":10276657743932975437,\"peerURLs\":[\"http://localhost:2380\"],\"name\":\"default\"}]";
        let urls = [
            peer("garbage").await,
            peer("HTTP/1.1 500 no\r\nContent-Length: 0\r\n\r\n").await,
            peer("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]").await,
            peer(good).await,
        ];
        let remote =
            first(&Dialer::default(), &urls, Duration::from_secs(5)).await.expect("one responds");
        assert_eq!(
            (remote.cluster_id, remote.members[0].id),
            (0xcdf8_1819_4e3a_8c32, 0x8e9e_05c5_2164_694d)
        );
        assert!(remote.members[0].client_urls.is_empty() && !remote.members[0].is_learner);
        assert_eq!((remote.members[0].name.as_str(), remote.protocol), ("default", None));
        assert_eq!(first(&Dialer::default(), &urls[..3], Duration::from_secs(5)).await, None);
        assert_eq!(all(&Dialer::default(), &urls, Duration::from_secs(5)).await, [remote]);
    }

    #[tokio::test]
    async fn a_cluster_version_counts_once_it_is_decided() {
        let reply = "HTTP/1.1 200 OK\r\nConnection: \
             close\r\n\r\n{\"etcdserver\":\"3.7.1\",\"etcdcluster\":\"not_decided\"}";
        let decided = "HTTP/1.1 200 OK\r\nConnection: \
             close\r\n\r\n{\"etcdserver\":\"3.7.1\",\"etcdcluster\":\"3.7.0\"}";
        let urls = [peer("garbage").await, peer(reply).await, peer(decided).await];
        assert_eq!(
            cluster_version(&Dialer::default(), &urls, Duration::from_secs(5)).await,
            Some((3, 7))
        );
        assert_eq!(
            cluster_version(&Dialer::default(), &urls[..2], Duration::from_secs(5)).await,
            None
        );
    }
}
