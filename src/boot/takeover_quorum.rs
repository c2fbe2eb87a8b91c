//! The wait before a takeover is committed. A rusd among etcds can acknowledge nothing, and tools
//! such as kubeadm then put etcd back. So the data dir stays etcd's until a quorum of the voters
//! runs rusd. Waiting members recognize each other by their response to `GET /members`.

use super::BootError;
use super::preflight::own_data::{self, OwnData};
use super::preflight::{CheckError, http2};
use super::startup_progress::StartupProgress;
use axum::routing::get;
use axum::{Json, Router};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use http::StatusCode;
use rusd_config::KeepAlive;
use rusd_frontend::http::serve::{self, ConnKind, PingPolicy, ServeOptions};
use rusd_identity::{InitialMember, StoredIdentity, remote};
use rusd_transport::{Dialer, Port};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Delay between two requests to a peer. It adds to the downtime of a migration.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A request that takes longer gets company. A replaced pod has a new address, and a request to the
/// old one hangs until its timeout.
const OVERLAP_DELAY: Duration = Duration::from_millis(500);
/// Timeout of one request. A peer that is importing its data responds only afterwards.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until a quorum of `voters` runs rusd and has passed its checks, counting this member.
pub async fn wait(
    stored: &StoredIdentity,
    voters: &[u64],
    own: &Arc<OwnData>,
    dialer: &Dialer,
    ports: &[Port],
    progress: &StartupProgress,
) -> Result<(), BootError> {
    let quorum = voters.len() / 2 + 1;
    let needed = quorum - usize::from(voters.contains(&stored.member_id));
    if needed == 0 {
        own.passed.cancelled().await;
        return Ok(());
    }
    let shutdown = CancellationToken::new();
    let _close_connections = shutdown.clone().drop_guard();
    let serving = FuturesUnordered::new();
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
        serving.push(serve::serve_router(listener, router(stored).merge(own.pages()), options));
    }
    progress.bootstrap_wait(Some(format!(
        "waiting until {quorum} of the {} voters run rusd, because etcd and rusd cannot form one \
         cluster. Switch the next member; until then etcd can still start on this data dir",
        voters.len()
    )));
    let others: Vec<&InitialMember> = stored
        .founders
        .iter()
        .filter(|member| member.id != stored.member_id && voters.contains(&member.id))
        .collect();
    let probe = |member| runs_rusd(dialer, member, stored, progress);
    tokio::select! {
        () = own.passed.cancelled().then(|()| wait_until_running(&others, needed, probe)) => {}
        () = serving.count().then(|_| std::future::pending()) => {}
    }
    Ok(())
}

/// Resolves once `needed` of the `peers` run rusd at the same time. A peer may go back to etcd, so
/// when the last one responds, the earlier ones are asked again.
async fn wait_until_running<P: Copy, F: Future<Output = bool>>(
    peers: &[P],
    needed: usize,
    probe: impl Fn(P) -> F,
) {
    let probe = &probe;
    let poll = |peer| async move {
        let mut requests = FuturesUnordered::new();
        loop {
            requests.push(probe(peer));
            let any = async {
                while let Some(runs) = requests.next().await {
                    if runs {
                        return true;
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                false
            };
            if tokio::time::timeout(OVERLAP_DELAY, any).await == Ok(true) {
                return peer;
            }
        }
    };
    let mut missing: FuturesUnordered<_> = peers.iter().copied().map(poll).collect();
    let mut found = Vec::new();
    while let Some(newest) = missing.next().await {
        if found.len() + 1 >= needed {
            let again = found.drain(..).map(|peer| probe(peer).map(move |runs| (peer, runs)));
            for (peer, runs) in futures::future::join_all(again).await {
                if runs {
                    found.push(peer);
                } else {
                    missing.push(poll(peer));
                }
            }
        }
        found.push(newest);
        if found.len() >= needed {
            return;
        }
    }
    std::future::pending().await
}

/// Whether a rusd of this cluster responds at the member's URLs, also in HTTP/2, and would accept
/// this member.
async fn runs_rusd(
    dialer: &Dialer,
    member: &InitialMember,
    stored: &StoredIdentity,
    progress: &StartupProgress,
) -> bool {
    let found = remote::first(dialer, &member.peer_urls, REQUEST_TIMEOUT).await;
    if !found
        .is_some_and(|remote| remote.protocol.is_some() && remote.cluster_id == stored.cluster_id)
    {
        return false;
    }
    for url in &member.peer_urls {
        let bound = tokio::time::timeout(REQUEST_TIMEOUT, remote::bound_members(dialer, url)).await;
        let Ok(Ok(bound)) = bound else { continue };
        if bound.is_some_and(|ids| ids.contains(&stored.member_id)) {
            let error =
                CheckError::GivenUp { rusd: member.name.clone(), etcd: "this member".into() };
            progress
                .bootstrap_wait(Some(format!("{error}. etcd can still start on this data dir")));
            return false;
        }
        if !own_data::has_passed(dialer, url).await {
            progress.bootstrap_wait(Some(format!(
                "waiting for a quorum of rusd. {} runs rusd, but has not passed its checks. etcd can \
                 still start on this data dir", member.name)));
            return false;
        }
        match http2::passes(dialer, url, true).await {
            Ok(true) => return true,
            Ok(false) => tracing::warn!("{}", CheckError::NoHttp2(url.clone())),
            Err(error) => tracing::info!(url, %error, "a peer does not respond in HTTP/2"),
        }
    }
    false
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_went_back_to_etcd_does_not_count() {
        // The peers that run rusd in each simulated second.
        let running = ["a", "", "b", "c", "ac"];
        let start = tokio::time::Instant::now();
        let now = || running[start.elapsed().as_secs() as usize];
        let probe = |peer: char| std::future::ready(now().contains(peer));
        wait_until_running(&['a', 'b', 'c', 'd'], 2, probe).await;
        assert_eq!(now(), "ac");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_hangs_does_not_delay_the_next() {
        let start = tokio::time::Instant::now();
        let probe = |()| async move {
            let has_moved = start.elapsed() >= Duration::from_secs(2);
            if !has_moved {
                tokio::time::sleep(REQUEST_TIMEOUT).await;
            }
            has_moved
        };
        wait_until_running(&[()], 1, probe).await;
        assert_eq!(start.elapsed().as_secs(), 2);
    }
}
