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
const AHEAD_BYTES_MAX: usize = 16 << 10;

/// A connection that detects its protocol: HTTP/2 after the complete preface, HTTP/1 from the first
/// byte that differs from it.
pub struct Beginning<I>(Arc<Mutex<State<I>>>);

/// A handle to the state of a [`MonitoredConn`].
pub struct Observer<I>(Arc<Mutex<State<I>>>);

struct State<I> {
    io: I,
    read: usize,
    /// Whether the protocol is known.
    is_plain: bool,
    /// The request header being received, for HTTP/1.
    head: Option<Head>,
    /// Bytes read ahead.
    ahead: Vec<u8>,
    /// Whether a read is pending.
    is_wanted: bool,
    /// Whether the client has closed its side.
    has_left: bool,
}

/// An HTTP/1 request header, which ends with an empty line.
#[derive(Default)]
struct Head {
    /// Consecutive line endings seen.
    line_ends: u8,
    /// The deadline; `None` before the first byte and after the last.
    limit: Option<Pin<Box<Sleep>>>,
    /// Whether a response was just written, and nothing has been read since.
    is_next: bool,
    /// Whether anything but empty lines, which may precede a request, has arrived.
    begun: bool,
}

/// How requests start. During a response, the next bytes may instead be more of its request's body.
const METHODS: [&[u8]; 7] = [b"GET ", b"POST", b"HEAD", b"PUT ", b"OPTI", b"DELE", b"PATC"];

impl Head {
    fn note(&mut self, bytes: &[u8]) {
        if std::mem::take(&mut self.is_next) && !METHODS.iter().any(|method| bytes.starts_with(method)) {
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
                self.limit = None;
                return;
            }
        }
        self.limit.get_or_insert_with(|| Box::pin(tokio::time::sleep(HEADER_TIMEOUT)));
    }
}

impl<I> Beginning<I> {
    /// Wraps a connection that has not been read from.
    pub fn new(io: I) -> (Self, Observer<I>) {
        let state = State { io, read: 0, is_plain: false, head: None, ahead: Vec::new(), is_wanted: false, has_left: false };
        let state = Arc::new(Mutex::new(state));
        (Self(state.clone()), Observer(state))
    }
}

impl<I> State<I> {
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
            self.head.insert(Head::default()).note(bytes);
        }
        if self.read == PREFACE.len() || differs {
            self.read = PREFACE.len();
            self.is_plain = true;
        }
    }

    /// Records a response. The next request header follows it, unless it switches protocols.
    fn answered(&mut self, bytes: &[u8]) {
        if self.head.is_some() {
            self.head = (!bytes.starts_with(b"HTTP/1.1 101 ")).then(|| Head { is_next: true, ..Head::default() });
        }
    }
}

impl<I: AsyncRead + Unpin> State<I> {
    fn poll_next(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.ahead.is_empty() {
            let size = self.ahead.len().min(buffer.remaining());
            buffer.put_slice(&self.ahead[..size]);
            self.ahead.drain(..size);
            return Poll::Ready(Ok(()));
        }
        if self.has_left { Poll::Ready(Ok(())) } else { Pin::new(&mut self.io).poll_read(cx, buffer) }
    }
}

impl<I> Observer<I> {
    /// Whether the protocol is known.
    pub fn is_plain(&self) -> bool {
        self.0.lock().is_plain
    }
}

