//! Forced disconnect: an I/O wrapper that a cancellation token closes, failing all requests on it.
//!
//! Keep-alive pings can't monitor a bulk connection, since they queue behind the data. So it is
//! closed when the pings on another connection fail.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Once its token is cancelled, fails the next read that would block. HTTP/2 always has one
/// pending.
pub struct Closable<I> {
    io: I,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<I> Closable<I> {
    pub fn new(io: I, close: CancellationToken) -> Self {
        Self { io, closed: Box::pin(close.cancelled_owned()) }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Closable<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let read @ Poll::Ready(_) = Pin::new(&mut self.io).poll_read(cx, into) {
            return read;
        }
        ready!(self.closed.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the member does not respond to pings, or the connection is stalled or damaged",
        )))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Closable<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, pieces)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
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
}
