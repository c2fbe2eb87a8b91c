//! Transcodes protobuf responses to JSON as they arrive, in the format of Go's `protojson`:
//! declared field names, 64-bit integers as strings, base64 bytes, enums by name. It buffers only
//! items split across chunks, and whole strings, which may need escaping. So a response of any size
//! needs almost no memory here.

use super::super::schema::{Field, FieldKind, Message, SCHEMA};
use super::wire::PREFIX_BYTES;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::WireType;

/// Transcodes one gRPC response body.
#[derive(Debug)]
pub struct JsonWriter {
    /// Schema index of the response type.
    message: usize,
    /// A stream's messages are wrapped and newline-delimited.
    is_stream: bool,
    /// Bytes consumed of the current message.
    at: usize,
    levels: Vec<Level>,
    step: WriterState,
    /// The varint being decoded.
    number: u64,
    shift: u32,
    /// The start of an item that is needed in full.
    pending: Vec<u8>,
}

/// A message that is being written.
#[derive(Debug)]
struct Level {
    message: &'static Message,
    end: usize,
    /// The repeated field whose array is open.
    list: Option<u32>,
    is_empty: bool,
}

#[derive(Clone, Copy, Debug)]
enum WriterState {
    Head,
    Key,
    Length(Option<&'static Field>),
    Number(Option<&'static Field>),
    /// In a string, with this many bytes remaining.
    Text(usize),
    /// In a bytes field, with this many remaining.
    Bytes(usize),
    /// In an unknown field, with this many bytes remaining.
    Skip(usize),
}

impl JsonWriter {
    /// Creates a writer for messages of this type.
    pub fn new(message: usize, is_stream: bool) -> Self {
        Self {
            message,
            is_stream,
            at: 0,
            levels: Vec::new(),
            step: WriterState::Head,
            number: 0,
            shift: 0,
            pending: Vec::new(),
        }
    }

    /// Whether a message is partly written.
    pub fn is_mid_message(&self) -> bool {
        !self.levels.is_empty() || !self.pending.is_empty()
    }

    /// Consumes the next chunk of the body and appends its JSON to `out`.
    pub fn write(&mut self, mut chunk: &[u8], out: &mut Vec<u8>) {
        while let Some(first) = chunk.first() {
            let needed = match self.step {
                WriterState::Head => PREFIX_BYTES - self.pending.len(),
                WriterState::Key | WriterState::Length(_) | WriterState::Number(_) => 1,
                WriterState::Text(left) | WriterState::Bytes(left) | WriterState::Skip(left) => {
                    left
                }
            };
            let (now, later) = chunk.split_at(needed.min(chunk.len()));
            self.at += now.len();
            match self.step {
                WriterState::Head => self.head(now, out),
                WriterState::Key | WriterState::Length(_) | WriterState::Number(_) => {
                    self.varint(*first, out)
                }
                WriterState::Text(left) => self.text(now, left - now.len(), out),
                WriterState::Bytes(left) => self.bytes(now, left - now.len(), out),
                WriterState::Skip(left) if now.len() == left => self.step = WriterState::Key,
                WriterState::Skip(left) => self.step = WriterState::Skip(left - now.len()),
            }
            self.close_finished_messages(out);
            chunk = later;
        }
    }

    /// Reads a message's prefix: the compression flag (always 0) and its length.
    fn head(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        self.pending.extend_from_slice(chunk);
        if let [_, a, b, c, d] = self.pending[..] {
            self.pending.clear();
            if self.is_stream {
                out.extend_from_slice(b"{\"result\":");
            }
            self.enter(self.message, u32::from_be_bytes([a, b, c, d]) as usize, out);
        }
    }

    fn enter(&mut self, message: usize, length: usize, out: &mut Vec<u8>) {
        out.push(b'{');
        self.levels.push(Level {
            message: &SCHEMA.messages[message],
            end: self.at + length,
            list: None,
            is_empty: true,
        });
        self.step = WriterState::Key;
    }

    /// Closes the messages that end here.
    fn close_finished_messages(&mut self, out: &mut Vec<u8>) {
        while let Some(level) = self
            .levels
            .last()
            .filter(|level| level.end == self.at && matches!(self.step, WriterState::Key))
        {
            out.extend_from_slice(if level.list.is_some() { b"]}" } else { b"}" });
            self.levels.pop();
            if self.levels.is_empty() {
                self.step = WriterState::Head;
                out.extend_from_slice(if self.is_stream { b"}\n" } else { b"" });
                return;
            }
        }
    }

    /// Consumes one byte of a varint: a field key, a length or a value.
    fn varint(&mut self, byte: u8, out: &mut Vec<u8>) {
        self.number |= u64::from(byte & 0x7f).checked_shl(self.shift).unwrap_or(0);
        self.shift += 7;
        if byte & 0x80 == 0 {
            let number = std::mem::take(&mut self.number);
            self.shift = 0;
            match self.step {
                WriterState::Length(field) => self.length(field, number as usize, out),
                WriterState::Number(field) => self.value(field, number, out),
                _ => self.key(number, out),
            }
        }
    }

    fn key(&mut self, key: u64, out: &mut Vec<u8>) {
        let number = (key >> 3) as u32;
        let field = self.levels.last_mut().and_then(|level| {
            let field = level.message.fields.iter().find(|field| field.number == number)?;
            level.name(field, out);
            Some(field)
        });
        self.step = match WireType::try_from(key & 7) {
            Ok(WireType::Varint) => WriterState::Number(field),
            Ok(WireType::SixtyFourBit) => WriterState::Skip(8),
            Ok(WireType::ThirtyTwoBit) => WriterState::Skip(4),
            _ => WriterState::Length(field),
        };
    }

    fn length(&mut self, field: Option<&'static Field>, length: usize, out: &mut Vec<u8>) {
        let kind = field.map(|field| field.kind);
        if let Some(FieldKind::Message(message)) = kind {
            return self.enter(message, length, out);
        }
        let step = match kind {
            Some(FieldKind::Text) => WriterState::Text,
            Some(FieldKind::Bytes) => WriterState::Bytes,
            _ => WriterState::Skip,
        };
        if kind.is_some() {
            out.push(b'"');
        }
        self.step = step(length);
        if length == 0 {
            self.step = WriterState::Key;
            out.extend_from_slice(if kind.is_some() { b"\"" } else { b"" });
        }
    }

    fn value(&mut self, field: Option<&'static Field>, value: u64, out: &mut Vec<u8>) {
        self.step = WriterState::Key;
        let text = match field.map(|field| field.kind) {
            None => return,
            Some(FieldKind::Bool) => (value != 0).to_string(),
            Some(FieldKind::Int64) => format!("\"{}\"", value.cast_signed()),
            Some(FieldKind::Uint32) => (value as u32).to_string(),
            Some(FieldKind::Enum(names)) => {
                let value = value as i32;
                let name = SCHEMA.enums[names].iter().find(|(number, _)| *number == value);
                name.map_or_else(|| value.to_string(), |(_, name)| format!("\"{name}\""))
            }
            Some(_) => format!("\"{value}\""),
        };
        out.extend_from_slice(text.as_bytes());
    }

    fn text(&mut self, chunk: &[u8], left: usize, out: &mut Vec<u8>) {
        self.pending.extend_from_slice(chunk);
        self.step = WriterState::Text(left);
        if left == 0 {
            escape(
                &String::from_utf8_lossy(&std::mem::take(&mut self.pending)),
                self.is_stream,
                out,
            );
            out.push(b'"');
            self.step = WriterState::Key;
        }
    }

    /// Writes bytes as base64, which encodes groups of three, so up to two bytes wait for the next
    /// chunk.
    fn bytes(&mut self, chunk: &[u8], left: usize, out: &mut Vec<u8>) {
        let missing = if self.pending.is_empty() { 0 } else { 3 - self.pending.len() };
        let (first, rest) = chunk.split_at(missing.min(chunk.len()));
        self.pending.extend_from_slice(first);
        if self.pending.len() == 3 || left == 0 {
            encode(&self.pending, out);
            self.pending.clear();
        }
        let whole = if left == 0 { rest.len() } else { rest.len() - rest.len() % 3 };
        encode(&rest[..whole], out);
        self.pending.extend_from_slice(&rest[whole..]);
        self.step = WriterState::Bytes(left);
        if left == 0 {
            out.push(b'"');
            self.step = WriterState::Key;
        }
    }
}

impl Level {
    /// Writes what precedes a value: a comma, the field name, the start or end of an array.
    fn name(&mut self, field: &Field, out: &mut Vec<u8>) {
        if self.list == Some(field.number) {
            return out.push(b',');
        }
        if self.list.take().is_some() {
            out.push(b']');
        }
        if !std::mem::replace(&mut self.is_empty, false) {
            out.push(b',');
        }
        out.push(b'"');
        out.extend_from_slice(field.name.as_bytes());
        out.extend_from_slice(b"\":");
        if field.repeated {
            self.list = Some(field.number);
            out.push(b'[');
        }
    }
}

fn encode(bytes: &[u8], out: &mut Vec<u8>) {
    let begin = out.len();
    out.resize(begin + bytes.len().div_ceil(3) * 4, 0);
    let written =
        STANDARD.encode_slice(bytes, &mut out[begin..]).expect("the buffer has the encoded size");
    debug_assert_eq!(begin + written, out.len());
}

/// Writes an escaped string without its quotes. In streams Go also escapes HTML characters.
pub fn escape(text: &str, is_stream: bool, out: &mut Vec<u8>) {
    for character in text.chars() {
        let short = match character {
            '"' | '\\' => character as u8,
            '\x08' => b'b',
            '\x0c' => b'f',
            '\n' => b'n',
            '\r' => b'r',
            '\t' => b't',
            _ => {
                let escapes_html =
                    is_stream && matches!(character, '<' | '>' | '&' | '\u{2028}' | '\u{2029}');
                if character < ' ' || escapes_html {
                    out.extend_from_slice(format!("\\u{:04x}", u32::from(character)).as_bytes());
                } else {
                    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                continue;
            }
        };
        out.extend_from_slice(&[b'\\', short]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use rusd_api::etcdserverpb::{
        AlarmMember, AlarmResponse, HashResponse, RangeResponse, ResponseHeader, ResponseOp,
        TxnResponse, WatchResponse, response_op,
    };
    use rusd_api::mvccpb::{Event, KeyValue};

    fn frame(message: &impl Message) -> Vec<u8> {
        let mut frame = vec![0];
        frame.extend(u32::try_from(message.encoded_len()).expect("small").to_be_bytes());
        message.encode(&mut frame).expect("room");
        frame
    }

    /// Also checks that the output does not depend on chunk boundaries.
    fn json(service: &str, method: &str, messages: &[Vec<u8>], is_stream: bool) -> String {
        let (kind, body) =
            (SCHEMA.method(service, method).expect("a method").response, messages.concat());
        let mut texts: Vec<String> = [1, 2, 3, 7, 64, body.len()]
            .iter()
            .map(|size| {
                let (mut writer, mut out) = (JsonWriter::new(kind, is_stream), Vec::new());
                body.chunks(*size).for_each(|chunk| writer.write(chunk, &mut out));
                assert!(!writer.is_mid_message());
                String::from_utf8(out).expect("UTF-8")
            })
            .collect();
        texts.dedup();
        assert_eq!(texts.len(), 1, "{texts:?}");
        texts.remove(0)
    }

    #[test]
    fn a_range_has_etcds_form() {
        let header = ResponseHeader { cluster_id: u64::MAX, revision: -1, ..Default::default() };
        let kv = |key: &'static str| KeyValue {
            key: key.into(),
            version: 1,
            value: vec![0xfb, 0xff].into(),
            ..Default::default()
        };
        let range = RangeResponse {
            header: Some(header),
            kvs: vec![kv("a"), KeyValue::default(), kv("abc")],
            more: true,
            count: 3,
        };
        let expected = r#"{"header":{"cluster_id":"18446744073709551615","revision":"-1"},"kvs":[{"key":"YQ==","version":"1","value":"+/8="},{},{"key":"YWJj","version":"1","value":"+/8="}],"more":true,"count":"3"}"#;
        assert_eq!(json("etcdserverpb.KV", "Range", &[frame(&range)], false), expected);
        assert_eq!(
            json("etcdserverpb.KV", "Range", &[frame(&RangeResponse::default())], false),
            "{}"
        );
    }

    #[test]
    fn lists_are_closed_and_empty_oneofs_are_written() {
        let responses = vec![
            ResponseOp {
                response: Some(response_op::Response::ResponseRange(RangeResponse::default())),
            },
            ResponseOp { response: None },
        ];
        let txn = TxnResponse { succeeded: true, responses, ..Default::default() };
        let expected = r#"{"succeeded":true,"responses":[{"response_range":{}},{}]}"#;
        assert_eq!(json("etcdserverpb.KV", "Txn", &[frame(&txn)], false), expected);
        let alarms = [1, 77].map(|alarm| AlarmMember { member_id: 5, alarm }).to_vec();
        let alarms = AlarmResponse { alarms, ..Default::default() };
        let expected =
            r#"{"alarms":[{"memberID":"5","alarm":"NOSPACE"},{"memberID":"5","alarm":77}]}"#;
        assert_eq!(json("etcdserverpb.Maintenance", "Alarm", &[frame(&alarms)], false), expected);
        let hash = HashResponse { hash: u32::MAX, ..Default::default() };
        assert_eq!(
            json("etcdserverpb.Maintenance", "Hash", &[frame(&hash)], false),
            r#"{"hash":4294967295}"#
        );
    }

    #[test]
    fn messages_of_a_stream_are_lines() {
        let event = Event {
            r#type: 1,
            kv: Some(KeyValue { key: "k".into(), ..Default::default() }),
            prev_kv: None,
        };
        let messages = [
            frame(&WatchResponse::default()),
            frame(&WatchResponse {
                cancel_reason: "<\"é\u{2028}\n".into(),
                events: vec![event],
                ..Default::default()
            }),
        ];
        let expected = "{\"result\":{}}\n{\"result\":{\"cancel_reason\":\"\\u003c\\\"é\\u2028\\n\",\"events\":[{\"type\":\"DELETE\",\"kv\":{\"key\":\"aw==\"}}]}}\n";
        assert_eq!(json("etcdserverpb.Watch", "Watch", &messages, true), expected);
    }
}
