//! gRPC keepalive enforcement: as in grpc-go, a client that pings too often gets GOAWAY
//! `too_many_pings`, which makes it ping less.
//!
//! h2 acknowledges pings without reporting them, so this module parses the nine-byte frame headers
//! itself. A ping is a strike if it comes too soon after the previous one and no headers or data
//! were sent in between. The third strike closes the connection.

use super::conn_monitor::PREFACE;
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
const FRAME_HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
/// Marks a ping as an acknowledgement.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;

/// Number of strikes tolerated, as in grpc-go.
const MAX_PING_STRIKES: u8 = 2;
/// Minimum ping interval without open streams, as in grpc-go.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// How long a client gets to read the GOAWAY.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);

/// Optional work that runs on a connection after its last response.
pub type Continuation = Arc<Mutex<Option<BoxFuture<'static, ()>>>>;

/// Which connections are subject to enforcement, and the minimum ping interval with open streams.
#[derive(Clone, Copy, Debug)]
pub enum PingPolicy {
    /// No enforcement.
    Never,
    /// Plaintext connections only. With TLS, etcd serves a shared gRPC and HTTP port with Go's HTTP
    /// server, which has no enforcement.
    WithoutTls(Duration),
    /// All connections.
    Always(Duration),
}

impl PingPolicy {
    /// Returns a tracker for a new connection, if the policy applies to it.
    pub fn tracker(self, is_tls: bool) -> Option<PingTracker> {
        match self {
            Self::Always(min_interval) => Some(PingTracker::new(min_interval)),
            Self::WithoutTls(min_interval) if !is_tls => Some(PingTracker::new(min_interval)),
            Self::WithoutTls(_) | Self::Never => None,
        }
    }
}

/// An HTTP/2 frame header.
struct FrameHeader {
    kind: u8,
    flags: u8,
    stream: u32,
}

/// Finds frame headers in a byte stream, across chunk boundaries.
#[derive(Default)]
struct FrameParser {
    head: [u8; FRAME_HEADER_BYTES],
    known: usize,
    /// Payload bytes remaining in the current frame.
    left: usize,
}

impl FrameParser {
    /// Consumes bytes from `data` until the next header is complete.
    fn next(&mut self, data: &mut &[u8]) -> Option<FrameHeader> {
        let skipped = self.left.min(data.len());
        self.left -= skipped;
        let taken = (FRAME_HEADER_BYTES - self.known).min(data.len() - skipped);
        self.head[self.known..self.known + taken].copy_from_slice(&data[skipped..skipped + taken]);
        self.known += taken;
        *data = &data[skipped + taken..];
        if self.known < FRAME_HEADER_BYTES {
            return None;
        }
        let [a, b, c, kind, flags, stream @ ..] = self.head;
        (self.known, self.left) = (0, u32::from_be_bytes([0, a, b, c]) as usize);
        Some(FrameHeader { kind, flags, stream: u32::from_be_bytes(stream) & 0x7fff_ffff })
    }

    /// Whether the next byte begins a frame.
    fn is_at_boundary(&self) -> bool {
        self.known == 0 && self.left == 0
    }
}

/// Tracks the pings of one connection.
pub struct PingTracker {
    /// Minimum ping interval with open streams.
    min_interval: Duration,
    /// The part of the connection preface still expected.
    preface: &'static [u8],
    received: FrameParser,
    sent: FrameParser,
    /// Streams whose responses are incomplete.
    open: BTreeSet<u32>,
    /// The highest stream ID.
    last_stream_id: u32,
    last: Option<Instant>,
    /// Whether headers or data were sent since the last ping.
    sent_data: bool,
    /// Number of pings that came too soon.
    strikes: u8,
}

impl PingTracker {
    fn new(min_interval: Duration) -> Self {
        let (received, sent) = (FrameParser::default(), FrameParser::default());
        Self {
            min_interval,
            preface: PREFACE,
            received,
            sent,
            open: BTreeSet::new(),
            last_stream_id: 0,
            last: None,
            sent_data: false,
            strikes: 0,
        }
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
                HEADERS if frame.stream > self.last_stream_id => {
                    self.last_stream_id = frame.stream;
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
            let is_response = matches!(frame.kind, DATA | HEADERS);
            self.sent_data |= is_response;
            if frame.kind == RST_STREAM || (is_response && frame.flags & END_STREAM != 0) {
                self.open.remove(&frame.stream);
            }
        }
    }

    fn count(&mut self, now: Instant) {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.sent_data) {
            self.strikes = 0;
            return;
        }
        let min_interval =
            if self.open.is_empty() { IDLE_PING_INTERVAL } else { self.min_interval };
        if last.is_some_and(|last| now.duration_since(last) < min_interval) {
            self.strikes = self.strikes.saturating_add(1);
        }
    }

    /// Whether to close the connection. GOAWAY cannot be sent in the middle of a frame.
    fn are_too_many(&self) -> bool {
        self.strikes > MAX_PING_STRIKES && self.sent.is_at_boundary()
    }

    /// Builds the GOAWAY frame.
    fn goaway(&self) -> Vec<u8> {
        const DEBUG_DATA: &[u8] = b"too_many_pings";
        const ENHANCE_YOUR_CALM: u32 = 11;
        let mut frame = vec![0, 0, 8 + DEBUG_DATA.len() as u8, 7, 0, 0, 0, 0, 0];
        frame.extend(self.last_stream_id.to_be_bytes());
        frame.extend(ENHANCE_YOUR_CALM.to_be_bytes());
        frame.extend(DEBUG_DATA);
        frame
    }
}

