//! Connections to etcd's peer ports. Each member writes its messages into the response to a GET.

use crate::Canary;
use crate::outbound::Query;
use crate::wire::{BodyReader, WireError};
use axum::body::Body;
use http::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use rusd_config::urls;
use rusd_network::membership::FencingReason;
use rusd_storage::progress::LogBackoff;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// Meanwhile etcd posts its messages, so nothing waits for this.
const REDIAL_DELAY: Duration = Duration::from_millis(500);
/// A stream that is down for this long is logged.
const LOG_AFTER_SECS: u64 = 2;

#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Dial(#[from] std::io::Error),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error("{}", std::error::Error::source(.0).unwrap_or(.0))]
    Http(#[from] hyper::Error),
    #[error("not an etcd member of this cluster")]
    Stranger,
    #[error("status {0}")]
    Status(StatusCode),
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// Sends a query, without a timeout. The response can be read while the returned task lives.
pub async fn query(
    canary: &Canary,
    to: u64,
    query: Query,
) -> Result<(Response<Body>, AbortOnDropHandle<hyper::Result<()>>), QueryError> {
    let links = canary.server.consensus.links();
    let urls = links.table.to_dial(to);
    let address = urls.first().and_then(|url| urls::parse(url).ok());
    let host = address.as_ref().and_then(|address| address.url.authority().rsplit('@').next());
    let host = host.filter(|host| !host.is_empty()).unwrap_or("localhost");
    let request = query.build(&canary.server.identity, to, host)?;
    let stream = TokioIo::new(links.dialer.dial(&urls).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    Ok((sender.send_request(request).await?.map(Body::new), connection))
}

/// Reads the stream of every other member, until it is cancelled.
pub async fn read_streams(canary: &Arc<Canary>) {
    let table = &canary.server.consensus.links().table;
    let mut changed = table.watch();
    let mut readers = HashMap::new();
    loop {
        let ids = table.ids();
        readers.retain(|id, _| ids.contains(id));
        for id in ids.into_iter().filter(|id| *id != canary.server.identity.member_id) {
            let start = || AbortOnDropHandle::new(tokio::spawn(redial(canary.clone(), id)));
            readers.entry(id).or_insert_with(start);
        }
        if changed.changed().await.is_err() {
            return;
        }
    }
}

async fn redial(canary: Arc<Canary>, id: u64) {
    let metrics = canary.server.consensus.links().metrics(id);
    let mut reminder = LogBackoff::after(LOG_AFTER_SECS);
    loop {
        let Err(error) = read_stream(&canary, id).await;
        let was_active = metrics.active.swap(false, Relaxed);
        if was_active {
            metrics.disconnects.inc();
            reminder = LogBackoff::after(LOG_AFTER_SECS);
        }
        if was_active || reminder.is_due() {
            tracing::warn!(peer = format!("{id:x}"), %error, "no stream from an etcd member");
        }
        tokio::time::sleep(REDIAL_DELAY).await;
    }
}

async fn read_stream(canary: &Canary, id: u64) -> Result<Infallible, QueryError> {
    let links = canary.server.consensus.links();
    let timeout = canary.server.config.peer_timeout * 2;
    let opening = tokio::time::timeout(timeout, query(canary, id, Query::Messages));
    let (response, _connection) = opening.await.map_err(WireError::from)??;
    canary.admit(response.headers()).ok_or(QueryError::Stranger)?;
    // The leader stops replicating to a removed member, often before that has applied its removal.
    if response.status() == StatusCode::GONE {
        links.fenced.set(FencingReason::Removed);
    }
    if response.status() != StatusCode::OK {
        return Err(QueryError::Status(response.status()));
    }
    let metrics = links.metrics(id);
    metrics.active.store(true, Relaxed);
    let mut body = BodyReader::new(response.into_body(), timeout);
    loop {
        let frame = body.frame().await?;
        metrics.received_bytes.fetch_add(frame.len() as u64, Relaxed);
        canary.deliver(frame).await?;
    }
}
