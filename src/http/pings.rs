//! gRPC keepalive enforcement: as in grpc-go, a client that pings too often gets GOAWAY
//! `too_many_pings`, which makes it ping less.
//!
//! h2 acknowledges pings without reporting them, so this module parses the nine-byte frame headers
//! itself. A ping is a strike if it comes too soon after the previous one and no headers or data
//! were sent in between. The third strike closes the connection.

use super::beginning::PREFACE;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

/// A frame header has the length, type, flags and stream ID.
const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
/// Marks a ping as an acknowledgement.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;

/// Number of strikes tolerated, as in grpc-go.
const FORGIVEN: u8 = 2;
/// Minimum ping interval without open streams, as in grpc-go.
const IDLE_APART: Duration = Duration::from_secs(2 * 60 * 60);
/// How long a client gets to read the GOAWAY.
const FAREWELL: Duration = Duration::from_secs(1);

/// Optional work that runs on a connection after its last response.
pub type Sequel = Arc<Mutex<Option<BoxFuture<'static, ()>>>>;

/// Which connections are subject to enforcement, and the minimum ping interval with open streams.
#[derive(Clone, Copy, Debug)]
pub enum Counted {
    /// No enforcement.
    Never,
    /// Plaintext connections only. With TLS, etcd serves a shared gRPC and HTTP port with Go's HTTP
    /// server, which has no enforcement.
    WithoutTls(Duration),
    /// All connections.
    Always(Duration),
}

impl Counted {
    /// Returns a tracker for a new connection, if the policy applies to it.
    pub fn on(self, is_tls: bool) -> Option<Pings> {
        match self {
            Self::Always(apart) => Some(Pings::new(apart)),
            Self::WithoutTls(apart) if !is_tls => Some(Pings::new(apart)),
            Self::WithoutTls(_) | Self::Never => None,
        }
    }
}

/// An HTTP/2 frame header.
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
}

/// Finds frame headers in a byte stream, across chunk boundaries.
#[derive(Default)]
struct Frames {
    head: [u8; HEAD_BYTES],
    known: usize,
    /// Payload bytes remaining in the current frame.
    left: usize,
}

impl Frames {
    /// Consumes bytes from `data` until the next header is complete.
    fn next(&mut self, data: &mut &[u8]) -> Option<Frame> {
        let skipped = self.left.min(data.len());
        self.left -= skipped;
        let taken = (HEAD_BYTES - self.known).min(data.len() - skipped);
        self.head[self.known..self.known + taken].copy_from_slice(&data[skipped..skipped + taken]);
        self.known += taken;
        *data = &data[skipped + taken..];
        if self.known < HEAD_BYTES {
            return None;
        }
        let [a, b, c, kind, flags, stream @ ..] = self.head;
        (self.known, self.left) = (0, u32::from_be_bytes([0, a, b, c]) as usize);
        Some(Frame { kind, flags, stream: u32::from_be_bytes(stream) & 0x7fff_ffff })
    }

    /// Whether the next byte begins a frame.
    fn are_whole(&self) -> bool {
        self.known == 0 && self.left == 0
    }
}

/// Tracks the pings of one connection.
pub struct Pings {
    /// Minimum ping interval with open streams.
    apart: Duration,
    /// The part of the connection preface still expected.
    preface: &'static [u8],
    received: Frames,
    sent: Frames,
    /// Streams whose responses are incomplete.
    open: BTreeSet<u32>,
    /// The highest stream ID.
    newest: u32,
    last: Option<Instant>,
    /// Whether headers or data were sent since the last ping.
    answered: bool,
    /// Number of pings that came too soon.
    hasty: u8,
}

impl Pings {
    fn new(apart: Duration) -> Self {
        let (received, sent) = (Frames::default(), Frames::default());
        Self { apart, preface: PREFACE, received, sent, open: BTreeSet::new(), newest: 0, last: None, answered: false, hasty: 0 }
    }

