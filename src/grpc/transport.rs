//! grpc-go's words for what goes wrong before a service sees a request. tonic has words of its own,
//! but clients and their tests know Go's.

use crate::pb::Refusal;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use tonic::{Code, Status};

/// How a request was to be read. It decides how Go words a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// It was the only message of a call.
    Request,
    /// It was one message of a stream.
    Stream,
}

/// Drops the offer to read compressed answers if the client doesn't compress its own messages.
/// tonic would compress for everybody who could read that, but grpc-go does it only for those who
/// compress, too. Many clients could and don't want it, such as a kube-apiserver: compressing takes
/// many times as long as sending.
pub fn compress_for_who_compresses(headers: &mut HeaderMap) {
    if headers.get("grpc-encoding").is_none_or(|encoding| encoding == "identity") {
        headers.remove("grpc-accept-encoding");
    }
}

/// Returns the status of a request that couldn't be read, in grpc-go's words; `None` if this status
/// says something else.
pub fn unreadable(status: &Status, reading: Reading) -> Option<Status> {
    if !matches!(status.code(), Code::Internal | Code::OutOfRange | Code::ResourceExhausted | Code::Unimplemented) {
        return None;
    }
    let message = status.message();
    if nested_too_deep(message) {
        return Some(Refusal::TooManyOps.into());
    }
    too_large(message)
        .map(Status::resource_exhausted)
        .or_else(|| too_large_unpacked(message).map(Status::resource_exhausted))
        .or_else(|| malformed(message, reading).map(Status::internal))
        .or_else(|| unknown_encoding(message).map(Status::unimplemented))
        .or_else(|| (message == "Unexpected EOF decoding stream.").then(|| Status::unknown("unexpected EOF")))
}

