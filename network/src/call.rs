//! Unary peer RPCs with an optional timeout, and the classification of their errors.

use crate::channel::{Client, PeerLinks, TrafficClass, UnknownPeer};
use std::time::Duration;
use tonic::{Request, Response, Status};

/// Why a peer RPC failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No address of the member is known.
    #[error(transparent)]
    UnknownPeer(#[from] UnknownPeer),
    /// The member returned an error, or the connection failed.
    #[error("{0}")]
    Failed(Box<Status>),
    /// The RPC timed out.
    #[error("no response within {0:?}")]
    Timeout(Duration),
}

impl CallError {
    /// Whether the request certainly had no effect: it was never sent, or peer admission rejected
    /// it.
    pub fn had_no_effect(&self) -> bool {
        match self {
            Self::UnknownPeer(_) => true,
            Self::Failed(status) => {
                never_sent(status) || crate::peer_admission::parse_rejection(status).is_some()
            }
            Self::Timeout(_) => false,
        }
    }
}

impl PeerLinks {
    /// Calls a member over the channel for `purpose`, waiting at most `timeout`. Records it if the
    /// peer rejects this member.
    ///
    /// # Errors
    /// The RPC failed or timed out.
    pub async fn call<Q, A, F>(
        &self,
        id: u64,
        purpose: TrafficClass,
        timeout: Option<Duration>,
        message: Q,
        call: impl FnOnce(Client, Request<Q>) -> F,
    ) -> Result<A, CallError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let pending = call(self.client(id, purpose)?, self.request(id, message));
        let response = match timeout {
            Some(timeout) => tokio::time::timeout(timeout, pending)
                .await
                .map_err(|_| CallError::Timeout(timeout))?,
            None => pending.await,
        };
        response.map(Response::into_inner).map_err(|status| {
            self.record_failure(id, &status);
            self.reconnect_if_damaged(id, purpose, &status);
            CallError::Failed(Box::new(status))
        })
    }
}

/// Whether an RPC failed to connect, so that no byte of it was sent.
pub fn never_sent(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{pb, route};

    #[tokio::test]
    async fn a_refused_connection_has_sent_nothing() {
        let mut client = route::to_closed_port();
        let status = client.ping(pb::PingRequest {}).await.expect_err("the port is closed");
        assert!(never_sent(&status), "{status:?}");
        assert!(!never_sent(&Status::unavailable("the stream broke")));
    }
}
