//! Peer probe: queries another member's peer port over HTTP and classifies any failure.

use bytes::Bytes;
use http::{Response, header};
use rusd_client::http1::{self, HttpError, MAX_PAGE_BYTES};
use rusd_identity::remote::{self, RemoteMember};
use rusd_transport::tls::{Connector, Settings};
use rusd_transport::{DialError, Dialer, Stream};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Timeout for one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the follow-up probe that tries the other scheme (http or https).
const SCHEME_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a member reports on its peer port.
#[derive(Clone, Debug, Default)]
pub struct ProbeResponse {
    pub cluster_id: u64,
    /// Its member list.
    pub members: Vec<RemoteMember>,
    /// Whether it runs rusd rather than etcd.
    pub is_rusd: bool,
    /// Round-trip time of a request on an established connection.
    pub round_trip: Duration,
    /// How far its clock is ahead of the local one, accurate to about a second.
    pub clock_ahead_secs: Option<i64>,
    /// Its `--heartbeat-interval` and `--election-timeout`, if it reports them.
    pub timing_ms: Option<(u64, u64)>,
    /// Expiry of the certificate that it presented.
    pub certificate_expiry: Option<i64>,
}

/// Why a probe failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    #[error("connection refused")]
    ConnectionRefused,
    #[error("timed out")]
    TimedOut,
    #[error("{0}")]
    Unreachable(String),
    #[error("it uses TLS, but the URL has scheme http")]
    UnexpectedTls,
    #[error("it does not use TLS, but the URL has scheme https")]
    UnexpectedPlaintext,
    #[error("{0}")]
    Tls(String),
    #[error("not a cluster member: {0}")]
    NotAMember(String),
}

/// Probes a peer URL.
pub async fn probe(dialer: &Dialer, url: &str) -> Result<ProbeResponse, ProbeError> {
    let failure = match tokio::time::timeout(PROBE_TIMEOUT, query(dialer, url)).await {
        Ok(Ok(reply)) => return Ok(reply),
        Ok(Err(failure)) => failure,
        Err(_) => ProbeError::TimedOut,
    };
    let may_be_scheme_mismatch =
        matches!(failure, ProbeError::Tls(_) | ProbeError::NotAMember(_) | ProbeError::TimedOut);
    let other_scheme = async {
        match url.strip_prefix("http://") {
            Some(rest) => {
                accepts_tls(&format!("https://{rest}")).await.then_some(ProbeError::UnexpectedTls)
            }
            None => accepts_plaintext(&url.replacen("https://", "http://", 1))
                .await
                .then_some(ProbeError::UnexpectedPlaintext),
        }
    };
    let other = tokio::time::timeout(SCHEME_PROBE_TIMEOUT, async {
        if may_be_scheme_mismatch { other_scheme.await } else { None }
    })
    .await;
    Err(other.ok().flatten().unwrap_or(failure))
}

/// Reads `/metrics` at a client or metrics URL.
pub async fn metrics(dialer: &Dialer, url: &str) -> Option<String> {
    let url = url.trim_end_matches('/');
    let reading = async {
        let mut stream = dialer.dial(&[url.to_owned()]).await.ok()?;
        let page = get(&mut stream, url, "/metrics").await.ok()?;
        Some(String::from_utf8_lossy(page.body()).into_owned())
    };
    tokio::time::timeout(PROBE_TIMEOUT, reading).await.ok()?
}

async fn accepts_tls(url: &str) -> bool {
    let Ok(connector) =
        Connector::new(&Settings { insecure_skip_verify: true, ..Settings::default() })
    else {
        return false;
    };
    match Dialer::new(Arc::new(connector)).dial(&[url.to_owned()]).await {
        Ok(_) => true,
        // A TLS alert that rejects this client still proves that the server uses TLS.
        Err(error) => matches!(DialError::of(&error), Some(DialError::TlsAlert(_))),
    }
}

async fn accepts_plaintext(url: &str) -> bool {
    let Ok(mut stream) = Dialer::default().dial(&[url.to_owned()]).await else { return false };
    get(&mut stream, url, "/version").await.is_ok()
}

