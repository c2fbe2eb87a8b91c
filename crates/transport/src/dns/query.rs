//! Queries to the name servers: each name of the search list in turn, and for each name each
//! server in turn.
//!
//! Some servers drop or reject queries with EDNS, and some networks block DNS over TCP. So a query
//! uses neither at first. Only if its response is truncated does it try both, at the same time.

use super::config::ResolvConf;
use super::message::{Query, Record, Reply};
use super::{Failure, LookupError};
use futures::FutureExt;
use futures::future::{join_all, select_ok};
use simple_dns::TYPE;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

type Outcome = Result<Vec<Record>, (SocketAddr, Failure)>;

/// Returns the records of the first name in the search list that has any of these kinds.
///
/// No failure ends the search. A search domain may be out of service, and some servers fail all
/// queries for IPv6 addresses.
pub async fn search(
    settings: &ResolvConf,
    name: &str,
    kinds: &[TYPE],
) -> Result<Vec<Record>, LookupError> {
    let mut error = LookupError::new(name, Failure::NoSuchHost);
    for complete in settings.complete(name) {
        let outcomes = query_kinds(settings, &complete, kinds).await;
        let first_failure = outcomes.iter().find_map(|outcome| outcome.as_ref().err().cloned());
        let found = Vec::from_iter(outcomes.into_iter().flatten().flatten());
        if !found.is_empty() {
            return Ok(found);
        }
        // The user typed the name itself, so its failure says more than that of a search domain.
        let is_telling = error.server.is_none() || complete.strip_suffix('.') == Some(name);
        if let Some((server, failure)) = first_failure.filter(|_| is_telling) {
            (error.server, error.failure) = (Some(server), failure);
        }
    }
    Err(error)
}

async fn query_kinds(settings: &ResolvConf, name: &str, kinds: &[TYPE]) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for together in kinds.chunks(if settings.single_request { 1 } else { kinds.len() }) {
        let queries = together.iter().map(|kind| query_servers(settings, name, *kind));
        outcomes.extend(join_all(queries).await);
    }
    outcomes
}

