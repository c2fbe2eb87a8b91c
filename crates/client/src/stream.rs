//! Streaming RPCs. They share the balancer, the login and the retry rules of unary ones.

use super::balancer::Connection;
use super::rpc::Method;
use crate::client::{ClientInner, Deadline, MAX_ATTEMPTS, with_deadline};
use crate::codec::{RawCodec, decode, encode};
use crate::error::RpcError;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Request, Status, Streaming};

/// The login before a stream may take this long even with a shorter `--dial-timeout`.
const MIN_LOGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The responses of a streaming RPC.
pub struct Responses<A>(EncodedResponses, PhantomData<A>);

impl<A: Message + Default> Responses<A> {
    /// The next response; `None` at the end. After `Unavailable`, later RPCs fail over.
    pub async fn message(&mut self) -> Result<Option<A>, RpcError> {
        Ok(self.0.message().await?.map(decode).transpose()?)
    }

    /// Makes later RPCs fail over, because this endpoint has stopped responding.
    pub fn abandon(&self) {
        self.0.connection.abandon();
    }
}

/// With a bare `BoxStream`, rustc cannot prove that tonic's future is `Send`.
struct EncodedRequests(futures::stream::BoxStream<'static, Bytes>);

impl Stream for EncodedRequests {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.0.poll_next_unpin(cx)
    }
}

struct EncodedResponses {
    /// The first response, if it was read ahead.
    first: Option<Bytes>,
    rest: Streaming<Bytes>,
    connection: Arc<Connection>,
}

type Opening<'a> = BoxFuture<'a, Result<EncodedResponses, RpcError>>;

impl EncodedResponses {
    async fn message(&mut self) -> Result<Option<Bytes>, RpcError> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let next = self.rest.message().await.map_err(RpcError::from);
        if next.as_ref().is_err_and(|failure| failure.code == Code::Unavailable) {
            self.connection.abandon();
        }
        next
    }
}

impl ClientInner {
    /// Opens a streaming RPC with a single request. Until the first response has arrived, it is
    /// retried like a unary RPC.
    pub async fn server_stream<Q: Message, A>(
        &self,
        method: Method,
        request: Q,
    ) -> Result<Responses<A>, RpcError> {
        Ok(Responses(self.open_with_retries(method, encode(&request)).await?, PhantomData))
    }

    fn open_with_retries(&self, method: Method, request: Bytes) -> Opening<'_> {
        Box::pin(async move {
            let mut attempts = 0;
            loop {
                let opening = async {
                    let once = EncodedRequests(futures::stream::iter([request.clone()]).boxed());
                    let mut responses = self.open(method, once, false, None).await?;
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
        })
    }

    /// Opens a streaming RPC before `deadline`. `requests` may continue for as long as the
    /// responses. With `needs_leader` the server closes the stream when it has no leader. After an
    /// `Unavailable` error the caller may retry, which reaches another endpoint.
    pub async fn stream<Q: Message + 'static, A>(
        &self,
        method: Method,
        requests: impl Stream<Item = Q> + Send + 'static,
        needs_leader: bool,
        deadline: Deadline,
    ) -> Result<Responses<A>, RpcError> {
        let requests = EncodedRequests(requests.map(|request| encode(&request)).boxed());
        Ok(Responses(self.open(method, requests, needs_leader, deadline).await?, PhantomData))
    }

    fn open(
        &self,
        method: Method,
        requests: EncodedRequests,
        needs_leader: bool,
        deadline: Deadline,
    ) -> Opening<'_> {
        Box::pin(async move {
            let retryable =
                |failure: RpcError| match failure.is_timeout || self.is_unavailable(&failure) {
                    true => RpcError { code: Code::Unavailable, is_timeout: false, ..failure },
                    false => failure,
                };
            // The token may have expired while the previous stream was open.
            let login_deadline = Instant::now() + self.dial_timeout.max(MIN_LOGIN_TIMEOUT);
            let login_deadline = login_deadline.min(deadline.unwrap_or(login_deadline));
            self.try_authenticate(Some(login_deadline), 0, needs_leader)
                .await
                .map_err(retryable)?;
            let mut used = None;
            let opening = async {
                let connection = self.balancer.connection().await?;
                used = Some(connection.clone());
                let request = self.prepare(Request::new(requests), needs_leader);
                let mut grpc = self.grpc(&connection);
                let path = PathAndQuery::from_static(method.path);
                let opened = match grpc.ready().await {
                    Ok(()) => grpc.streaming(request, path, RawCodec).await,
                    Err(error) => Err(Status::unavailable(error.to_string())),
                };
                Some(opened.map(|rest| EncodedResponses {
                    first: None,
                    rest: rest.into_inner(),
                    connection,
                }))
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
        })
    }
}