/// A connection that closes when its client pings too often.
pub struct PingEnforcer<I> {
    /// `None` once the connection is being closed.
    io: Option<I>,
    /// `None` without enforcement.
    pings: Option<PingTracker>,
    /// Receives the task that sends GOAWAY, which runs while the connection still holds its permit.
    continuation: Continuation,
}

impl<I> PingEnforcer<I> {
    /// Wraps a connection that has not been read from. Without `pings` there is no enforcement.
    pub fn new(io: I, pings: Option<PingTracker>, continuation: Continuation) -> Self {
        Self { io: Some(io), pings, continuation }
    }

    fn io(&mut self) -> io::Result<Pin<&mut I>>
    where
        I: Unpin,
    {
        self.io.as_mut().map(Pin::new).ok_or_else(too_many_pings)
    }
}

fn too_many_pings() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "got too many pings from the client")
}

/// Sends GOAWAY and drains the connection until the client closes it. Closing with unread data
/// causes a TCP reset, and the client might never see the frame.
async fn send_goaway(mut io: impl AsyncRead + AsyncWrite + Unpin, frame: Vec<u8>) {
    let linger = async {
        io.write_all(&frame).await?;
        io.shutdown().await?;
        let mut rest = [0; 1 << 10];
        while io.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    let _ = tokio::time::timeout(GOAWAY_TIMEOUT, linger).await;
}

impl<I: AsyncRead + AsyncWrite + Unpin + Send + 'static> AsyncRead for PingEnforcer<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.io()?.poll_read(cx, buffer))?;
        let this = &mut *self;
        let Some(pings) = &mut this.pings else { return Poll::Ready(Ok(())) };
        if !pings.receive(&buffer.filled()[before..]) {
            this.pings = None;
        } else if pings.are_too_many()
            && let Some(io) = this.io.take()
        {
            let goaway = send_goaway(io, pings.goaway());
            *this.continuation.lock() = Some(Box::pin(goaway));
            return Poll::Ready(Err(too_many_pings()));
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for PingEnforcer<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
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
        frame.resize(FRAME_HEADER_BYTES + payload, 0xff);
        frame
    }

    /// A connection after its preface, whose client may ping every second.
    fn begun() -> PingTracker {
        let mut pings = PingTracker::new(Duration::from_secs(1));
        assert!(
            pings.receive(&PREFACE[..5])
                && pings.receive(&[&PREFACE[5..], &frame(4, 0, 0, 6)].concat())
        );
        pings
    }

    /// Pings at this interval until the limit is hit or ten were sent, and returns how many were
    /// tolerated.
    fn pings_tolerated(
        pings: &mut PingTracker,
        millis: u64,
        mut meanwhile: impl FnMut(&mut PingTracker),
    ) -> u64 {
        let begin = Instant::now();
        let ping = |number: u64| {
            pings.count(begin + Duration::from_millis(number * millis));
            meanwhile(pings);
            pings.are_too_many()
        };
        (0..10).map(ping).take_while(|too_many| !too_many).count() as u64
    }

    #[test]
    fn the_third_strike_closes_the_connection() {
        let call = frame(HEADERS, 4, 1, 20);
        assert_eq!(
            pings_tolerated(&mut begun(), 1, |_| {}),
            3,
            "the first ping is free, and two more are forgiven"
        );
        assert_eq!(
            pings_tolerated(&mut begun(), 60_000, |_| {}),
            3,
            "without a call there is no reason to ping, not even slowly"
        );
        assert_eq!(
            pings_tolerated(&mut begun(), IDLE_PING_INTERVAL.as_millis() as u64, |_| {}),
            10
        );
        let mut calling = begun();
        calling.receive(&call);
        assert_eq!(pings_tolerated(&mut calling, 1000, |_| {}), 10);
        let mut eager = begun();
        eager.receive(&call);
        assert_eq!(pings_tolerated(&mut eager, 999, |_| {}), 3);
        let mut sent_data = begun();
        sent_data.receive(&call);
        assert_eq!(
            pings_tolerated(&mut sent_data, 1, |pings| pings.send(&frame(DATA, 0, 1, 5))),
            10,
            "a client that receives data may measure the RTT"
        );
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
            pings.receive(
                &[frame(HEADERS, 5, 1, 20), frame(DATA, 1, 1, 3), frame(HEADERS, 4, 3, 2)].concat(),
            );
            pings.send(&[frame(4, 0, 0, 12), frame(HEADERS, 4, 1, 7)].concat());
            assert_eq!(pings.open.len(), 2, "the client has finished sending, and waits");
            pings.send(&sent);
            pings.receive(&received);
            assert_eq!((pings.open.len(), pings.last_stream_id), (1, 3));
        }
    }

    #[test]
    fn frame_parsing_is_independent_of_chunking() {
        let bytes = [
            frame(DATA, 0, 7, 30),
            frame(PING, 0, 0, 8),
            frame(4, 0, 0, 0),
            frame(PING, ACK, 0, 8),
        ]
        .concat();
        for size in 1..=bytes.len() {
            let (mut frames, mut kinds) = (FrameParser::default(), Vec::new());
            for mut chunk in bytes.chunks(size) {
                while let Some(frame) = frames.next(&mut chunk) {
                    kinds.push((frame.kind, frame.flags, frame.stream));
                }
            }
            assert!(frames.is_at_boundary());
            assert_eq!(
                kinds,
                [(DATA, 0, 7), (PING, 0, 0), (4, 0, 0), (PING, ACK, 0)],
                "chunk size {size}"
            );
        }
        assert!(!PingTracker::new(IDLE_PING_INTERVAL).receive(b"GET / HTTP/1.1\r\n"));
        assert!(!PingTracker::new(IDLE_PING_INTERVAL).receive(b"PROPFIND / HTTP/1.1\r\n"));
    }
}
