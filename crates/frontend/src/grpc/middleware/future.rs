//! The response future: drives a service's call, cancels it on leader loss or at its deadline, and
//! records metrics.

use super::body::{MeteredResponse, ResponseBody};
use super::expiry::Expiry;
use super::services::CallFuture;
use super::slow_log::RequestTimer;
use crate::grpc::response_budget::Reservation;
use crate::grpc::status;
use crate::grpc::transport::{self, MessageKind};
use crate::metrics::{InFlightRpc, Method, Metrics};
use futures::future::BoxFuture;
use http::Response;
use rusd_server::Error;
use rusd_server::limits::InFlightPermits;
use rusd_watch::client_stats::ClientConn;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Code, Status};

/// Resolves to the response to one request.
pub enum ResponseFuture {
    /// A plain HTTP handler responds.
    Web(BoxFuture<'static, Result<Response<axum::body::Body>, Infallible>>),
    /// A pre-check rejected the RPC.
    Rejected(Option<Box<Response<tonic::body::Body>>>),
    /// A gRPC service handles the RPC.
    Grpc {
        /// The service's future.
        call: CallFuture,
        /// Records the RPC's status code.
        method: Option<InFlightRpc>,
        /// Cancels the RPC on leader loss.
        leader_lost: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
        /// Cancels the RPC at its deadline.
        expiry: Option<Expiry>,
        /// Logs the RPC if it is slow.
        timed: Option<RequestTimer>,
        /// Counts sent bytes.
        metrics: Arc<Metrics>,
        /// The client to which the bytes are attributed.
        caller: Option<Arc<ClientConn>>,
        /// Whether it may run in its connection's task.
        is_small: bool,
    },
}

impl ResponseFuture {
    /// Rejects an RPC before it reaches a service.
    pub fn rejected(response: Response<tonic::body::Body>) -> Self {
        Self::Rejected(Some(Box::new(response)))
    }

    /// Wraps a service's future. `leader_lost` cancels a stream.
    pub fn from_service(
        call: CallFuture,
        method: Option<Arc<Method>>,
        leader_lost: Option<CancellationToken>,
        timed: Option<RequestTimer>,
        metrics: Arc<Metrics>,
        expiry: Option<Expiry>,
    ) -> Self {
        let deadline = expiry.as_ref().map(Expiry::deadline);
        let leader_lost = leader_lost.map(|token| Box::pin(token.cancelled_owned()));
        Self::Grpc {
            call,
            method: method.map(|method| InFlightRpc::new(method, deadline)),
            leader_lost,
            expiry,
            timed,
            metrics,
            caller: None,
            is_small: false,
        }
    }

    /// Attributes the sent bytes to this client. A `small` call may run in its connection's task.
    pub fn for_client(mut self, client: Option<Arc<ClientConn>>, small: bool) -> Self {
        if let Self::Grpc { caller, is_small, .. } = &mut self {
            *caller = client;
            *is_small = small;
        }
        self
    }

    /// Whether it may run in its connection's task.
    pub fn is_small(&self) -> bool {
        matches!(self, Self::Grpc { is_small: true, .. })
    }
}

impl Future for ResponseFuture {
    type Output = Result<Response<ResponseBody>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Web(call) => {
                call.as_mut().poll(cx).map_ok(|response| response.map(ResponseBody::Web))
            }
            Self::Rejected(response) => {
                let response = response.take().expect("future polled after completion");
                Poll::Ready(Ok(response
                    .map(|body| ResponseBody::Grpc(MeteredResponse::new(body, None, None, None)))))
            }
            Self::Grpc { call, method, leader_lost, expiry, timed, metrics, caller, .. } => {
                if expiry.as_mut().is_some_and(Expiry::refuses_to_begin) {
                    let response =
                        failure(Error::DeadlineExceeded.into(), method.take(), timed.take());
                    return Poll::Ready(Ok(response.map(ResponseBody::Grpc)));
                }
                let has_expired = expiry.as_ref().is_some_and(Expiry::has_passed);
                let polled = if has_expired { Poll::Pending } else { call.as_mut().poll(cx) };
                let Poll::Ready(Ok(mut response)) = polled else {
                    // Leader loss also ends a stream that has sent no response, and so no headers,
                    // yet.
                    let status = if leader_lost
                        .as_mut()
                        .is_some_and(|lost| lost.as_mut().poll(cx).is_ready())
                    {
                        Status::from(Error::NoLeader)
                    } else {
                        ready!(expiry.as_mut().map_or(Poll::Pending, |expiry| expiry.poll(cx)))
                    };
                    let response = failure(status, method.take(), timed.take());
                    return Poll::Ready(Ok(response.map(ResponseBody::Grpc)));
                };
                if let Some(status) = response
                    .extensions()
                    .get()
                    .and_then(|status| transport::decode_error(status, MessageKind::Request))
                {
                    response = status.into_http();
                }
                let status = response.extensions().get::<Status>();
                if let (Some(exceeded), Some(caller)) =
                    (status.and_then(status::exceeded), caller.as_ref())
                {
                    caller.record_rejection(exceeded);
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
                    method.pause_timer();
                }
                let (leader_lost, expiry) = (leader_lost.take(), expiry.take());
                let (metrics, caller) = (metrics.clone(), caller.take());
                let large = response.extensions_mut().remove::<Arc<Reservation>>();
                // An error response is complete with its headers, so its permits are released here.
                let permits = response
                    .extensions_mut()
                    .remove::<Arc<InFlightPermits>>()
                    .filter(|_| code.is_none());
                Poll::Ready(Ok(response.map(|body| {
                    let mut body = MeteredResponse::new(body, method, leader_lost, Some(metrics));
                    (body.large, body.caller, body.permits) = (large, caller, permits);
                    body.expiry = expiry.filter(|_| code.is_none()).and_then(Expiry::for_body);
                    ResponseBody::Grpc(body)
                })))
            }
        }
    }
}

/// Fails an RPC that has not responded yet.
fn failure(
    status: Status,
    method: Option<InFlightRpc>,
    timed: Option<RequestTimer>,
) -> Response<MeteredResponse> {
    if let Some(method) = method {
        method.ended(status.code());
        if let Some(timed) = timed {
            timed.ended(&method, status.code());
        }
    }
    status.into_http().map(|body| MeteredResponse::new(body, None, None, None))
}

impl Drop for ResponseFuture {
    /// Records an RPC that the client abandoned. The slowest RPCs end this way, so it is logged
    /// too.
    fn drop(&mut self) {
        if let Self::Grpc { method: Some(method), timed, .. } = self {
            let code = method.cancellation_code();
            if let Some(timed) = timed.take() {
                timed.ended(method, code);
            }
            method.ended(code);
        }
    }
}
