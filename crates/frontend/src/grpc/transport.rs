//! grpc-go compatibility for errors that occur before a service sees a request. Translates tonic's
//! messages into the ones that clients and their tests expect.

use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use rusd_api::ValidationError;
use tonic::{Code, Status};

/// What was being decoded, which determines grpc-go's error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// The single request of a unary RPC.
    Request,
    /// One message of a stream.
    Stream,
}

/// Disables response compression unless the client compresses its requests, as grpc-go does. tonic
/// would compress for every client that accepts it. Many, such as kube-apiserver, accept it but do
/// not want it: compressing takes many times longer than sending.
pub fn mirror_compression(headers: &mut HeaderMap) {
    if super::find_header(headers, "grpc-encoding").is_none_or(|encoding| encoding == "identity") {
        headers.remove("grpc-accept-encoding");
    }
}

/// Translates a tonic decode error into grpc-go's; `None` for any other status.
pub fn decode_error(status: &Status, message_kind: MessageKind) -> Option<Status> {
    if !matches!(
        status.code(),
        Code::Internal | Code::OutOfRange | Code::ResourceExhausted | Code::Unimplemented
    ) {
        return None;
    }
    let message = status.message();
    if nested_too_deep(message) {
        return Some(ValidationError::TooManyOps.into());
    }
    too_large(message)
        .map(Status::resource_exhausted)
        .or_else(|| too_large_unpacked(message).map(Status::resource_exhausted))
        .or_else(|| malformed(message, message_kind).map(Status::internal))
        .or_else(|| unknown_encoding(message).map(Status::unimplemented))
        .or_else(|| {
            (message == "Unexpected EOF decoding stream.")
                .then(|| Status::unknown("unexpected EOF"))
        })
}

