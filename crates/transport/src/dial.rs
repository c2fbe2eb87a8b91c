//! Outbound connections: dials a member's URLs in order, over TCP or a Unix socket, with TLS where
//! the scheme asks for it.

use crate::proxy::ForwardProxy;
use crate::stream::{Address, RemotePeer, Socket, Stream, UNBUFFERED};
use crate::target::{Destination, Target, target};
use crate::tls::{Connector, Settings};
use crate::{dns, tcp};
use futures::future::BoxFuture;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::net::{TcpStream, UnixStream};

/// Default connect timeout per URL while others are left to try; see
/// [`Dialer::with_connect_timeout`]. A firewall may silently drop the packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Read buffer size of a TLS connection. Peer traffic is heavy, snapshots above all.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// Connects to members. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    tls: Option<Arc<Connector>>,
    from: Option<IpAddr>,
    connect_timeout: Option<Duration>,
    server_name: Option<Arc<str>>,
    proxy: Option<Arc<ForwardProxy>>,
    is_client: bool,
    skipped: usize,
}

/// TLS for dialers without their own settings. It uses the system's trust store.
static SYSTEM_CONNECTOR: LazyLock<Option<Connector>> =
    LazyLock::new(|| Connector::new(&Settings::default()).ok());

impl Dialer {
    /// Uses these TLS settings. The default dialer uses the system's trust store.
    pub fn new(tls: Arc<Connector>) -> Self {
        Self { tls: Some(tls), ..Self::default() }
    }

    /// The dialer's own TLS settings, if any.
    pub fn tls(&self) -> Option<&Arc<Connector>> {
        self.tls.as_ref()
    }

