//! Probes one member: connectivity, the Status RPC, `/metrics`, certificate expiry and clock
//! offset.

use futures::future::{join, ready, select_ok};
use futures::stream::{FuturesUnordered, StreamExt};
use prost::Message;
use rusd_client::http1;
use rusd_client::pb::StatusResponse;
use rusd_client::pb::sites::DescribeResponse;
use rusd_ctl::client::{
    Client, EndpointConnector, HttpResponse, NO_RESPONSE, RpcError, connector, http_get,
    member_client,
};
use rusd_ctl::exit::Outcome;
use rusd_ctl::settings::{Settings, TlsSettings};
use rusd_transport::{Stream, port_is_open, slow_lookup};
use std::io;
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, timeout};

/// Timeout for follow-up connections, such as checking whether the port is open after a member
/// timed out.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for `/readyz` of a member that has not responded. A starting one responds from memory.
const STARTUP_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// `/readyz` has a line for each check.
const MAX_READYZ_BYTES: usize = 64 << 10;
/// Far more than the names and URLs of a cluster's members.
const MAX_DESCRIPTION_BYTES: usize = 2 << 20;
/// Maximum lag of the HTTP `Date` header: it is cached for a second and truncated to whole seconds.
const DATE_LAG_SECS: f64 = 2.0;

/// Probes members.
pub struct Inspector {
    connector: EndpointConnector,
    /// Skips certificate verification. Used only to diagnose TLS, such as reading the expiry; no
    /// request is sent over it.
    insecure: EndpointConnector,
    settings: Settings,
    /// How long a member may take to respond.
    timeout_per_member: Duration,
}

/// What a reachable member reported.
pub struct ProbeResult {
    /// The URL at which it responded.
    pub endpoint: String,
    pub client: Option<Client>,
    /// The response to the Status RPC, or its error.
    pub status: Result<StatusResponse, RpcError>,
    pub page: HttpResponse,
    /// Expiry of its server certificate, in Unix seconds.
    pub certificate_ends: Option<i64>,
    /// Lower and upper bound of its clock offset from ours, in seconds.
    pub clock: Option<(f64, f64)>,
}

/// A member that did not respond.
#[derive(Clone, Debug, Default)]
pub struct Unreachable {
    pub endpoint: String,
    /// The connection error.
    pub why: String,
    /// Whether its port accepts connections, as that of a starting member does.
    pub is_open: bool,
    pub certificate_ends: Option<i64>,
}

impl Inspector {
    /// Loads the TLS files named by the flags.
    pub fn new(mut settings: Settings, timeout_per_member: Duration) -> Outcome<Self> {
        // A busy member may need all that time for the password's hash. Zero means no timeout.
        if !settings.dial_timeout.is_zero() {
            settings.dial_timeout = settings.dial_timeout.max(timeout_per_member);
        }
        let secure = TlsSettings { skips_verification: true, ..settings.secure.clone() };
        let insecure = connector(&Settings { secure, ..settings.clone() })?;
        Ok(Self { connector: connector(&settings)?, insecure, settings, timeout_per_member })
    }

    /// The timeout for member lists and hashes.
    pub fn request_timeout(&self) -> Duration {
        self.timeout_per_member.max(rusd_health::REQUEST_TIMEOUT)
    }

    /// Normalizes an endpoint to a URL, for comparison.
    pub fn url(&self, endpoint: &str) -> String {
        self.connector.url(endpoint)
    }

    /// Probes a member at whichever of its URLs connects first.
    pub async fn inspect(&self, urls: &[String]) -> Result<ProbeResult, Unreachable> {
        if urls.is_empty() {
            return Err(Unreachable { why: "no client URL".into(), ..Unreachable::default() });
        }
        let (endpoint, mut stream) =
            select_ok(urls.iter().map(|url| Box::pin(self.dial(url)))).await?.0;
        let certificate_ends =
            stream.remote().certificate.as_ref().map(|certificate| certificate.valid_secs.1);
        let reading = async {
            let (sent, page) =
                (now(), timeout(self.timeout_per_member, http_get(&mut stream, "/metrics")).await);
            (page.ok(), (sent, now()))
        };
        let ((page, (sent, got)), (client, status)) =
            join(reading, self.fetch_status(&endpoint)).await;
        let date = page.as_ref().and_then(|page| page.as_ref().ok()?.date_secs);
        let clock = date.map(|date| (date as f64 - got, date as f64 + DATE_LAG_SECS - sent));
        // A rejected or missing client certificate shows up only on the first read.
        let read_error = page.as_ref().and_then(|page| page.as_ref().err()).map(without_errno);
        let hangs = page.is_none();
        let page = page.and_then(Result::ok).unwrap_or_default();
        match status {
            Err(failure) if page.text.is_empty() => {
                let why = if hangs {
                    self.no_response_message()
                } else {
                    let why = if failure.is_unanswered() {
                        self.no_response_message()
                    } else {
                        failure.reason()
                    };
                    self.explain(&endpoint, read_error.unwrap_or(why)).await
                };
                Err(Unreachable { endpoint, why, is_open: true, certificate_ends })
            }
            status => Ok(ProbeResult { endpoint, client, status, page, certificate_ends, clock }),
        }
    }

    /// Fetches a member's `/metrics`.
    pub async fn metrics(&self, endpoint: &str) -> Option<HttpResponse> {
        let (_, mut stream) = self.dial(endpoint).await.ok()?;
        timeout(self.timeout_per_member, http_get(&mut stream, "/metrics")).await.ok()?.ok()
    }

