//! Per-peer traffic metrics: counts the bytes of all requests and responses. Both ends of a
//! connection count them. This is the client side; the server side is in `inbound_traffic.rs`.

use crate::PeerMetrics;
use crate::checksum::{self, LengthCheck};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use rusd_storage::measure::Counter;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tower::Service;

pub(crate) type ResponseFuture<E> =
    Pin<Box<dyn Future<Output = Result<Response<CountedBody>, E>> + Send>>;

/// Selects a second counter for the bytes of a stream.
pub(crate) type InflowCounter = fn(&PeerMetrics) -> &Counter;

/// A body whose bytes are counted.
pub struct CountedBody {
    body: tonic::body::Body,
    /// `None` if the caller isn't a member.
    peer: Option<Arc<PeerMetrics>>,
    pub(crate) count: fn(&PeerMetrics, usize),
    pub(crate) inflow: Option<InflowCounter>,
    lengths: Option<LengthCheck>,
}

impl CountedBody {
    pub(crate) fn sent(body: tonic::body::Body, peer: Option<Arc<PeerMetrics>>) -> Self {
        Self { body, peer, count: PeerMetrics::sent, inflow: None, lengths: None }
    }

    pub(crate) fn received(body: tonic::body::Body, peer: Option<Arc<PeerMetrics>>) -> Self {
        let lengths = Some(LengthCheck::default());
        Self { body, peer, count: PeerMetrics::received, inflow: None, lengths }
    }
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
            if let Some(inflow) = self.inflow {
                inflow(peer).add(data.len() as u64);
            }
            if self.lengths.as_mut().is_some_and(|lengths| !lengths.accepts(data)) {
                return Poll::Ready(Some(Err(checksum::damaged("message length"))));
            }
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
        let sent = |body| CountedBody::sent(body, peer.clone());
        let response = self.channel.call(request.map(|body| tonic::body::Body::new(sent(body))));
        Box::pin(async move {
            let mut response = response.await?.map(|body| CountedBody::received(body, peer));
            // An error page is not damage.
            if !response.status().is_success() {
                response.body_mut().lengths = None;
            }
            Ok(response)
        })
    }
}
