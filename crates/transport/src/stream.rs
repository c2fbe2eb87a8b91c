//! A connection type that abstracts over TCP and Unix sockets, with or without TLS.

use crate::go_errors;
use crate::tls::Certificate;
use socket2::{SockRef, TcpKeepalive};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

/// A raw socket.
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// A socket that supports peeking.
pub(crate) type Buffered = BufReader<Socket>;

/// The buffer size for plain connections. A read of at least this size goes directly to the socket,
/// so nothing is ever buffered.
pub(crate) const UNBUFFERED: usize = 1;

/// A connection that is ready for use.
pub struct Stream {
    transport: Transport,
    remote: RemotePeer,
    /// Bytes that were read and put back.
    unread: Vec<u8>,
}

enum Transport {
    Plain(Buffered),
    Tls(Box<TlsStream<Buffered>>),
}

/// The remote side of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemotePeer {
    /// The remote address.
    pub address: Address,
    /// The verified certificate that the remote side presented. `None` on a plaintext connection,
    /// or where none is requested.
    pub certificate: Option<Arc<Certificate>>,
}

/// The address at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address {
    /// Over TCP.
    Tcp(SocketAddr),
    /// Over a Unix socket, whose other end has no name.
    Unix,
}

impl From<Address> for RemotePeer {
    /// The remote side before it has presented a certificate.
    fn from(address: Address) -> Self {
        Self { address, certificate: None }
    }
}

/// Why a connection was rejected.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct RejectedConnection {
    /// The remote side, with its certificate if the handshake got that far.
    pub remote: RemotePeer,
    /// The host name that the client requested (SNI).
    pub server_name: String,
    /// The error message of Go's TLS, which runbooks search for.
    pub error: String,
    /// An explanation for the client's operator; empty if `error` is enough.
    pub explanation: String,
    /// Whether the remote side just disconnected, as port scanners and load balancer health checks
    /// do all the time.
    pub hung_up: bool,
}

impl RejectedConnection {
    pub(crate) fn new(remote: impl Into<RemotePeer>, error: impl Into<String>) -> Self {
        Self {
            remote: remote.into(),
            server_name: String::new(),
            error: error.into(),
            explanation: String::new(),
            hung_up: false,
        }
    }
}

impl fmt::Display for Address {
    /// Writes the address as Go does.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "{address}"),
            Self::Unix => write!(f, "@"),
        }
    }
}

impl Stream {
    pub(crate) fn plain(socket: Buffered, address: Address) -> Self {
        Self { transport: Transport::Plain(socket), remote: address.into(), unread: Vec::new() }
    }

    pub(crate) fn tls(stream: TlsStream<Buffered>, remote: RemotePeer) -> Self {
        Self { transport: Transport::Tls(Box::new(stream)), remote, unread: Vec::new() }
    }

    /// Puts back bytes that were read, so that the next reader begins with them.
    pub fn unread(&mut self, bytes: &[u8]) {
        self.unread.splice(..0, bytes.iter().copied());
    }

    /// The remote side.
    pub fn remote(&self) -> &RemotePeer {
        &self.remote
    }

    fn tcp(&self) -> Option<&TcpStream> {
        let socket = match &self.transport {
            Transport::Plain(socket) => socket,
            Transport::Tls(stream) => stream.get_ref().0,
        };
        match socket.get_ref() {
            Socket::Tcp(stream) => Some(stream),
            Socket::Unix(_) => None,
        }
    }

    /// The local address; `None` for a Unix socket.
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.tcp()?.local_addr().ok()
    }

    /// Makes the kernel close the connection when the remote host acknowledges nothing for
    /// `timeout`. A slow connection stays open.
    ///
    /// An end that only waits for a response has nothing to be acknowledged. The other end may have
    /// timed out, which sends no reset. So the kernel sends a probe after twice that much silence.
    pub fn fail_when_stalled(&self, timeout: Duration) {
        let Some(stream) = self.tcp() else { return };
        let probes = TcpKeepalive::new().with_time(timeout * 2).with_interval(timeout);
        let set = rusd_sys::system().set_stall_timeout(stream.as_fd(), timeout);
        if let Err(error) = set.and(SockRef::from(stream).set_tcp_keepalive(&probes)) {
            tracing::debug!(%error, "failed to set socket options");
        }
    }

    /// Whether the connection is encrypted.
    pub fn is_tls(&self) -> bool {
        matches!(self.transport, Transport::Tls(_))
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("remote", &self.remote).field("tls", &self.is_tls()).finish()
    }
}

impl hyper_util::client::legacy::connect::Connection for Stream {
    fn connected(&self) -> hyper_util::client::legacy::connect::Connected {
        hyper_util::client::legacy::connect::Connected::new()
    }
}

/// Calls the same method on the plaintext or the TLS stream.
macro_rules! carried {
    ($self:expr, $io:ident => $call:expr) => {
        match &mut $self.get_mut().transport {
            Transport::Plain(socket) => {
                let $io = Pin::new(socket);
                $call
            }
            Transport::Tls(stream) => {
                let $io = Pin::new(&mut **stream);
                $call
            }
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let count = self.unread.len().min(buffer.remaining());
            buffer.put_slice(&self.unread[..count]);
            self.unread = self.unread.split_off(count);
            return Poll::Ready(Ok(()));
        }
        // In TLS 1.3 a client learns only from a read that the server has rejected it.
        carried!(self, io => io.poll_read(cx, buffer)).map_err(go_errors::to_go_error)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        carried!(self, io => io.poll_write(cx, bytes))
    }
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        carried!(self, io => io.poll_flush(cx))
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        carried!(self, io => io.poll_shutdown(cx))
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        carried!(self, io => io.poll_write_vectored(cx, pieces))
    }
    fn is_write_vectored(&self) -> bool {
        match &self.transport {
            Transport::Plain(socket) => socket.is_write_vectored(),
            Transport::Tls(stream) => stream.is_write_vectored(),
        }
    }
}

/// Calls the same method on either kind of socket.
macro_rules! socket {
    ($self:expr, $io:ident => $call:expr) => {
        match $self.get_mut() {
            Socket::Tcp(stream) => {
                let $io = Pin::new(stream);
                $call
            }
            Socket::Unix(stream) => {
                let $io = Pin::new(stream);
                $call
            }
        }
    };
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        socket!(self, io => io.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        socket!(self, io => io.poll_write(cx, bytes))
    }
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        socket!(self, io => io.poll_flush(cx))
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        socket!(self, io => io.poll_shutdown(cx))
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        socket!(self, io => io.poll_write_vectored(cx, pieces))
    }
    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(stream) => stream.is_write_vectored(),
            Self::Unix(stream) => stream.is_write_vectored(),
        }
    }
}