/// Translates tonic's error for an oversized message.
fn too_large(message: &str) -> Option<String> {
    let numbers = message
        .strip_prefix("Error, decoded message length too large: found ")?
        .strip_suffix(" bytes")?;
    let (found, limit) = numbers.split_once(" bytes, the limit is: ")?;
    Some(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

/// Translates tonic's error for a message that is oversized after decompression.
fn too_large_unpacked(message: &str) -> Option<String> {
    let limit = message
        .strip_prefix("Error decompressing: size limit, of ")?
        .strip_suffix(" bytes, exceeded while decompressing message")?;
    Some(format!("grpc: received message after decompression larger than max {limit}"))
}

/// Whether nested txns hit the decoder's recursion limit. They then have far too many operations,
/// which is the error that etcd returns.
fn nested_too_deep(message: &str) -> bool {
    message.contains("RequestOp.request") && message.contains("recursion limit reached")
}

fn malformed(message: &str, message_kind: MessageKind) -> Option<String> {
    let message = message.strip_suffix(", while sending request").unwrap_or(message);
    if let Some(detail) = message.strip_prefix("failed to decode Protobuf message: ") {
        let doing = match message_kind {
            MessageKind::Request => "error unmarshalling request",
            MessageKind::Stream => "failed to unmarshal the received message",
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
    message
        .strip_prefix("Error decompressing: ")
        .map(|detail| format!("grpc: failed to decompress the message: {detail}"))
}

fn unknown_encoding(message: &str) -> Option<String> {
    let encoding = message
        .strip_prefix("Content is compressed with `")?
        .strip_suffix("` which isn't supported")?;
    Some(format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}"))
}

/// Returns the error for an unknown method. `has_service` reports whether its service exists.
pub fn unknown_path(path: &str, has_service: impl FnOnce(&str) -> bool) -> Status {
    let bare = path.strip_prefix('/').unwrap_or(path);
    Status::unimplemented(match bare.rsplit_once('/') {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if has_service(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    })
}

/// Classification of a request's content type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentType {
    /// gRPC. Messages are decoded as protobuf, whichever format the type names.
    Grpc,
    /// Resembles gRPC, but is rejected.
    Unsupported,
    /// Anything else: plain HTTP.
    Other,
}

/// Classifies a request's content type.
pub fn content_type(headers: &HeaderMap) -> ContentType {
    let rest = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    match rest {
        Some([] | [b'+' | b';', ..]) => ContentType::Grpc,
        Some(_) => ContentType::Unsupported,
        None => ContentType::Other,
    }
}

/// Rejects a content type with grpc-go's message.
pub fn unsupported_type(headers: &HeaderMap) -> Response<tonic::body::Body> {
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let status = Status::invalid_argument(format!(
        "invalid gRPC request content-type {:?}",
        String::from_utf8_lossy(kind)
    ));
    let mut response = status.into_http();
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use rusd_api::etcdserverpb::{RequestOp, TxnRequest, request_op};

    fn translated(status: Status, message_kind: MessageKind) -> (Code, String) {
        let status = decode_error(&status, message_kind).expect("a known decode error");
        (status.code(), status.message().to_string())
    }

    #[test]
    fn oversized_messages_get_grpc_go_errors() {
        let tonic = Status::out_of_range(
            "Error, decoded message length too large: found 3000000 bytes, the limit is: \
             2097152 bytes",
        );
        assert_eq!(
            translated(tonic, MessageKind::Request),
            (
                Code::ResourceExhausted,
                "grpc: received message larger than max (3000000 vs. 2097152)".into()
            )
        );
        let tonic = Status::resource_exhausted(
            "Error decompressing: size limit, of 2097152 bytes, exceeded while decompressing \
             message",
        );
        assert_eq!(
            translated(tonic, MessageKind::Request),
            (
                Code::ResourceExhausted,
                "grpc: received message after decompression larger than max 2097152".into()
            )
        );
    }

    #[test]
    fn malformed_messages_get_grpc_go_errors() {
        let decode = || {
            Status::internal(
                "failed to decode Protobuf message: RangeRequest.key: buffer underflow",
            )
        };
        let text = "proto: cannot parse invalid wire-format data";
        assert_eq!(
            translated(decode(), MessageKind::Request),
            (Code::Internal, format!("grpc: error unmarshalling request: {text}"))
        );
        assert_eq!(
            translated(decode(), MessageKind::Stream),
            (Code::Internal, format!("grpc: failed to unmarshal the received message: {text}"))
        );
        for innocent in [
            Status::cancelled("x"),
            Status::internal("x"),
            Status::unimplemented("auth is not implemented yet"),
        ] {
            assert!(decode_error(&innocent, MessageKind::Request).is_none());
        }
    }

    #[test]
    fn deeply_nested_txns_have_too_many_operations() {
        let request = (0..400).fold(TxnRequest::default(), |inner, _| {
            let request =
                Some(request_op::Request::RequestTxn(rusd_storage::command::Nested(inner)));
            TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() }
        });
        let error = TxnRequest::decode(&request.encode_to_vec()[..]).expect_err("there is a bound");
        let status = Status::internal(format!("failed to decode Protobuf message: {error}"));
        let text = "etcdserver: too many operations in txn request";
        assert_eq!(translated(status, MessageKind::Request), (Code::InvalidArgument, text.into()));
    }

    #[test]
    fn unknown_paths_are_classified() {
        let text = |path: &str| {
            unknown_path(path, |service| service == "etcdserverpb.KV").message().to_string()
        };
        assert_eq!(
            text("/etcdserverpb.KV/Nope"),
            "unknown method Nope for service etcdserverpb.KV"
        );
        assert_eq!(text("/a/b/c"), "unknown service a/b");
        assert_eq!(text("/Range"), "malformed method name: \"/Range\"");
    }

    #[test]
    fn content_types_are_classified() {
        for (text, kind) in [
            ("application/grpc", ContentType::Grpc),
            ("application/grpc+proto", ContentType::Grpc),
            ("application/grpc;x=y", ContentType::Grpc),
            ("application/grpc-web", ContentType::Unsupported),
            ("application/json", ContentType::Other),
        ] {
            let headers =
                HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(text))]);
            assert_eq!(content_type(&headers), kind, "{text}");
        }
        assert_eq!(content_type(&HeaderMap::new()), ContentType::Other);
    }
}
