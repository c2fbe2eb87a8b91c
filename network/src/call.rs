//! One question to one member, and what may come of it.

use crate::channel::{Client, Links, Purpose, Unknown};
use std::time::Duration;
use tonic::{Request, Response, Status};

/// Why a question wasn't answered.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No address of the member is known.
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The member answered with an error, or the connection failed.
    #[error("{0}")]
    Failed(Box<Status>),
    /// The member didn't answer in time.
    #[error("no answer in {0:?}")]
    Late(Duration),
}

impl CallError {
    /// Whether the question certainly had no effect: it never left this member, or was refused
    /// before anybody looked at it.
    pub fn had_no_effect(&self) -> bool {
        match self {
            Self::Unknown(_) => true,
            Self::Failed(status) => never_sent(status) || crate::roster::refused(status).is_some(),
            Self::Late(_) => false,
        }
    }
}

impl Links {
    /// Asks a member over the channel of that purpose, for `limit` at most. A refusal of this
    /// member by the other one is noted.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn call<Q, A, F>(
        &self,
        id: u64,
        purpose: Purpose,
        limit: Option<Duration>,
        question: Q,
        call: impl FnOnce(Client, Request<Q>) -> F,
    ) -> Result<A, CallError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let asked = call(self.client(id, purpose)?, self.request(id, question));
        let answer = match limit {
            Some(limit) => tokio::time::timeout(limit, asked).await.map_err(|_| CallError::Late(limit))?,
            None => asked.await,
        };
        answer.map(Response::into_inner).map_err(|status| {
            self.note_failure(id, &status);
            CallError::Failed(Box::new(status))
        })
    }
}

/// Whether a call failed before a byte of it was sent: there was no connection.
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
    use crate::{channel, pb};

    #[tokio::test]
    async fn a_refused_connection_has_sent_nothing() {
        let mut client = channel::to_nobody();
        let status = client.ping(pb::PingRequest {}).await.expect_err("nobody listens there");
        assert!(never_sent(&status), "{status:?}");
        assert!(!never_sent(&Status::unavailable("the stream broke")));
    }
}
