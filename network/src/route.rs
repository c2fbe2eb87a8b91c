//! The route of one traffic class to one peer: the connection that this member dials, or a fallback
//! while that fails. `routing.rs` chooses.

use crate::disconnect::Closable;
use crate::pb::raft_internal_client::RaftInternalClient;
use crate::timeouts::{BACKLOG_TIMEOUT, Timeouts};
use crate::traffic::OutboundMeter;
use crate::tunnel::Tunnel;
use crate::{PeerMetrics, RECEIVE_LIMIT_BYTES};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rusd_transport::limits::{
    CONNECTION_WINDOW_BYTES, MAX_ERROR_RESETS, MAX_RESPONSE_HEADER_BYTES, PEER_STREAM_WINDOW_BYTES,
};
use rusd_transport::{Cork, DialError, Dialer};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Uri};

/// A client of one peer.
pub type Client = RaftInternalClient<OutboundMeter>;

/// Closes the connections to a member that were opened since the token was last replaced.
pub(crate) type Closer = Arc<Mutex<CancellationToken>>;

/// Each class of traffic has its own TCP connection, to avoid head-of-line blocking. The numbers
/// are part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TrafficClass {
    /// Appends.
    Append = 0,
    /// Heartbeats, pings and votes.
    Heartbeat = 1,
    /// ReadIndex, leadership confirmations and lease keep-alives. Clients wait for these, so they
    /// run on the client runtime.
    Read = 2,
    /// Snapshots.
    Snapshot = 3,
    /// Forwarded proposals.
    Forward = 4,
}

impl TrafficClass {
    pub(crate) const ALL: [Self; 5] =
        [Self::Append, Self::Heartbeat, Self::Read, Self::Snapshot, Self::Forward];
}

/// Lets a route leave a dialed connection that has led to the wrong server.
#[derive(Default)]
pub(crate) struct Redial {
    /// Closes only that connection. The peer's tunnel may be in use meanwhile, and is right.
    close: Mutex<CancellationToken>,
    wrong_servers: AtomicUsize,
}

impl Redial {
    /// Closes the connection. The next one resolves the names again, and begins at another address.
    pub fn leave_wrong_server(&self) {
        self.wrong_servers.fetch_add(1, Relaxed);
        self.close.lock().cancel();
    }
}

/// The ways to reach a peer for one traffic class, while it has these URLs.
pub(crate) struct Route {
    pub urls: Vec<String>,
    /// Dials the URLs, and reconnects on demand.
    pub dialed: Client,
    pub redial: Arc<Redial>,
    /// Cancelled when the URLs have changed.
    pub outdated: CancellationToken,
    current: Mutex<(Client, CancellationToken)>,
    /// Since when new calls have not used the dialed connection.
    fallback_since: Mutex<Option<Instant>>,
    /// The peer's newest tunnel, until it is taken.
    offered: Mutex<Option<Tunnel>>,
    /// That tunnel's [`Tunnel::closed`], also after it was taken.
    tunnel_closed: watch::Sender<Option<CancellationToken>>,
}

impl Route {
    pub fn new(urls: Vec<String>, dialed: Client, redial: Arc<Redial>) -> Self {
        let outdated = CancellationToken::new();
        Self {
            urls,
            current: Mutex::new((dialed.clone(), outdated.child_token())),
            dialed,
            redial,
            outdated,
            fallback_since: Mutex::default(),
            offered: Mutex::default(),
            tunnel_closed: watch::Sender::default(),
        }
    }

    /// The client for new calls.
    pub fn client(&self) -> Client {
        self.current.lock().0.clone()
    }

    /// The same, with a token that is cancelled when new calls get another client. A long-lived
    /// stream should then finish and reopen.
    pub fn current(&self) -> (Client, CancellationToken) {
        self.current.lock().clone()
    }

    /// Gives `client` to new calls, until the guard is dropped.
    pub fn fall_back_to(&self, client: Client) -> FallbackGuard<'_> {
        self.switch_to(client);
        *self.fallback_since.lock() = Some(Instant::now());
        FallbackGuard(self)
    }

    /// For how long the peer has responded only on another connection than the dialed one.
    pub fn fallback_time(&self) -> Duration {
        self.fallback_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn switch_to(&self, client: Client) {
        let next = (client, self.outdated.child_token());
        let (_, replaced) = std::mem::replace(&mut *self.current.lock(), next);
        replaced.cancel();
    }

    /// Keeps the peer's tunnel, and closes its previous one, which the peer has given up.
    pub fn offer(&self, tunnel: Tunnel) {
        let closed = tunnel.closed.clone();
        *self.offered.lock() = Some(tunnel);
        if let Some(previous) = self.tunnel_closed.send_replace(Some(closed)) {
            previous.cancel();
        }
    }

    /// Waits until there is a tunnel to take.
    pub async fn wait_for_tunnel(&self) {
        let mut offers = self.tunnel_closed.subscribe();
        while self.offered.lock().as_ref().is_none_or(|tunnel| tunnel.closed.is_cancelled()) {
            offers.changed().await.expect("`self` has the sender");
        }
    }

    pub fn take_tunnel(&self) -> Option<Tunnel> {
        self.offered.lock().take().filter(|tunnel| !tunnel.closed.is_cancelled())
    }

    /// A token that is cancelled when the peer's newest tunnel closes.
    pub fn tunnel_closed(&self) -> Option<CancellationToken> {
        self.tunnel_closed.borrow().clone()
    }

    pub fn has_open_tunnel(&self) -> bool {
        self.tunnel_closed().is_some_and(|closed| !closed.is_cancelled())
    }
}

