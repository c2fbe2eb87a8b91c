//! Connection monitoring: protocol detection, the header read timeout (against slowloris), and
//! disconnect detection. No other timeout applies to a connection until its protocol is known.
//!
//! For HTTP/1 it times each request header. hyper's own timeout counts from the previous response,
//! so it would close idle keep-alive connections, which neither etcd nor HTTP/2 does.
//!
//! It also detects an HTTP/1 client that disconnects while its request is being served. hyper does
//! not read then if it has buffered bytes beyond the request, or if half-close is enabled, so
//! [`ConnObserver::poll_closed`] does.

use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// The HTTP/2 connection preface.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection is closed if its protocol or a complete request header takes longer. Even a slow
/// link needs far less, and a silent client must not hold a connection permit forever.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum bytes read ahead to detect a disconnect.
const READ_AHEAD_BYTES_MAX: usize = 16 << 10;

/// A connection that detects its protocol: HTTP/2 after the complete preface, HTTP/1 from the first
/// byte that differs from it.
pub struct MonitoredConn<I>(Arc<Mutex<MonitorState<I>>>);

/// A handle to the state of a [`MonitoredConn`].
pub struct ConnObserver<I>(Arc<Mutex<MonitorState<I>>>);

struct MonitorState<I> {
    io: I,
    read: usize,
    /// Whether the protocol is known.
    is_protocol_known: bool,
    /// The request header being received, for HTTP/1.
    head: Option<RequestHead>,
    /// Bytes read ahead.
    ahead: Vec<u8>,
    /// Whether a read is pending.
    has_reader: bool,
    /// Whether the client has closed its side.
    is_closed: bool,
}

/// An HTTP/1 request header, which ends with an empty line.
#[derive(Default)]
struct RequestHead {
    /// Consecutive line endings seen.
    line_ends: u8,
    /// The deadline; `None` before the first byte and after the last.
    deadline: Option<Pin<Box<Sleep>>>,
    /// Whether a response was just written, and nothing has been read since.
    is_next: bool,
    /// Whether anything but empty lines, which may precede a request, has arrived.
    begun: bool,
}

/// How requests start. During a response, the next bytes may instead be more of its request's body.
const METHODS: [&[u8]; 7] = [b"GET ", b"POST", b"HEAD", b"PUT ", b"OPTI", b"DELE", b"PATC"];

impl RequestHead {
    fn note(&mut self, bytes: &[u8]) {
        if std::mem::take(&mut self.is_next)
            && !METHODS.iter().any(|method| bytes.starts_with(method))
        {
            self.line_ends = 2;
        }
        if self.line_ends == 2 {
            return;
        }
        for byte in bytes {
            match byte {
                b'\r' => {}
                b'\n' if !self.begun => {}
                b'\n' => self.line_ends += 1,
                _ => (self.begun, self.line_ends) = (true, 0),
            }
            if self.line_ends == 2 {
                self.deadline = None;
                return;
            }
        }
        self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(HEADER_TIMEOUT)));
    }
}

impl<I> MonitoredConn<I> {
    /// Wraps a connection that has not been read from.
    pub fn new(io: I) -> (Self, ConnObserver<I>) {
        let state = MonitorState {
            io,
            read: 0,
            is_protocol_known: false,
            head: None,
            ahead: Vec::new(),
            has_reader: false,
            is_closed: false,
        };
        let state = Arc::new(Mutex::new(state));
        (Self(state.clone()), ConnObserver(state))
    }
}

impl<I> MonitorState<I> {
    fn note(&mut self, bytes: &[u8]) {
        if self.read == PREFACE.len() {
            self.head.iter_mut().for_each(|head| head.note(bytes));
            return;
        }
        let expected = &PREFACE[self.read..];
        let common = bytes.len().min(expected.len());
        self.read += common;
        let differs = bytes[..common] != expected[..common];
        if differs && !bytes.is_empty() {
            self.head.insert(RequestHead::default()).note(bytes);
        }
        if self.read == PREFACE.len() || differs {
            self.read = PREFACE.len();
            self.is_protocol_known = true;
        }
    }

    /// Records a response. The next request header follows it, unless it switches protocols.
    fn note_response(&mut self, bytes: &[u8]) {
        if self.head.is_some() {
            self.head = (!bytes.starts_with(b"HTTP/1.1 101 "))
                .then(|| RequestHead { is_next: true, ..RequestHead::default() });
        }
    }
}

impl<I: AsyncRead + Unpin> MonitorState<I> {
    fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.ahead.is_empty() {
            let size = self.ahead.len().min(buffer.remaining());
            buffer.put_slice(&self.ahead[..size]);
            self.ahead.drain(..size);
            return Poll::Ready(Ok(()));
        }
        if self.is_closed {
            Poll::Ready(Ok(()))
        } else {
            Pin::new(&mut self.io).poll_read(cx, buffer)
        }
    }
}

impl<I> ConnObserver<I> {
    /// Whether the protocol is known.
    pub fn is_protocol_known(&self) -> bool {
        self.0.lock().is_protocol_known
    }
}

