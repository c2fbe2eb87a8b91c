//! The response future: drives a service's call, cancels it on leader loss, and records metrics.

use super::body::{Answered, Counted};
use super::services::Call;
use super::slow::Timed;
use crate::callers::Caller;
use crate::grpc::answer_memory::Reserved;
use crate::grpc::status;
use crate::grpc::transport::{self, Reading};
use crate::metrics::{Method, Metrics, Underway};
use crate::server::Error;
use crate::server::limits::Places;
use futures::future::BoxFuture;
use http::Response;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Code, Status};

/// Resolves to the response to one request.
pub enum AnswerFuture {
    /// A plain HTTP handler responds.
    Web(BoxFuture<'static, Result<Response<axum::body::Body>, Infallible>>),
    /// A pre-check rejected the RPC.
    Refused(Option<Box<Response<tonic::body::Body>>>),
    /// A gRPC service handles the RPC.
    Grpc {
        /// The service's future.
        call: Call,
        /// Records the RPC's status code.
        method: Option<Underway>,
        /// Cancels the RPC on leader loss.
        ending: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
        /// Logs the RPC if it is slow.
        timed: Option<Timed>,
        /// Counts sent bytes.
        metrics: Arc<Metrics>,
        /// The client to which the bytes are attributed.
        caller: Option<Arc<Caller>>,
    },
}

impl AnswerFuture {
    /// Rejects an RPC before it reaches a service.
    pub fn refused(response: Response<tonic::body::Body>) -> Self {
        Self::Refused(Some(Box::new(response)))
    }

    /// Wraps a service's future. `leader_lost` cancels a stream.
    pub fn from_service(
        call: Call,
        method: Option<Arc<Method>>,
        ending: Option<CancellationToken>,
        timed: Option<Timed>,
        metrics: Arc<Metrics>,
        deadline: Option<Instant>,
    ) -> Self {
        let ending = ending.map(|token| Box::pin(token.cancelled_owned()));
        Self::Grpc { call, method: method.map(|method| Underway::new(method, deadline)), ending, timed, metrics, caller: None }
    }

    /// Attributes the sent bytes to this client.
    pub fn to(mut self, client: Option<Arc<Caller>>) -> Self {
        if let Self::Grpc { caller, .. } = &mut self {
            *caller = client;
        }
        self
    }
}

impl Future for AnswerFuture {
    type Output = Result<Response<Answered>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Web(call) => call.as_mut().poll(cx).map_ok(|response| response.map(Answered::Web)),
            Self::Refused(response) => {
                let response = response.take().expect("future polled after completion");
                Poll::Ready(Ok(response.map(|body| Answered::Grpc(Counted::new(body, None, None, None)))))
            }
            Self::Grpc { call, method, ending, timed, metrics, caller } => {
                let Poll::Ready(Ok(mut response)) = call.as_mut().poll(cx) else {
                    // Leader loss also ends a stream that has sent no response, and so no headers,
                    // yet.
                    ready!(ending.as_mut().map_or(Poll::Pending, |ending| ending.as_mut().poll(cx)));
                    return Poll::Ready(Ok(leaderless(method.take(), timed.take()).map(Answered::Grpc)));
                };
                if let Some(status) = response.extensions().get().and_then(|status| transport::unreadable(status, Reading::Request)) {
                    response = status.into_http();
                }
                let status = response.extensions().get::<Status>();
                if let (Some(exceeded), Some(caller)) = (status.and_then(status::exceeded), caller.as_ref()) {
                    caller.was_refused(exceeded);
                }
                let code = status.map(Status::code);
                if let (Some(timed), Some(method)) = (timed.take(), method.as_deref()) {
                    timed.ended(method, code.unwrap_or(Code::Ok));
                }
                let mut method = method.take();
                if let (Some(code), Some(method)) = (code, method.take_if(|_| code.is_some())) {
                    method.ended(code);
                }
                if let Some(method) = &mut method {
                    method.handed_over();
                }
                let ending = ending.take();
                let (metrics, caller) = (metrics.clone(), caller.take());
                let large = response.extensions_mut().remove::<Arc<Reserved>>();
                // An error response is complete with its headers, so its permits are released here.
                let places = response.extensions_mut().remove::<Arc<Places>>().filter(|_| code.is_none());
                Poll::Ready(Ok(response.map(|body| {
                    let mut body = Counted::new(body, method, ending, Some(metrics));
                    (body.large, body.caller, body.places) = (large, caller, places);
                    Answered::Grpc(body)
                })))
            }
        }
    }
}

/// Fails an RPC that requires a leader and has not responded yet.
fn leaderless(method: Option<Underway>, timed: Option<Timed>) -> Response<Counted> {
    let status = Status::from(Error::NoLeader);
    if let Some(method) = method {
        method.ended(status.code());
        if let Some(timed) = timed {
            timed.ended(&method, status.code());
        }
    }
    status.into_http().map(|body| Counted::new(body, None, None, None))
}

impl Drop for AnswerFuture {
    /// Records an RPC that the client abandoned. The slowest RPCs end this way, so it is logged
    /// too.
    fn drop(&mut self) {
        if let Self::Grpc { method: Some(method), timed, .. } = self {
            let code = method.given_up();
            if let Some(timed) = timed.take() {
                timed.ended(method, code);
            }
            method.ended(code);
        }
    }
}