impl<I: AsyncRead + Unpin> Observer<I> {
    /// Resolves when an HTTP/1 client has closed its side. It may still be reading, but a
    /// half-close is indistinguishable from a disconnect, and Go's servers treat it as one. Must be
    /// polled after each poll of the connection, because it wakes the same task.
    pub fn poll_left(&self, cx: &mut Context<'_>) -> Poll<()> {
        let state = &mut *self.0.lock();
        let is_wanted = std::mem::take(&mut state.is_wanted);
        if state.head.is_none() {
            return Poll::Pending;
        }
        while !state.has_left && !is_wanted && state.ahead.len() < AHEAD_BYTES_MAX {
            let mut piece = [0; 1 << 10];
            let mut more = ReadBuf::new(&mut piece);
            let read = ready!(Pin::new(&mut state.io).poll_read(cx, &mut more));
            state.has_left = read.is_err() || more.filled().is_empty();
            state.ahead.extend_from_slice(more.filled());
        }
        if state.has_left { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Beginning<I> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.0.lock();
        let before = buffer.filled().len();
        let read = state.poll_next(cx, buffer);
        state.is_wanted = read.is_pending();
        if let Poll::Ready(read) = read {
            let bytes = &buffer.filled()[before..];
            state.has_left |= read.is_err() || (bytes.is_empty() && buffer.remaining() > 0);
            if state.read < PREFACE.len() || state.head.is_some() {
                state.note(bytes);
            }
            return Poll::Ready(read);
        }
        if let Some(limit) = state.head.as_mut().and_then(|head| head.limit.as_mut()) {
            ready!(limit.as_mut().poll(cx));
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "timed out reading the request header")));
        }
        Poll::Pending
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Beginning<I> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.lock();
        state.answered(bytes);
        Pin::new(&mut state.io).poll_write(cx, bytes)
    }
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_flush(cx)
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_shutdown(cx)
    }
    fn poll_write_vectored(self: Pin<&mut Self>, cx: &mut Context<'_>, slices: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.lock();
        state.answered(slices.first().map_or(&[], |slice| slice));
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
    async fn only_half_a_head_has_a_time_limit() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let (mut server, _) = Beginning::new(server);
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
        assert!(tokio::time::timeout(100 * HEADER_TIMEOUT, server.read(&mut buffer)).await.is_err(), "a stream may be silent");
        server.write_all(b"5\r\n{}").await.expect("room");
        client.write_all(b"GET / HTTP/1.1\r\nHost:").await.expect("room");
        assert!(server.read(&mut buffer).await.expect("half of it") > 0);
        let error = server.read(&mut buffer).await.expect_err("the rest never comes");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);

        let (mut client, server) = tokio::io::duplex(1 << 10);
        let (mut server, _) = Beginning::new(server);
        client.write_all(b"\r\n\r\nGET / HTTP/1.1\r\nHost:").await.expect("room");
        assert!(server.read(&mut buffer).await.expect("half of it") > 0);
        server.read(&mut buffer).await.expect_err("empty lines before it end no head");
    }

    #[tokio::test]
    async fn a_protocol_is_plain_after_its_preface_or_at_the_first_other_byte() {
        for (pieces, expected) in [
            (&[&PREFACE[..10]][..], false),
            (&[&PREFACE[..10], &PREFACE[10..]], true),
            (&[b"P"], false),
            (&[b"P", b"OST / HTTP/1.1"], true),
            (&[b"GET"], true),
            (&[], false),
        ] {
            let (beginning, observer) = Beginning::new(());
            pieces.iter().for_each(|piece| beginning.0.lock().note(piece));
            assert_eq!(observer.is_plain(), expected, "{pieces:?}");
        }
    }

    #[tokio::test]
    async fn a_client_that_leaves_is_noticed_although_nobody_reads() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (mut client, server) = tokio::io::duplex(1 << 10);
        let (mut server, observer) = Beginning::new(server);
        let mut buffer = [0; 16];
        client.write_all(b"GET / HTTP/1.1\r\n\r\nmore than that").await.expect("room");
        assert_eq!(server.read(&mut buffer).await.expect("a begin"), 16);
        let left = || std::future::poll_fn(|cx| observer.poll_left(cx));
        assert!(futures::poll!(std::pin::pin!(left())).is_pending(), "the client is still connected");
        drop(client);
        left().await;
        let mut rest = Vec::new();
        server.read_to_end(&mut rest).await.expect("an end");
        assert_eq!(rest, b"\r\nmore than that", "read-ahead loses no bytes");
    }
}
