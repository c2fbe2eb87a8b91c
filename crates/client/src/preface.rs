//! Readiness of a connection. The kernel accepts connections for a process that hangs, and in TLS
//! 1.3 a server rejects a client after the handshake. So a connection is ready only once the
//! server's HTTP/2 preface, a SETTINGS frame, has arrived.

use rusd_transport::Stream;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// A frame's type follows the three bytes of its length.
const TYPE_OFFSET: usize = 3;
const SETTINGS: u8 = 4;

/// That the preface has arrived, or why it has not.
type Greeting = Result<(), String>;

/// A stream that signals when the preface has arrived.
pub struct PrefaceWatch {
    stream: Stream,
    /// Counts all bytes that are read.
    received: Arc<AtomicU64>,
    /// Bytes read so far, until the report.
    seen: usize,
    report: Option<oneshot::Sender<Greeting>>,
}

/// Wraps a new connection. The receiver gets its result once the wrapper is read from.
pub fn expect(
    stream: Stream,
    received: Arc<AtomicU64>,
) -> (PrefaceWatch, oneshot::Receiver<Greeting>) {
    let (report, greeting) = oneshot::channel();
    (PrefaceWatch { stream, received, seen: 0, report: Some(report) }, greeting)
}

impl PrefaceWatch {
    fn observe(&mut self, read: Result<&[u8], &io::Error>) {
        let greeting = match read {
            Err(error) => Err(error.to_string()),
            Ok([]) => Err("EOF".into()),
            Ok(bytes) => match bytes.get(TYPE_OFFSET - self.seen) {
                Some(&SETTINGS) => Ok(()),
                Some(_) => Err("the server does not speak HTTP/2".into()),
                None => return self.seen += bytes.len(),
            },
        };
        if let Some(report) = self.report.take() {
            // Another endpoint may have been faster.
            let _ = report.send(greeting);
        }
    }
}

impl AsyncRead for PrefaceWatch {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Nobody waits any more. Without an error, HTTP/2 would keep a silent connection open.
        if self.report.as_mut().is_some_and(|report| report.poll_closed(cx).is_ready()) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        self.received.fetch_add((buffer.filled().len() - before) as u64, Ordering::Relaxed);
        if self.report.is_some() {
            self.observe(read.as_ref().map(|()| &buffer.filled()[before..]));
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for PrefaceWatch {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
