//! DNS queries, and validation of their responses (RFC 1035 and 2782).
//! `simple-dns` handles the wire format.

use super::Server;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};
use std::net::IpAddr;

const HEADER_BYTES: usize = 12;
/// In the third byte of the header.
const TRUNCATION_BIT: u8 = 2;
/// Without the trailing dot.
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;
/// Allows responses of 1,232 bytes over UDP instead of 512 (EDNS, RFC 6891).
const OPT_RECORD: [u8; 11] = [0, 0, 41, 0x04, 0xd0, 0, 0, 0, 0, 0, 0];

/// An encoded query with one question.
pub struct Query {
    bytes: Vec<u8>,
    kind: TYPE,
}

/// A record of a kind that this crate asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Record {
    /// An A or AAAA record.
    Address(IpAddr),
    /// An SRV record, or a PTR record as a server without a port.
    Server(Server),
}

impl Record {
    pub fn address(self) -> Option<IpAddr> {
        if let Self::Address(address) = self { Some(address) } else { None }
    }

    pub fn server(self) -> Option<Server> {
        if let Self::Server(server) = self { Some(server) } else { None }
    }
}

/// The outcome of a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// At least one record of the kind that was asked for.
    Records(Vec<Record>),
    /// The name does not exist, or has no records of this type.
    NoSuchHost,
    /// The response does not fit into a datagram.
    Truncated,
    /// The server failed or refused, or its response is malformed.
    Misbehaving,
}

