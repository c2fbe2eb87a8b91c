//! Lease keep-alive, and sessions built on it.

use super::{Client, RpcError, method};
use crate::pb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest, LeaseRevokeResponse,
};
use std::time::Duration;
use tokio::sync::mpsc::{self, Receiver, Sender, error::TrySendError};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_stream::wrappers::ReceiverStream;

/// Delay before a broken stream is reopened.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Responses buffered for the reader. Further ones are dropped.
const CHANNEL_CAPACITY: usize = 16;

/// A lease that is kept alive for this client, and expires once it no longer is.
pub struct Session {
    /// The lease's ID.
    pub lease: i64,
    responses: Receiver<LeaseKeepAliveResponse>,
}

impl Session {
    /// Grants a lease.
    pub async fn new(client: &Client, ttl_secs: i64) -> Result<Self, RpcError> {
        let request = LeaseGrantRequest { ttl: ttl_secs, ..LeaseGrantRequest::default() };
        let granted: LeaseGrantResponse = client.call(method::LEASE_GRANT, request, None).await?;
        Ok(Self { lease: granted.id, responses: keep_alive(client, granted.id) })
    }

    /// Revokes the lease and so deletes its keys, including one whose put is still in flight.
    pub async fn revoke(&self, client: &Client) -> Result<LeaseRevokeResponse, RpcError> {
        client.call(method::LEASE_REVOKE, LeaseRevokeRequest { id: self.lease }, None).await
    }

    /// Waits until the lease is lost.
    pub async fn lost(&mut self) {
        while self.responses.recv().await.is_some() {}
    }
}

/// Keeps a lease alive until it is lost, which closes the channel.
pub fn keep_alive(client: &Client, id: i64) -> Receiver<LeaseKeepAliveResponse> {
    let (responses, received) = mpsc::channel(CHANNEL_CAPACITY);
    let client = client.clone();
    tokio::spawn(async move { keep_alive_loop(&client, id, &responses).await });
    received
}

async fn keep_alive_loop(client: &Client, id: i64, out: &Sender<LeaseKeepAliveResponse>) {
    // The TTL is unknown until the first response.
    let mut deadline = Instant::now() + client.dial_timeout + Duration::from_secs(1);
    let mut is_renewed = false;
    while Instant::now() < deadline && !out.is_closed() {
        let (requests, sent) = mpsc::channel(1);
        let _ = requests.send(LeaseKeepAliveRequest { id }).await;
        // A member that hangs is given up while another can still renew the lease.
        let failover_at = |deadline: Instant| match client.endpoints().len() {
            1 => deadline,
            _ => deadline - deadline.saturating_duration_since(Instant::now()) / 2,
        };
        let opening = client.stream::<_, LeaseKeepAliveResponse>(
            method::LEASE_KEEP_ALIVE,
            ReceiverStream::new(sent),
            true,
            Some(if is_renewed { failover_at(deadline) } else { deadline }),
        );
        if let Ok(mut responses) = opening.await {
            loop {
                let response = match timeout_at(failover_at(deadline), responses.message()).await {
                    Ok(Ok(Some(response))) => response,
                    Ok(_) => break,
                    Err(_) => break responses.abandon(),
                };
                is_renewed = true;
                let Some(ttl_secs) = u64::try_from(response.ttl).ok().filter(|ttl| *ttl > 0) else {
                    return;
                };
                deadline = Instant::now() + Duration::from_secs(ttl_secs);
                if let Err(TrySendError::Closed(_)) = out.try_send(response) {
                    return;
                }
                sleep(Duration::from_secs(ttl_secs) / 3).await;
                if requests.send(LeaseKeepAliveRequest { id }).await.is_err() {
                    break;
                }
            }
        }
        sleep(RECONNECT_DELAY).await;
    }
}
