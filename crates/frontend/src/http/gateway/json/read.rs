//! Transcodes a JSON request to protobuf, with the rules and error messages of Go's `protojson`:
//! snake or camel case names, 64-bit integers as strings or numbers, standard or URL-safe base64,
//! enums by name or number. `null` and unknown fields are ignored.

use super::super::schema::{Field, FieldKind, SCHEMA};
use super::error::ParseError;
use super::number::{parse_integer, parse_quoted_integer};
use super::text;
use super::wire::WireEncoder;
use base64::Engine;
use base64::alphabet::{self, Alphabet};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use rusd_storage::command::NESTED_MAX;
use std::borrow::Cow;

/// Maximum message nesting. Only txns nest deeply, by two messages per level.
const DEPTH_MAX: usize = 2 * NESTED_MAX + 8;

/// Parses a message of the given type and returns it as a length-prefixed gRPC message. `json` is
/// exactly one value, as delimited by [`JsonScanner`](super::JsonScanner).
///
/// # Errors
/// It is not a valid message of that type.
pub fn read(json: &[u8], message: usize) -> Result<Bytes, ParseError> {
    let mut reader = Reader { json, at: 0, wire: WireEncoder::default() };
    reader.message(message, 0)?;
    Ok(reader.wire.framed())
}

struct Reader<'a> {
    json: &'a [u8],
    at: usize,
    wire: WireEncoder,
}

/// A JSON token and its position.
struct Token<'a> {
    from: usize,
    to: usize,
    what: TokenKind<'a>,
}

