//! The HTTP pages of etcd's members that a canary or a takeover reads. None changes anything.

use crate::Server;
use bytes::Bytes;
use http::StatusCode;
use rusd_client::http1;
use rusd_config::urls;
use rusd_storage::command::MemberRecord;
use rusd_transport::Dialer;
use serde_json::Value;
use std::time::Duration;

/// For pages that take etcd no work.
pub const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a page could not be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum PageError {
    #[error(transparent)]
    Dial(#[from] std::io::Error),
    #[error(transparent)]
    Http(#[from] http1::HttpError),
    #[error("status {0}: {1:.200}")]
    Status(StatusCode, String),
    #[error("no response in time")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

/// Sends a GET to one of a member's URLs.
pub async fn get(
    dialer: &Dialer,
    urls: &[String],
    path: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, PageError> {
    let address = urls.first().and_then(|url| urls::parse(url).ok());
    let host = address.as_ref().and_then(|address| address.url.authority().rsplit('@').next());
    let host = host.filter(|host| !host.is_empty()).unwrap_or("localhost");
    let mut stream = tokio::time::timeout(PAGE_TIMEOUT, dialer.dial(urls)).await??;
    let request = http1::get_with_body(&mut stream, host, path, body, http1::MAX_PAGE_BYTES);
    let (head, body) = tokio::time::timeout(timeout, request).await??.into_parts();
    match head.status {
        StatusCode::OK => Ok(body),
        status => Err(PageError::Status(status, String::from_utf8_lossy(&body).trim().into())),
    }
}

/// A member's release; `None` if it does not respond.
pub async fn version(dialer: &Dialer, member: &MemberRecord) -> Option<String> {
    let page = get(dialer, &member.peer_urls, "/version", Bytes::new(), PAGE_TIMEOUT).await.ok()?;
    Some(serde_json::from_slice::<Value>(&page).ok()?["etcdserver"].as_str()?.to_owned())
}

/// etcd's voters: the followers, and the leader if it is known.
pub fn voters(server: &Server) -> (Vec<MemberRecord>, Option<MemberRecord>) {
    let leader = server.consensus.status().leader;
    let mut voters = server.state.members();
    voters.retain(|member| member.role().has_vote() && member.id != server.identity.member_id);
    let leader = voters.iter().position(|member| member.id == leader).map(|at| voters.remove(at));
    (voters, leader)
}
