//! Request credentials: an auth token or the common name of a client certificate. They are
//! validated lazily.

use crate::audit::AuditedCall;
use std::fmt;
use std::sync::Arc;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// Metadata keys that carry a token. etcd's clients use the first, other clients the HTTP header.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];
/// etcd's gateway marks its requests with this key. They use the member's own certificate, which
/// does not identify the client.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// Common name of the verified client certificate. Set only where it identifies a user
/// (`--client-cert-auth`).
#[derive(Clone, Debug)]
pub struct CertificateName(pub Arc<str>);

/// A request's credentials: a token, or else a certificate's common name.
#[derive(Clone, Default)]
pub struct Credentials {
    pub(super) token: Option<Token>,
    pub(super) name: Option<Arc<str>>,
    audit: Option<Arc<AuditedCall>>,
}

/// A raw token. Clones share its bytes.
pub(super) type Token = MetadataValue<Ascii>;

impl Credentials {
    /// Extracts the credentials from the request's metadata and the connection's certificate.
    pub fn of<T>(request: &Request<T>) -> Self {
        Self::from_parts(request.metadata(), request.extensions())
    }

    /// Extracts the credentials from a raw HTTP request, before it is routed to a service.
    pub fn from_http<B>(request: &http::Request<B>) -> Self {
        Self::from_parts(
            &MetadataMap::from_headers(request.headers().clone()),
            request.extensions(),
        )
    }

    /// Adds to the request's audit record, if the audit log is on.
    pub fn audit(&self, add: impl FnOnce(&AuditedCall)) {
        if let Some(call) = &self.audit {
            add(call);
        }
    }

    fn from_parts(metadata: &MetadataMap, extensions: &http::Extensions) -> Self {
        let token = TOKEN_KEYS.iter().find_map(|key| metadata.get(*key)).cloned();
        let name = extensions
            .get::<CertificateName>()
            .filter(|_| token.is_none() && !metadata.contains_key(GATEWAY_KEY))
            .map(|CertificateName(name)| name.clone());
        Self { token, name, audit: extensions.get().cloned() }
    }
}

/// Returns the token in the headers of a raw HTTP request.
pub fn header_token(headers: &http::HeaderMap) -> Option<&http::HeaderValue> {
    TOKEN_KEYS.iter().find_map(|key| headers.get(*key))
}

/// Returns the token without its `Bearer` prefix, or an empty string if it is not ASCII.
pub(super) fn text(token: &Token) -> &str {
    let text = token.to_str().unwrap_or_default();
    text.strip_prefix("Bearer ").unwrap_or(text)
}

impl fmt::Debug for Credentials {
    /// Tokens are secrets, so only their presence is shown.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("token", &self.token.is_some())
            .field("name", &self.name)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_takes_precedence_over_a_certificate() {
        let name = CertificateName("alice".into());
        let parse = |fields: &[(&'static str, &'static str)]| {
            let mut metadata = MetadataMap::new();
            for (key, value) in fields {
                metadata.append(*key, MetadataValue::from_static(value));
            }
            let mut extensions = http::Extensions::new();
            extensions.insert(name.clone());
            let Credentials { token, name, .. } = Credentials::from_parts(&metadata, &extensions);
            (token.map(|token| text(&token).to_owned()), name.map(|name| name.to_string()))
        };
        assert_eq!(parse(&[]), (None, Some("alice".into())));
        assert_eq!(parse(&[("authorization", "Bearer x")]), (Some("x".into()), None));
        assert_eq!(
            parse(&[("authorization", "x"), ("token", "y"), ("token", "z")]),
            (Some("y".into()), None)
        );
        assert_eq!(parse(&[("grpcgateway-accept", "*/*")]), (None, None));
    }
}