enum TokenKind<'a> {
    Object,
    Array,
    /// The end of an object or an array.
    End,
    Text(Cow<'a, str>),
    Number(&'a str),
    Bool(bool),
    Null,
}

impl<'a> Reader<'a> {
    /// Returns the remaining input. Whitespace, commas and colons are skipped, because the JSON is
    /// already validated.
    fn rest(&self) -> &'a [u8] {
        let rest = self.json.get(self.at..).unwrap_or_default();
        let skipped = rest
            .iter()
            .take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b',' | b':'))
            .count();
        &rest[skipped..]
    }

    fn next(&mut self) -> Result<Token<'a>, ParseError> {
        let rest = self.rest();
        let from = self.json.len() - rest.len();
        let (length, what) = match rest.first().ok_or(ParseError::Truncated)? {
            b'{' => (1, TokenKind::Object),
            b'[' => (1, TokenKind::Array),
            b'}' | b']' => (1, TokenKind::End),
            b't' => (4, TokenKind::Bool(true)),
            b'f' => (5, TokenKind::Bool(false)),
            b'n' => (4, TokenKind::Null),
            b'"' => {
                let (text, length) =
                    text::read(&rest[1..]).map_err(|error| self.with_position(error, from))?;
                (length + 2, TokenKind::Text(text))
            }
            _ => {
                let belongs =
                    |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
                let length = rest.iter().take_while(belongs).count().max(1);
                (
                    length,
                    TokenKind::Number(std::str::from_utf8(&rest[..length]).unwrap_or_default()),
                )
            }
        };
        self.at = from + length;
        Ok(Token { from, to: self.at, what })
    }

    /// Skips the value of an unknown field.
    fn skip(&mut self) -> Result<(), ParseError> {
        let mut open = 0_usize;
        loop {
            match self.next()?.what {
                TokenKind::Object | TokenKind::Array => open += 1,
                TokenKind::End => open = open.saturating_sub(1),
                _ => {}
            }
            if open == 0 {
                return Ok(());
            }
        }
    }

    fn message(&mut self, message: usize, level: usize) -> Result<(), ParseError> {
        if level > DEPTH_MAX {
            return Err(ParseError::TooDeep);
        }
        let token = self.next()?;
        let TokenKind::Object = token.what else { return Err(self.unexpected(&token)) };
        let message = &SCHEMA.messages[message];
        let (mut seen, mut chosen) = (0_u64, 0_u64);
        loop {
            let token = self.next()?;
            let name = match &token.what {
                TokenKind::End => return Ok(()),
                TokenKind::Text(name) => name,
                _ => return Err(self.unexpected(&token)),
            };
            let Some((index, field)) = message.field(name) else {
                self.skip()?;
                continue;
            };
            if !mark(&mut seen, index) {
                return Err(self.invalid(&token, |raw| format!("duplicate field {raw}")));
            }
            if self.rest().starts_with(b"n") {
                // null
                self.next()?;
            } else if field.repeated {
                self.list(field, level)?;
            } else {
                if let Some(oneof) = field.oneof.filter(|oneof| !mark(&mut chosen, *oneof)) {
                    let oneof = &message.oneofs[oneof];
                    return Err(self.invalid(&token, |raw| {
                        format!("error parsing {raw}, oneof {oneof} is already set")
                    }));
                }
                self.value(field, level)?;
            }
        }
    }

    fn list(&mut self, field: &Field, level: usize) -> Result<(), ParseError> {
        let token = self.next()?;
        let TokenKind::Array = token.what else { return Err(self.unexpected(&token)) };
        while !self.rest().starts_with(b"]") {
            self.value(field, level)?;
        }
        self.next().map(drop)
    }

    fn value(&mut self, field: &Field, level: usize) -> Result<(), ParseError> {
        if let FieldKind::Message(inner) = field.kind {
            let open = self.wire.open(field.number);
            self.message(inner, level + 1)?;
            self.wire.close(open);
            return Ok(());
        }
        let token = self.next()?;
        if self.scalar(field, &token.what).is_none() {
            return Err(self.invalid(&token, |raw| {
                format!("invalid value for {} field {}: {raw}", field.kind.name(), field.json_name)
            }));
        }
        Ok(())
    }

    /// Writes a scalar value; `None` if it does not match the field's type.
    fn scalar(&mut self, field: &Field, what: &TokenKind<'_>) -> Option<()> {
        let number = || match what {
            TokenKind::Number(number) => parse_integer(number),
            TokenKind::Text(text) => parse_quoted_integer(text),
            _ => None,
        };
        let value = match (field.kind, what) {
            (FieldKind::Bool, TokenKind::Bool(value)) => u64::from(*value),
            (FieldKind::Int64, _) => i64::try_from(number()?).ok()?.cast_unsigned(),
            (FieldKind::Uint64, _) => u64::try_from(number()?).ok()?,
            (FieldKind::Uint32, _) => u32::try_from(number()?).ok()?.into(),
            (FieldKind::Enum(names), TokenKind::Text(text)) => {
                match SCHEMA.enums[names].iter().find(|(_, name)| name == text) {
                    Some((value, _)) => sign_extended(*value),
                    None => return Some(()),
                }
            }
            (FieldKind::Enum(_), TokenKind::Number(number)) => {
                sign_extended(i32::try_from(parse_integer(number)?).ok()?)
            }
            (FieldKind::Text, TokenKind::Text(text)) => {
                let open = self.wire.open(field.number);
                self.wire.content().extend_from_slice(text.as_bytes());
                self.wire.close(open);
                return Some(());
            }
            (FieldKind::Bytes, TokenKind::Text(text)) => {
                let open = self.wire.open(field.number);
                decode(text, self.wire.content())?;
                self.wire.close(open);
                return Some(());
            }
            _ => return None,
        };
        self.wire.number(field.number, value);
        Some(())
    }

    fn unexpected(&self, token: &Token<'_>) -> ParseError {
        let what = format!("unexpected token {}", self.raw(token));
        ParseError::Invalid { syntax: true, place: self.place(token.from), what }
    }

    fn invalid(&self, token: &Token<'_>, what: impl FnOnce(Cow<'_, str>) -> String) -> ParseError {
        ParseError::Invalid {
            syntax: false,
            place: self.place(token.from),
            what: what(self.raw(token)),
        }
    }

    fn with_position(&self, error: ParseError, at: usize) -> ParseError {
        match error {
            ParseError::Invalid { syntax, what, .. } => {
                ParseError::Invalid { syntax, place: self.place(at), what }
            }
            other => other,
        }
    }

    fn raw(&self, token: &Token<'_>) -> Cow<'a, str> {
        String::from_utf8_lossy(self.json.get(token.from..token.to).unwrap_or_default())
    }

    /// Returns the 1-based line and column of a byte.
    fn place(&self, at: usize) -> (usize, usize) {
        let before = &self.json[..at];
        let line = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
        let lines = before.iter().filter(|byte| **byte == b'\n').count();
        (lines + 1, String::from_utf8_lossy(&before[line..]).chars().count() + 1)
    }
}