async fn query(dialer: &Dialer, url: &str) -> Result<ProbeResponse, ProbeError> {
    let is_tls = url.starts_with("https:");
    let mut stream =
        dialer.dial(&[url.to_owned()]).await.map_err(|error| dial_error(&error, is_tls))?;
    let certificate_expiry =
        stream.remote().certificate.as_ref().map(|certificate| certificate.valid_secs.1);
    // In TLS 1.3 the server rejects a client only after the client has completed its handshake.
    let failed = |error: HttpError| {
        if is_tls {
            ProbeError::Tls(format!("connection closed after the TLS handshake: {error}"))
        } else {
            ProbeError::NotAMember(error.to_string())
        }
    };
    let started = Instant::now();
    let response = get(&mut stream, url, "/members").await.map_err(failed)?;
    let (first, clock_ahead_secs) = (started.elapsed(), clock_ahead(&response));
    if response.status() != http::StatusCode::OK {
        return Err(ProbeError::NotAMember(format!("/members returned {}", response.status())));
    }
    let text = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let cluster_id = text("X-Etcd-Cluster-ID").and_then(|id| u64::from_str_radix(id, 16).ok());
    let pair = |name: &str| {
        text(name)
            .and_then(|pair| pair.split_once('-'))
            .and_then(|(one, other)| Some((one.parse().ok()?, other.parse().ok()?)))
    };
    let (is_rusd, timing_ms) =
        (text(remote::PROTOCOL_HEADER).is_some(), pair(remote::TIMING_HEADER));
    let members = serde_json::from_slice(response.body())
        .map_err(|_| ProbeError::NotAMember("invalid member list".into()))?;
    let started = Instant::now();
    let second = get(&mut stream, url, "/version").await.map_or(first, |_| started.elapsed());
    Ok(ProbeResponse {
        cluster_id: cluster_id
            .ok_or_else(|| ProbeError::NotAMember("no cluster ID in the response".into()))?,
        members,
        is_rusd,
        round_trip: first.min(second),
        clock_ahead_secs,
        timing_ms,
        certificate_expiry,
    })
}

fn dial_error(error: &io::Error, is_tls: bool) -> ProbeError {
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::NotFound => ProbeError::ConnectionRefused,
        ErrorKind::TimedOut => ProbeError::TimedOut,
        ErrorKind::HostUnreachable
        | ErrorKind::NetworkUnreachable
        | ErrorKind::NetworkDown
        | ErrorKind::AddrNotAvailable => ProbeError::Unreachable(error.to_string()),
        _ if matches!(DialError::of(error), Some(DialError::Lookup { .. })) => {
            ProbeError::Unreachable("host name does not resolve".into())
        }
        _ if is_tls => ProbeError::Tls(error.to_string()),
        _ => ProbeError::Unreachable(error.to_string()),
    }
}

async fn get(stream: &mut Stream, url: &str, path: &str) -> Result<Response<Bytes>, HttpError> {
    let host = url.split_once("://").map_or("", |(_, host)| host);
    let host = if url.starts_with("unix") || host.is_empty() { "localhost" } else { host };
    http1::get(stream, host, path, MAX_PAGE_BYTES).await
}

/// Estimates clock skew from the `Date` header, which has whole seconds and is cached for up to
/// another second.
fn clock_ahead<T>(response: &Response<T>) -> Option<i64> {
    let date = response.headers().get(header::DATE)?.to_str().ok()?;
    let theirs = chrono::DateTime::parse_from_rfc2822(date).ok()?.timestamp();
    let ours = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
    Some(theirs + 1 - i64::try_from((ours + Duration::from_millis(500)).as_secs()).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    async fn server(response: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 1024]).await;
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        url
    }

    #[tokio::test]
    async fn a_response_reports_cluster_clock_and_timing() {
        let response = "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: ab\r\nX-Rusd-Protocol: 1-2\r\nX-Rusd-Timing: \
             100-1000\r\nDate: Thu, 01 Jan 1970 00:00:10 GMT\r\nContent-Length: 2\r\nConnection: \
             close\r\n\r\n[]";
        let reply = probe(&Dialer::default(), &server(response).await).await.expect("an answer");
        assert_eq!(
            (reply.cluster_id, reply.is_rusd, reply.timing_ms),
            (0xab, true, Some((100, 1000)))
        );
        assert!(reply.clock_ahead_secs.is_some_and(|secs| secs < -1_000_000), "{reply:?}");
    }

    #[tokio::test]
    async fn a_failed_probe_reports_its_cause() {
        let web = server("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
        assert_eq!(
            probe(&Dialer::default(), &web).await.err(),
            Some(ProbeError::NotAMember("/members returned 404 Not Found".into()))
        );
        assert_eq!(
            probe(&Dialer::default(), &web.replacen("http:", "https:", 1)).await.err(),
            Some(ProbeError::UnexpectedPlaintext)
        );
        let closed = TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a free port")
            .local_addr()
            .expect("it is bound");
        assert_eq!(
            probe(&Dialer::default(), &format!("http://{closed}")).await.err(),
            Some(ProbeError::ConnectionRefused)
        );
    }
}
