//! Inbound connections: bind, accept and TLS handshake. A port is bound first and served later;
//! clients that connect in between wait in the kernel's backlog.
//!
//! One task per port accepts connections. Everything slow (the TLS handshake, DNS lookups) is done
//! by [`AcceptedConnection::open`] in the connection's own task, so that a stalled connection
//! blocks no other.

use crate::go_errors;
use crate::stream::{Address, Buffered, RejectedConnection, Socket, Stream, UNBUFFERED};
use crate::target::socket_file;
use crate::tls::{Acceptor, Alpn};
use socket2::{Domain, Protocol, SockRef, Socket as RawSocket, TcpKeepalive, Type};
use std::fmt;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc};
use url::Url;

/// Size of the listen backlog, where connections wait until the port is served.
const BACKLOG: i32 = 4096;
/// Interval between TCP keep-alive probes of an idle connection, as in Go.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The same on a client port, as in etcd. Linux gives up after nine probes.
const CLIENT_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// A connection that accepts no data for this long is dead, so the kernel closes it. That does not
/// apply to clients: see [`Listener::for_clients`].
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay after `accept` has failed for lack of file descriptors or memory.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Total timeout of a TLS handshake and the address check, as in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the largest TLS record with its overhead, so that one system call reads it. rustls
/// itself reads 4 KiB at a time.
const RECORD_BYTES: usize = 17 << 10;
/// The first byte of a TLS connection (a record of type handshake).
const HANDSHAKE: u8 = 0x16;

/// A bound TCP port or Unix socket.
#[derive(Debug)]
pub struct Port {
    listener: BoundSocket,
    plain: bool,
    acceptor: Option<Arc<Acceptor>>,
}

#[derive(Debug)]
enum BoundSocket {
    Tcp(std::net::TcpListener),
    Unix(std::os::unix::net::UnixListener),
}

impl fmt::Display for Port {
    /// Writes the address, or the path, at which the port is bound.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.listener {
            BoundSocket::Tcp(port) => {
                port.local_addr().map_or(Ok(()), |address| write!(f, "{address}"))
            }
            BoundSocket::Unix(port) => port.local_addr().map_or(Ok(()), |address| {
                write!(f, "{}", address.as_pathname().unwrap_or(Path::new("")).display())
            }),
        }
    }
}

impl Port {
    /// Binds the address or Unix socket of a URL, for plaintext connections. With `reuse_port`
    /// another process may listen there too.
    ///
    /// # Errors
    /// The name doesn't resolve, or `bind` fails.
    pub fn bind(url: &Url, reuse_port: bool) -> io::Result<Self> {
        let listener = match file_of(url) {
            Some(path) => BoundSocket::Unix(bind_unix(&path)?),
            None => BoundSocket::Tcp(bind_tcp(address(url)?, reuse_port)?),
        };
        Ok(Self { listener, plain: true, acceptor: None })
    }

    /// Adds TLS to the port. With `plain` it accepts plaintext as well; the first byte
    /// distinguishes them.
    pub fn with_tls(self, acceptor: Arc<Acceptor>, plain: bool) -> Self {
        Self { plain, acceptor: Some(acceptor), ..self }
    }

    /// Returns a second handle, so that the port can be served for a while and stay bound.
    ///
    /// # Errors
    /// The process has no file descriptor left.
    pub fn try_clone(&self) -> io::Result<Self> {
        let listener = match &self.listener {
            BoundSocket::Tcp(port) => BoundSocket::Tcp(port.try_clone()?),
            BoundSocket::Unix(port) => BoundSocket::Unix(port.try_clone()?),
        };
        Ok(Self { listener, plain: self.plain, acceptor: self.acceptor.clone() })
    }

    /// The port number; `None` for a Unix socket.
    pub fn tcp_port(&self) -> Option<u16> {
        match &self.listener {
            BoundSocket::Tcp(port) => port.local_addr().ok().map(|address| address.port()),
            BoundSocket::Unix(_) => None,
        }
    }

    /// Whether it accepts connections without TLS.
    pub fn accepts_plaintext(&self) -> bool {
        self.plain
    }

