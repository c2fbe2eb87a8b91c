//! Cipher suite selection: parses `--cipher-suites` by Go's names, which are IANA's.
//!
//! Only TLS 1.2 suites can be chosen, as in Go: the three of TLS 1.3 are always on. rustls has no
//! suites with CBC, RC4, 3DES or RSA key exchange. Their names are recognized, so that an old
//! configuration still parses, but they are never offered.

use rustls::CipherSuite;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use std::sync::Arc;

/// The suites that rustls has, by all names that Go knows for them.
const SUPPORTED: &[(&str, CipherSuite)] = &[
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_AES_128_GCM_SHA256", CipherSuite::TLS13_AES_128_GCM_SHA256),
    ("TLS_AES_256_GCM_SHA384", CipherSuite::TLS13_AES_256_GCM_SHA384),
    ("TLS_CHACHA20_POLY1305_SHA256", CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
];

/// The suites that Go knows and rustls doesn't have.
const UNSUPPORTED: &[&str] = &[
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// The cipher suites to offer; the default is all supported ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suites {
    chosen: Option<Vec<CipherSuite>>,
    /// Requested suites that aren't supported.
    pub missing: Vec<String>,
}

/// An unknown suite name. The message is etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unexpected TLS cipher suite {0:?}")]
pub struct UnknownSuite(pub String);

impl Suites {
    /// Returns the names that can be chosen.
    pub fn known() -> impl Iterator<Item = &'static str> {
        SUPPORTED.iter().map(|(name, _)| *name)
    }

    /// Chooses suites by name. No names at all mean all suites.
    ///
    /// # Errors
    /// Go doesn't know one of them either.
    pub fn named<'a>(names: impl Iterator<Item = &'a str>) -> Result<Self, UnknownSuite> {
        let mut suites = Self::default();
        for name in names {
            let chosen = suites.chosen.get_or_insert_default();
            match SUPPORTED.iter().find(|(supported, _)| *supported == name) {
                Some((_, suite)) => chosen.push(*suite),
                None if UNSUPPORTED.contains(&name) => suites.missing.push(name.to_owned()),
                None => return Err(UnknownSuite(name.to_owned())),
            }
        }
        Ok(suites)
    }

    /// Returns the crypto provider for a rustls configuration.
    ///
    /// The key exchange groups are listed here, because rustls' own order puts P-384 first for
    /// clients without ML-KEM (Go before 1.24, most other languages). That costs them another round
    /// trip and a slow curve in every handshake. Among these three the client's order decides.
    pub(super) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = aws_lc_rs::default_provider();
        provider.kx_groups = vec![
            aws_lc_rs::kx_group::X25519MLKEM768,
            aws_lc_rs::kx_group::X25519,
            aws_lc_rs::kx_group::SECP256R1,
        ];
        if let Some(chosen) = &self.chosen {
            provider
                .cipher_suites
                .retain(|suite| suite.tls13().is_some() || chosen.contains(&suite.suite()));
        }
        Arc::new(provider)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_are_chosen_by_gos_names() {
        let suites = |names: &[&str]| Suites::named(names.iter().copied());
        assert_eq!(suites(&[]), Ok(Suites::default()));
        let one = suites(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_RSA_WITH_AES_128_CBC_SHA"])
            .expect("both are known");
        assert_eq!(
            (one.provider().cipher_suites.len(), one.missing.len()),
            (4, 1),
            "one, and all of TLS 1.3"
        );
        let error =
            suites(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "nope"]).expect_err("unknown");
        assert_eq!(error.to_string(), "unexpected TLS cipher suite \"nope\"");
    }
}