/// Queries the servers in turn. If one says that there is no such record, that is final.
async fn query_servers(settings: &ResolvConf, name: &str, kind: TYPE) -> Outcome {
    let count = settings.servers.len();
    assert!(count > 0, "without a name server in the file, the local one is used");
    let first = if settings.rotate { rand::random_range(0..count) } else { 0 };
    let mut last = (settings.servers[first], Failure::NoSuchHost);
    for server in settings.servers.iter().cycle().skip(first).take(settings.attempts * count) {
        let pending = query_server(*server, name, kind, settings.only_tcp);
        match tokio::time::timeout(settings.timeout, pending).await.unwrap_or(Err(Failure::Timeout))
        {
            Ok(found) => return Ok(found),
            Err(failure) => last = (*server, failure),
        }
        if last.1 == Failure::NoSuchHost {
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
) -> Result<Vec<Record>, Failure> {
    let query = Query::new(rand::random(), name, kind).ok_or(Failure::NoSuchHost)?;
    if only_tcp {
        return records(over_tcp(server, &query).await?);
    }
    let reply = over_udp(server, &query, query.bytes()).await?;
    if reply != Reply::Truncated {
        return records(reply);
    }
    // A server that does not know EDNS may even deny the name, so only records count here.
    let with_edns = async {
        match over_udp(server, &query, &query.bytes_with_edns()).await {
            Ok(Reply::Records(found)) => Ok(Ok(found)),
            _ => Err(Failure::Misbehaving),
        }
    };
    let with_tcp = async {
        match records(over_tcp(server, &query).await?) {
            Err(Failure::Misbehaving) => Err(Failure::Misbehaving),
            verdict => Ok(verdict),
        }
    };
    select_ok([with_edns.boxed(), with_tcp.boxed()]).await?.0
}

fn records(reply: Reply) -> Result<Vec<Record>, Failure> {
    match reply {
        Reply::Records(found) => Ok(found),
        Reply::NoSuchHost => Err(Failure::NoSuchHost),
        Reply::Truncated | Reply::Misbehaving => Err(Failure::Misbehaving),
    }
}

async fn over_udp(server: SocketAddr, query: &Query, message: &[u8]) -> io::Result<Reply> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(message).await?;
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
    Ok(query.reply_over_tcp(&mut response))
}

#[cfg(test)]
mod tests {
    use super::super::Server;
    use super::*;
    use std::time::Duration;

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

    fn has_edns(query: &[u8]) -> bool {
        query[11] > 0
    }

    /// The query's question with these flags, and with `record` the answer `0 0 2380 a.`.
    fn response(query: &[u8], flags: [u8; 2], record: bool) -> Vec<u8> {
        let mut response = query[..query.len() - if has_edns(query) { 11 } else { 0 }].to_vec();
        response[2..4].copy_from_slice(&flags);
        (response[7], response[11]) = (record.into(), 0);
        if record {
            response
                .extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 9, 0, 9, 0, 0, 0, 0, 9, 0x4c, 1, b'a', 0]);
        }
        response
    }

    async fn ask(servers: &[SocketAddr], name: &str, kind: TYPE) -> Result<Vec<Record>, String> {
        search(&settings(servers), name, &[kind]).await.map_err(|error| error.to_string())
    }

    fn server(host: &str, port: u16) -> Record {
        Record::Server(Server { host: host.into(), port, priority: 0, weight: 0 })
    }

    #[tokio::test]
    async fn a_name_resolves_whatever_the_server_does_with_edns_and_long_responses() {
        const WHOLE: [u8; 2] = [0x81, 0x80];
        const TRUNCATED: [u8; 2] = [0x83, 0x80];
        const REJECTED: [u8; 2] = [0x81, 0x81];
        type Habit = fn(&[u8], bool) -> Vec<u8>;
        // An empty response is ignored, like one that never arrives.
        let habits: [(&str, Habit); 6] = [
            ("drops EDNS", |query, _| match has_edns(query) {
                true => Vec::new(),
                false => response(query, WHOLE, true),
            }),
            ("rejects EDNS", |query, _| match has_edns(query) {
                true => response(query, REJECTED, false),
                false => response(query, WHOLE, true),
            }),
            ("truncates", |query, tcp| response(query, if tcp { WHOLE } else { TRUNCATED }, tcp)),
            ("marks all as truncated", |query, tcp| response(query, TRUNCATED, tcp)),
            ("truncates, and drops EDNS", |query, tcp| match has_edns(query) {
                true => Vec::new(),
                false => response(query, if tcp { WHOLE } else { TRUNCATED }, tcp),
            }),
            ("truncates without EDNS, and has no TCP", |query, tcp| match (has_edns(query), tcp) {
                (_, true) => Vec::new(),
                (true, false) => response(query, WHOLE, true),
                (false, false) => response(query, TRUNCATED, false),
            }),
        ];
        for (name, habit) in habits {
            let found = ask(&[dns(habit).await], "_x._tcp.rusd.test.", TYPE::SRV).await;
            assert_eq!(found, Ok(vec![server("a.", 2380)]), "a server that {name}");
        }
        let empty = dns(|query, _| response(query, TRUNCATED, false)).await;
        let expected = format!("lookup a. on {empty}: server misbehaving");
        assert_eq!(ask(&[empty], "a.", TYPE::SRV).await, Err(expected));
        let other = dns(|query, _| response(query, TRUNCATED, true)).await;
        let expected = format!("lookup a. on {other}: server misbehaving");
        assert_eq!(ask(&[other], "a.", TYPE::A).await, Err(expected), "only another type");
    }

    #[tokio::test]
    async fn a_server_that_fails_is_followed_by_the_next_one_and_one_that_denies_a_name_is_not() {
        let failing = dns(|query, _| response(query, [0x81, 0x82], false)).await;
        let refusing = dns(|query, _| response(query, [0x81, 0x85], false)).await;
        // It offers no recursion, and has no authority over the name.
        let unrelated = dns(|query, _| response(query, [0x81, 0x00], false)).await;
        let denies = dns(|query, _| response(query, [0x81, 0x83], false)).await;
        let empty = dns(|query, _| response(query, [0x81, 0x80], false)).await;
        let good = dns(|query, _| response(query, [0x81, 0x80], true)).await;
        for first in [failing, refusing, unrelated] {
            assert_eq!(ask(&[first, good], "a.", TYPE::SRV).await, Ok(vec![server("a.", 2380)]));
        }
        for (servers, by, failure) in [
            ([denies, good], denies, "no such host"),
            ([empty, good], empty, "no such host"),
            ([failing, failing], failing, "server misbehaving"),
        ] {
            let expected = format!("lookup a. on {by}: {failure}");
            assert_eq!(ask(&servers, "a.", TYPE::SRV).await, Err(expected));
        }
    }

    #[tokio::test]
    async fn an_address_can_have_many_names() {
        let at = dns(|query, _| {
            let mut response = response(query, [0x81, 0x80], false);
            response[7] = 2;
            for name in *b"ab" {
                response.extend([0xc0, 12, 0, 12, 0, 1, 0, 0, 0, 9, 0, 3, 1, name, 0]);
            }
            response
        });
        let found = ask(&[at.await], "1.0.0.10.in-addr.arpa.", TYPE::PTR).await;
        assert_eq!(found, Ok(vec![server("a.", 0), server("b.", 0)]));
    }
}