    /// Whether it accepts TLS.
    pub fn accepts_tls(&self) -> bool {
        self.acceptor.is_some()
    }

    /// Starts accepting connections, on the current runtime.
    ///
    /// # Errors
    /// The port can't be registered with the runtime.
    pub fn listen(self) -> io::Result<Listener> {
        let listener = match self.listener {
            BoundSocket::Tcp(port) => AsyncSocket::Tcp(tokio::net::TcpListener::from_std(port)?),
            BoundSocket::Unix(port) => AsyncSocket::Unix(tokio::net::UnixListener::from_std(port)?),
        };
        let (returns, returned) = mpsc::channel(1);
        Ok(Listener {
            listener: Arc::new(listener),
            returns,
            returned: Arc::new(Mutex::new(returned)),
            plain: self.plain,
            acceptor: self.acceptor,
            serves_clients: false,
        })
    }
}

/// Returns the path of a Unix socket URL. It is all that follows the slashes, even if it looks like
/// a host.
fn file_of(url: &Url) -> Option<PathBuf> {
    matches!(url.scheme(), "unix" | "unixs").then(|| {
        let text = url.as_str().split_once(':').map_or("", |(_, rest)| rest);
        socket_file(text.strip_prefix("//").unwrap_or(text))
    })
}

/// Binds a Unix socket. A stale socket file is removed, as in etcd. The file stays if it isn't a
/// socket, or if a process listens on it: a member that is started twice would take it from the
/// running one.
fn bind_unix(path: &Path) -> io::Result<std::os::unix::net::UnixListener> {
    if std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket()) {
        match std::os::unix::net::UnixStream::connect(path) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                std::fs::remove_file(path)?
            }
            // The bind below then fails with the reason.
            Err(_) | Ok(_) => {}
        }
    }
    let listener = std::os::unix::net::UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// As in Go, `0.0.0.0` and `::` both mean all addresses of both families. If IPv6 is unavailable,
/// or its port is taken, `0.0.0.0` means IPv4 only.
fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<std::net::TcpListener> {
    if address.is_ipv4()
        && address.ip().is_unspecified()
        && let Ok(both) = bind_address((Ipv6Addr::UNSPECIFIED, address.port()).into(), reuse_port)
    {
        return Ok(both);
    }
    bind_address(address, reuse_port)
}

