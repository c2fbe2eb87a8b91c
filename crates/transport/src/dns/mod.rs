//! DNS: host lookups, and the SRV and PTR lookups that the system resolver does not offer.
//!
//! A minimal stub resolver, configured by `/etc/resolv.conf`, without DNSSEC: a process
//! makes only a few queries. Errors use Go's wording, because they appear in etcd's messages.

mod config;
pub(crate) mod lookups;
mod message;

use crate::{DialError, go_errors};
use config::ResolvConf;
use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use lookups::{Lookups, Reply as LookupReply};
use message::{Query, Reply};
use simple_dns::TYPE;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// Names that are known without DNS.
const HOSTS: &str = "/etc/hosts";
/// A lookup that takes this long is reported. A name server that works needs milliseconds.
const SLOW_LOOKUP: Duration = Duration::from_millis(900);

/// The lookups of host names. They belong to the process, as the system resolver does.
static HOST_LOOKUPS: Lookups<String, Vec<SocketAddr>, DialError> = Lookups::new();

/// A server of a service, as an SRV record names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The host, fully qualified, with a trailing dot.
    pub host: String,
    /// The port.
    pub port: u16,
    /// Servers with a lower number are to be used first.
    pub priority: u16,
    /// How much of the load this server should get among those with the same priority.
    pub weight: u16,
}

/// A failed lookup.
#[derive(Debug, thiserror::Error)]
#[error("lookup {name} on {server}: {failure}")]
pub struct LookupError {
    name: String,
    server: SocketAddr,
    failure: Failure,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("no such host")]
    NoSuchHost,
    #[error("server misbehaving")]
    Misbehaving,
    #[error("i/o timeout")]
    Timeout,
    #[error("{}", go_errors::system(.0))]
    Io(#[from] io::Error),
}

/// Returns the servers in the records `_SERVICE._tcp.DOMAIN`, those with the lowest priority first.
///
/// # Errors
/// There is no such record, or no DNS server responds.
pub async fn servers(service: &str, domain: &str) -> Result<Vec<Server>, LookupError> {
    let (settings, name) = (ResolvConf::load().await, format!("_{service}._tcp.{domain}"));
    let mut last = (settings.servers[0], Failure::NoSuchHost);
    for complete in settings.complete(&name) {
        match query_servers(&settings, &complete, TYPE::SRV).await {
            Ok(mut found) => {
                found.sort_by_key(|server| server.priority);
                return Ok(found);
            }
            Err(failed) => last = failed,
        }
    }
    Err(LookupError { name, server: last.0, failure: last.1 })
}

/// Queries the DNS servers in turn. NXDOMAIN from any of them is final.
async fn query_servers(
    settings: &ResolvConf,
    name: &str,
    kind: TYPE,
) -> Result<Vec<Server>, (SocketAddr, Failure)> {
    let mut last = (settings.servers[0], Failure::NoSuchHost);
    for server in (0..settings.attempts).flat_map(|_| &settings.servers) {
        let pending = query_server(*server, name, kind, settings.only_tcp);
        match tokio::time::timeout(settings.timeout, pending).await.unwrap_or(Err(Failure::Timeout))
        {
            Ok(found) => return Ok(found),
            Err(failure) => last = (*server, failure),
        }
        if matches!(last.1, Failure::NoSuchHost) {
            break;
        }
    }
    Err(last)
}

async fn query_server(
    server: SocketAddr,
    name: &str,
    kind: TYPE,
    only_tcp: bool,
) -> Result<Vec<Server>, Failure> {
    let query = Query::new(rand::random(), name, kind).ok_or(Failure::NoSuchHost)?;
    let mut reply = if only_tcp { Reply::Truncated } else { over_udp(server, &query).await? };
    if reply == Reply::Truncated {
        reply = over_tcp(server, &query).await?;
    }
    match reply {
        Reply::Servers(found) => Ok(found),
        Reply::NoSuchHost => Err(Failure::NoSuchHost),
        Reply::Truncated | Reply::Misbehaving => Err(Failure::Misbehaving),
    }
}

async fn over_udp(server: SocketAddr, query: &Query) -> io::Result<Reply> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query.bytes()).await?;
    let mut response = [0; 4096];
    loop {
        let length = socket.recv(&mut response).await?;
        // Datagrams can be spoofed, so anything that does not match the query is ignored.
        if let Some(reply) = query.reply(&response[..length]) {
            return Ok(reply);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &Query) -> io::Result<Reply> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.bytes().len()).expect("a name has 255 bytes at most");
    stream.write_all(&[&length.to_be_bytes(), query.bytes()].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    Ok(query.reply(&response).unwrap_or(Reply::Misbehaving))
}

