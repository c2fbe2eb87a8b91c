//! Slow request log: logs each unary RPC that exceeds `--warning-unary-request-duration` when it
//! ends, or every unary RPC with `--log-level=debug`. The line has the client, the request size and
//! the keys. Values are never logged, nor is the content of non-KV requests, which may hold
//! passwords. Some RPCs are also sampled for the per-client statistics.

use crate::metrics::{CallKind, Method};
use parking_lot::Mutex;
use rusd_watch::client_stats::{ClientConn, ClientCounter, RequestSamples, SlowCall};
use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Code;

/// Bytes captured from the start of a request. This is enough, because the keys come first.
const CAPTURED_BYTES: usize = 240;
/// A gRPC message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// The start and size of a request, as received so far.
pub struct CapturedRequest {
    bytes: usize,
    kept: [u8; CAPTURED_BYTES],
}

impl Default for CapturedRequest {
    fn default() -> Self {
        Self { bytes: 0, kept: [0; CAPTURED_BYTES] }
    }
}

impl CapturedRequest {
    /// Appends received bytes.
    pub fn append(&mut self, data: &[u8]) {
        if let Some(rest) = self.kept.get_mut(self.bytes..) {
            let count = rest.len().min(data.len());
            rest[..count].copy_from_slice(&data[..count]);
        }
        self.bytes += data.len();
    }

    fn size(&self) -> usize {
        self.bytes.saturating_sub(PREFIX_BYTES)
    }

    /// Returns the beginning of the message, unless it is compressed.
    fn message(&self) -> Option<&[u8]> {
        self.kept[..self.bytes.min(CAPTURED_BYTES)].strip_prefix(&[0])?.get(PREFIX_BYTES - 1..)
    }

    /// Returns the short method name of a KV request, and its first key.
    fn first_key(&self, path: &str) -> Option<(&'static str, &[u8])> {
        let name = path.strip_prefix("/etcdserverpb.KV/")?;
        let (name, message) = (
            ["Range", "Put", "DeleteRange", "Txn"].into_iter().find(|known| *known == name)?,
            self.message()?,
        );
        let key = match (name, first_bytes(message)?) {
            ("Txn", (1, compare)) => first_bytes(compare).filter(|(number, _)| *number == 3),
            ("Txn", (_, operation)) => {
                let (_, request) = first_bytes(operation).filter(|(number, _)| *number <= 3)?;
                first_bytes(request).filter(|(number, _)| *number == 1)
            }
            (_, field) => Some(field).filter(|(number, _)| *number == 1),
        };
        Some((name, key?.1))
    }

    /// Describes a range, delete or put as etcd does. Returns an empty string for other RPCs.
    fn content(&self, path: &str) -> String {
        let (second, is_logged) = match path {
            "/etcdserverpb.KV/Range"
            | "/etcdserverpb.KV/RangeStream"
            | "/etcdserverpb.KV/DeleteRange" => ("range_end", true),
            "/etcdserverpb.KV/Put" => ("value_size", false),
            _ => return String::new(),
        };
        let Some(mut rest) = self.message() else { return String::new() };
        let mut text = String::new();
        // These are the tags of the first two fields, which both hold bytes.
        for (tag, name, is_logged) in [(0x0a, "key", true), (0x12, second, is_logged)] {
            let Some((length, after)) = rest.strip_prefix(&[tag]).and_then(length) else {
                continue;
            };
            let here = &after[..length.min(after.len())];
            // Writing to a String can't fail.
            let _ = match is_logged {
                true => write!(
                    text,
                    "{name}:\"{}{}\" ",
                    here.escape_ascii(),
                    if here.len() < length { "..." } else { "" }
                ),
                false => write!(text, "{name}:{length} "),
            };
            rest = &after[here.len()..];
        }
        text.truncate(text.trim_end().len());
        text
    }
}

/// Returns the field number and captured bytes of a message's first length-delimited field. Skips
/// small varint fields before it.
fn first_bytes(mut message: &[u8]) -> Option<(u8, &[u8])> {
    loop {
        let (tag, rest) = message.split_first()?;
        let (value, after) = length(rest)?;
        match tag & 0x87 {
            0 => message = after,
            2 => return Some((tag >> 3, &after[..value.min(after.len())])),
            _ => return None,
        }
    }
}

/// Decodes a varint length, and returns it with the remaining bytes.
fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut value = 0;
    for (at, byte) in bytes.iter().enumerate().take(5) {
        value |= usize::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Some((value, &bytes[at + 1..]));
        }
    }
    None
}

/// Times an RPC in flight.
pub struct RequestTimer {
    begin: Instant,
    limit: Duration,
    /// `None` for an RPC without a connection.
    caller: Option<Arc<ClientConn>>,
    captured: Arc<Mutex<CapturedRequest>>,
}

impl RequestTimer {
    /// Starts timing an RPC. Returns `None` for streams, which may last indefinitely.
    pub fn new(method: &Method, limit: Duration, caller: Option<&Arc<ClientConn>>) -> Option<Self> {
        (method.kind == CallKind::Unary).then(|| Self {
            begin: Instant::now(),
            limit,
            caller: caller.cloned(),
            captured: Arc::default(),
        })
    }

