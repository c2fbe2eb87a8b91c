//! Write coalescing (corking): buffers a connection's small writes until the other tasks of its
//! thread have run.
//!
//! HTTP/2 flushes after every response. When one fdatasync or one socket read wakes a dozen
//! requests of a connection, the connection would run after each of them, and pay for a system
//! call, a packet and a wake-up of the peer each time. So the first flush of a small buffer only
//! yields to the runnable tasks; the second one writes. If that coalesces nothing, because the
//! client sends one request at a time, yielding backs off: a scheduler turn costs microseconds.
//!
//! Ping acknowledgements (pongs) are delayed longer. Clients that estimate their bandwidth, such as
//! grpc-go, send a ping with nearly every request. The pongs would be separate packets, half of all
//! that are sent. So a pong waits for the response, and both go out together.
//!
//! HTTP/2 also writes a large message in frames of 16 KiB, each as a header and a payload followed
//! by a flush, and flushes once more when nothing is left. So the flush after a payload is skipped,
//! and four frames share a system call instead of taking two each.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// Beyond this many buffered bytes, waiting gains nothing.
const MAX_BUFFER_BYTES: usize = 16 << 10;
/// Larger writes go directly to the socket, without a copy.
const MAX_BUFFERED_WRITE_BYTES: usize = 4 << 10;
/// The limit for both on an HTTP/2 connection that sends large frames: four frames with headers.
const MAX_DATA_BUFFER_BYTES: usize = 65 << 10;
/// After this many useless yields in a row, the next one comes 64 flushes later.
const MAX_BACKOFF_EXPONENT: u32 = 6;
/// The start of an HTTP/2 PING ACK frame: its length, type and flag.
const PONG_HEADER: [u8; 5] = [0, 0, 8, 6, 1];
/// The size of that frame.
const PONG_BYTES: usize = 17;
/// How long a pong waits for a response. Most requests take less, and keep-alive timeouts are
/// seconds.
const PONG_DELAY: Duration = Duration::from_millis(100);
/// A larger read contains a request. Otherwise a ping comes with at most two window updates, 43
/// bytes in all.
const MAX_PING_READ_BYTES: usize = 48;
/// How an HTTP/2 client begins.
const HTTP2_START: &[u8] = b"PRI ";