fn bind_address(address: SocketAddr, reuse_port: bool) -> io::Result<std::net::TcpListener> {
    let socket = RawSocket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    // Connections of an earlier process in TIME_WAIT must not keep this one from starting.
    socket.set_reuse_address(true)?;
    if reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Returns the address that a URL names. If its host has several, the first IPv4 address is
/// taken, as in Go.
fn address(url: &Url) -> io::Result<SocketAddr> {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    crate::dns::address_blocking(host, url.port_or_known_default().unwrap_or(0))
}

/// A port that is served. It closes with the last of its clones.
#[derive(Clone, Debug)]
pub struct Listener {
    listener: Arc<AsyncSocket>,
    /// Connections that [`Self::accept_new`] has accepted, and that `accept` is to return.
    returns: mpsc::Sender<Stream>,
    returned: Arc<Mutex<mpsc::Receiver<Stream>>>,
    plain: bool,
    acceptor: Option<Arc<Acceptor>>,
    serves_clients: bool,
}

#[derive(Debug)]
enum AsyncSocket {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

impl Listener {
    /// Lets connections survive an outage for as long as the kernel retries, as etcd's do. That is
    /// minutes. If this side gave up sooner, the outage would swallow its reset, and a client that
    /// only waits for watch events would never learn that its connection has ended.
    pub fn for_clients(self) -> Self {
        Self { serves_clients: true, ..self }
    }

    /// Returns the next connection: a new one, or one that was sent to [`Self::returns`].
    pub async fn accept(&self) -> AcceptedConnection {
        tokio::select! {
            biased;
            Some(stream) = async { self.returned.lock().await.recv().await } => {
                AcceptedConnection(Arrival::Open(Box::new(stream)), None)
            }
            connection = self.accept_new() => connection,
        }
    }

    /// Takes open connections for a later [`Self::accept`]. So a preliminary server can pass on
    /// those that it does not serve.
    pub fn returns(&self) -> mpsc::Sender<Stream> {
        self.returns.clone()
    }

    /// Returns the next new connection. Errors of single connections are ignored; others are
    /// retried after a delay.
    pub async fn accept_new(&self) -> AcceptedConnection {
        loop {
            let accepted = match &*self.listener {
                AsyncSocket::Tcp(port) => port.accept().await.map(|(stream, from)| {
                    // A dual-stack socket reports IPv4 clients as `::ffff:a.b.c.d`.
                    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                    (configure_socket(stream, self.serves_clients), Address::Tcp(from))
                }),
                AsyncSocket::Unix(port) => {
                    port.accept().await.map(|(stream, _)| (Socket::Unix(stream), Address::Unix))
                }
            };
            match accepted {
                Ok((socket, address)) => {
                    return AcceptedConnection(
                        Arrival::New {
                            socket,
                            address,
                            plain: self.plain,
                            acceptor: self.acceptor.clone(),
                        },
                        None,
                    );
                }
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    tracing::error!(%error, "failed to accept a connection; retrying");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

/// Disables Nagle's algorithm, and enables keep-alive so that the connection doesn't outlive a
/// vanished client.
fn configure_socket(stream: TcpStream, is_client: bool) -> Socket {
    let socket = SockRef::from(&stream);
    let interval = if is_client { CLIENT_KEEPALIVE_INTERVAL } else { TCP_KEEPALIVE_INTERVAL };
    let probes = TcpKeepalive::new().with_time(interval).with_interval(interval);
    let mut set = stream.set_nodelay(true).and_then(|()| socket.set_tcp_keepalive(&probes));
    if !is_client {
        set = set.and(rusd_sys::system().set_stall_timeout(stream.as_fd(), TCP_USER_TIMEOUT));
    }
    if let Err(error) = set {
        tracing::debug!(%error, "failed to set socket options");
    }
    Socket::Tcp(stream)
}

/// An accepted connection from which nothing was read yet.
pub struct AcceptedConnection(Arrival, Option<Arc<PlainAnswer>>);

/// Gets the first bytes of a plaintext client of a TLS port, and may return a response to them.
pub type PlainAnswer = dyn Fn(&[u8]) -> Option<&'static [u8]> + Send + Sync;

impl fmt::Debug for AcceptedConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Debug)]
enum Arrival {
    New { socket: Socket, address: Address, plain: bool, acceptor: Option<Arc<Acceptor>> },
    Open(Box<Stream>),
}

impl AcceptedConnection {
    /// Lets `answer` respond before a plaintext client of a TLS port is disconnected.
    #[must_use]
    pub fn answering(self, answer: Arc<PlainAnswer>) -> Self {
        Self(self.0, Some(answer))
    }

    /// Opens the connection, after a TLS handshake if the port requires one.
    ///
    /// # Errors
    /// The connection is rejected, or the client has disconnected.
    pub async fn open(self) -> Result<Stream, RejectedConnection> {
        self.open_preferring(Alpn::Http2).await
    }

    /// Like [`Self::open`]. A TLS client that offers both versions of HTTP gets `preferred`.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub async fn open_preferring(self, preferred: Alpn) -> Result<Stream, RejectedConnection> {
        let (socket, address, plain, acceptor) = match self.0 {
            Arrival::New { socket, address, plain, acceptor } => (socket, address, plain, acceptor),
            Arrival::Open(stream) => return Ok(*stream),
        };
        let Some(acceptor) = acceptor else {
            return Ok(Stream::plain(BufReader::with_capacity(UNBUFFERED, socket), address));
        };
        let socket = BufReader::with_capacity(RECORD_BYTES, socket);
        let opened = tokio::time::timeout(
            HANDSHAKE_TIMEOUT,
            open(socket, address, &acceptor, plain, preferred, self.1),
        )
        .await;
        opened.unwrap_or_else(|_| {
            Err(RejectedConnection::new(address, "tls: the handshake took too long"))
        })
    }
}

/// Peeks at the first byte to detect TLS. A plaintext client of a TLS port is disconnected without
/// a response, as in etcd, because a TLS alert would look like a garbled response to it.
async fn open(
    mut socket: Buffered,
    address: Address,
    acceptor: &Acceptor,
    plain: bool,
    preferred: Alpn,
    answer: Option<Arc<PlainAnswer>>,
) -> Result<Stream, RejectedConnection> {
    match socket.fill_buf().await.map(|bytes| bytes.first().copied()) {
        Ok(Some(HANDSHAKE)) => acceptor.accept(socket, address, preferred).await,
        Ok(Some(_)) if plain => Ok(Stream::plain(socket, address)),
        Ok(Some(_)) => {
            if let Some(response) = answer.and_then(|answer| answer(socket.buffer())) {
                // The connection ends either way.
                let _ = tokio::io::AsyncWriteExt::write_all(&mut socket, response).await;
                return Err(RejectedConnection {
                    hung_up: true,
                    ..RejectedConnection::new(address, "answered")
                });
            }
            let why = "the client speaks without TLS; with it, its URL begins with https://".into();
            Err(RejectedConnection {
                explanation: why,
                ..RejectedConnection::new(address, go_errors::NO_TLS)
            })
        }
        Ok(None) => {
            Err(RejectedConnection { hung_up: true, ..RejectedConnection::new(address, "EOF") })
        }
        Err(error) => Err(RejectedConnection {
            hung_up: true,
            ..RejectedConnection::new(address, error.to_string())
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn a_stale_socket_file_is_replaced_but_no_other_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let url = |name: &str| {
            Url::parse(&format!("unix://{}", directory.path().join(name).display())).expect("a URL")
        };
        let bind = |name: &str| Port::bind(&url(name), false);
        drop(bind("s").expect("it binds"));
        let port = bind("s").expect("it binds again");
        assert_eq!(port.to_string(), directory.path().join("s").display().to_string());
        assert_eq!(bind("s").expect_err("it is in use").kind(), io::ErrorKind::AddrInUse);
        drop(port);
        bind("a b").expect("it binds");
        assert!(directory.path().join("a b").exists());
        std::fs::write(directory.path().join("f"), b"x").expect("it writes");
        assert!(bind("f").is_err());
    }

    #[tokio::test]
    async fn the_unspecified_address_serves_both_families() {
        let port = Port::bind(&Url::parse("http://0.0.0.0:0").expect("a URL"), false);
        let port = port.expect("it binds");
        let number = port.to_string().parse::<SocketAddr>().expect("an address").port();
        let listening = port.listen().expect("a runtime");
        // Only the families that this host has.
        let hosts = ["127.0.0.1", "::1"].into_iter();
        for host in hosts.filter(|host| std::net::TcpListener::bind((*host, 0)).is_ok()) {
            let client = TcpStream::connect((host, number)).await.expect(host);
            let from = client.local_addr().expect("it is connected");
            let stream = listening.accept().await.open().await.expect("it has no TLS");
            assert_eq!(stream.remote().address, Address::Tcp(from));
        }
    }

    #[tokio::test]
    async fn both_kinds_of_ports_take_plain_connections() {
        let directory = tempfile::tempdir().expect("a directory");
        for url in
            ["http://127.0.0.1:0".to_owned(), format!("unix://{}/s", directory.path().display())]
        {
            let port = Port::bind(&Url::parse(&url).expect("a URL"), false).expect("it binds");
            let near = if url.starts_with("http") { format!("http://{port}") } else { url };
            let listening = port.listen().expect("a runtime");
            let mut client = crate::Dialer::default().dial(&[near]).await.expect("it listens");
            client.write_all(b"hello").await.expect("it is open");
            let mut stream = listening.accept().await.open().await.expect("no handshake is needed");
            let mut read = [0; 5];
            stream.read_exact(&mut read).await.expect("it was written");
            assert_eq!(
                (&read, stream.is_tls(), stream.remote().certificate.is_none()),
                (b"hello", false, true)
            );
        }
    }
}
