//! The wait before a takeover is committed. A rusd among etcds can acknowledge nothing, and tools
//! such as kubeadm then put etcd back. So the data dir stays etcd's until a quorum of the voters
//! runs rusd. Waiting members recognize each other by their response to `GET /members`.

use super::BootError;
use super::startup_progress::StartupProgress;
use crate::config::KeepAlive;
use crate::http::serve::{self, ConnKind, PingPolicy, ServeOptions};
use crate::identity::{InitialMember, StoredIdentity, remote};
use axum::routing::get;
use axum::{Json, Router};
use futures::stream::{FuturesUnordered, StreamExt};
use http::StatusCode;
use rusd_transport::{Dialer, Port};
use serde_json::{Value, json};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Delay between two requests to a peer. It adds to the downtime of a migration.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of one request. A peer that is importing its data responds only afterwards.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until a quorum of `voters` runs rusd, counting this member.
pub async fn wait(
    stored: &StoredIdentity,
    voters: &[u64],
    dialer: &Dialer,
    ports: &[Port],
    progress: &StartupProgress,
) -> Result<(), BootError> {
    let quorum = voters.len() / 2 + 1;
    let mut found = usize::from(voters.contains(&stored.member_id));
    if found >= quorum {
        return Ok(());
    }
    let shutdown = CancellationToken::new();
    let _close_connections = shutdown.clone().drop_guard();
    let mut serving = FuturesUnordered::new();
    for port in ports {
        let listener = port.try_clone().and_then(Port::listen).map_err(BootError::Listener)?;
        let options = ServeOptions {
            endpoint: "peer",
            conn_kind: ConnKind::Other,
            shutdown: shutdown.clone(),
            grace: Duration::from_millis(100),
            keep_alive: KeepAlive::default(),
            pings: PingPolicy::Never,
        };
        serving.push(serve::serve_router(listener, router(stored), options));
    }
    progress.bootstrap_wait(Some(format!(
        "waiting until {quorum} of the {} voters run rusd, because etcd and rusd cannot form one \
         cluster. Switch the next member; until then etcd can still start on this data dir",
        voters.len()
    )));
    let mut others: FuturesUnordered<_> = stored
        .founders
        .iter()
        .filter(|member| member.id != stored.member_id && voters.contains(&member.id))
        .map(|member| runs_rusd(dialer, member, stored.cluster_id))
        .collect();
    while found < quorum {
        tokio::select! {
            Some(()) = others.next() => found += 1,
            Some(()) = serving.next() => {}
            else => break,
        }
    }
    progress.bootstrap_wait(None);
    Ok(())
}

/// Resolves once a rusd of this cluster responds at the member's URLs.
async fn runs_rusd(dialer: &Dialer, member: &InitialMember, cluster_id: u64) {
    while !remote::first(dialer, &member.peer_urls, REQUEST_TIMEOUT)
        .await
        .is_some_and(|remote| remote.protocol.is_some() && remote.cluster_id == cluster_id)
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Other paths get 503, because etcd takes a 404 from its former leader for an expired lease.
fn router(stored: &StoredIdentity) -> Router {
    let headers = [
        ("X-Etcd-Cluster-ID", format!("{:x}", stored.cluster_id)),
        (remote::PROTOCOL_HEADER, remote::protocol_header(0)),
    ];
    let members: Vec<Value> = stored
        .founders
        .iter()
        .map(|member| json!({"id": member.id, "peerURLs": member.peer_urls, "name": member.name}))
        .collect();
    Router::new()
        .route(
            "/members",
            get(move || std::future::ready((headers.clone(), Json(members.clone())))),
        )
        .fallback(|| async { StatusCode::SERVICE_UNAVAILABLE })
}