/// Resolves a host with the system resolver. The lookup goes on if the caller gives up, so that the
/// next call gets its result.
///
/// # Errors
/// The system finds no such host.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    // Unlike Go, the system resolver skips `/etc/hosts` for names with a trailing dot, and that of
    // a static build minds their case.
    if host.ends_with('.') || host.contains(|letter: char| letter.is_ascii_uppercase()) {
        let name = host.strip_suffix('.').unwrap_or(host);
        let text = tokio::fs::read_to_string(HOSTS).await.unwrap_or_default();
        let known: Vec<SocketAddr> =
            in_file(&text, name).map(|address| (address, port).into()).collect();
        if !known.is_empty() {
            return Ok(known);
        }
    }
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![(address, port).into()]);
    }
    let start = |reply: LookupReply<_, _>| {
        let host = host.to_owned();
        tokio::task::spawn_blocking(move || reply.send(resolve_blocking(&host)));
    };
    let found = HOST_LOOKUPS.get(host.to_owned(), start).await;
    let mut found = found.ok_or(io::ErrorKind::Interrupted)?.map_err(io::Error::other)?;
    for address in &mut found {
        address.set_port(port);
    }
    Ok(found)
}

/// The standard library would hide the resolver's error code.
fn resolve_blocking(host: &str) -> Result<Vec<SocketAddr>, DialError> {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    let began = Instant::now();
    let found = getaddrinfo(Some(host), None, Some(hints));
    if began.elapsed() >= SLOW_LOOKUP {
        tracing::warn!(host, took = ?began.elapsed(), "slow DNS lookup; check the name servers");
    }
    let found = found.map_err(|error| {
        let is_temporary = matches!(error.kind(), LookupErrorKind::Again);
        DialError::Lookup { text: io::Error::from(error).to_string(), is_temporary }
    })?;
    // An entry is an error only if its address is neither IPv4 nor IPv6.
    Ok(found.flatten().map(|info| info.sockaddr).collect())
}

/// Describes the lookup of this host, if one has been running for long.
pub(crate) fn slow_lookup(host: &str) -> Option<String> {
    let waited = HOST_LOOKUPS.running_for(&host.to_owned()).filter(|it| *it >= SLOW_LOOKUP)?;
    Some(format!(
        "the DNS lookup of {host} has not returned after {waited:.0?}; check the name servers"
    ))
}

/// Finds the addresses of a name in the text of `/etc/hosts`: an address and its
/// names on each line.
fn in_file(text: &str, name: &str) -> impl Iterator<Item = IpAddr> {
    text.lines().filter_map(move |line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        let address = fields.next()?.parse().ok()?;
        fields.any(|known| known.eq_ignore_ascii_case(name)).then_some(address)
    })
}

/// Reverse lookup in `/etc/hosts`, then in DNS. Returns all names; the system resolver returns one.
pub async fn names(address: IpAddr) -> Vec<String> {
    let text = tokio::fs::read_to_string(HOSTS).await.unwrap_or_default();
    let known: Vec<String> = names_in_file(&text, address).collect();
    if !known.is_empty() {
        return known;
    }
    let (parts, domain): (Vec<String>, _) = match address {
        IpAddr::V4(address) => (
            address.octets().iter().rev().map(|part| format!("{part}.")).collect(),
            "in-addr.arpa.",
        ),
        IpAddr::V6(address) => (
            address
                .octets()
                .iter()
                .rev()
                .map(|part| format!("{:x}.{:x}.", part & 15, part >> 4))
                .collect(),
            "ip6.arpa.",
        ),
    };
    let reverse = parts.concat() + domain;
    let found =
        query_servers(&ResolvConf::load().await, &reverse, TYPE::PTR).await.unwrap_or_default();
    found.into_iter().map(|server| server.host.trim_end_matches('.').to_owned()).collect()
}

fn names_in_file(text: &str, address: IpAddr) -> impl Iterator<Item = String> {
    let lines =
        text.lines().map(|line| line.split('#').next().unwrap_or_default().split_whitespace());
    lines
        .filter_map(move |mut fields| (fields.next()?.parse() == Ok(address)).then_some(fields))
        .flatten()
        .map(str::to_owned)
}

/// Returns the addresses of a host.
///
/// # Errors
/// It has none.
pub async fn addresses(host: &str) -> Result<Vec<IpAddr>, LookupError> {
    let failure = match resolve(host, 0).await {
        Ok(found) if !found.is_empty() => return Ok(found.iter().map(SocketAddr::ip).collect()),
        Ok(_) => Failure::NoSuchHost,
        Err(error) => match DialError::of(&error) {
            Some(DialError::Lookup { is_temporary: true, .. }) => Failure::Misbehaving,
            _ => Failure::NoSuchHost,
        },
    };
    Err(LookupError { name: host.into(), server: ResolvConf::load().await.servers[0], failure })
}