/// Sets a bit and returns whether it was clear. Messages have far fewer than 64 fields.
fn mark(bits: &mut u64, index: usize) -> bool {
    let bit = 1_u64.wrapping_shl(u32::try_from(index).unwrap_or(u32::MAX));
    let was_clear = *bits & bit == 0;
    *bits |= bit;
    was_clear
}

/// Sign-extends an `int32`, as protobuf encodes it.
fn sign_extended(value: i32) -> u64 {
    i64::from(value).cast_unsigned()
}

/// Returns a decoder that, like Go's, accepts trailing bits.
const fn engine(alphabet: &Alphabet, padding: DecodePaddingMode) -> GeneralPurpose {
    GeneralPurpose::new(
        alphabet,
        GeneralPurposeConfig::new()
            .with_decode_allow_trailing_bits(true)
            .with_decode_padding_mode(padding),
    )
}

static STANDARD: [GeneralPurpose; 2] = [
    engine(&alphabet::STANDARD, DecodePaddingMode::RequireNone),
    engine(&alphabet::STANDARD, DecodePaddingMode::RequireCanonical),
];
static FOR_URLS: [GeneralPurpose; 2] = [
    engine(&alphabet::URL_SAFE, DecodePaddingMode::RequireNone),
    engine(&alphabet::URL_SAFE, DecodePaddingMode::RequireCanonical),
];