    /// Returns the capture buffer for the request.
    pub fn captured(&self) -> Arc<Mutex<CapturedRequest>> {
        self.captured.clone()
    }

    /// Samples some RPCs for the client's top-requests statistics.
    fn sample(&self, method: &Method) {
        let Some(client) = self.caller.as_ref().map(|caller| caller.client()) else { return };
        if RequestSamples::should_sample(client.counter(if method.writes {
            ClientCounter::Writes
        } else {
            ClientCounter::Calls
        })) && let Some((name, key)) = self.captured.lock().first_key(&method.path)
        {
            client.samples.record(name, key, method.writes);
        }
    }

    /// Logs the finished RPC if it was slow.
    pub fn ended(self, method: &Method, code: Code) {
        self.sample(method);
        let took = self.begin.elapsed();
        let is_slow = took > self.limit;
        if !is_slow && !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }
        let captured = self.captured.lock();
        let remote = self.caller.as_ref().map_or("", |caller| &*caller.remote);
        macro_rules! log_at {
            ($level:ident) => {
                tracing::$level!(
                    time_spent = ?took,
                    remote,
                    response_type = method.path,
                    request_size = captured.size(),
                    request_content = %captured.content(&method.path),
                    ?code,
                    expected = ?self.limit,
                    "request stats"
                )
            };
        }
        if is_slow {
            log_at!(warn)
        } else {
            log_at!(debug)
        }
        if let Some(caller) = self.caller.as_ref().filter(|_| is_slow) {
            caller.record_slow(SlowCall {
                at: Instant::now(),
                latency: took,
                client: remote.to_owned(),
                method: method.path.clone(),
                content: captured.content(&method.path),
                code: format!("{code:?}"),
                request_bytes: captured.size() as u64,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use rusd_api::etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
    };

    /// Captures a request in chunks of seven bytes.
    fn captured(message: &impl Message) -> CapturedRequest {
        let mut bytes = vec![0];
        bytes.extend(u32::try_from(message.encoded_len()).expect("small").to_be_bytes());
        message.encode(&mut bytes).expect("the buffer grows");
        let mut captured = CapturedRequest::default();
        bytes.chunks(7).for_each(|chunk| captured.append(chunk));
        assert_eq!(captured.size(), message.encoded_len());
        captured
    }

    #[test]
    fn keys_are_logged_and_values_are_not() {
        let range = RangeRequest {
            key: "/a\n".into(),
            range_end: "/b".into(),
            limit: 7,
            ..Default::default()
        };
        assert_eq!(
            captured(&range).content("/etcdserverpb.KV/Range"),
            r#"key:"/a\n" range_end:"/b""#
        );
        let all =
            DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: true };
        assert_eq!(
            captured(&all).content("/etcdserverpb.KV/DeleteRange"),
            r#"key:"\x00" range_end:"\x00""#
        );
        let put = PutRequest {
            key: "secret".into(),
            value: vec![b'v'; 100_000].into(),
            ..Default::default()
        };
        assert_eq!(
            captured(&put).content("/etcdserverpb.KV/Put"),
            r#"key:"secret" value_size:100000"#
        );
        assert_eq!(captured(&put).content("/etcdserverpb.Auth/Authenticate"), "");
    }

    #[test]
    fn the_first_key_of_a_call_is_found() {
        let put =
            PutRequest { key: "/put".into(), value: vec![b'v'; 1000].into(), ..Default::default() };
        assert_eq!(captured(&put).first_key("/etcdserverpb.KV/Put"), Some(("Put", &b"/put"[..])));
        assert_eq!(captured(&put).first_key("/etcdserverpb.Auth/Authenticate"), None);
        let keyless = PutRequest { value: "secret".into(), ..Default::default() };
        assert_eq!(captured(&keyless).first_key("/etcdserverpb.KV/Put"), None);
        let txn = |put| TxnRequest {
            success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
            ..Default::default()
        };
        assert_eq!(captured(&txn(keyless)).first_key("/etcdserverpb.KV/Txn"), None);
        let mut txn = txn(put);
        assert_eq!(captured(&txn).first_key("/etcdserverpb.KV/Txn"), Some(("Txn", &b"/put"[..])));
        txn.compare.push(Compare {
            result: 1,
            target: 2,
            key: "/compared".into(),
            ..Default::default()
        });
        assert_eq!(
            captured(&txn).first_key("/etcdserverpb.KV/Txn"),
            Some(("Txn", &b"/compared"[..]))
        );
    }

    #[test]
    fn truncated_or_malformed_requests_are_harmless() {
        let long =
            PutRequest { key: vec![b'k'; 1000].into(), value: "v".into(), ..Default::default() };
        let text = captured(&long).content("/etcdserverpb.KV/Put");
        assert!(text.starts_with("key:\"kkk") && text.ends_with("k...\""), "{text}");
        for bytes in [
            &[][..],
            &[1, 0, 0, 0, 9, 0x0a],
            &[0, 0, 0],
            &[0, 0, 0, 0, 9, 0x0a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
            &[0, 0, 0, 0, 2, 0x0a],
        ] {
            let mut asked = CapturedRequest::default();
            asked.append(bytes);
            assert_eq!(asked.content("/etcdserverpb.KV/Range"), "", "{bytes:?}");
        }
    }
}
