//! Maps HTTP request headers to gRPC metadata.

use http::{HeaderMap, HeaderName, header};

/// Reserved gRPC headers, which grpc-go never sends as user metadata.
const RESERVED: [&str; 8] = [
    "content-type",
    "user-agent",
    "te",
    "grpc-encoding",
    "grpc-message",
    "grpc-message-type",
    "grpc-status",
    "grpc-timeout",
];

/// Returns the RPC's metadata: the token and the `Grpc-Metadata-` headers. Binary metadata is
/// dropped, because no method reads any.
pub fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix("grpc-metadata-") {
            _ if name == header::AUTHORIZATION => Some(header::AUTHORIZATION),
            Some(name)
                if RESERVED.contains(&name)
                    || name.ends_with("-bin")
                    || value.to_str().is_err() =>
            {
                None
            }
            Some(name) => HeaderName::try_from(name).ok(),
            None => None,
        };
        if let Some(name) = name {
            metadata.append(name, value.clone());
        }
    }
    metadata
}

/// Whether a form POST overrides its method with another, which the gateway never supports.
pub fn has_method_override(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/x-www-form-urlencoded")
        && headers.get("x-http-method-override").is_some_and(|method| {
            !method.is_empty() && !method.as_bytes().eq_ignore_ascii_case(b"POST")
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn only_the_token_and_metadata_are_forwarded() {
        let given = [
            ("authorization", "Bearer x"),
            ("accept", "*/*"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-te", "x"),
            ("grpc-metadata-x-bin", "AA"),
            ("grpc-metadata-", "x"),
        ];
        let headers: HeaderMap = given
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        let metadata = metadata(&headers);
        let names: Vec<_> =
            metadata.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
        assert_eq!(names, [("authorization", &b"Bearer x"[..]), ("hasleader", b"true")]);
    }
}