    /// Parses bytes from the client. Returns false if they are not HTTP/2.
    fn receive(&mut self, mut data: &[u8]) -> bool {
        let begin = self.preface.len().min(data.len());
        if data[..begin] != self.preface[..begin] {
            return false;
        }
        (self.preface, data) = (&self.preface[begin..], &data[begin..]);
        while let Some(frame) = self.received.next(&mut data) {
            match frame.kind {
                HEADERS if frame.stream > self.newest => {
                    self.newest = frame.stream;
                    self.open.insert(frame.stream);
                }
                RST_STREAM => drop(self.open.remove(&frame.stream)),
                PING if frame.flags & ACK == 0 => self.count(Instant::now()),
                _ => {}
            }
        }
        true
    }

    /// Parses bytes sent to the client.
    fn send(&mut self, mut data: &[u8]) {
        while let Some(frame) = self.sent.next(&mut data) {
            let answers = matches!(frame.kind, DATA | HEADERS);
            self.answered |= answers;
            if frame.kind == RST_STREAM || (answers && frame.flags & END_STREAM != 0) {
                self.open.remove(&frame.stream);
            }
        }
    }

    fn count(&mut self, now: Instant) {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.answered) {
            self.hasty = 0;
            return;
        }
        let apart = if self.open.is_empty() { IDLE_APART } else { self.apart };
        if last.is_some_and(|last| now.duration_since(last) < apart) {
            self.hasty = self.hasty.saturating_add(1);
        }
    }

    /// Whether to close the connection. GOAWAY cannot be sent in the middle of a frame.
    fn are_too_many(&self) -> bool {
        self.hasty > FORGIVEN && self.sent.are_whole()
    }

    /// Builds the GOAWAY frame.
    fn farewell(&self) -> Vec<u8> {
        const WORDS: &[u8] = b"too_many_pings";
        const ENHANCE_YOUR_CALM: u32 = 11;
        let mut frame = vec![0, 0, 8 + WORDS.len() as u8, 7, 0, 0, 0, 0, 0];
        frame.extend(self.newest.to_be_bytes());
        frame.extend(ENHANCE_YOUR_CALM.to_be_bytes());
        frame.extend(WORDS);
        frame
    }
}

/// A connection that closes when its client pings too often.
pub struct Patient<I> {
    /// `None` once the connection is being closed.
    io: Option<I>,
    /// `None` without enforcement.
    pings: Option<Pings>,
    /// Receives the task that sends GOAWAY, which runs while the connection still holds its permit.
    sequel: Sequel,
}

impl<I> Patient<I> {
    /// Wraps a connection that has not been read from. Without `pings` there is no enforcement.
    pub fn new(io: I, pings: Option<Pings>, sequel: Sequel) -> Self {
        Self { io: Some(io), pings, sequel }
    }

    fn io(&mut self) -> io::Result<Pin<&mut I>>
    where
        I: Unpin,
    {
        self.io.as_mut().map(Pin::new).ok_or_else(sent_away)
    }
}

fn sent_away() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "got too many pings from the client")
}

