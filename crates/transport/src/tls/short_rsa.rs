//! Fallback for RSA keys of 1024 to 2047 bits. Go accepts them, so old clusters have them, but
//! aws-lc supports only longer ones.
//!
//! A well-funded attacker may factor such a key; see docs/security.md.

use super::x509::{Hash, Key, Scheme};
use rsa::PrivateKey;
use rsa::pkcs1::{DecodeRsaPrivateKey, EncodeRsaPublicKey};
use rsa::pkcs8::{DecodePrivateKey, EncodePublicKey};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use std::sync::Arc;

/// A private key that aws-lc rejects.
#[derive(Clone, Debug)]
pub struct ShortRsaKey {
    secret: Arc<PrivateKey>,
    /// The public key.
    pub public: Key,
    /// The public key as a SubjectPublicKeyInfo.
    info: Vec<u8>,
}

impl ShortRsaKey {
    /// Parses a PKCS#1 or PKCS#8 key. `None` if it is invalid, or has fewer than 1024 or more than
    /// 2047 bits.
    pub fn new(der: &[u8]) -> Option<Self> {
        let secret = PrivateKey::from_pkcs1_der(der)
            .or_else(|_| PrivateKey::from_pkcs8_der(der).map_err(|_| ()))
            .ok()?;
        let open = secret.to_public_key();
        let public = Key::rsa(open.to_pkcs1_der().ok()?.as_bytes())
            .filter(|key| matches!(key, Key::Rsa(_, 1024..2048)))?;
        Some(Self {
            secret: Arc::new(secret),
            public,
            info: open.to_public_key_der().ok()?.as_bytes().to_vec(),
        })
    }

    /// Signs a message; `None` if the key is too short for the hash.
    pub fn sign(&self, message: &[u8], scheme: Scheme) -> Option<Vec<u8>> {
        let key = &self.secret;
        let signed = match scheme {
            Scheme::Rsa(Hash::Sha256) => key.pkcs1v15_sign::<Sha256>(message),
            Scheme::Rsa(Hash::Sha384) => key.pkcs1v15_sign::<Sha384>(message),
            Scheme::Rsa(Hash::Sha512) => key.pkcs1v15_sign::<Sha512>(message),
            Scheme::RsaPss(Hash::Sha256) => key.pss_sign::<Sha256>(message),
            Scheme::RsaPss(Hash::Sha384) => key.pss_sign::<Sha384>(message),
            Scheme::RsaPss(Hash::Sha512) => key.pss_sign::<Sha512>(message),
            Scheme::Ecdsa(_) | Scheme::Ed25519 => return None,
        };
        signed.ok()
    }
}

/// The handshake signature schemes for such a key, best first. PSS with SHA-512 doesn't fit into
/// 1024 bits.
const SCHEMES: [(SignatureScheme, Scheme); 4] = [
    (SignatureScheme::RSA_PSS_SHA256, Scheme::RsaPss(Hash::Sha256)),
    (SignatureScheme::RSA_PSS_SHA384, Scheme::RsaPss(Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA256, Scheme::Rsa(Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA384, Scheme::Rsa(Hash::Sha384)),
];

#[derive(Debug)]
struct ShortRsaSigner(ShortRsaKey, SignatureScheme, Scheme);

impl SigningKey for ShortRsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let (name, scheme) = SCHEMES.into_iter().find(|(name, _)| offered.contains(name))?;
        Some(Box::new(ShortRsaSigner(self.clone(), name, scheme)))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(SubjectPublicKeyInfoDer::from(&self.info[..]))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

impl Signer for ShortRsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.0.sign(message, self.2).ok_or_else(|| Error::General("the key can't sign".into()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.1
    }
}
