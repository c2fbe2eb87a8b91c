//! Forward proxies for clients: tunnels by HTTP `CONNECT`, chosen by `HTTPS_PROXY` and `NO_PROXY`
//! as in Go's gRPC. That proxy applies to plaintext endpoints too.

use crate::{DialError, connect_tcp};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Proxies answer with a few short headers.
const MAX_HEAD_BYTES: usize = 16 << 10;

/// A forward proxy, and the hosts that are reached without it.
#[derive(Clone)]
pub struct ForwardProxy {
    host: String,
    port: u16,
    /// `user:password` in Base64.
    credentials: Option<String>,
    /// The entries of `NO_PROXY`, in lower case.
    exceptions: Vec<String>,
}

impl std::fmt::Debug for ForwardProxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "proxy {}:{}", self.host, self.port)
    }
}

impl ForwardProxy {
    /// Reads the environment through `variable`, which returns an empty text for one that is unset.
    /// As in Go, an invalid URL means no proxy.
    pub fn from_environment(variable: impl Fn(&str) -> String) -> Option<Self> {
        Self::from_variable("HTTPS_PROXY", variable)
    }

    /// Like [`Self::from_environment`], with the URL in the variable `name`.
    pub fn from_variable(name: &str, variable: impl Fn(&str) -> String) -> Option<Self> {
        let either = |name: &str| match variable(name) {
            value if value.is_empty() => variable(&name.to_lowercase()),
            value => value,
        };
        let url = either(name);
        let url = if url.contains("://") { url } else { format!("http://{url}") };
        let url = url::Url::parse(&url).ok()?;
        let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let credentials: Vec<u8> = percent_decode_str(&credentials).collect();
        Some(Self {
            host: url.host_str()?.trim_matches(['[', ']']).to_owned(),
            port: url.port_or_known_default()?,
            credentials: (credentials != b":").then(|| STANDARD.encode(credentials)),
            exceptions: either("NO_PROXY")
                .split(',')
                .map(|one| one.trim().to_lowercase())
                .collect(),
        })
    }

    /// The proxy's own URL, for plain HTTP requests, which need no tunnel.
    pub fn url(&self) -> String {
        format!("http://{}", authority(&self.host, self.port))
    }

    /// The value of `Proxy-Authorization`.
    pub fn authorization(&self) -> Option<String> {
        self.credentials.as_ref().map(|credentials| format!("Basic {credentials}"))
    }

    /// Whether connections to this host go through the proxy.
    pub fn applies_to(&self, host: &str, port: u16) -> bool {
        let host = host.to_lowercase();
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        !is_local && !self.exceptions.iter().any(|entry| matches(entry, &host, port))
    }

    /// Opens a tunnel. The proxy resolves `host`.
    pub(crate) async fn tunnel(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        self.request_tunnel(host, port).await.map_err(|error| {
            io::Error::new(error.kind(), DialError::Proxy(format!("{self:?}: {error}")))
        })
    }

    async fn request_tunnel(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        // Members advertise their own URLs, which must not add lines to the request.
        if !host.chars().all(|char| char.is_ascii_graphic()) {
            return Err(io::Error::other(format!("invalid host {host:?}")));
        }
        let mut stream = connect_tcp(&self.host, self.port).await?;
        let to = authority(host, port);
        let login = match self.authorization() {
            Some(login) => format!("Proxy-Authorization: {login}\r\n"),
            None => String::new(),
        };
        let request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n{login}\r\n");
        stream.write_all(request.as_bytes()).await?;
        // Byte by byte, since what follows the head belongs to the server.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
            if head.len() >= MAX_HEAD_BYTES {
                return Err(io::Error::other("the response to CONNECT is too long"));
            }
            head.push(stream.read_u8().await?);
        }
        let head = String::from_utf8_lossy(&head);
        let status = head.lines().next().unwrap_or_default();
        match status.split(' ').nth(1) {
            Some("200") => Ok(stream),
            _ => Err(io::Error::other(format!("CONNECT {to} was refused: {status:?}"))),
        }
    }
}

fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether an entry of `NO_PROXY` covers a host: `*`, a network, or an address or domain with an
/// optional port. A domain covers its subdomains, and also itself unless it starts with a dot.
fn matches(entry: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if let Some((network, bits)) = entry.split_once('/') {
        return match (address, network.parse(), bits.parse()) {
            (Some(address), Ok(network), Ok(bits)) => is_in_network(address, network, bits),
            _ => false,
        };
    }
    let name = match entry.rsplit_once(':').filter(|_| entry.parse::<IpAddr>().is_err()) {
        Some((name, only)) if only.parse() == Ok(port) => name.trim_matches(['[', ']']),
        Some(_) => return false,
        None => entry,
    };
    match (name, address) {
        ("", _) => false,
        ("*", _) => true,
        (_, Some(address)) => name.parse() == Ok(address),
        _ => {
            let domain = name.strip_prefix("*.").or(name.strip_prefix('.')).unwrap_or(name);
            host == name || host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'))
        }
    }
}

fn is_in_network(address: IpAddr, network: IpAddr, bits: u32) -> bool {
    match (address, network) {
        (IpAddr::V4(one), IpAddr::V4(other)) => {
            (one.to_bits() ^ other.to_bits()).leading_zeros() >= bits
        }
        (IpAddr::V6(one), IpAddr::V6(other)) => {
            (one.to_bits() ^ other.to_bits()).leading_zeros() >= bits
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    fn proxy(url: &str, exceptions: &str) -> Option<ForwardProxy> {
        ForwardProxy::from_environment(|name| match name {
            "https_proxy" => url.to_owned(),
            "NO_PROXY" => exceptions.to_owned(),
            _ => String::new(),
        })
    }

    #[test]
    fn exceptions_follow_gos_rules() {
        assert!(proxy("", "").is_none());
        for (exceptions, host, applies) in [
            ("", "a.test", true),
            ("", "localhost", false),
            ("", "127.0.0.9", false),
            ("", "::1", false),
            ("*", "10.0.0.1", false),
            ("x, A.test", "a.test", false),
            ("a.test", "b.a.test", false),
            ("a.test", "ba.test", true),
            (".a.test", "a.test", true),
            ("*.a.test", "b.a.test", false),
            ("a.test:2379", "a.test", false),
            ("a.test:80", "a.test", true),
            ("10.0.0.0/8", "10.1.2.3", false),
            ("10.0.0.0/16", "10.1.2.3", true),
            ("fd00::1", "fd00::1", false),
            ("[fd00::1]:2379", "fd00::1", false),
            ("fd00::/8", "fd12::1", false),
        ] {
            let proxy = proxy("p.test:3128", exceptions).expect("a valid URL");
            assert_eq!(proxy.applies_to(host, 2379), applies, "{exceptions}: {host}");
        }
    }

    #[tokio::test]
    async fn a_tunnel_sends_credentials_and_keeps_the_servers_first_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://ann:p%40ss@{}", listener.local_addr().expect("it is bound"));
        let proxy = proxy(&url, "").expect("a valid URL");
        let expected = "CONNECT a.test:1 HTTP/1.1\r\nHost: a.test:1\r\nProxy-Authorization: Basic \
                        YW5uOnBAc3M=\r\n\r\n";
        let answer = async |response: &str| {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = vec![0; expected.len()];
            stream.read_exact(&mut request).await.expect("a request");
            assert_eq!(String::from_utf8_lossy(&request), expected);
            stream.write_all(response.as_bytes()).await.expect("the client reads");
        };
        let (open, ()) =
            tokio::join!(proxy.tunnel("a.test", 1), answer("HTTP/1.1 200 OK\r\n\r\nx"));
        assert_eq!(open.expect("a tunnel").read_u8().await.expect("a byte"), b'x');
        let (denied, ()) =
            tokio::join!(proxy.tunnel("a.test", 1), answer("HTTP/1.1 407 No\r\n\r\n"));
        let error = denied.expect_err("it is refused").to_string();
        assert!(error.contains("407") && !error.contains("ann"), "{error}");
    }
}
