//! Per-peer traffic metrics: counts the bytes of all requests and responses. Both ends of a
//! connection count them. This is the client side; the server side is in `inbound_traffic.rs`.

use crate::PeerMetrics;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tower::Service;

pub(crate) type ResponseFuture<E> =
    Pin<Box<dyn Future<Output = Result<Response<CountedBody>, E>> + Send>>;

/// A body whose bytes are counted.
pub struct CountedBody {
    pub(crate) body: tonic::body::Body,
    /// `None` if the caller isn't a member.
    pub(crate) peer: Option<Arc<PeerMetrics>>,
    pub(crate) count: fn(&PeerMetrics, usize),
}

impl Body for CountedBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let (Some(Ok(frame)), Some(peer)) = (&frame, &self.peer)
            && let Some(data) = frame.data_ref()
        {
            (self.count)(peer, data.len());
        }
        Poll::Ready(frame)
    }
    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The channel to one peer, with byte counting.
#[derive(Clone)]
pub struct OutboundMeter {
    channel: Channel,
    peer: Arc<PeerMetrics>,
}

impl OutboundMeter {
    /// Counts the channel's traffic for `peer`.
    pub fn new(channel: Channel, peer: Arc<PeerMetrics>) -> Self {
        Self { channel, peer }
    }
}

impl Service<Request<tonic::body::Body>> for OutboundMeter {
    type Response = Response<CountedBody>;
    type Error = tonic::transport::Error;
    type Future = ResponseFuture<Self::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let peer = Some(self.peer.clone());
        let sent = |body| CountedBody { body, peer: peer.clone(), count: PeerMetrics::sent };
        let response = self.channel.call(request.map(|body| tonic::body::Body::new(sent(body))));
        Box::pin(async move {
            Ok(response.await?.map(|body| CountedBody { body, peer, count: PeerMetrics::received }))
        })
    }
}
