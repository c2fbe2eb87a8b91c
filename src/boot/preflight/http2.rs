//! Whether HTTP/2 reaches a peer. etcd's peers use HTTP/1.1, so a proxy that passes nothing else
//! goes unnoticed until rusd runs. The reply to HTTP/2's preface shows who has read it:
//!
//! | reply | from |
//! |---|---|
//! | status 400, without a body or a header of its own | etcd, so the bytes arrive unchanged |
//! | any other reply in HTTP/1 | a proxy for HTTP/1 |
//! | HTTP/2, in which etcd's `/version` is served | a proxy that translates to HTTP/1 |
//! | none over TLS, but that status 400 to a near miss | etcd 3.5, whose gRPC server hangs up |
//! | other HTTP/2 | rusd, the gRPC server of an older etcd, or a proxy that keeps the protocol |

use rusd_transport::Dialer;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tonic::transport::Endpoint;
use tower::ServiceExt;

/// The client preface, with its empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// HTTP/2's request line, without the rest by which etcd 3.5 recognizes gRPC.
const NEAR_MISS: &[u8] = b"PRI * HTTP/2.0\r\n\r\n--\r\n\r\n";
const SETTINGS: u8 = 4;
const TIMEOUT: Duration = Duration::from_secs(10);
/// etcd's reply has about a hundred.
const MAX_REPLY_BYTES: u64 = 4096;

/// False if a proxy is known to be in the way.
pub async fn passes(dialer: &Dialer, url: &str, runs_rusd: bool) -> io::Result<bool> {
    let send = |request| tokio::time::timeout(TIMEOUT, probe(dialer, url, request, runs_rusd));
    match send(PREFACE).await? {
        Err(_) if !runs_rusd && url.starts_with("https:") => send(NEAR_MISS).await?,
        result => result,
    }
}

async fn probe(dialer: &Dialer, url: &str, request: &[u8], runs_rusd: bool) -> io::Result<bool> {
    let mut stream = dialer.dial(&[url.to_owned()]).await?;
    stream.write_all(request).await?;
    stream.flush().await?;
    let mut reply = BufReader::new(stream.take(MAX_REPLY_BYTES));
    // A frame's header is as long as HTTP/1's version and the blank after it.
    let mut start = [0; 9];
    let silent = |error| io::Error::other(format!("no reply to HTTP/2 at {url}: {error}"));
    reply.read_exact(&mut start).await.map_err(silent)?;
    if start[3] == SETTINGS {
        return Ok(runs_rusd || !serves_version(dialer, url).await);
    }
    if runs_rusd || &start != b"HTTP/1.1 " {
        return Ok(false);
    }
    let mut lines = reply.lines();
    while let Some(line) = lines.next_line().await? {
        match &line[..] {
            "" => return Ok(true),
            "400 Bad Request" | "Connection: close" | "Content-Length: 0" => {}
            line if line.starts_with("Date: ") => {}
            _ => break,
        }
    }
    Ok(false)
}

async fn serves_version(dialer: &Dialer, url: &str) -> bool {
    // The dialer does the TLS.
    let named = Endpoint::from_shared(url.replacen("https:", "http:", 1));
    let endpoint = named.unwrap_or_else(|_| Endpoint::from_static("http://localhost"));
    let channel = rusd_client::channel(&endpoint, dialer.clone(), vec![url.into()], TIMEOUT);
    let request = http::Request::get("/version").body(tonic::body::Body::empty());
    channel.oneshot(request.expect("a valid path")).await.is_ok_and(|response| {
        let kind = response.headers().get(http::header::CONTENT_TYPE);
        response.status().is_success() && kind.is_some_and(|kind| kind == "application/json")
    })
}
