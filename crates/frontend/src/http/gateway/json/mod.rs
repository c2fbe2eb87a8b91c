//! Streaming JSON/protobuf transcoding for the gateway, in one pass each way and without an
//! intermediate tree.
//!
//! ```text
//! request bytes -> scan (validate JSON, find the end of the value) -> read -> protobuf
//! protobuf chunks -> write -> JSON chunks
//! ```
//!
//! `serde_json` checks the syntax. The transcoding is hand-written because errors about fields must
//! match etcd's, and responses of any size must need little memory.

mod error;
mod number;
mod read;
mod scan;
mod text;
mod wire;
mod write;

pub use error::ParseError;
pub use read::read;
pub use scan::{JsonScanner, first_value_end};
pub use write::{JsonWriter, escape};

#[cfg(test)]
mod tests {
    use super::super::schema::SCHEMA;
    use super::*;
    use proptest::prelude::*;
    use prost::Message;
    use rusd_api::etcdserverpb::TxnRequest;
    use serde::de::IgnoredAny;

    const TXN: &str = r#"{"compare":[{"target":"MOD","key":"YQ==","mod_revision":"-1.0e+2"}], "success":[{"request_put":{"key":"\u0059Q","lease":7,
        "prevKv":false}},{"requestTxn":{"failure":[{},{"request_range":{"key":"YQ==","sort_order":2}}]}}],"failure":null}"#;

    /// Generates a mutation: a position, the number of bytes to remove, and their replacement.
    fn change() -> impl Strategy<Value = (prop::sample::Index, usize, &'static str)> {
        let fragments = [
            "", "", "{", "}", "[", "]", ",", ":", "\"", "\\", "\\u", "\\ud800", "null", "true",
            "-", "0", "1e9", ".", " ", "\n", "\u{e9}", "=", "success",
        ];
        (any::<prop::sample::Index>(), 0..4_usize, prop::sample::select(fragments.to_vec()))
    }

    /// Scanning doesn't depend on how the input is split, and what is read is written as JSON that
    /// reads the same.
    #[test]
    fn fuzz_json_requests() {
        let kind = SCHEMA.method("etcdserverpb.KV", "Txn").expect("a method").request;
        let decode = |body: &[u8]| TxnRequest::decode(&body[5..]).expect("valid protobuf");
        rusd_testkit::mutate::fuzz(&[TXN.into()], 20_000, |input| {
            let end = first_value_end(input).ok().flatten();
            let mut scanner = JsonScanner::default();
            match (0..=input.len()).find_map(|length| scanner.read(&input[..length]).transpose()) {
                Some(by_byte) => assert_eq!(by_byte.ok(), end),
                None => assert!(end.is_none() || !input.trim_ascii().starts_with(b"{")),
            }
            let Some(end) = end else { return false };
            let Ok(body) = read(input[..end].trim_ascii(), kind) else { return false };
            let mut json = Vec::new();
            JsonWriter::new(kind, false).write(&body, &mut json);
            serde_json::from_slice::<IgnoredAny>(&json).expect("valid JSON");
            assert_eq!(decode(&read(&json, kind).expect("a valid request")), decode(&body));
            true
        });
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]
        /// The scanner agrees with serde on what is valid JSON, and the reader emits valid
        /// protobuf.
        #[test]
        fn mutated_requests_are_rejected_or_parsed(changes in prop::collection::vec(change(), 1..4)) {
            let mut text = TXN.as_bytes().to_vec();
            for (at, removed, new) in changes {
                let at = at.index(text.len() - 4);
                text.splice(at..at + removed, new.bytes());
            }
            let end = JsonScanner::default().read(&text);
            if text.trim_ascii().starts_with(b"{") {
                let first = serde_json::Deserializer::from_slice(&text).into_iter::<IgnoredAny>().next();
                prop_assert_eq!(matches!(end, Ok(Some(_))), matches!(first, Some(Ok(_))), "{}", String::from_utf8_lossy(&text));
            }
            let Ok(Some(end)) = end else { return Ok(()) };
            let kind = SCHEMA.method("etcdserverpb.KV", "Txn").expect("a method").request;
            if let Ok(body) = read(text[..end].trim_ascii(), kind) {
                prop_assert!(TxnRequest::decode(&body[5..]).is_ok(), "{}", String::from_utf8_lossy(&text));
            }
        }
    }
}
