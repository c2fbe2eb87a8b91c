//! Parses a URL into a dial target: host and port or a Unix socket, and whether it uses TLS.

use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// An address to connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// Host and port.
    Tcp(String, u16),
    /// A Unix socket; a relative path is relative to the working directory.
    Unix(PathBuf),
}

/// A destination, and whether it uses TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub destination: Destination,
    pub tls: bool,
}

/// Returns the path of a `unix` URL, given what follows its slashes. Binding uses this function
/// too, so that both sides agree on the path.
pub fn socket_file(text: &str) -> PathBuf {
    let bytes: Vec<u8> = percent_encoding::percent_decode_str(text).collect();
    std::ffi::OsString::from_vec(bytes).into()
}

/// Returns the target of a URL; `None` if it is invalid.
pub(crate) fn target(url: &str) -> Option<Target> {
    // Peers use plaintext on Unix sockets, as in etcd, whether the scheme is `unix` or `unixs`.
    if let Some(path) = url.strip_prefix("unix:").or_else(|| url.strip_prefix("unixs:")) {
        return Some(Target {
            destination: Destination::Unix(socket_file(path.strip_prefix("//").unwrap_or(path))),
            tls: false,
        });
    }
    // A stricter URL parser would reject hosts that etcd accepts, such as IPv6 addresses with a
    // zone.
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let tls = scheme.eq_ignore_ascii_case("https");
    let authority = rest.split(['/', '?', '#']).next()?.rsplit('@').next()?;
    let (host, port) = match authority.strip_prefix('[').map(|rest| rest.rsplit_once(']')) {
        Some(address) => address?,
        None => authority.split_at(authority.rfind(':').unwrap_or(authority.len())),
    };
    let port = match port.strip_prefix(':').unwrap_or(port) {
        "" if tls => 443,
        "" => 80,
        port => port.parse().ok()?,
    };
    let host = percent_encoding::percent_decode_str(host)
        .decode_utf8()
        .ok()
        .filter(|host| !host.is_empty())?;
    Some(Target { destination: Destination::Tcp(host.into(), port), tls })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_parsed_to_a_host_or_a_socket_path() {
        let tcp = |host: &str, port| {
            Some(Target { destination: Destination::Tcp(host.into(), port), tls: false })
        };
        let unix =
            |path: &str| Some(Target { destination: Destination::Unix(path.into()), tls: false });
        for (url, expected) in [
            ("http://a", tcp("a", 80)),
            ("http://a:", tcp("a", 80)),
            ("http://[::1]", tcp("::1", 80)),
            ("http://[::1]:2380", tcp("::1", 2380)),
            ("http://a:99999", None),
            ("http://a:x", None),
            ("http://:1", None),
            ("http://[::1", None),
            ("http://etcd.1:2380", tcp("etcd.1", 2380)),
            ("http://etcd_1:2380", tcp("etcd_1", 2380)),
            ("http://[fe80::1%25eth0]:2380", tcp("fe80::1%eth0", 2380)),
            ("http://user:a@b:2380?x#y", tcp("b", 2380)),
            ("a:2379", tcp("a", 2379)),
            (
                "https://a:2380",
                Some(Target { destination: Destination::Tcp("a".into(), 2380), tls: true }),
            ),
            (
                "https://a",
                Some(Target { destination: Destination::Tcp("a".into(), 443), tls: true }),
            ),
            ("unix://peer:1", unix("peer:1")),
            ("unix:peer", unix("peer")),
            ("unix:///run/peer", unix("/run/peer")),
            ("unixs:///run/peer", unix("/run/peer")),
        ] {
            assert_eq!(target(url), expected, "{url}");
        }
    }
}
