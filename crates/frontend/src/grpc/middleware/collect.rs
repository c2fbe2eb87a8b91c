//! Collects the frames of a request that may be called directly (`direct.rs`).
//!
//! It gives up as soon as the body is anything but one short message. The collector is itself a
//! body that begins with what it has read, so tonic then sees the same bytes and the same error.

use crate::grpc::direct::body_bytes;
use bytes::Bytes;
use http_body::{Body, Frame};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// A request body, and what has been read from it.
pub struct Collector<B: Body> {
    body: B,
    /// A copy, because slices of it live long and would hold the connection's whole read buffer.
    read: Vec<u8>,
    /// The frame or error at which the collector has given up. It follows `read`.
    next: Option<Result<Frame<Bytes>, B::Error>>,
}

impl<B: Body<Data = Bytes> + Unpin> Collector<B> {
    /// Wraps a body that has not been read.
    pub fn new(body: B) -> Self {
        Self { body, read: Vec::new(), next: None }
    }

    /// Returns the whole body once it has ended, or `None` if it cannot be called directly.
    pub fn poll_whole(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        while self.next.is_none() {
            let frame = match self.body.is_end_stream() {
                true => None,
                false => ready!(Pin::new(&mut self.body).poll_frame(cx)),
            };
            let Some(frame) = frame else {
                return Poll::Ready(Some(std::mem::take(&mut self.read).into()));
            };
            let data = frame.as_ref().ok().and_then(Frame::data_ref);
            if !data.is_some_and(|data| self.append(data)) {
                self.next = Some(frame);
            }
        }
        Poll::Ready(None)
    }

    /// Adds data, unless the body would then be more than one short message.
    fn append(&mut self, data: &[u8]) -> bool {
        let start = if self.read.is_empty() { data } else { &self.read };
        let Some(missing) = body_bytes(start).map(|bytes| bytes - self.read.len()) else {
            return false;
        };
        let fits = data.len() <= missing;
        if fits {
            self.read.reserve_exact(missing);
            self.read.extend_from_slice(data);
        }
        fits
    }

    /// Puts back what [`Self::poll_whole`] has taken, because it was no valid message.
    pub fn put_back(&mut self, whole: Bytes) {
        self.read = whole.into();
    }
}

impl<B: Body<Data = Bytes, Error: Unpin> + Unpin> Body for Collector<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if !self.read.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.read).into()))));
        }
        match self.next.take() {
            Some(frame) => Poll::Ready(Some(frame)),
            None => Pin::new(&mut self.body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.read.is_empty() && self.next.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, StreamExt, stream};
    use http_body_util::{BodyStream, StreamBody};
    use proptest::prelude::*;
    use std::future::poll_fn;

    proptest! {
        /// The body may be shorter or longer than it declares, or compressed, and may break off.
        #[test]
        fn a_body_is_collected_or_passed_on_unchanged(
            flag in prop::sample::select(vec![0_u8, 0, 0, 1]),
            declared in prop::sample::select(vec![0_u32, 9, 20_000, 64 << 10, (64 << 10) + 1]),
            excess in prop::sample::select(vec![0_i32, 0, -1, 1]),
            frame_bytes in prop::sample::select(vec![3_usize, 5, 700, 16 << 10]),
            breaks: bool,
        ) {
            let message = (0..declared.saturating_add_signed(excess)).map(|at| at as u8);
            let sent: Vec<u8> = [flag].into_iter().chain(declared.to_be_bytes()).chain(message).collect();
            let frames = sent.chunks(frame_bytes).map(|it| Ok(Frame::data(Bytes::copy_from_slice(it))));
            let frames = frames.chain(breaks.then_some(Err("reset")));
            let mut body = Collector::new(StreamBody::new(stream::iter(frames)));

            let whole = poll_fn(|cx| body.poll_whole(cx)).now_or_never().expect("all has arrived");
            let is_plain = flag == 0 && declared <= 64 << 10 && sent.len() <= 5 + declared as usize;
            prop_assert_eq!(whole.is_some(), is_plain && frame_bytes >= 5 && !breaks);
            if let Some(whole) = whole {
                prop_assert!(whole == sent);
                body.put_back(whole);
            }
            let mut rest: Vec<_> = BodyStream::new(body).collect().now_or_never().expect("as above");
            prop_assert_eq!(rest.pop_if(|frame| frame.is_err()).is_some(), breaks);
            let data = rest.into_iter().flat_map(|it| it.expect("data").into_data().expect("data"));
            prop_assert!(data.eq(sent));
        }
    }
}
