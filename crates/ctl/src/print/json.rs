//! JSON output, byte-identical to Go's `encoding/json`: `<`, `>`, `&`, U+2028 and U+2029 are
//! escaped, and IDs are numbers.

use crate::pb::{Member, ResponseHeader};
pub use rusd_client::serializers::{base64, each_base64, is_zero};
use serde::Serialize;
use serde_json::ser::Formatter;
use std::io;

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