/// Sends GOAWAY and drains the connection until the client closes it. Closing with unread data
/// causes a TCP reset, and the client might never see the frame.
async fn say_farewell(mut io: impl AsyncRead + AsyncWrite + Unpin, words: Vec<u8>) {
    let told = async {
        io.write_all(&words).await?;
        io.shutdown().await?;
        let mut rest = [0; 1 << 10];
        while io.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    let _ = tokio::time::timeout(FAREWELL, told).await;
}

impl<I: AsyncRead + AsyncWrite + Unpin + Send + 'static> AsyncRead for Patient<I> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.io()?.poll_read(cx, buffer))?;
        let this = &mut *self;
        let Some(pings) = &mut this.pings else { return Poll::Ready(Ok(())) };
        if !pings.receive(&buffer.filled()[before..]) {
            this.pings = None;
        } else if pings.are_too_many()
            && let Some(io) = this.io.take()
        {
            let farewell = say_farewell(io, pings.farewell());
            *this.sequel.lock() = Some(Box::pin(farewell));
            return Poll::Ready(Err(sent_away()));
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Patient<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(self.io()?.poll_write(cx, bytes))?;
        if let Some(pings) = &mut self.pings {
            pings.send(&bytes[..written]);
        }
        Poll::Ready(Ok(written))
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io()?.poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, stream: u32, payload: usize) -> Vec<u8> {
        let mut frame = vec![0, 0, u8::try_from(payload).expect("short"), kind, flags];
        frame.extend(stream.to_be_bytes());
        frame.resize(HEAD_BYTES + payload, 0xff);
        frame
    }

    /// A connection after its preface, whose client may ping every second.
    fn begun() -> Pings {
        let mut pings = Pings::new(Duration::from_secs(1));
        assert!(pings.receive(&PREFACE[..5]) && pings.receive(&[&PREFACE[5..], &frame(4, 0, 0, 6)].concat()));
        pings
    }

    /// Pings at this interval until the limit is hit or ten were sent, and returns how many were
    /// tolerated.
    fn endured(pings: &mut Pings, millis: u64, mut meanwhile: impl FnMut(&mut Pings)) -> u64 {
        let begin = Instant::now();
        let ping = |number: u64| {
            pings.count(begin + Duration::from_millis(number * millis));
            meanwhile(pings);
            pings.are_too_many()
        };
        (0..10).map(ping).take_while(|too_many| !too_many).count() as u64
    }

    #[test]
    fn the_third_hasty_ping_ends_it() {
        let call = frame(HEADERS, 4, 1, 20);
        assert_eq!(endured(&mut begun(), 1, |_| {}), 3, "the first ping is free, and two more are forgiven");
        assert_eq!(endured(&mut begun(), 60_000, |_| {}), 3, "without a call there is no reason to ping, not even slowly");
        assert_eq!(endured(&mut begun(), IDLE_APART.as_millis() as u64, |_| {}), 10);
        let mut calling = begun();
        calling.receive(&call);
        assert_eq!(endured(&mut calling, 1000, |_| {}), 10);
        let mut eager = begun();
        eager.receive(&call);
        assert_eq!(endured(&mut eager, 999, |_| {}), 3);
        let mut answered = begun();
        answered.receive(&call);
        assert_eq!(endured(&mut answered, 1, |pings| pings.send(&frame(DATA, 0, 1, 5))), 10, "a client that receives data may measure the RTT");
    }

    #[test]
    fn a_call_is_open_until_either_side_ends_it() {
        for (sent, received) in [
            (frame(HEADERS, END_STREAM | 4, 1, 9), vec![]),
            (frame(DATA, END_STREAM, 1, 0), vec![]),
            (frame(RST_STREAM, 0, 1, 4), vec![]),
            (vec![], frame(RST_STREAM, 0, 1, 4)),
        ] {
            let mut pings = begun();
            pings.receive(&[frame(HEADERS, 5, 1, 20), frame(DATA, 1, 1, 3), frame(HEADERS, 4, 3, 2)].concat());
            pings.send(&[frame(4, 0, 0, 12), frame(HEADERS, 4, 1, 7)].concat());
            assert_eq!(pings.open.len(), 2, "the client has finished sending, and waits");
            pings.send(&sent);
            pings.receive(&received);
            assert_eq!((pings.open.len(), pings.newest), (1, 3));
        }
    }

    #[test]
    fn frames_are_found_wherever_the_bytes_are_cut() {
        let bytes = [frame(DATA, 0, 7, 30), frame(PING, 0, 0, 8), frame(4, 0, 0, 0), frame(PING, ACK, 0, 8)].concat();
        for size in 1..=bytes.len() {
            let (mut frames, mut kinds) = (Frames::default(), Vec::new());
            for mut piece in bytes.chunks(size) {
                while let Some(frame) = frames.next(&mut piece) {
                    kinds.push((frame.kind, frame.flags, frame.stream));
                }
            }
            assert!(frames.are_whole());
            assert_eq!(kinds, [(DATA, 0, 7), (PING, 0, 0), (4, 0, 0), (PING, ACK, 0)], "chunk size {size}");
        }
        assert!(!Pings::new(IDLE_APART).receive(b"GET / HTTP/1.1\r\n"));
        assert!(!Pings::new(IDLE_APART).receive(b"PROPFIND / HTTP/1.1\r\n"));
    }
}
