//! The canary's peer port. The listener has already applied the peer TLS rules. One handler serves
//! all paths, so that every response is a [`Page`].

use crate::outbound::{Page, RECIPIENT_HEADER};
use crate::wire::{self, BodyReader, Kind, MAX_MESSAGE_BYTES, WireError};
use crate::{Canary, CanaryError, Inbound, id_header};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use rusd_config::names::major_minor;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufWriter};

/// How long a posted message may take, and how long a snapshot may stall.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// A snapshot is written in pieces of this size.
const WRITE_BYTES: usize = 1 << 20;

impl Canary {
    /// Returns all routes of the peer port.
    pub fn router(self: &Arc<Self>) -> Router {
        Router::new().fallback(serve).with_state(self.clone())
    }
}

async fn serve(State(canary): State<Arc<Canary>>, request: Request) -> Page {
    let (head, body) = request.into_parts();
    let path: Vec<&str> = head.uri.path().splitn(6, '/').skip(1).collect();
    match (head.method.as_str(), &path[..]) {
        // The leader's own version holds back neither an upgrade nor a downgrade.
        ("GET", ["version"]) => {
            let version = canary.outbox.version(canary.server.consensus.believed_leader());
            let state = &canary.server.state;
            let cluster = state.downgrade().and_then(|_| major_minor(&state.cluster_version()));
            version.map_or(Page::Unavailable, |server| Page::Version(server, cluster))
        }
        ("GET", ["raft", "probing"]) => Page::Probe,
        ("GET", ["raft", "stream", kind @ ("message" | "msgapp"), from]) => {
            let recipient = id_header(&head.headers, RECIPIENT_HEADER);
            if recipient != Some(canary.server.identity.member_id) {
                return Page::WrongRecipient;
            }
            let Some(version) = canary.admit(&head.headers) else { return Page::WrongRecipient };
            match u64::from_str_radix(from, 16) {
                Err(_) => Page::NotFound,
                Ok(from) if *kind == "message" => canary.outbox.open(from, version),
                Ok(_) => Page::IdleStream,
            }
        }
        ("POST", ["raft"] | ["raft", "snapshot"]) if canary.admit(&head.headers).is_none() => {
            Page::WrongRecipient
        }
        ("POST", ["raft"]) => receive_message(&canary, body).await.unwrap_or_else(malformed),
        ("POST", ["raft", "snapshot"]) => {
            receive_snapshot(&canary, body).await.unwrap_or_else(malformed)
        }
        // To etcd, 404 means that the lease has expired.
        (_, ["leases", ..]) => Page::Unavailable,
        _ => Page::NotFound,
    }
}

fn malformed(error: WireError) -> Page {
    tracing::warn!(%error, "failed to receive a message from etcd");
    Page::Malformed
}

/// etcd posts its messages while this member reads no stream from it.
async fn receive_message(canary: &Canary, body: Body) -> Result<Page, WireError> {
    let Ok(_slot) = canary.posts.try_acquire() else { return Ok(Page::Unavailable) };
    let bytes = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, MAX_MESSAGE_BYTES)).await??;
    canary.deliver(bytes).await?;
    Ok(Page::Accepted)
}

/// Saves the database and responds before importing it, because the leader does not compact its
/// log during the request.
async fn receive_snapshot(canary: &Arc<Canary>, body: Body) -> Result<Page, WireError> {
    let Some(file) = canary.snapshot_file() else { return Ok(Page::Unavailable) };
    let mut body = BodyReader::new(body, BODY_TIMEOUT);
    let message = wire::decode(body.frame().await?)?;
    if message.kind() != Kind::Snapshot || !canary.accepts(&message) {
        return Ok(Page::Malformed);
    }
    if canary.failure.borrow().is_some() {
        return Ok(Page::Unavailable);
    }
    let counting = canary.clone();
    let counted = tokio::task::spawn_blocking(move || counting.transfers.lock().begin());
    let counted = tokio::time::timeout(BODY_TIMEOUT, counted).await.map_err(CanaryError::snapshot);
    if let Err(error) = counted.and_then(|joined| joined.map_err(CanaryError::snapshot)?) {
        canary.fail(error);
        return Ok(Page::Unavailable);
    }
    tracing::info!(index = message.index, "receiving a snapshot from etcd");
    match save(canary, &mut body, &file.path).await {
        Ok(()) => {}
        Err(SaveError::Wire(error)) => return Err(error),
        // If this member stayed, the leader would send its database over and over.
        Err(SaveError::Disk(error)) => {
            canary.fail(match error.kind() {
                std::io::ErrorKind::StorageFull => {
                    CanaryError::DiskFull(canary.server.config.data_dir.clone())
                }
                _ => CanaryError::snapshot(error),
            });
            return Ok(Page::Unavailable);
        }
    }
    let queued = canary.inbox.send(Inbound::Snapshot(message, file)).await;
    Ok(queued.map_or(Page::Unavailable, |()| Page::Accepted))
}

#[derive(Debug, thiserror::Error)]
enum SaveError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Disk(#[from] std::io::Error),
}

/// The file is not synced: nothing is acknowledged before its import is durable.
async fn save(canary: &Canary, body: &mut BodyReader, path: &Path) -> Result<(), SaveError> {
    // A disk that hangs must not hold the leader's log.
    let hung = |_| std::io::Error::from(std::io::ErrorKind::TimedOut);
    let file =
        tokio::fs::OpenOptions::from(rusd_sys::private_file()).truncate(true).open(path).await?;
    let mut file = BufWriter::with_capacity(WRITE_BYTES, file);
    while let Some(chunk) = body.chunk().await? {
        if canary.inbox.is_closed() {
            return Err(WireError::Ended.into());
        }
        tokio::time::timeout(BODY_TIMEOUT, file.write_all(&chunk)).await.map_err(hung)??;
    }
    Ok(tokio::time::timeout(BODY_TIMEOUT, file.flush()).await.map_err(hung)??)
}
