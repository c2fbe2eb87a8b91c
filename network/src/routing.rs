//! Connection management: keeps a working route of every traffic class open to every reachable
//! member. So a failover needs no DNS, TLS handshake or new connection, and a link that is open in
//! one direction carries both.
//!
//! A class uses the first of these on which the member responds to a ping. A successful dial proves
//! less: a proxy, or another process, may have accepted it.
//!
//! | route | until |
//! |---|---|
//! | its own dialed connection, on which it offers the peer a tunnel | that breaks |
//! | the peer's tunnel of that class | it closes, or dialing works |
//! | the route of the heartbeats | one of the above works |
//!
//! The offer is also what reports a broken connection, so an idle one needs no further pings.

use crate::Caller;
use crate::cause::of_status;
use crate::channel::PeerLinks;
use crate::liveness::Liveness;
use crate::pb::PingRequest;
use crate::route::{self, Client, Route, TrafficClass};
use crate::service::Service;
use crate::timeouts::PING_RETRY_DELAY;
use crate::tunnel::{self, SendHalf, Tunnel};
use futures::future::BoxFuture;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use rusd_transport::limits::{
    CONNECTION_WINDOW_BYTES, MAX_CONCURRENT_STREAMS, MAX_ERROR_RESETS, MAX_PEER_FRAME_BYTES,
    MAX_PENDING_RESET_STREAMS, PEER_STREAM_WINDOW_BYTES,
};
use rusd_transport::slow_lookup;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::io::AsyncBufReadExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

/// Maintains the routes to all members, and serves their calls in tunnels, until it is dropped.
/// With `requires_tls`, as when a peer port does, no tunnel is offered in plaintext.
pub fn run(
    links: Arc<PeerLinks>,
    liveness: Arc<Liveness>,
    service: Service,
    requires_tls: bool,
) -> BoxFuture<'static, ()> {
    Box::pin(maintain(links, liveness, service, requires_tls))
}

async fn maintain(
    links: Arc<PeerLinks>,
    liveness: Arc<Liveness>,
    service: Service,
    requires_tls: bool,
) {
    let me = links.roster.caller().member_id;
    let task = |peer, class| RouteTask {
        links: links.clone(),
        liveness: liveness.clone(),
        service: service.clone(),
        requires_tls,
        peer,
        class,
    };
    let mut table = links.table.watch();
    let mut tasks: BTreeMap<u64, JoinSet<()>> = BTreeMap::new();
    loop {
        let known = links.table.ids();
        tasks.retain(|id, _| known.contains(id));
        for peer in known.into_iter().filter(|id| *id != me) {
            tasks.entry(peer).or_insert_with(|| {
                TrafficClass::ALL.into_iter().map(|class| task(peer, class).run()).collect()
            });
        }
        table.changed().await.expect("`links` has the sender");
    }
}

/// Maintains one route.
struct RouteTask {
    links: Arc<PeerLinks>,
    liveness: Arc<Liveness>,
    service: Service,
    requires_tls: bool,
    peer: u64,
    class: TrafficClass,
}

impl RouteTask {
    async fn run(self) {
        loop {
            if let Ok(route) = self.links.route(self.peer, self.class)
                && let Some(Some(tunnel)) =
                    route.outdated.run_until_cancelled(self.maintain(&route)).await
            {
                // This outlasts a change of the peer's URLs, because the peer has no other route.
                self.serve(tunnel).await;
            }
            sleep(PING_RETRY_DELAY).await;
        }
    }