impl<I: AsyncRead + Unpin> ConnObserver<I> {
    /// Resolves when an HTTP/1 client has closed its side. It may still be reading, but a
    /// half-close is indistinguishable from a disconnect, and Go's servers treat it as one. Must be
    /// polled after each poll of the connection, because it wakes the same task.
    pub fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        let state = &mut *self.0.lock();
        let has_reader = std::mem::take(&mut state.has_reader);
        if state.head.is_none() {
            return Poll::Pending;
        }
        while !state.is_closed && !has_reader && state.ahead.len() < READ_AHEAD_BYTES_MAX {
            let mut chunk = [0; 1 << 10];
            let mut more = ReadBuf::new(&mut chunk);
            let read = ready!(Pin::new(&mut state.io).poll_read(cx, &mut more));
            state.is_closed = read.is_err() || more.filled().is_empty();
            state.ahead.extend_from_slice(more.filled());
        }
        if state.is_closed { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for MonitoredConn<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.0.lock();
        let before = buffer.filled().len();
        let read = state.poll_next(cx, buffer);
        state.has_reader = read.is_pending();
        if let Poll::Ready(read) = read {
            let bytes = &buffer.filled()[before..];
            state.is_closed |= read.is_err() || (bytes.is_empty() && buffer.remaining() > 0);
            if state.read < PREFACE.len() || state.head.is_some() {
                state.note(bytes);
            }
            return Poll::Ready(read);
        }
        if let Some(deadline) = state.head.as_mut().and_then(|head| head.deadline.as_mut()) {
            ready!(deadline.as_mut().poll(cx));
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out reading the request header",
            )));
        }
        Poll::Pending
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for MonitoredConn<I> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.lock();
        state.note_response(bytes);
        Pin::new(&mut state.io).poll_write(cx, bytes)
    }
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_flush(cx)
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.lock();
        state.note_response(slices.first().map_or(&[], |slice| slice));
        Pin::new(&mut state.io).poll_write_vectored(cx, slices)
    }
    fn is_write_vectored(&self) -> bool {
        self.0.lock().io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_partial_header_times_out() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let (mut server, _) = MonitoredConn::new(server);
        let mut buffer = [0; 64];
        for _ in 0..2 {
            client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("room");
            assert!(server.read(&mut buffer).await.expect("a request") > 0);
            server.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("room");
            let idle = tokio::time::timeout(100 * HEADER_TIMEOUT, server.read(&mut buffer)).await;
            assert!(idle.is_err(), "an idle connection stays open");
        }
        client.write_all(b"1f\r\n{\"progress_request\":{}}").await.expect("room");
        assert!(server.read(&mut buffer).await.expect("more of a body") > 0);
        assert!(
            tokio::time::timeout(100 * HEADER_TIMEOUT, server.read(&mut buffer)).await.is_err(),
            "a stream may be silent"
        );
        server.write_all(b"5\r\n{}").await.expect("room");
        client.write_all(b"GET / HTTP/1.1\r\nHost:").await.expect("room");
        assert!(server.read(&mut buffer).await.expect("half of it") > 0);
        let error = server.read(&mut buffer).await.expect_err("the rest never comes");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);

        let (mut client, server) = tokio::io::duplex(1 << 10);
        let (mut server, _) = MonitoredConn::new(server);
        client.write_all(b"\r\n\r\nGET / HTTP/1.1\r\nHost:").await.expect("room");
        assert!(server.read(&mut buffer).await.expect("half of it") > 0);
        server.read(&mut buffer).await.expect_err("empty lines before it end no head");
    }

    #[tokio::test]
    async fn the_protocol_is_known_after_the_preface_or_a_mismatch() {
        for (chunks, expected) in [
            (&[&PREFACE[..10]][..], false),
            (&[&PREFACE[..10], &PREFACE[10..]], true),
            (&[b"P"], false),
            (&[b"P", b"OST / HTTP/1.1"], true),
            (&[b"GET"], true),
            (&[], false),
        ] {
            let (conn, observer) = MonitoredConn::new(());
            chunks.iter().for_each(|chunk| conn.0.lock().note(chunk));
            assert_eq!(observer.is_protocol_known(), expected, "{chunks:?}");
        }
    }

    #[tokio::test]
    async fn a_disconnect_is_detected_without_a_reader() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let (mut server, observer) = MonitoredConn::new(server);
        let mut buffer = [0; 16];
        client.write_all(b"GET / HTTP/1.1\r\n\r\nmore than that").await.expect("room");
        assert_eq!(server.read(&mut buffer).await.expect("a begin"), 16);
        let closed = || std::future::poll_fn(|cx| observer.poll_closed(cx));
        assert!(
            futures::poll!(std::pin::pin!(closed())).is_pending(),
            "the client is still connected"
        );
        drop(client);
        closed().await;
        let mut rest = Vec::new();
        server.read_to_end(&mut rest).await.expect("an end");
        assert_eq!(rest, b"\r\nmore than that", "read-ahead loses no bytes");
    }
}
