//! Forced disconnect: an I/O wrapper that a cancellation token closes, failing all requests on it.
//!
//! Keep-alive pings can't monitor a bulk connection, since they queue behind the data. So it is
//! closed when the pings on another connection fail.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Once its token is cancelled, fails the next call that would block. That includes writes, because
/// HTTP/2 does not read while it has a ping or a pong that it cannot send.
pub struct Closable<I> {
    io: I,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<I: Unpin> Closable<I> {
    pub fn new(io: I, close: CancellationToken) -> Self {
        Self { io, closed: Box::pin(close.cancelled_owned()) }
    }

    fn poll_unless_closed<T>(
        &mut self,
        cx: &mut Context<'_>,
        call: impl FnOnce(Pin<&mut I>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let result @ Poll::Ready(_) = call(Pin::new(&mut self.io), cx) {
            return result;
        }
        ready!(self.closed.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the member does not respond to pings, or the connection is stalled or damaged",
        )))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Closable<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_unless_closed(cx, |io, cx| io.poll_read(cx, into))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Closable<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_unless_closed(cx, |io, cx| io.poll_write(cx, bytes))
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_unless_closed(cx, |io, cx| io.poll_write_vectored(cx, pieces))
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unless_closed(cx, AsyncWrite::poll_flush)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unless_closed(cx, AsyncWrite::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_waiting_read_fails_when_the_connection_is_closed() {
        let ((near, mut far), close) = (tokio::io::duplex(8), CancellationToken::new());
        let mut near = Closable::new(near, close.clone());
        far.write_all(&[7]).await.expect("it is open");
        assert_eq!(near.read_u8().await.expect("it is open"), 7);
        let (read, ()) = tokio::join!(near.read_u8(), async { close.cancel() });
        assert_eq!(read.expect_err("it is closed").kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_waiting_write_fails_too() {
        let ((near, _far), close) = (tokio::io::duplex(8), CancellationToken::new());
        let mut near = Closable::new(near, close.clone());
        let mut write = std::pin::pin!(near.write_all(&[7; 9]));
        assert!(futures::poll!(&mut write).is_pending());
        close.cancel();
        assert!(matches!(futures::poll!(write), Poll::Ready(Err(_))));
    }
}