impl Query {
    /// Builds a recursive query; `None` if the name is invalid.
    pub fn new(id: u16, name: &str, kind: TYPE) -> Option<Self> {
        // The library's own check is for host names, which is stricter than DNS.
        let name = name.strip_suffix('.').unwrap_or(name);
        if name.len() > MAX_NAME_BYTES
            || name.split('.').any(|label| !(1..=MAX_LABEL_BYTES).contains(&label.len()))
        {
            return None;
        }
        let mut packet = Packet::new_query(id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        packet.questions.push(Question::new(
            Name::new_unchecked(name),
            kind.into(),
            CLASS::IN.into(),
            false,
        ));
        Some(Self { bytes: packet.build_bytes_vec().ok()?, kind })
    }

    fn question(&self) -> &[u8] {
        &self.bytes[HEADER_BYTES..]
    }

    /// The message to send.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The same message, which also allows a larger datagram as its response.
    pub fn bytes_with_edns(&self) -> Vec<u8> {
        let mut bytes = [&self.bytes[..], &OPT_RECORD].concat();
        // The header ends with the number of additional records.
        bytes[HEADER_BYTES - 1] = 1;
        bytes
    }

    /// Interprets a response over TCP. Some servers mark that as truncated too. There is no other
    /// way to ask, so its records count, but their absence proves nothing.
    pub fn reply_over_tcp(&self, response: &mut [u8]) -> Reply {
        let is_truncated = self.reply(response) == Some(Reply::Truncated);
        if is_truncated {
            response[2] &= !TRUNCATION_BIT;
        }
        match self.reply(response) {
            Some(Reply::NoSuchHost) if is_truncated => Reply::Misbehaving,
            None | Some(Reply::Truncated) => Reply::Misbehaving,
            Some(reply) => reply,
        }
    }

    /// Interprets a response; `None` if it belongs to another query.
    pub fn reply(&self, response: &[u8]) -> Option<Reply> {
        let has = |flag| header_buffer::has_flags(response, flag).is_ok_and(|is_set| is_set);
        if response.len() < HEADER_BYTES
            || response[..2] != self.bytes[..2]
            || !has(PacketFlag::RESPONSE)
        {
            return None;
        }
        // A server that cannot parse the question may omit it.
        let questions = header_buffer::questions(response).ok()?;
        let asked = self.question();
        if questions != 0
            && !response[HEADER_BYTES..].get(..asked.len())?.eq_ignore_ascii_case(asked)
        {
            return None;
        }
        // A server without authority or recursion cannot know that the name has no records.
        let is_referral = header_buffer::answers(response).ok()? == 0
            && header_buffer::additional_records(response).ok()? == 0
            && !has(PacketFlag::AUTHORITATIVE_ANSWER)
            && !has(PacketFlag::RECURSION_AVAILABLE);
        // Zero the counts of the authority and additional sections: a bad record there is harmless.
        let mut answers_only = response.to_vec();
        answers_only[8..HEADER_BYTES].fill(0);
        Some(match header_buffer::rcode(response).ok()? {
            _ if questions != 1 => Reply::Misbehaving,
            RCODE::NameError => Reply::NoSuchHost,
            RCODE::NoError if has(PacketFlag::TRUNCATION) => Reply::Truncated,
            RCODE::NoError if is_referral => Reply::Misbehaving,
            RCODE::NoError => Packet::parse(&answers_only).map_or(Reply::Misbehaving, |packet| {
                // Aliases are skipped, because a response also has the records of their targets.
                let data = packet.answers.iter().map(|answer| &answer.rdata);
                let wanted = data.filter(|data| data.type_code() == self.kind);
                let records: Vec<Record> = wanted.filter_map(record).collect();
                if records.is_empty() { Reply::NoSuchHost } else { Reply::Records(records) }
            }),
            _ => Reply::Misbehaving,
        })
    }
}

fn record(data: &RData<'_>) -> Option<Record> {
    let (target, port, priority, weight) = match data {
        RData::A(a) => return Some(Record::Address(IpAddr::V4(a.address.into()))),
        RData::AAAA(aaaa) => return Some(Record::Address(IpAddr::V6(aaaa.address.into()))),
        RData::SRV(srv) => (&srv.target, srv.port, srv.priority, srv.weight),
        RData::PTR(ptr) => (&ptr.0, 0, 0, 0),
        _ => return None,
    };
    let host: String = target
        .as_bytes()
        .flat_map(|label| label.iter().chain(b"."))
        .map(|byte| char::from(*byte))
        .collect();
    // The root as target means "no such service". The host goes into URLs, so it is validated.
    let is_valid = !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_valid.then_some(Record::Server(Server { host, port, priority, weight }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A response for `_x._tcp.test`: an alias and two SRV records, with compressed names.
    fn response(query: &Query) -> Vec<u8> {
        let header = [0, 7, 0x81, 0x80, 0, 1, 0, 3, 0, 0, 0, 0];
        let mut response = [&header, query.question()].concat();
        response.extend([0xc0, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 2, 0xc0, 20]);
        response.extend([
            0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 9, 0, 10, 0, 1, 0, 2, 9, 0x4c, 1, b'a', 0xc0, 20,
        ]);
        response.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 9, 0, 7, 0, 0, 0, 0, 0, 1, 0]);
        response
    }

    #[test]
    fn servers_are_read_past_aliases_and_compressed_names() {
        let query = Query::new(7, "_x._tcp.test", TYPE::SRV).expect("a name");
        assert_eq!(
            query.bytes_with_edns(),
            b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x02_x\x04_tcp\x04test\0\0\x21\0\x01\
              \0\0\x29\x04\xd0\0\0\0\0\0\0"
        );
        let expected = Server { host: "a.test.".into(), port: 2380, priority: 1, weight: 2 };
        let expected = Some(Reply::Records(vec![Record::Server(expected)]));
        assert_eq!(query.reply(&response(&query)), expected);
        let mut bad_additional = [response(&query), vec![0xff]].concat();
        bad_additional[11] = 1;
        assert_eq!(query.reply(&bad_additional), expected);
    }

    #[test]
    fn a_response_to_another_query_is_ignored() {
        let query = Query::new(7, "_x._tcp.test", TYPE::SRV).expect("a name");
        let good = response(&query);
        for (at, byte) in [(0, 1), (2, 1), (14, b'y'), (26, 1)] {
            let mut other = good.clone();
            other[at] = byte;
            assert_eq!(query.reply(&other), None, "byte {at}");
        }
        let mut uppercase = good.clone();
        uppercase[12..25].make_ascii_uppercase();
        assert!(query.reply(&uppercase).is_some(), "names are case-insensitive");
    }

    #[test]
    fn a_denial_without_the_question_is_not_final() {
        let query = Query::new(7, "a.test", TYPE::A).expect("a name");
        let denial = |questions| [0, 7, 0x81, 0x83, 0, questions, 0, 0, 0, 0, 0, 0];
        assert_eq!(query.reply(&denial(0)), Some(Reply::Misbehaving));
        assert_eq!(query.reply(&[&denial(1), query.question()].concat()), Some(Reply::NoSuchHost));
    }

    #[test]
    fn no_byte_makes_it_panic_or_run_for_ever() {
        let query = Query::new(7, "_x._tcp.test", TYPE::SRV).expect("a name");
        let good = response(&query);
        for at in 0..good.len() {
            let _ = query.reply(&good[..at]);
            query.reply_over_tcp(&mut good[..at].to_vec());
            for byte in [0, 1, 63, 64, 0x80, 0xc0, 0xff] {
                let mut bad = good.clone();
                bad[at] = byte;
                let _ = query.reply(&bad);
            }
        }
        // A compression pointer to itself.
        let mut cyclic = good;
        cyclic[45] = 44;
        assert_eq!(query.reply(&cyclic), Some(Reply::Misbehaving));
    }

    #[test]
    fn fuzz_dns_responses() {
        let query = Query::new(7, "_x._tcp.test", TYPE::SRV).expect("a name");
        rusd_testkit::mutate::fuzz(&[response(&query)], 20_000, |input| {
            let Some(Reply::Records(records)) = query.reply(input) else { return false };
            for Server { host, .. } in records.into_iter().filter_map(Record::server) {
                assert!(host.len() <= MAX_NAME_BYTES + 1 && !host.contains(['/', ':', '@', ',']));
            }
            true
        });
    }

    #[test]
    fn invalid_names_are_not_queried() {
        for name in ["", "a..b", &"a".repeat(64), &"a.".repeat(128)] {
            assert!(Query::new(0, name, TYPE::SRV).is_none(), "{name}");
        }
        assert!(Query::new(0, &"a.".repeat(127), TYPE::SRV).is_some());
    }
}