/// Returns a route to its dialed connection on drop.
pub(crate) struct FallbackGuard<'a>(&'a Route);

impl Drop for FallbackGuard<'_> {
    fn drop(&mut self) {
        self.0.switch_to(self.0.dialed.clone());
        *self.0.fallback_since.lock() = None;
    }
}

/// Returns a client that connects lazily. At every (re)connect it tries the member's URLs in order.
pub(crate) fn connect(
    dialer: Dialer,
    urls: Vec<String>,
    class: TrafficClass,
    timeouts: Timeouts,
    closer: Closer,
    redial: Arc<Redial>,
    metrics: Arc<PeerMetrics>,
) -> Client {
    // This timeout covers all URLs together.
    let timeout = timeouts.stall.saturating_mul(u32::try_from(urls.len()).unwrap_or(u32::MAX));
    let shared = Arc::new((dialer.with_connect_timeout(timeouts.round_trip), urls, closer, redial));
    let connector = tower::service_fn(move |_: Uri| {
        let shared = shared.clone();
        async move {
            let (dialer, urls, closer, redial) = &*shared;
            let dialer = dialer.clone().skipping(redial.wrong_servers.load(Relaxed));
            let stream = dialer.dial(urls).await.inspect_err(|error| {
                // With TLS, a wrong server shows in the handshake already.
                if let Some(DialError::Tls(_) | DialError::TlsAlert(_) | DialError::NotTls) =
                    DialError::of(error)
                {
                    redial.wrong_servers.fetch_add(1, Relaxed);
                }
            })?;
            stream.fail_when_stalled(timeouts.stall);
            let close = closer.lock().child_token();
            *redial.close.lock() = close.clone();
            Ok::<_, io::Error>(TokioIo::new(Cork::new(Closable::new(stream, close))))
        }
    });
    let endpoint = endpoint(class, timeouts).connect_timeout(timeout);
    client_of(endpoint.connect_with_connector_lazy(connector), metrics)
}

/// Returns a client whose only connection is `tunnel`.
pub(crate) fn connect_through(
    tunnel: Tunnel,
    class: TrafficClass,
    timeouts: Timeouts,
    closer: &Closer,
) -> Client {
    let io = Closable::new(tunnel.io, tunnel.closed);
    let mut io = Some(TokioIo::new(Closable::new(io, closer.lock().clone())));
    let connector = tower::service_fn(move |_: Uri| {
        std::future::ready(io.take().ok_or(io::Error::from(io::ErrorKind::ConnectionReset)))
    });
    // The bytes are counted as those of the tunnel's own RPC.
    client_of(endpoint(class, timeouts).connect_with_connector_lazy(connector), Arc::default())
}

fn endpoint(class: TrafficClass, timeouts: Timeouts) -> Endpoint {
    let (ping_interval, ping_timeout) = match class {
        TrafficClass::Heartbeat | TrafficClass::Read => (timeouts.round_trip, timeouts.stall),
        // These pings only keep an idle connection ready. In use, TCP's timeout detects a failure.
        TrafficClass::Append | TrafficClass::Snapshot | TrafficClass::Forward => {
            (timeouts.stall, timeouts.stall.max(BACKLOG_TIMEOUT))
        }
    };
    Endpoint::from_static("http://peer")
        .tcp_nodelay(true)
        .initial_stream_window_size(PEER_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(MAX_RESPONSE_HEADER_BYTES)
        .http2_max_local_error_reset_streams(MAX_ERROR_RESETS)
        .http2_keep_alive_interval(ping_interval)
        .keep_alive_timeout(ping_timeout)
        .keep_alive_while_idle(true)
}

fn client_of(channel: Channel, metrics: Arc<PeerMetrics>) -> Client {
    Client::new(OutboundMeter::new(channel, metrics))
        .max_decoding_message_size(RECEIVE_LIMIT_BYTES)
        .max_encoding_message_size(RECEIVE_LIMIT_BYTES)
}

/// A client of a closed port.
#[cfg(test)]
pub(crate) fn to_closed_port() -> Client {
    connect(
        Dialer::default(),
        vec!["http://127.0.0.1:1".into()],
        TrafficClass::Heartbeat,
        Timeouts::default(),
        Arc::default(),
        Arc::default(),
        Arc::default(),
    )
}