    /// A member's own description, which needs neither a login nor a quorum. etcd and release 0.5.0
    /// have none.
    pub async fn description(&self, urls: &[String]) -> Option<DescribeResponse> {
        let fetch = async |url: &String| {
            let mut stream = self.connector.dial_http(url).await.ok()?;
            let path = rusd_health::SITES_PATH;
            let page = http1::get(&mut stream, "localhost", path, MAX_DESCRIPTION_BYTES).await;
            let page = page.ok().filter(|page| page.status().is_success())?;
            let own = DescribeResponse::decode(page.body().as_ref()).ok()?;
            (own.member_id != 0 || !own.members.is_empty()).then_some(own)
        };
        let pages: FuturesUnordered<_> = urls.iter().map(fetch).collect();
        timeout(self.timeout_per_member, pin!(pages.filter_map(ready)).next()).await.ok()?
    }

    /// What the member at this endpoint waits for, if it is starting.
    pub async fn startup_wait(&self, endpoint: &str) -> Option<String> {
        let request = async {
            let mut stream = self.connector.dial_http(endpoint).await.ok()?;
            http1::get(&mut stream, "localhost", "/readyz", MAX_READYZ_BYTES).await.ok()
        };
        let response = timeout(STARTUP_PROBE_TIMEOUT, request).await.ok()??;
        let text = String::from_utf8_lossy(response.body());
        Some(text.split_once(rusd_health::STARTING)?.1.trim_end().to_owned())
    }

    /// Diagnoses why an endpoint gave no usable response.
    async fn explain(&self, endpoint: &str, why: String) -> String {
        let url = self.connector.url(endpoint);
        let https_url = url.replacen("http://", "https://", 1);
        if https_url != url
            && matches!(
                timeout(self.timeout_per_member, self.insecure.dial_http(&https_url)).await,
                Ok(Ok(_))
            )
        {
            return format!("the server uses TLS, so its URL is {https_url}");
        }
        why
    }

    fn no_response_message(&self) -> String {
        format!("connected, but no response within {:?}", self.timeout_per_member)
    }

    /// Connects to an endpoint.
    pub async fn dial(&self, endpoint: &str) -> Result<(String, Stream), Unreachable> {
        let silent =
            |why| Unreachable { endpoint: endpoint.to_owned(), why, ..Unreachable::default() };
        match timeout(self.timeout_per_member, self.connector.dial_http(endpoint)).await {
            Ok(Ok(stream)) => Ok((endpoint.to_owned(), stream)),
            Ok(Err(error)) if error.raw_os_error().is_some() => Err(silent(without_errno(&error))),
            // The certificate may be at fault: fetch it to see whether it has expired.
            Ok(Err(error)) => {
                let shown = timeout(PROBE_TIMEOUT, self.insecure.dial_http(endpoint))
                    .await
                    .ok()
                    .and_then(Result::ok);
                let certificate_ends = shown
                    .and_then(|stream| Some(stream.remote().certificate.as_ref()?.valid_secs.1));
                Err(Unreachable { certificate_ends, ..silent(without_errno(&error)) })
            }
            Err(_) if let Some(lookup) = slow_lookup(&[self.url(endpoint)]) => Err(silent(lookup)),
            Err(_) if port_is_open(&[self.connector.url(endpoint)], PROBE_TIMEOUT).await => {
                Err(Unreachable { is_open: true, ..silent(self.no_response_message()) })
            }
            Err(_) => Err(silent(format!(
                "connection timed out after {:?}: no route, or a firewall",
                self.timeout_per_member
            ))),
        }
    }

    async fn fetch_status(
        &self,
        endpoint: &str,
    ) -> (Option<Client>, Result<StatusResponse, RpcError>) {
        let request = async {
            let client = self.client(endpoint).await?;
            let status = client.status(Some(Instant::now() + self.timeout_per_member)).await;
            status.map(|status| (client, status))
        };
        match timeout(self.timeout_per_member, request).await {
            Ok(Ok((client, status))) => (Some(client), Ok(status)),
            Ok(Err(why)) => (None, Err(why)),
            Err(_) => (None, Err(RpcError::timed_out(NO_RESPONSE.into()))),
        }
    }

    /// Connects to an endpoint and authenticates.
    pub async fn client(&self, endpoint: &str) -> Result<Client, RpcError> {
        member_client(&self.settings, &[endpoint.to_owned()]).await
    }

    /// Whether the operator has named this URL.
    pub fn is_endpoint(&self, url: &str) -> bool {
        self.settings.endpoints.iter().any(|endpoint| self.url(endpoint) == self.url(url))
    }

    pub fn endpoints(&self) -> &[String] {
        &self.settings.endpoints
    }
}

impl ProbeResult {
    /// The cluster ID that it reports.
    pub fn cluster_id(&self) -> Option<u64> {
        Some(self.status.as_ref().ok()?.header?.cluster_id)
    }

    /// The member ID that it reports.
    pub fn id(&self) -> Option<u64> {
        let reported = self
            .status
            .as_ref()
            .ok()
            .and_then(|status| status.header)
            .map(|header| header.member_id);
        reported.or_else(|| u64::from_str_radix(self.page.label("etcd_server_id")?, 16).ok())
    }
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Formats an OS error without its errno.
fn without_errno(error: &io::Error) -> String {
    let text = error.to_string();
    if text.contains(" (os error ") { rusd_sys::os_error_text(error) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_system_errors_are_reworded() {
        let missing = std::fs::File::open("").expect_err("no file has that name");
        assert_eq!(without_errno(&missing), "no such file or directory");
        // Other layers pass a system error on as text.
        let wrapped = io::Error::other(missing.to_string());
        assert_eq!(without_errno(&wrapped), "no such file or directory");
        assert_eq!(without_errno(&io::Error::other("TLS is required")), "TLS is required");
    }
}