    /// Sets the connect timeout per URL while others are left to try.
    pub fn with_connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout: Some(connect_timeout), ..self }
    }

    /// Sets the source address of connections. With `None` the kernel chooses it.
    pub fn from_address(self, from: Option<IpAddr>) -> Self {
        Self { from, ..self }
    }

    /// Verifies certificates against this name instead of the URL's host, unless it is `None`.
    pub fn with_server_name(self, server_name: Option<&str>) -> Self {
        Self { server_name: server_name.map(Into::into), ..self }
    }

    /// Tunnels through this proxy, to the hosts that it applies to.
    pub fn with_proxy(self, proxy: Option<ForwardProxy>) -> Self {
        Self { proxy: proxy.map(Arc::new), ..self }
    }

    /// Connects like a gRPC client: offers `h2` by ALPN, since etcd's client ports otherwise expect
    /// HTTP/1.1, and uses TLS on `unixs` sockets.
    pub fn for_clients(self) -> Self {
        Self { is_client: true, ..self }
    }

    /// Begins with another URL and address for each value of `skipped`, and tries the skipped ones
    /// last. A caller counts it up when a connection has led to the wrong server, because that
    /// server would otherwise win again.
    pub fn skipping(self, skipped: usize) -> Self {
        Self { skipped, ..self }
    }

    /// Connects to the first of these URLs that accepts a connection. Only `https://` gets TLS.
    ///
    /// # Errors
    /// Returns the error of the last valid URL. [`crate::DialError::of`] gives its cause.
    pub fn dial<'a>(&'a self, urls: &'a [String]) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(self.dial_in_order(urls))
    }

    async fn dial_in_order(&self, urls: &[String]) -> io::Result<Stream> {
        let is_unix_tls = |url: &str| self.is_client && url.starts_with("unixs:");
        let mut targets: Vec<Target> = urls
            .iter()
            .filter_map(|url| {
                target(url).map(|target| Target { tls: target.tls || is_unix_tls(url), ..target })
            })
            .collect();
        let mut last = io::Error::new(io::ErrorKind::AddrNotAvailable, "no peer URL");
        let count = targets.len().max(1);
        targets.rotate_left(self.skipped % count);
        for (left, target) in (0..count).rev().zip(targets) {
            let connecting = self.connect(target, self.skipped / count);
            let outcome = match left {
                // The last URL has no timeout here, because the caller has one for the whole call.
                0 => connecting.await,
                _ => tokio::time::timeout(
                    self.connect_timeout.unwrap_or(CONNECT_TIMEOUT),
                    connecting,
                )
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
            };
            match outcome {
                Ok(stream) => return Ok(stream),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Whether an accepted connection may replace one that is dialed to `urls`. If any of them has
    /// TLS, it needs TLS too, and a verified certificate with the name that a dial would expect.
    pub fn trusts_inbound(&self, urls: &[String], remote: &RemotePeer, is_tls: bool) -> bool {
        let mut secure = urls.iter().filter_map(|url| target(url)).filter(|to| to.tls).peekable();
        if secure.peek().is_none() {
            return true;
        }
        if self.tls.as_ref().is_some_and(|tls| tls.skips_verification()) {
            return is_tls;
        }
        secure.any(|to| match (to.destination, &remote.certificate) {
            (Destination::Tcp(host, _), Some(certificate)) => {
                certificate.matches_host(self.server_name.as_deref().unwrap_or(&host))
            }
            _ => false,
        })
    }

    async fn connect(
        &self,
        Target { destination: place, tls }: Target,
        skipped_addresses: usize,
    ) -> io::Result<Stream> {
        let (socket, address, host) = match place {
            Destination::Tcp(host, port) => {
                let proxy = self.proxy.as_ref().filter(|proxy| proxy.applies_to(&host, port));
                let stream = match proxy {
                    Some(proxy) => proxy.tunnel(&host, port).await?,
                    None => {
                        // The other half is left for the address that starts next.
                        let delay_max = self.connect_timeout.unwrap_or(CONNECT_TIMEOUT) / 2;
                        tcp::connect(&host, port, self.from, skipped_addresses, delay_max).await?
                    }
                };
                stream.set_nodelay(true)?;
                let address = Address::Tcp(stream.peer_addr()?);
                (Socket::Tcp(stream), address, host)
            }
            Destination::Unix(path) => {
                // etcd's clients use the file name as the server name.
                let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                (Socket::Unix(UnixStream::connect(path).await?), Address::Unix, name)
            }
        };
        if !tls {
            return Ok(Stream::plain(BufReader::with_capacity(UNBUFFERED, socket), address));
        }
        let no_tls =
            || io::Error::new(io::ErrorKind::Unsupported, "TLS can't be set up on this machine");
        self.tls
            .as_deref()
            .or_else(|| SYSTEM_CONNECTOR.as_ref())
            .ok_or_else(no_tls)?
            .connect(
                BufReader::with_capacity(READ_AHEAD_BYTES, socket),
                address,
                self.server_name.as_deref().unwrap_or(&host),
                self.is_client,
            )
            .await
    }
}

/// Explains a timeout of a dial to these URLs, if a lookup of one of their names is still running.
pub fn slow_lookup(urls: &[String]) -> Option<String> {
    urls.iter().find_map(|url| match target(url)?.destination {
        Destination::Tcp(host, _) => dns::slow_lookup(&host),
        Destination::Unix(_) => None,
    })
}

/// Whether every address of these URLs refuses a connection within `timeout`: the host is up, and
/// the port is closed. Anything else, such as a failed lookup or a timeout, is no proof.
pub async fn port_is_closed(urls: &[String], timeout: Duration) -> bool {
    let closed = |url: &String| {
        let place = target(url).map(|target| target.destination);
        async move {
            match place {
                None => false,
                Some(Destination::Unix(path)) => refuses(UnixStream::connect(path), timeout).await,
                Some(Destination::Tcp(host, port)) => {
                    let Ok(Ok(found)) =
                        tokio::time::timeout(timeout, dns::resolve(&host, port)).await
                    else {
                        return false;
                    };
                    let each: Vec<_> = found
                        .into_iter()
                        .map(|address| refuses(TcpStream::connect(address), timeout))
                        .collect();
                    !each.is_empty()
                        && futures::future::join_all(each).await.into_iter().all(|refused| refused)
                }
            }
        }
    };
    !urls.is_empty()
        && futures::future::join_all(urls.iter().map(closed)).await.into_iter().all(|closed| closed)
}

/// Whether one of these URLs accepts a connection within `timeout`. The process may still be
/// unresponsive.
pub async fn port_is_open(urls: &[String], timeout: Duration) -> bool {
    let open = |url: &String| {
        let place = target(url).map(|target| target.destination);
        async move {
            let connecting = async {
                match place {
                    None => false,
                    Some(Destination::Unix(path)) => UnixStream::connect(path).await.is_ok(),
                    Some(Destination::Tcp(host, port)) => {
                        tcp::connect_tcp(&host, port).await.is_ok()
                    }
                }
            };
            tokio::time::timeout(timeout, connecting).await.unwrap_or(false)
        }
    };
    futures::future::join_all(urls.iter().map(open)).await.contains(&true)
}

async fn refuses<T>(connecting: impl Future<Output = io::Result<T>>, timeout: Duration) -> bool {
    let outcome = tokio::time::timeout(timeout, connecting).await;
    matches!(outcome, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_port_that_refuses_is_closed() {
        let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", open.local_addr().expect("it is bound"));
        let wait = Duration::from_secs(5);
        assert!(!port_is_closed(std::slice::from_ref(&url), wait).await, "it listens");
        assert!(
            !port_is_closed(&["http://127.0.0.1:1".into(), url.clone()], wait).await,
            "one of two listens"
        );
        assert!(
            port_is_open(&["http://127.0.0.1:1".into(), url.clone()], wait).await,
            "one of two listens"
        );
        drop(open);
        assert!(
            !port_is_open(std::slice::from_ref(&url), wait).await && !port_is_open(&[], wait).await
        );
        assert!(port_is_closed(&["http://127.0.0.1:1".into(), url], wait).await);
        assert!(
            !port_is_closed(&[], wait).await
                && !port_is_closed(&["http://nowhere.invalid:1".into()], wait).await
        );
    }

    #[tokio::test]
    async fn a_socket_file_is_dialled_and_found_closed_like_a_port() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("peer");
        let urls = ["http://127.0.0.1:1".to_string(), format!("unix://{}", path.display())];
        let (wait, dialer) = (Duration::from_secs(5), Dialer::default());
        assert!(!port_is_closed(&urls, wait).await, "a file that isn't there proves nothing");
        let open = tokio::net::UnixListener::bind(&path).expect("it binds");
        assert!(dialer.dial(&urls).await.is_ok());
        assert!(!port_is_closed(&urls, wait).await);
        drop(open);
        assert!(port_is_closed(&urls, wait).await);
        assert_eq!(
            dialer.dial(&urls).await.err().map(|error| error.kind()),
            Some(io::ErrorKind::ConnectionRefused)
        );
        let error =
            dialer.dial(&["https://127.0.0.1:1".into()]).await.expect_err("the port is closed");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn a_connection_comes_from_the_address_that_was_chosen() {
        let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let urls = [format!("http://{}", open.local_addr().expect("it is bound"))];
        let from = IpAddr::from([127, 0, 0, 9]);
        let (dialled, accepted) =
            (Dialer::default().from_address(Some(from)).dial(&urls).await, open.accept().await);
        assert_eq!((dialled.is_ok(), accepted.expect("a connection").1.ip()), (true, from));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_connection_that_only_waits_fails_when_its_other_end_is_gone() {
        use tokio::io::AsyncReadExt;
        let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let urls = [format!("http://{}", open.local_addr().expect("it is bound"))];
        let mut dialed = Dialer::default().dial(&urls).await.expect("it listens");
        dialed.fail_when_stalled(Duration::from_secs(1));
        let (accepted, _) = open.accept().await.expect("a connection");
        // The one instruction of this filter is "return 0", which drops every packet.
        let drop_all = [socket2::SockFilter::new(0x06, 0, 0, 0)];
        socket2::SockRef::from(&accepted).attach_filter(&drop_all).expect("a valid filter");
        let read = tokio::time::timeout(Duration::from_secs(30), dialed.read_u8()).await;
        let error = read.expect("the read ends").expect_err("nothing was sent");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn each_url_comes_first_in_turn() {
        let mut listeners = Vec::new();
        for _ in 0..2 {
            listeners.push(tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port"));
        }
        let addresses: Vec<_> = listeners.iter().flat_map(|it| it.local_addr()).collect();
        let urls: Vec<_> = addresses.iter().map(|address| format!("http://{address}")).collect();
        for skipped in 0..3 {
            let stream = Dialer::default().skipping(skipped).dial(&urls).await.expect("it listens");
            assert_eq!(stream.remote().address, Address::Tcp(addresses[skipped % 2]));
        }
    }

    /// A server that accepts and never responds, like one behind a broken load balancer, costs only
    /// its own connect timeout.
    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_url_is_skipped() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address =
            |listener: &tokio::net::TcpListener| listener.local_addr().expect("it is bound");
        let urls = [format!("https://{}", address(&silent)), format!("http://{}", address(&open))];
        let connector =
            Connector::new(&crate::tls::Settings::default()).expect("nothing has to be read");
        assert!(
            !Dialer::new(Arc::new(connector))
                .dial(&urls)
                .await
                .expect("the second one responds")
                .is_tls()
        );
    }
}