/// Understands tonic's words for a message that is too large.
fn too_large(message: &str) -> Option<String> {
    let numbers = message.strip_prefix("Error, decoded message length too large: found ")?.strip_suffix(" bytes")?;
    let (found, limit) = numbers.split_once(" bytes, the limit is: ")?;
    Some(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

/// Understands tonic's words for a compressed message that is too large.
fn too_large_unpacked(message: &str) -> Option<String> {
    let limit =
        message.strip_prefix("Error decompressing: size limit, of ")?.strip_suffix(" bytes, exceeded while decompressing message")?;
    Some(format!("grpc: received message after decompression larger than max {limit}"))
}

/// Whether txns lie so deep inside of each other that they aren't even read. They have far more
/// operations than are allowed, which is what etcd says.
fn nested_too_deep(message: &str) -> bool {
    message.contains("RequestOp.request") && message.contains("recursion limit reached")
}

fn malformed(message: &str, reading: Reading) -> Option<String> {
    let message = message.strip_suffix(", while sending request").unwrap_or(message);
    if let Some(detail) = message.strip_prefix("failed to decode Protobuf message: ") {
        let doing = match reading {
            Reading::Request => "error unmarshalling request",
            Reading::Stream => "failed to unmarshal the received message",
        };
        let what = if detail.contains("not UTF-8") {
            "string field contains invalid UTF-8"
        } else {
            "proto: cannot parse invalid wire-format data"
        };
        return Some(format!("grpc: {doing}: {what}"));
    }
    if message.ends_with("with compressed-flag but no grpc-encoding was specified") {
        return Some("grpc: compressed flag set with identity or empty encoding".into());
    }
    if let Some((_, flag)) = message.split_once("invalid compression flag: ") {
        let flag = flag.split(' ').next().unwrap_or_default();
        return Some(format!("grpc: received unexpected payload format {flag}"));
    }
    message.strip_prefix("Error decompressing: ").map(|detail| format!("grpc: failed to decompress the message: {detail}"))
}

fn unknown_encoding(message: &str) -> Option<String> {
    let encoding = message.strip_prefix("Content is compressed with `")?.strip_suffix("` which isn't supported")?;
    Some(format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}"))
}

/// Refuses a path at which nobody answers. `knows` says whether there is such a service.
pub fn unknown_path(path: &str, knows: impl FnOnce(&str) -> bool) -> Status {
    let bare = path.strip_prefix('/').unwrap_or(path);
    Status::unimplemented(match bare.rsplit_once('/') {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if knows(service) => format!("unknown method {method} for service {service}"),
        Some((service, _)) => format!("unknown service {service}"),
    })
}

/// What a content type means to whoever speaks gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentType {
    /// It is gRPC's. Whatever message format it names, only protobuf is understood.
    Grpc,
    /// It looks like gRPC's, and is refused.
    Unfit,
    /// It is something else, such as a page.
    Other,
}

/// Judges a request's content type.
pub fn content_type(headers: &HeaderMap) -> ContentType {
    let rest = headers.get(header::CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    match rest {
        Some([] | [b'+' | b';', ..]) => ContentType::Grpc,
        Some(_) => ContentType::Unfit,
        None => ContentType::Other,
    }
}

/// Refuses a content type in grpc-go's words.
pub fn unsupported_type(headers: &HeaderMap) -> Response<tonic::body::Body> {
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let status = Status::invalid_argument(format!("invalid gRPC request content-type {:?}", String::from_utf8_lossy(kind)));
    let mut response = status.into_http();
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::{RequestOp, TxnRequest, request_op};
    use prost::Message as _;

    fn translated(status: Status, reading: Reading) -> (Code, String) {
        let status = unreadable(&status, reading).expect("it is understood");
        (status.code(), status.message().to_string())
    }

    #[test]
    fn a_message_over_the_limit_is_told_in_go_words() {
        let tonic = Status::out_of_range("Error, decoded message length too large: found 3000000 bytes, the limit is: 2097152 bytes");
        assert_eq!(
            translated(tonic, Reading::Request),
            (Code::ResourceExhausted, "grpc: received message larger than max (3000000 vs. 2097152)".into())
        );
        let tonic = Status::resource_exhausted("Error decompressing: size limit, of 2097152 bytes, exceeded while decompressing message");
        assert_eq!(
            translated(tonic, Reading::Request),
            (Code::ResourceExhausted, "grpc: received message after decompression larger than max 2097152".into())
        );
    }

    #[test]
    fn malformed_messages_are_told_in_go_words() {
        let decode = || Status::internal("failed to decode Protobuf message: RangeRequest.key: buffer underflow");
        let text = "proto: cannot parse invalid wire-format data";
        assert_eq!(translated(decode(), Reading::Request), (Code::Internal, format!("grpc: error unmarshalling request: {text}")));
        assert_eq!(
            translated(decode(), Reading::Stream),
            (Code::Internal, format!("grpc: failed to unmarshal the received message: {text}"))
        );
        for innocent in [Status::cancelled("x"), Status::internal("x"), Status::unimplemented("auth is not implemented yet")] {
            assert!(unreadable(&innocent, Reading::Request).is_none());
        }
    }

    #[test]
    fn txns_without_end_have_too_many_operations() {
        let request = (0..400).fold(TxnRequest::default(), |inner, _| {
            let request = Some(request_op::Request::RequestTxn(rusd_storage::command::Nested(inner)));
            TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() }
        });
        let error = TxnRequest::decode(&request.encode_to_vec()[..]).expect_err("there is a bound");
        let status = Status::internal(format!("failed to decode Protobuf message: {error}"));
        let text = "etcdserver: too many operations in txn request";
        assert_eq!(translated(status, Reading::Request), (Code::InvalidArgument, text.into()));
    }

    #[test]
    fn paths_are_told_apart() {
        let text = |path: &str| unknown_path(path, |service| service == "etcdserverpb.KV").message().to_string();
        assert_eq!(text("/etcdserverpb.KV/Nope"), "unknown method Nope for service etcdserverpb.KV");
        assert_eq!(text("/a/b/c"), "unknown service a/b");
        assert_eq!(text("/Range"), "malformed method name: \"/Range\"");
    }

    #[test]
    fn content_types_are_told_apart() {
        for (text, kind) in [
            ("application/grpc", ContentType::Grpc),
            ("application/grpc+proto", ContentType::Grpc),
            ("application/grpc;x=y", ContentType::Grpc),
            ("application/grpc-web", ContentType::Unfit),
            ("application/json", ContentType::Other),
        ] {
            let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(text))]);
            assert_eq!(content_type(&headers), kind, "{text}");
        }
        assert_eq!(content_type(&HeaderMap::new()), ContentType::Other);
    }
}