    /// Opens the best route, and returns when that should be done again. Returns this member's
    /// tunnel if the peer begins to use it.
    async fn maintain(&self, route: &Route) -> Option<Tunnel> {
        // Only `Liveness` dials a member that is down.
        tokio::select! {
            () = self.wait_until_reachable_is(true) => {}
            () = route.wait_for_tunnel() => {}
        }
        // Behind a firewall that drops packets, a dial takes long to fail.
        let is_overdue = async {
            sleep(self.links.timeouts.election).await;
            route.wait_for_tunnel().await;
        };
        let is_dialed = tokio::select! {
            biased;
            response = self.ping(&route.dialed) => response.is_ok(),
            () = is_overdue => false,
        };
        if !is_dialed {
            tokio::select! {
                biased;
                () = self.redial(route) => {}
                () = self.fall_back(route) => return None,
            }
        }
        let mut reachable = self.liveness.watch();
        let Some(mut tunnel) = self.offer_tunnel(route).await else {
            let _ = timeout(self.links.timeouts.round_trip, reachable.changed()).await;
            return None;
        };
        let is_used = tunnel.io.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty());
        is_used.then_some(tunnel)
    }

    async fn wait_until_reachable_is(&self, expected: bool) {
        let mut changed = self.liveness.watch();
        while self.liveness.seen(self.peer).is_some() != expected {
            changed.changed().await.expect("`liveness` has the sender");
        }
    }

    /// It has no timeout, because it may queue behind data. It fails with the connection.
    async fn ping(&self, client: &Client) -> Result<(), Status> {
        let response = client.clone().ping(self.links.request(self.peer, PingRequest {})).await;
        response.map(drop).inspect_err(|status| {
            self.links.reconnect_if_damaged(self.peer, self.class, status);
            self.links.leave_wrong_server(self.peer, self.class, status);
        })
    }

    /// Returns once the peer responds on the dialed connection.
    async fn redial(&self, route: &Route) {
        let timeouts = self.links.timeouts;
        for attempt in 0_u64.. {
            let error = match timeout(timeouts.stall, self.ping(&route.dialed)).await {
                Ok(Ok(())) => return,
                Ok(Err(status)) => of_status(&status),
                Err(_) => slow_lookup(&route.urls).unwrap_or_else(|| "no response".into()),
            };
            // The first failure may be that of a peer that is exiting.
            if attempt == 1 && self.links.log_limiter.allow(self.peer, "fallback") {
                tracing::warn!(
                    peer = format!("{:x}", self.peer),
                    error,
                    "cannot connect to a peer; using its open connections instead. Check DNS, the \
                     firewall, and its peer URLs and certificate"
                );
            }
            sleep(timeouts.round_trip).await;
        }
    }

    /// Sends this class over another connection, while there is one and no better.
    async fn fall_back(&self, route: &Route) {
        if let Some(tunnel) = route.take_tunnel() {
            let closed = tunnel.closed.clone();
            let closer = self.links.closer(self.peer, self.class);
            let client = route::connect_through(tunnel, self.class, self.links.timeouts, &closer);
            self.use_until(route, client, closed.cancelled()).await;
        } else if self.class != TrafficClass::Heartbeat
            && let Ok(heartbeats) = self.links.route(self.peer, TrafficClass::Heartbeat)
        {
            let (client, replaced) = heartbeats.current();
            let end = replaced.run_until_cancelled(self.wait_until_reachable_is(false));
            self.use_until(route, client, end).await;
        }
    }

    /// Routes over `client` if the peer responds there, until `end` or a new tunnel.
    async fn use_until(&self, route: &Route, client: Client, end: impl Future) {
        let carry = async {
            if matches!(timeout(self.links.timeouts.stall, self.ping(&client)).await, Ok(Ok(()))) {
                let _fallback = route.fall_back_to(client);
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = carry => {}
            _ = end => {}
            () = route.wait_for_tunnel() => {}
        }
    }

    /// `None` if the peer refuses it, as older releases do.
    async fn offer_tunnel(&self, route: &Route) -> Option<Tunnel> {
        if self.requires_tls && !route.urls.iter().all(|url| url.starts_with("https:")) {
            return None;
        }
        let (half, outgoing) = SendHalf::new();
        let mut request = self.links.request(self.peer, outgoing);
        request.metadata_mut().insert(tunnel::CLASS_KEY, (self.class as u32).into());
        let incoming = route.dialed.clone().tunnel(request).await.ok()?;
        Some(half.join(incoming.into_inner()))
    }

    /// Serves the peer's calls until the tunnel closes. They pass peer admission like any other.
    async fn serve(&self, tunnel: Tunnel) {
        let peer = self.peer;
        let only_the_peer =
            move |request: Request<()>| match Caller::from_metadata(request.metadata()) {
                Some(caller) if caller.member_id == peer => Ok(request),
                _ => Err(Status::unauthenticated("this tunnel is for another member")),
            };
        let service = self.service.clone().into_server().inside_tunnel();
        let service = InterceptedService::new(service, only_the_peer);
        let mut builder = Builder::new(TokioExecutor::new()).http2_only();
        builder
            .http2()
            .auto_date_header(false)
            .initial_stream_window_size(PEER_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(MAX_PEER_FRAME_BYTES)
            .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
            .max_pending_accept_reset_streams(MAX_PENDING_RESET_STREAMS)
            .max_local_error_reset_streams(MAX_ERROR_RESETS);
        let serving =
            builder.serve_connection(TokioIo::new(tunnel.io), TowerToHyperService::new(service));
        if let Err(error) = serving.await {
            tracing::debug!(peer = format!("{peer:x}"), %error, "tunnel failed");
        }
    }
}
