//! Streaming RPCs. They share the balancer, the login and the retry rules of unary ones.

use super::balancer::Connection;
use super::rpc::Method;
use super::{ClientInner, Deadline, MAX_ATTEMPTS, RpcError, with_deadline};
use futures::Stream;
use http::uri::PathAndQuery;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The login before a stream may take this long even with a shorter `--dial-timeout`.
const MIN_LOGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The responses of a streaming RPC.
pub struct Responses<A> {
    /// The first response, if it was read ahead.
    first: Option<A>,
    rest: Streaming<A>,
    connection: Arc<Connection>,
}

impl<A> Responses<A> {
    /// The next response; `None` at the end. After `Unavailable`, later RPCs fail over.
    pub async fn message(&mut self) -> Result<Option<A>, RpcError> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let next = self.rest.message().await.map_err(RpcError::from);
        if next.as_ref().is_err_and(|failure| failure.code == Code::Unavailable) {
            self.abandon();
        }
        next
    }

    /// Makes later RPCs fail over, because this endpoint has stopped responding.
    pub fn abandon(&self) {
        self.connection.abandon();
    }
}

impl ClientInner {
    /// Opens a streaming RPC with a single request. Until the first response has arrived, it is
    /// retried like a unary RPC.
    pub async fn server_stream<Q, A>(
        &self,
        method: Method,
        request: Q,
    ) -> Result<Responses<A>, RpcError>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let mut attempts = 0;
        loop {
            let opening = async {
                let once = futures::stream::iter([request.clone()]);
                let mut responses = self.stream(method, once, false, None).await?;
                responses.first = responses.message().await?;
                Ok(responses)
            };
            attempts += 1;
            match opening.await {
                Err(failure) if attempts < MAX_ATTEMPTS => {
                    self.prepare_retry(method, failure, None).await?
                }
                outcome => return outcome,
            }
        }
    }

    /// Opens a streaming RPC before `deadline`. `requests` may continue for as long as the
    /// responses. With `needs_leader` the server closes the stream when it has no leader. After an
    /// `Unavailable` error the caller may retry, which reaches another endpoint.
    pub async fn stream<Q, A>(
        &self,
        method: Method,
        requests: impl Stream<Item = Q> + Send + 'static,
        needs_leader: bool,
        deadline: Deadline,
    ) -> Result<Responses<A>, RpcError>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let retryable =
            |failure: RpcError| match failure.is_timeout || self.is_unavailable(&failure) {
                true => RpcError { code: Code::Unavailable, is_timeout: false, ..failure },
                false => failure,
            };
        // The token may have expired while the previous stream was open.
        let login_deadline = Instant::now() + self.dial_timeout.max(MIN_LOGIN_TIMEOUT);
        let login_deadline = login_deadline.min(deadline.unwrap_or(login_deadline));
        self.try_authenticate(Some(login_deadline), 0, needs_leader).await.map_err(retryable)?;
        let mut used = None;
        let opening = async {
            let connection = self.balancer.connection().await?;
            used = Some(connection.clone());
            let request = self.prepare(Request::new(requests), needs_leader);
            let mut grpc = self.grpc(&connection);
            let path = PathAndQuery::from_static(method.path);
            let opened = match grpc.ready().await {
                Ok(()) => grpc.streaming(request, path, ProstCodec::<Q, A>::default()).await,
                Err(error) => Err(Status::unavailable(error.to_string())),
            };
            Some(opened.map(|rest| Responses { first: None, rest: rest.into_inner(), connection }))
        };
        let failure = retryable(match with_deadline(deadline, opening).await {
            Ok(Some(Ok(responses))) => return Ok(responses),
            Ok(Some(Err(status))) => status.into(),
            Ok(None) | Err(_) => self.timed_out(),
        });
        if let Some(connection) = used.filter(|_| failure.code == Code::Unavailable) {
            connection.abandon();
        }
        Err(failure)
    }
}