/// Decodes base64 into `bytes`, detecting alphabet and padding. Line breaks are ignored.
fn decode(text: &str, bytes: &mut Vec<u8>) -> Option<()> {
    let alphabet = if text.contains(['-', '_']) { &FOR_URLS } else { &STANDARD };
    let engine = &alphabet[usize::from(text.len().is_multiple_of(4))];
    let has_line_breaks = text.contains(['\r', '\n']);
    let text = if has_line_breaks {
        Cow::Owned(text.replace(['\r', '\n'], ""))
    } else {
        Cow::Borrowed(text)
    };
    engine.decode_vec(text.as_bytes(), bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use rusd_api::etcdserverpb::{PutRequest, TxnRequest, WatchRequest, watch_request};

    /// Reads the request of a method.
    fn request<T: Message + Default>(service: &str, method: &str, json: &str) -> Result<T, String> {
        let kind = SCHEMA.method(service, method).expect("a method").request;
        let bytes = read(json.as_bytes(), kind).map_err(|error| error.to_string())?;
        assert_eq!(
            (bytes[0], u32::from_be_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]) as usize),
            (0, bytes.len() - 5)
        );
        Ok(T::decode(&bytes[5..]).expect("protobuf"))
    }

    fn put(json: &str) -> Result<PutRequest, String> {
        request("etcdserverpb.KV", "Put", json)
    }

    #[test]
    fn a_put_is_read_in_all_spellings() {
        let expected = PutRequest {
            key: "foo".into(),
            value: vec![0xfb, 0xff].into(),
            lease: 7,
            prev_kv: true,
            ..Default::default()
        };
        for json in [
            r#"{"key":"Zm9v","value":"+/8=","lease":"7","prev_kv":true}"#,
            r#"{"key" : "Zm9v", "value":"-_8", "lease":7.0, "prevKv":true, "ignore_value":null, "unknown":{"a":[1,{"b":"\""}]}}"#,
            r#"{"x":[],"value":"+/9","lease":70e-1,"prev_kv":true,"\u006bey":"Zm\r\n9v"}"#,
        ] {
            assert_eq!(put(json), Ok(expected.clone()), "{json}");
        }
        assert_eq!(put("{}"), Ok(PutRequest::default()));
    }

    #[test]
    fn errors_have_their_position() {
        for (json, error) in [
            ("null", "proto: syntax error (line 1:1): unexpected token null"),
            ("[]", "proto: syntax error (line 1:1): unexpected token ["),
            (r#"{"key":1}"#, "proto: (line 1:8): invalid value for bytes field key: 1"),
            (r#"{"key":"Zm9"}"#, ""),
            (
                r#"{"key":"Zm9v="}"#,
                "proto: (line 1:8): invalid value for bytes field key: \"Zm9v=\"",
            ),
            (
                "{\n \"prev_kv\": \"true\"}",
                "proto: (line 2:13): invalid value for bool field prevKv: \"true\"",
            ),
            (r#"{"é":1,"lease":{}}"#, "proto: (line 1:16): invalid value for int64 field lease: {"),
            (
                r#"{"lease":"9223372036854775808"}"#,
                "proto: (line 1:10): invalid value for int64 field lease: \"9223372036854775808\"",
            ),
            (
                r#"{"prevKv":true,"prev_kv":null}"#,
                "proto: (line 1:16): duplicate field \"prev_kv\"",
            ),
            (
                r#"{"key":"\ud83d-------"}"#,
                "proto: syntax error (line 1:8): invalid escape code \"------\" in string",
            ),
        ] {
            assert_eq!(put(json).map_or_else(|error| error, |_| String::new()), error, "{json}");
        }
    }

    #[test]
    fn txns_hold_operations_and_few_txns() {
        let txn = |json: &str| request::<TxnRequest>("etcdserverpb.KV", "Txn", json);
        let read = txn(r#"{"compare":[{"result":"GREATER","target":2,"key":"YQ==","mod_revision":"0"}],
                "success":[{"requestPut":{"key":"YQ==","value":"Yg=="}},{"request_txn":{"failure":[{"requestRange":{"key":"YQ"}}]}}]}"#)
        .expect("a txn");
        assert_eq!((read.compare[0].result, read.compare[0].target, read.success.len()), (1, 2, 2));
        assert!(format!("{read:?}").contains("RequestRange(RangeRequest"), "{read:?}");
        let both = r#"{"success":[{"request_put":{},"request_range":{}}]}"#;
        let error = "proto: (line 1:31): error parsing \"request_range\", oneof \
             etcdserverpb.RequestOp.request is already set";
        assert_eq!(txn(both), Err(error.into()));
        let deep = |levels| {
            format!(
                "{}{{}}{}",
                r#"{"success":[{"request_txn":"#.repeat(levels),
                "}]}".repeat(levels)
            )
        };
        assert!(txn(&deep(128)).is_ok());
        assert_eq!(txn(&deep(3000)), Err(ParseError::TooDeep.to_string()));
    }

    #[test]
    fn unknown_enum_names_are_ignored() {
        let json = r#"{"create_request":{"key":"YQ==","filters":["NODELETE","WHAT",0],"start_revision":"3"}}"#;
        let read: WatchRequest = request("etcdserverpb.Watch", "Watch", json).expect("a request");
        let Some(watch_request::RequestUnion::CreateRequest(create)) = read.request_union else {
            panic!("{read:?}")
        };
        assert_eq!((create.filters, create.start_revision), (vec![1, 0], 3));
    }
}