/// Returns a host's preferred address: the first IPv4 address, as in Go.
///
/// # Errors
/// The host has no address.
pub async fn address(host: &str, port: u16) -> Result<SocketAddr, LookupError> {
    let all = addresses(host).await?;
    let chosen = all.iter().find(|address| address.is_ipv4()).unwrap_or(&all[0]);
    Ok((*chosen, port).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers over UDP and TCP on one port, as a DNS server does. `response` gets the query and
    /// whether it came over TCP.
    async fn dns(response: fn(&[u8], bool) -> Vec<u8>) -> SocketAddr {
        let (udp, tcp) = loop {
            let udp = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
            if let Ok(tcp) = tokio::net::TcpListener::bind(udp.local_addr().expect("bound")).await {
                break (udp, tcp);
            }
        };
        let address = udp.local_addr().expect("bound");
        tokio::spawn(async move {
            let mut query = [0; 512];
            while let Ok((length, from)) = udp.recv_from(&mut query).await {
                let _ = udp.send_to(b"noise", from).await;
                let _ = udp.send_to(&response(&query[..length], false), from).await;
            }
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let mut query = vec![0; stream.read_u16().await.expect("a length").into()];
                stream.read_exact(&mut query).await.expect("a query");
                let response = response(&query, true);
                let length = u16::try_from(response.len()).expect("short");
                stream
                    .write_all(&[&length.to_be_bytes(), &response[..]].concat())
                    .await
                    .expect("it is open");
            }
        });
        address
    }

    fn settings(servers: &[SocketAddr]) -> ResolvConf {
        ResolvConf {
            servers: servers.to_vec(),
            timeout: Duration::from_secs(5),
            attempts: 1,
            ..ResolvConf::default()
        }
    }

    /// The query with these flags, and one record `0 0 2380 a.` if it is pending for.
    fn response(query: &[u8], flags: [u8; 2], record: bool) -> Vec<u8> {
        let mut response = query.to_vec();
        response[2..4].copy_from_slice(&flags);
        response[7] = record.into();
        if record {
            response
                .extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 9, 0, 9, 0, 0, 0, 0, 9, 0x4c, 1, b'a', 0]);
        }
        response
    }

    #[tokio::test]
    async fn a_truncated_response_is_retried_over_tcp() {
        let server =
            dns(|query, tcp| response(query, if tcp { [0x81, 0x80] } else { [0x83, 0x80] }, tcp))
                .await;
        let found = query_servers(&settings(&[server]), "_x._tcp.rusd.test.", TYPE::SRV)
            .await
            .expect("a record");
        assert_eq!(found, [Server { host: "a.".into(), port: 2380, priority: 0, weight: 0 }]);
    }

    #[tokio::test]
    async fn a_server_that_fails_is_followed_by_the_next_one_and_one_that_denies_a_name_is_not() {
        let failing = dns(|query, _| response(query, [0x81, 0x82], false)).await;
        let denies = dns(|query, _| response(query, [0x81, 0x83], false)).await;
        let good = dns(|query, _| response(query, [0x81, 0x80], true)).await;
        assert_eq!(
            query_servers(&settings(&[failing, good]), "a.", TYPE::SRV)
                .await
                .map(|found| found.len())
                .ok(),
            Some(1)
        );
        for (servers, by, failure) in [
            ([denies, good], denies, "no such host"),
            ([failing, failing], failing, "server misbehaving"),
        ] {
            let (server, found) =
                query_servers(&settings(&servers), "a.", TYPE::SRV).await.expect_err("no record");
            assert_eq!((server, found.to_string().as_str()), (by, failure));
        }
    }

    #[tokio::test]
    async fn an_address_can_have_many_names() {
        let server = dns(|query, _| {
            let mut response = response(query, [0x81, 0x80], false);
            response[7] = 2;
            response.extend(*b"\xc0\x0c\0\x0c\0\x01\0\0\0\x09\0\x03\x01a\0\xc0\x0c\0\x0c\0\x01\0\0\0\x09\0\x03\x01b\0");
            response
        });
        let found = query_servers(&settings(&[server.await]), "1.0.0.10.in-addr.arpa.", TYPE::PTR)
            .await
            .expect("records");
        assert_eq!(found.into_iter().map(|server| server.host).collect::<Vec<_>>(), ["a.", "b."]);
    }

    #[tokio::test]
    async fn a_host_is_found_as_the_system_finds_it() {
        assert_eq!(
            address("127.0.0.1", 5).await.expect("an address"),
            SocketAddr::from(([127, 0, 0, 1], 5))
        );
        assert!(address("localhost", 5).await.expect("an address").ip().is_loopback());
        assert!(addresses("").await.is_err());
    }

    #[test]
    fn a_file_of_hosts_knows_names_in_any_case() {
        let text = "# 10.0.0.9 a.test\n10.0.0.1 b.test a.Test # c.test\n::1 a.test\nx a.test\n\n";
        let found = |name| {
            in_file(text, name).map(|address| address.to_string()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!((found("a.test"), found("c.test")), ("10.0.0.1 ::1".into(), String::new()));
        assert_eq!(
            names_in_file(text, [10, 0, 0, 1].into()).collect::<Vec<_>>(),
            ["b.test", "a.Test"]
        );
    }
}
