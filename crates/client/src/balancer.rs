//! Chooses the endpoint for all RPCs of a client, unary or streaming.
//!
//! All endpoints are dialled at once, each with its own backoff, and the first that is ready wins.
//! RPCs wait for that. They then stay on this connection until one of them abandons it.

use crate::connect::EndpointConnector;
use crate::error::ConnectError;
use futures::future::select_ok;
use parking_lot::Mutex;
use rusd_transport::Stream;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

/// Initial and maximum backoff after an endpoint has failed.
const BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// A silent endpoint is dialled anew after this long, as in grpc-go.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// In a failover each endpoint is dialled this much earlier than the next one in the list. The one
/// that failed comes last, since a learner or a member without a leader may be ready first.
const FAILOVER_STAGGER: Duration = Duration::from_millis(100);

/// What an RPC does while every endpoint refuses connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WhenDown {
    /// It waits until its deadline, for a server that restarts.
    Wait,
    /// It fails, for commands that report which members are down.
    Fail,
}

/// The endpoints of a client, and its connection to one of them.
pub struct Balancer {
    endpoints: Vec<String>,
    connector: EndpointConnector,
    when_down: WhenDown,
    current: tokio::sync::Mutex<Option<Arc<Connection>>>,
    last_error: Mutex<Option<ConnectError>>,
    /// The bytes that all its connections have read.
    pub received: Arc<AtomicU64>,
}

/// A connection that was ready.
pub struct Connection {
    pub channel: Channel,
    /// The position of the endpoint in the list.
    endpoint: usize,
    is_abandoned: AtomicBool,
}

impl Connection {
    /// Makes later RPCs fail over. RPCs and streams in flight continue.
    pub fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
    }
}

impl Balancer {
    /// Connects lazily. `endpoints` must not be empty.
    pub fn new(endpoints: &[String], connector: EndpointConnector, when_down: WhenDown) -> Self {
        Self {
            endpoints: endpoints.to_vec(),
            connector,
            when_down,
            current: tokio::sync::Mutex::default(),
            last_error: Mutex::default(),
            received: Arc::default(),
        }
    }

    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Why the latest attempt to connect failed, unless another has succeeded since.
    pub fn last_error(&self) -> Option<ConnectError> {
        self.last_error.lock().clone()
    }

    /// Waits for a ready connection. `None` only with [`WhenDown::Fail`].
    pub async fn connection(&self) -> Option<Arc<Connection>> {
        let mut current = self.current.lock().await;
        let failed = match &*current {
            Some(usable) if !usable.is_abandoned.load(Ordering::Relaxed) => {
                return Some(usable.clone());
            }
            abandoned => abandoned.as_ref().map(|connection| connection.endpoint),
        };
        let count = self.endpoints.len();
        let dials = (0..count).map(|endpoint| {
            let ahead = failed.map_or(0, |failed| (endpoint + count - failed - 1) % count);
            Box::pin(self.dial(endpoint, FAILOVER_STAGGER * ahead as u32))
        });
        let (connection, _) = select_ok(dials).await.ok()?;
        self.last_error.lock().take();
        Some(current.insert(Arc::new(connection)).clone())
    }

    /// Abandons the current connection, unless one is being chosen right now.
    pub fn fail_over(&self) {
        if let Ok(Some(connection)) = self.current.try_lock().as_deref() {
            connection.abandon();
        }
    }

    async fn dial(&self, endpoint: usize, delay: Duration) -> Result<Connection, ()> {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let mut backoff = BACKOFF_RANGE.0;
        loop {
            let connecting = self.connector.connect_with(
                &self.endpoints[endpoint],
                self.uses_tls(),
                self.received.clone(),
            );
            let error = match timeout(CONNECT_TIMEOUT, connecting).await {
                Ok(Ok(channel)) => {
                    return Ok(Connection { channel, endpoint, is_abandoned: false.into() });
                }
                Ok(Err(error)) => error,
                Err(_) => ConnectError::TimedOut,
            };
            *self.last_error.lock() = Some(error);
            if self.when_down == WhenDown::Fail {
                return Err(());
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_RANGE.1);
        }
    }

    /// As in etcd's client, the first endpoint decides for all.
    fn uses_tls(&self) -> bool {
        self.connector.uses_tls(&self.endpoints[0])
    }

    /// Connects to an endpoint for HTTP/1.
    pub async fn dial_http(&self, endpoint: &str) -> io::Result<Stream> {
        self.connector.dial_http_with(endpoint, self.uses_tls()).await
    }
}

/// Whether no server can have processed an RPC, so that even a write may be sent again: it found
/// its connection closed, or a server that shuts down has turned it away.
pub fn was_not_processed(status: &tonic::Status) -> bool {
    let is_turned_away = |error: &h2::Error| {
        error.is_remote()
            && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
    };
    std::iter::successors(status.source(), |&error| error.source()).any(|error| {
        error.is::<tonic::ConnectError>()
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
            || error.downcast_ref().is_some_and(is_turned_away)
    })
}