thread_local! {
    /// A buffer for large frames. Connections only borrow it, so that idle ones stay small.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A connection that coalesces small writes.
#[derive(Debug)]
pub struct Cork<I> {
    io: I,
    buffer: Vec<u8>,
    written: usize,
    /// The buffer's length when the first flush yielded.
    len_at_yield: Option<usize>,
    /// Number of consecutive yields that coalesced nothing.
    useless_yields: u32,
    /// Number of upcoming flushes that write without yielding.
    immediate_flushes: u32,
    /// Whether a request has arrived since the last response.
    has_request: bool,
    /// Whether the connection uses HTTP/2; `None` before its first bytes.
    is_http2: Option<bool>,
    /// Whether a large payload was buffered since the last flush.
    has_payload: bool,
    /// The deadline of the delayed pong.
    pong_until: Option<Instant>,
    /// Wakes the connection when a pong is due. It is reset only after it has fired, so that busy
    /// connections needn't reset it for each request.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<I> Cork<I> {
    /// Wraps a connection on which nothing was written.
    pub fn new(io: I) -> Self {
        Self {
            io,
            buffer: Vec::new(),
            written: 0,
            len_at_yield: None,
            useless_yields: 0,
            immediate_flushes: 0,
            has_request: false,
            is_http2: None,
            has_payload: false,
            pong_until: None,
            timer: None,
        }
    }
}

impl<I: AsyncWrite + Unpin> Cork<I> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }
        self.buffer.clear();
        if self.buffer.capacity() >= MAX_DATA_BUFFER_BYTES {
            SPARE.set(std::mem::take(&mut self.buffer));
        }
        (self.written, self.len_at_yield, self.has_request, self.pong_until) =
            (0, None, false, None);
        Poll::Ready(Ok(()))
    }

    /// Writes the buffer and then `piece`, if possible with one system call.
    fn poll_write_through(
        &mut self,
        cx: &mut Context<'_>,
        piece: &[u8],
    ) -> Poll<io::Result<usize>> {
        let buffered = &self.buffer[self.written..];
        let mut of_piece = 0;
        if !buffered.is_empty() {
            let both = [IoSlice::new(buffered), IoSlice::new(piece)];
            let written = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, &both))?;
            of_piece = written.saturating_sub(buffered.len());
            self.written += written - of_piece;
        }
        // If part of `piece` is written, nothing is left to drain, so this does not wait.
        ready!(self.poll_drain(cx))?;
        if of_piece > 0 {
            return Poll::Ready(Ok(of_piece));
        }
        Pin::new(&mut self.io).poll_write(cx, piece)
    }

    /// Whether this flush should yield to the other tasks first.
    fn should_yield(&mut self) -> bool {
        if let Some(before) = self.len_at_yield {
            self.useless_yields = if self.buffer.len() > before {
                0
            } else {
                (self.useless_yields + 1).min(MAX_BACKOFF_EXPONENT)
            };
            // Yields are an odd number of flushes apart, so that with two flushes per response they
            // don't always hit the same one.
            self.immediate_flushes =
                if self.useless_yields == 0 { 0 } else { 1 << self.useless_yields };
            return false;
        }
        if self.immediate_flushes > 0 {
            self.immediate_flushes -= 1;
            return false;
        }
        self.len_at_yield = Some(self.buffer.len());
        true
    }

    /// Whether the buffer holds only a pong that can wait for a response.
    fn holds_pong(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.has_request
            || self.written > 0
            || self.buffer.len() != PONG_BYTES
            || !self.buffer.starts_with(&PONG_HEADER)
        {
            return false;
        }
        let now = Instant::now();
        let until = *self.pong_until.get_or_insert(now + PONG_DELAY);
        if now >= until {
            return false;
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        while timer.as_mut().poll(cx).is_ready() {
            timer.as_mut().reset(until);
        }
        true
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Cork<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, into))?;
        if into.filled().len() > before {
            self.is_http2.get_or_insert(into.filled()[before..].starts_with(HTTP2_START));
        }
        self.has_request |= into.filled().len() - before > MAX_PING_READ_BYTES;
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Cork<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        piece: &[u8],
    ) -> Poll<io::Result<usize>> {
        let is_http2 = *self.is_http2.get_or_insert(piece.starts_with(HTTP2_START));
        let is_large = piece.len() > MAX_BUFFERED_WRITE_BYTES;
        // A payload follows its buffered header. Any other large write is a batch of small frames.
        let is_payload = is_http2 && !self.buffer.is_empty();
        if is_large && !(is_payload && piece.len() <= MAX_DATA_BUFFER_BYTES / 2) {
            return self.poll_write_through(cx, piece);
        }
        let has_borrowed = |cork: &Self| cork.buffer.capacity() >= MAX_DATA_BUFFER_BYTES;
        let limit =
            if is_large || has_borrowed(&self) { MAX_DATA_BUFFER_BYTES } else { MAX_BUFFER_BYTES };
        if self.buffer.len() + piece.len() > limit {
            ready!(self.poll_drain(cx))?;
        }
        if is_large && !has_borrowed(&self) {
            let mut spare = SPARE.take();
            spare.reserve_exact(MAX_DATA_BUFFER_BYTES);
            spare.extend_from_slice(&self.buffer);
            self.buffer = spare;
        }
        self.has_payload = is_large;
        self.buffer.extend_from_slice(piece);
        Poll::Ready(Ok(piece.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_payload) && self.written == 0 {
            // HTTP/2 flushes on every poll, so this ensures another flush.
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        if self.holds_pong(cx) {
            return Poll::Ready(Ok(()));
        }
        let is_small = !self.buffer.is_empty()
            && self.written == 0
            && self.buffer.len() < MAX_BUFFER_BYTES / 2;
        if is_small && self.should_yield() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
    use tokio::task::unconstrained;

    async fn received(far: &mut DuplexStream, bytes: usize) -> Vec<u8> {
        let mut all = vec![0; bytes];
        far.read_exact(&mut all).await.expect("the near end lives");
        all
    }

    #[tokio::test]
    async fn a_small_flush_yields_exactly_once() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut cork = Cork::new(near);
        assert_eq!(cork.write(b"one").await.expect("it buffers"), 3);
        assert!(futures::poll!(pin!(cork.flush())).is_pending(), "the first flush only yields");
        assert_eq!(cork.write(b"two").await.expect("it buffers"), 3);
        assert!(futures::poll!(pin!(cork.flush())).is_ready());
        assert_eq!(received(&mut far, 6).await, b"onetwo");
        // It yields again, but backs off while that coalesces nothing.
        let mut turns = Vec::new();
        for number in 0..200 {
            cork.write_all(b"three").await.expect("it buffers");
            if futures::poll!(pin!(unconstrained(cork.flush()))).is_pending() {
                turns.push(number);
                cork.flush().await.expect("the far end lives");
            }
            assert_eq!(received(&mut far, 5).await, b"three");
        }
        assert_eq!(turns, [0, 3, 8, 17, 34, 67, 132, 197]);
        for _ in 0..140 {
            cork.write_all(b"four").await.expect("it buffers");
            let turn = futures::poll!(pin!(unconstrained(cork.flush()))).is_pending();
            cork.write_all(b"five").await.expect("it buffers");
            cork.flush().await.expect("the far end lives");
            assert_eq!(received(&mut far, 8).await, b"fourfive");
            turns.extend(turn.then_some(0));
        }
        assert!(turns.len() > 40, "once it has helped, it happens each time: {}", turns.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_pong_waits_for_the_response() {
        const PONG: &[u8] = b"\0\0\x08\x06\x01\0\0\0\0abcdefgh";
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut cork = Cork::new(near);
        let (begin, mut call) = (Instant::now(), [0; 100]);
        far.write_all(&call).await.expect("the near end lives");
        cork.read_exact(&mut call).await.expect("the far end lives");
        cork.write_all(PONG).await.expect("it buffers");
        cork.flush().await.expect("it is held back");
        assert!(futures::poll!(pin!(far.read_u8())).is_pending());
        cork.write_all(b"answer").await.expect("it buffers");
        cork.flush().await.expect("the far end lives");
        assert_eq!(received(&mut far, PONG.len() + 6).await, [PONG, b"answer"].concat());
        assert_eq!(begin.elapsed(), Duration::ZERO);

        // No request has arrived since.
        cork.write_all(PONG).await.expect("it buffers");
        cork.flush().await.expect("the far end lives");
        assert_eq!(received(&mut far, PONG.len()).await, PONG);
        assert_eq!(begin.elapsed(), Duration::ZERO);

        // The request is slow. The connection's task is woken, and flushes again.
        far.write_all(&call).await.expect("the near end lives");
        cork.read_exact(&mut call).await.expect("the far end lives");
        cork.write_all(PONG).await.expect("it buffers");
        let mut polls = 0;
        let driven = std::future::poll_fn(|cx| {
            polls += 1;
            ready!(Pin::new(&mut cork).poll_flush(cx))?;
            if cork.buffer.is_empty() { Poll::Ready(io::Result::Ok(())) } else { Poll::Pending }
        });
        driven.await.expect("the far end lives");
        assert_eq!(received(&mut far, PONG.len()).await, PONG);
        assert!(
            begin.elapsed() >= PONG_DELAY && polls <= 4,
            "after {:?} and {polls} polls",
            begin.elapsed()
        );
    }

    #[tokio::test]
    async fn large_writes_follow_the_buffered_bytes() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut cork = Cork::new(near);
        let large = vec![7; MAX_BUFFERED_WRITE_BYTES + 1];
        cork.write_all(b"head").await.expect("it buffers");
        cork.write_all(&large).await.expect("the far end lives");
        assert_eq!(
            received(&mut far, 4 + large.len()).await,
            [&b"head"[..], &large].concat(),
            "without a flush"
        );
        cork.shutdown().await.expect("the far end lives");
    }

    #[tokio::test]
    async fn a_write_that_stops_in_the_buffer_or_after_it_loses_nothing() {
        let large: Vec<u8> = (0..2 * MAX_BUFFERED_WRITE_BYTES).map(|at| (at % 251) as u8).collect();
        for socket_bytes in [1, 3, 4, 5, 1000, 1 << 20] {
            let (near, mut far) = tokio::io::duplex(socket_bytes);
            let mut cork = Cork::new(near);
            let send = async {
                for piece in [b"head", &large[..], b"next", &large[..], b"tail"] {
                    cork.write_all(piece).await.expect("the far end lives");
                }
                cork.flush().await.expect("the far end lives");
            };
            let sent = [b"head", &large[..], b"next", &large[..], b"tail"].concat();
            let ((), got) = tokio::join!(send, received(&mut far, sent.len()));
            assert!(got == sent, "through a socket of {socket_bytes} bytes");
        }
    }

    /// Writes a DATA frame as h2 does.
    async fn write_frame(cork: &mut Cork<DuplexStream>, byte: u8) -> Vec<u8> {
        let (header, payload) = ([byte; 9], [byte; 16 << 10]);
        cork.write_all(&header).await.expect("the far end lives");
        cork.write_all(&payload).await.expect("the far end lives");
        cork.flush().await.expect("the far end lives");
        [&header[..], &payload].concat()
    }

    #[tokio::test(start_paused = true)]
    async fn http2_data_frames_share_a_write() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let (mut cork, begin) = (Cork::new(near), Instant::now());
        far.write_all(b"PRI * HTTP/2.0").await.expect("the near end lives");
        cork.read_exact(&mut [0; 14]).await.expect("the far end lives");
        let mut sent = Vec::new();
        for byte in 0..4 {
            sent.extend(write_frame(&mut cork, byte).await);
            assert!(futures::poll!(pin!(far.read_u8())).is_pending(), "frame {byte}");
        }
        sent.extend(write_frame(&mut cork, 4).await);
        cork.flush().await.expect("the far end lives");
        assert!(received(&mut far, sent.len()).await == sent);
        assert_eq!((cork.buffer.capacity(), begin.elapsed()), (0, Duration::ZERO));

        // Small frames come as one write and one flush, which must not be skipped.
        cork.write_all(&[5; 8 << 10]).await.expect("the far end lives");
        cork.flush().await.expect("the far end lives");
        assert!(futures::poll!(pin!(received(&mut far, 8 << 10))).is_ready());
    }

    #[tokio::test]
    async fn a_slow_reader_gets_all_in_order() {
        let (near, mut far) = tokio::io::duplex(10);
        let mut cork = Cork::new(near);
        let writer = tokio::spawn(async move {
            for number in 0..200u8 {
                cork.write_all(&[number; 200]).await?;
                if number % 7 == 0 {
                    cork.flush().await?;
                }
            }
            cork.shutdown().await
        });
        let mut all = Vec::new();
        far.read_to_end(&mut all).await.expect("the near end ends well");
        assert_eq!(all, (0..200u8).flat_map(|number| [number; 200]).collect::<Vec<_>>());
        writer.await.expect("no panic").expect("the far end lives");
    }
}
