//! Probes one member: connectivity, the Status RPC, `/metrics`, certificate expiry and clock
//! offset.

use crate::client::{Client, LATE, Page, Way, client_of, page};
use crate::exit::{Exit, Outcome};
use crate::log;
use crate::pb::StatusResponse;
use crate::settings::{Secure, Settings};
use futures::future::{join, join_all, select_ok};
use rusd_transport::{Stream, port_is_open};
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, timeout};

/// Timeout for follow-up connections, such as checking whether the port is open after a member
/// timed out.
const PROBE: Duration = Duration::from_millis(500);
/// Maximum lag of the HTTP `Date` header: it is cached for a second and truncated to whole seconds.
const DATE_SECS: f64 = 2.0;

/// Probes members.
pub struct Inspector {
    way: Way,
    /// Skips certificate verification. Used only to diagnose TLS, such as reading the expiry; no
    /// request is sent over it.
    careless: Way,
    settings: Settings,
    /// How long a member may take to respond.
    pub patience: Duration,
}

/// What a reachable member reported.
pub struct Seen {
    /// The URL at which it responded.
    pub endpoint: String,
    pub client: Option<Client>,
    /// The response to the Status RPC, or its error.
    pub status: Result<StatusResponse, String>,
    pub page: Page,
    /// Expiry of its server certificate, in Unix seconds.
    pub certificate_ends: Option<i64>,
    /// Lower and upper bound of its clock offset from ours, in seconds.
    pub clock: Option<(f64, f64)>,
}

/// A member that did not respond.
#[derive(Clone, Debug, Default)]
pub struct Silent {
    pub endpoint: String,
    /// The connection error.
    pub why: String,
    pub certificate_ends: Option<i64>,
}

impl Inspector {
    /// Loads the TLS files named by the flags.
    pub fn new(settings: Settings, patience: Duration) -> Outcome<Self> {
        let careless = Way::new(&Secure { trusts_anybody: true, ..settings.secure.clone() })?;
        Ok(Self { way: Way::new(&settings.secure)?, careless, settings, patience })
    }

    /// Normalizes an endpoint to a URL, for comparison.
    pub fn url(&self, endpoint: &str) -> String {
        self.way.url(endpoint)
    }

    /// Probes a member at whichever of its URLs connects first.
    pub async fn inspect(&self, urls: &[String]) -> Result<Seen, Silent> {
        if urls.is_empty() {
            return Err(Silent { why: "no client URL".into(), ..Silent::default() });
        }
        let (endpoint, mut stream) = select_ok(urls.iter().map(|url| Box::pin(self.dial(url)))).await?.0;
        let certificate_ends = stream.remote().certificate.as_ref().map(|certificate| certificate.valid_secs.1);
        let reading = async {
            let (sent, page) = (now(), timeout(self.patience, page(&mut stream, "/metrics")).await);
            (page.ok(), (sent, now()))
        };
        let ((page, (sent, got)), (client, status)) = join(reading, self.ask(&endpoint)).await;
        let date = page.as_ref().and_then(|page| page.as_ref().ok()?.date_secs);
        let clock = date.map(|date| (date as f64 - got, date as f64 + DATE_SECS - sent));
        // A rejected or missing client certificate shows up only on the first read.
        let refusal = page.as_ref().and_then(|page| page.as_ref().err()).map(without_number);
        let hangs = page.is_none();
        let page = page.and_then(Result::ok).unwrap_or_default();
        match status {
            Err(why) if page.text.is_empty() => {
                let why = if hangs { self.silence() } else { self.explain(&endpoint, refusal.unwrap_or(why)).await };
                Err(Silent { endpoint, why, certificate_ends })
            }
            status => Ok(Seen { endpoint, client, status, page, certificate_ends, clock }),
        }
    }

    /// Diagnoses why an endpoint gave no usable response.
    async fn explain(&self, endpoint: &str, why: String) -> String {
        let url = self.way.url(endpoint);
        let secret = url.replacen("http://", "https://", 1);
        if secret != url && matches!(timeout(self.patience, self.careless.dial_http(&secret)).await, Ok(Ok(_))) {
            return format!("the server uses TLS, so its URL is {secret}");
        }
        if why.contains(LATE) { self.silence() } else { why }
    }

    fn silence(&self) -> String {
        format!("connected, but no response within {:?}", self.patience)
    }

    /// Connects to an endpoint.
    pub async fn dial(&self, endpoint: &str) -> Result<(String, Stream), Silent> {
        let silent = |why| Silent { endpoint: endpoint.to_owned(), why, certificate_ends: None };
        match timeout(self.patience, self.way.dial_http(endpoint)).await {
            Ok(Ok(stream)) => Ok((endpoint.to_owned(), stream)),
            Ok(Err(error)) if error.raw_os_error().is_some() => Err(silent(without_number(&error))),
            // The certificate may be at fault: fetch it to see whether it has expired.
            Ok(Err(error)) => {
                let shown = timeout(PROBE, self.careless.dial_http(endpoint)).await.ok().and_then(Result::ok);
                let certificate_ends = shown.and_then(|stream| Some(stream.remote().certificate.as_ref()?.valid_secs.1));
                Err(Silent { certificate_ends, ..silent(without_number(&error)) })
            }
            Err(_) if port_is_open(&[self.way.url(endpoint)], PROBE).await => Err(silent(self.silence())),
            Err(_) => Err(silent(format!("connection timed out after {:?}: no route, or a firewall", self.patience))),
        }
    }

    async fn ask(&self, endpoint: &str) -> (Option<Client>, Result<StatusResponse, String>) {
        let asking = async {
            let client = self.client(endpoint).await?;
            match client.status(Some(Instant::now() + self.patience)).await {
                Ok(status) => Ok((client, status)),
                // The text names what the RPC was waiting for.
                Err(failure) => Err(if failure.is_late { failure.text } else { failure.to_string() }),
            }
        };
        match timeout(self.patience, asking).await {
            Ok(Ok((client, status))) => (Some(client), Ok(status)),
            Ok(Err(why)) => (None, Err(why)),
            Err(_) => (None, Err(LATE.into())),
        }
    }

    /// Connects to an endpoint and authenticates.
    pub async fn client(&self, endpoint: &str) -> Result<Client, String> {
        client_of(&self.settings, &[endpoint.to_owned()], log::NOBODY).await.map_err(|exit| match exit {
            Exit::Because(_, why) | Exit::Misused(why) => why,
            Exit::Told(_) => LATE.into(),
        })
    }

    /// Probes the endpoints that are not among `urls`: a member's advertised URLs may not be
    /// reachable from here.
    pub async fn inspect_others(&self, urls: &[String]) -> Vec<Seen> {
        let known: Vec<String> = urls.iter().map(|url| self.url(url)).collect();
        let others = self.settings.endpoints.iter().filter(|endpoint| !known.contains(&self.url(endpoint)));
        let inspected = others.map(|endpoint| self.inspect(std::slice::from_ref(endpoint)));
        join_all(inspected).await.into_iter().filter_map(Result::ok).collect()
    }

    pub fn endpoints(&self) -> &[String] {
        &self.settings.endpoints
    }
}

impl Seen {
    /// The member ID that it reports.
    pub fn id(&self) -> Option<u64> {
        let told = self.status.as_ref().ok().and_then(|status| status.header).map(|header| header.member_id);
        told.or_else(|| u64::from_str_radix(self.page.label("etcd_server_id")?, 16).ok())
    }
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Formats an OS error without its errno.
fn without_number(error: &io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error") {
        Some((text, _)) => text.to_lowercase(),
        None => text,
    }
}
