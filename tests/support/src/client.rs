//! Test clients: one built from the crate's gRPC stubs, and the real `etcdctl`.

use super::process::{RunOutput, run};
use super::{POLL_INTERVAL, TEST_TIMEOUT, tool};
use hyper_util::rt::TokioIo;
use rusd_api::etcdserverpb::auth_client::AuthClient;
use rusd_api::etcdserverpb::cluster_client::ClusterClient;
use rusd_api::etcdserverpb::kv_client::KvClient;
use rusd_api::etcdserverpb::lease_client::LeaseClient;
use rusd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use rusd_api::etcdserverpb::watch_client::WatchClient;
use rusd_api::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};
use rusd_api::v3electionpb::election_client::ElectionClient;
use rusd_api::v3lockpb::lock_client::LockClient;
use rusd_transport::Dialer;
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const LEADER_CHANGED: &str = "etcdserver: leader changed";

static DIALER: OnceLock<Dialer> = OnceLock::new();

/// Makes all clients of this process connect through `dialer`, which may have certificates.
pub fn dial_with(dialer: Dialer) {
    assert!(DIALER.set(dialer).is_ok(), "a process has one dialer");
}

/// The dialer of this process's clients.
pub fn dialer() -> Dialer {
    DIALER.get().cloned().unwrap_or_default()
}

/// Clients of all services over one channel. It connects when it is first used, and again after the
/// connection breaks. Clones share it.
#[derive(Clone)]
pub struct Client {
    pub kv: KvClient<Channel>,
    pub watch: WatchClient<Channel>,
    pub lease: LeaseClient<Channel>,
    pub cluster: ClusterClient<Channel>,
    pub maintenance: MaintenanceClient<Channel>,
    pub auth: AuthClient<Channel>,
    pub lock: LockClient<Channel>,
    pub election: ElectionClient<Channel>,
}

impl Client {
    /// A client with a short timeout, for RPCs that are retried.
    pub fn new(url: &str) -> Self {
        Self::over(channel(url, Duration::from_secs(4)))
    }

    /// A client with the timeout [`TEST_TIMEOUT`], for streams and for RPCs that must succeed.
    pub fn long_timeout(url: &str) -> Self {
        Self::over(channel(url, TEST_TIMEOUT))
    }

    /// A client over an existing channel.
    pub fn over(channel: Channel) -> Self {
        Self {
            kv: KvClient::new(channel.clone())
                .max_decoding_message_size(usize::MAX)
                .max_encoding_message_size(usize::MAX),
            watch: WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::new(channel.clone()),
            cluster: ClusterClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone())
                .max_decoding_message_size(usize::MAX),
            lock: LockClient::new(channel.clone()),
            election: ElectionClient::new(channel.clone()),
            auth: AuthClient::new(channel),
        }
    }

    /// Puts a key, and returns the revision.
    pub async fn put(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> Result<i64, Status> {
        let request =
            PutRequest { key: key.into().into(), value: value.into().into(), ..Default::default() };
        let answer = self.kv.clone().put(request).await?.into_inner();
        Ok(answer.header.map_or(0, |header| header.revision))
    }

    /// Reads one key linearizably.
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<Vec<u8>>, Status> {
        self.read(key, false).await
    }

    /// Reads one key, linearizably or locally. A linearizable read that fails on a leader change is
    /// retried, as etcd's clients do.
    pub async fn read(
        &self,
        key: impl Into<Vec<u8>>,
        serializable: bool,
    ) -> Result<Option<Vec<u8>>, Status> {
        let request = RangeRequest { key: key.into().into(), serializable, ..Default::default() };
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            match self.kv.clone().range(request.clone()).await {
                Ok(answer) => {
                    return Ok(answer
                        .into_inner()
                        .kvs
                        .into_iter()
                        .next()
                        .map(|kv| kv.value.to_vec()));
                }
                Err(status)
                    if status.message() == LEADER_CHANGED
                        && !serializable
                        && Instant::now() < deadline =>
                {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(status) => return Err(status),
            }
        }
    }

    /// The member's status.
    pub async fn status(&self) -> Result<StatusResponse, Status> {
        self.maintenance.clone().status(StatusRequest {}).await.map(tonic::Response::into_inner)
    }
}

/// A lazily connected channel. `timeout` applies to each RPC; for a stream, only to opening it.
pub fn channel(url: &str, timeout: Duration) -> Channel {
    match DIALER.get() {
        Some(dialer) => channel_over(dialer.clone(), url, timeout),
        // It sends probes for the same reason as `channel_over`.
        None => endpoint(url, timeout).tcp_keepalive(Some(crate::TEST_TIMEOUT * 2)).connect_lazy(),
    }
}

/// The same through a dialer.
pub fn channel_over(dialer: Dialer, url: &str, timeout: Duration) -> Channel {
    dialed_channel(dialer, url, timeout, true)
}

/// Like [`channel_over`], but it sends no TCP probes. So it does not notice a connection that the
/// server has dropped in silence.
pub fn channel_without_probes(dialer: Dialer, url: &str, timeout: Duration) -> Channel {
    dialed_channel(dialer, url, timeout, false)
}

fn dialed_channel(dialer: Dialer, url: &str, timeout: Duration, has_probes: bool) -> Channel {
    let (dialer, urls) = (dialer.for_clients(), [url.to_owned()]);
    let connector = tower::service_fn(move |_| {
        let (dialer, urls) = (dialer.clone(), urls.clone());
        async move {
            let stream = dialer.dial(&urls).await?;
            // tonic's timeout ends with the headers. Only a probe shows that the server's host has
            // lost its power before the body.
            if has_probes {
                stream.fail_when_stalled(crate::TEST_TIMEOUT);
            }
            std::io::Result::Ok(TokioIo::new(stream))
        }
    });
    // The dialer does the TLS, which tonic would otherwise want to do.
    endpoint(&url.replace("https:", "http:"), timeout).connect_with_connector_lazy(connector)
}

fn endpoint(url: &str, timeout: Duration) -> Endpoint {
    let endpoint = Endpoint::from_shared(url.to_string()).expect("a valid URL");
    endpoint.connect_timeout(timeout.min(Duration::from_secs(1))).timeout(timeout)
}

/// Sends one HTTP request, and returns the status and body. `None` if there is no response.
pub async fn http_request(
    url: &str,
    method: &str,
    path: &str,
    body: &str,
) -> Option<(u16, String)> {
    let (_, address) = url.split_once("://")?;
    let mut stream = dialer().dial(&[url.to_owned()]).await.ok()?;
    // With HTTP/1.0 the body is never chunked, and ends with the connection.
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.flush().await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.into()))
}

/// Runs the real `etcdctl`, with all these endpoints.
pub fn etcdctl(endpoints: &[String], arguments: &[&str]) -> RunOutput {
    let mut command = Command::new(tool("etcdctl"));
    command.arg(format!("--endpoints={}", endpoints.join(","))).args(arguments);
    run(command, TEST_TIMEOUT)
}

/// Compacts the history of one key on rusd. Returns the HTTP status and the body.
pub async fn compact_key(url: &str, key: &str, revision: i64) -> (u16, String) {
    let key = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, key);
    let body = format!(r#"{{"key": "{key}", "revision": "{revision}"}}"#);
    http_request(url, "POST", "/v3/rusd/history/compactrange", &body).await.expect("a response")
}
