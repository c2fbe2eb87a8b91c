//! The credentials that a request shows. Nothing of them is looked at before it matters.

use std::fmt;
use std::sync::Arc;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// The metadata keys of a token. etcd's clients use the first one, others the header that
/// HTTP has for it.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];
/// etcd's gateway marks its calls with this key. They come with the member's own certificate, which
/// says nothing about the caller.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// The common name of the certificate with which a client was let in. It is set only where that
/// name stands for a user (`--client-cert-auth`).
#[derive(Clone, Debug)]
pub struct CertificateName(pub Arc<str>);

/// What a request shows of its sender: a token, or else the name of a certificate.
#[derive(Clone, Default)]
pub struct Credentials {
    pub(super) token: Option<Token>,
    pub(super) name: Option<Arc<str>>,
}

/// A token as it was sent. A copy shares its bytes.
pub(super) type Token = MetadataValue<Ascii>;

impl Credentials {
    /// Takes the credentials of a call from its metadata and from the certificate of
    /// its connection.
    pub fn of<T>(request: &Request<T>) -> Self {
        Self::from_parts(request.metadata(), request.extensions().get())
    }

    /// Takes them of a call that no service has seen yet.
    pub fn of_call<B>(request: &http::Request<B>) -> Self {
        Self::from_parts(&MetadataMap::from_headers(request.headers().clone()), request.extensions().get())
    }

    fn from_parts(metadata: &MetadataMap, name: Option<&CertificateName>) -> Self {
        let token = TOKEN_KEYS.iter().find_map(|key| metadata.get(*key)).cloned();
        let name = name.filter(|_| token.is_none() && !metadata.contains_key(GATEWAY_KEY)).map(|CertificateName(name)| name.clone());
        Self { token, name }
    }
}

/// Returns the token of a call that no service has seen yet.
pub fn shown_token(headers: &http::HeaderMap) -> Option<&http::HeaderValue> {
    TOKEN_KEYS.iter().find_map(|key| headers.get(*key))
}

/// Returns the text of a token without the word that HTTP puts before it. It is empty if the
/// token isn't text.
pub(super) fn text(token: &Token) -> &str {
    let text = token.to_str().unwrap_or_default();
    text.strip_prefix("Bearer ").unwrap_or(text)
}

impl fmt::Debug for Credentials {
    /// Tokens are secrets, so only their presence is shown.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("token", &self.token.is_some()).field("name", &self.name).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_counts_before_a_certificate() {
        let name = CertificateName("alice".into());
        let shown = |fields: &[(&'static str, &'static str)]| {
            let mut metadata = MetadataMap::new();
            for (key, value) in fields {
                metadata.append(*key, MetadataValue::from_static(value));
            }
            let Credentials { token, name } = Credentials::from_parts(&metadata, Some(&name));
            (token.map(|token| text(&token).to_owned()), name.map(|name| name.to_string()))
        };
        assert_eq!(shown(&[]), (None, Some("alice".into())));
        assert_eq!(shown(&[("authorization", "Bearer x")]), (Some("x".into()), None));
        assert_eq!(shown(&[("authorization", "x"), ("token", "y"), ("token", "z")]), (Some("y".into()), None));
        assert_eq!(shown(&[("grpcgateway-accept", "*/*")]), (None, None));
    }
}
