//! JSON output, byte-identical to Go's `encoding/json`: `<`, `>`, `&`, U+2028 and U+2029 are
//! escaped, and IDs are numbers.

use crate::pb::{Member, ResponseHeader, ResponseOp, response_op::Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, SerializeMap, SerializeSeq, Serializer};
use serde_json::ser::Formatter;
use std::io;

/// Go's `omitempty`.
pub fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub fn base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

pub fn each_base64<S: Serializer>(all: &[Vec<u8>], serializer: S) -> Result<S::Ok, S::Error> {
    let mut list = serializer.serialize_seq(Some(all.len()))?;
    all.iter().try_for_each(|bytes| list.serialize_element(&STANDARD.encode(bytes)))?;
    list.end()
}

/// The response to a txn operation is nested under its oneof name.
impl Serialize for ResponseOp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        struct Kind<'a>(&'a Option<Response>);
        impl Serialize for Kind<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut map = serializer.serialize_map(None)?;
                match self.0 {
                    Some(Response::ResponseRange(response)) => {
                        map.serialize_entry("response_range", response)?
                    }
                    Some(Response::ResponsePut(response)) => {
                        map.serialize_entry("response_put", response)?
                    }
                    Some(Response::ResponseDeleteRange(response)) => {
                        map.serialize_entry("response_delete_range", response)?
                    }
                    Some(Response::ResponseTxn(response)) => {
                        map.serialize_entry("response_txn", response)?
                    }
                    None => {}
                }
                map.end()
            }
        }
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry("Response", &Kind(&self.response))?;
        map.end()
    }
}

/// A membership response with IDs in hex.
#[derive(serde::Serialize)]
pub struct HexMembers {
    header: Option<HexHeader>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<HexMember>,
    members: Vec<HexMember>,
}

#[derive(serde::Serialize)]
struct HexHeader {
    cluster_id: String,
    member_id: String,
    #[serde(skip_serializing_if = "is_zero")]
    revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    raft_term: u64,
}

#[derive(serde::Serialize)]
struct HexMember {
    #[serde(rename = "ID")]
    id: String,
    #[serde(skip_serializing_if = "is_zero")]
    name: String,
    #[serde(rename = "peerURLs", skip_serializing_if = "is_zero")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", skip_serializing_if = "is_zero")]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner", skip_serializing_if = "is_zero")]
    is_learner: bool,
}

impl HexMembers {
    pub fn new(
        header: Option<&ResponseHeader>,
        member: Option<&Member>,
        members: &[Member],
    ) -> Self {
        let hex = |member: &Member| HexMember {
            id: format!("{:x}", member.id),
            name: member.name.clone(),
            peer_urls: member.peer_ur_ls.clone(),
            client_urls: member.client_ur_ls.clone(),
            is_learner: member.is_learner,
        };
        let header = header.map(|header| HexHeader {
            cluster_id: format!("{:x}", header.cluster_id),
            member_id: format!("{:x}", header.member_id),
            revision: header.revision,
            raft_term: header.raft_term,
        });
        Self { header, member: member.map(hex), members: members.iter().map(hex).collect() }
    }
}

/// Serializes a value as Go would.
pub fn text(value: &impl Serialize) -> Vec<u8> {
    let mut text = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut text, GoFormatter);
    value
        .serialize(&mut serializer)
        .expect("map keys are strings, and writing to a Vec cannot fail");
    text
}

struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        for char in fragment.split_inclusive(['<', '>', '&', '\u{2028}', '\u{2029}']) {
            let Some((at, last)) = char.char_indices().next_back() else { continue };
            if matches!(last, '<' | '>' | '&' | '\u{2028}' | '\u{2029}') {
                write!(writer, "{}\\u{:04x}", &char[..at], u32::from(last))?;
            } else {
                writer.write_all(char.as_bytes())?;
            }
        }
        Ok(())
    }
}

#[test]
fn strings_are_escaped_as_in_go() {
    assert_eq!(
        text(&"a<b>&\u{2028}\"\n\u{1}ü"),
        "\"a\\u003cb\\u003e\\u0026\\u2028\\\"\\n\\u0001ü\"".as_bytes()
    );
}
