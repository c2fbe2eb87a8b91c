//! The name servers. They respond at once, from the records that the scenario has set.

use rusd_sim::protocol::{Edns, NAME_SERVERS, Names, address};
use std::net::SocketAddrV4;

const HEADER_BYTES: usize = 12;
const TYPE_A: u16 = 1;
const FORMAT_ERROR: u8 = 1;
const NO_SUCH_NAME: u8 = 3;
const TRUNCATED: u8 = 2;

/// The response to a query with one question; `None` if this server is silent.
pub fn respond(names: &Names, server: SocketAddrV4, query: &[u8]) -> Option<Vec<u8>> {
    NAME_SERVERS[names.silent_servers..].iter().find(|host| address(**host) == *server.ip())?;
    let (mut labels, mut rest) = (Vec::new(), &query[HEADER_BYTES..]);
    while let [length @ 1..=63, tail @ ..] = rest {
        let label;
        (label, rest) = tail.split_at(usize::from(*length));
        labels.push(String::from_utf8_lossy(label));
    }
    let hosts = names.records.get(&labels.join("."));
    let is_for_ipv4 = rest[1..3] == TYPE_A.to_be_bytes();
    let has_edns = query[HEADER_BYTES - 1] > 0;
    let (truncation, code) = match (names.edns, has_edns) {
        (Edns::Dropped, true) => return None,
        (Edns::Rejected, true) => (0, FORMAT_ERROR),
        (Edns::Required, false) => (TRUNCATED, 0),
        _ => (0, if hosts.is_none() { NO_SUCH_NAME } else { 0 }),
    };
    let has_records = is_for_ipv4 && (truncation, code) == (0, 0);
    let found = hosts.filter(|_| has_records).map_or(&[][..], Vec::as_slice);
    // The question ends with a zero byte, its type and its class. An EDNS record may follow it.
    let mut response = query[..query.len() - rest.len() + 5].to_vec();
    response[2..4].copy_from_slice(&[0x81 | truncation, 0x80 | code]);
    (response[7], response[11]) = (found.len() as u8, 0);
    for host in found {
        // The name of the question, the type A, the class IN, a TTL of 0, and four bytes of data.
        response.extend([0xc0, HEADER_BYTES as u8, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        response.extend(address(*host).octets());
    }
    Some(response)
}
