//! JSON Web Tokens (RFC 7519), with etcd's algorithms and options.
//!
//! Validation follows golang-jwt: `alg` must match the flag, and `exp` and `nbf`, if present, are
//! enforced to the second. Issuer, audience and issue time are ignored. A token carries the auth
//! revision at which it was issued, so any change to users makes it stale. A stale token
//! still serves for administration, so ours also carry a digest that ties them to the password.

use crate::requests::principal::Principal;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use rusd_config::text::os_error_text;
use rusd_storage::auth::AuthView;
use rusd_transport::tls::{Curve, Hash, Key, Scheme, ShortRsaKey, pem};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Size of the cache of verified tokens. Verifying a signature costs more than the request itself.
const MAX_CACHED_TOKENS: usize = 10_000;

/// The claim with the digest of the password.
const PASSWORD_CLAIM: &str = "rusd_credential";

/// A JWT configuration error. The messages are etcd's where it has one.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum JwtError {
    #[error("auth: invalid auth options")]
    Method,
    #[error("auth: missing key data")]
    NoKey,
    #[error("auth: public and private keys don't match")]
    Mismatch,
    #[error("auth: invalid auth options (open {}: {})", path.display(), os_error_text(error))]
    Open { path: PathBuf, error: std::io::Error },
    #[error("auth: the key in {} can't be used for {method}", path.display())]
    Key { path: PathBuf, method: String },
}

/// Signs and verifies tokens.
pub struct Jwt {
    method: &'static Method,
    signer: Option<Signer>,
    verifier: Verifier,
    ttl: Duration,
    verified: Mutex<HashMap<Box<str>, Claims>>,
}

#[derive(Clone)]
struct Claims {
    user: Box<str>,
    revision: u64,
    /// `None` in the tokens of etcd and of other issuers.
    password: Option<Box<str>>,
    /// Validity period, in Unix seconds.
    valid: (u64, u64),
}

struct Method {
    name: &'static str,
    kind: Kind,
}

enum Kind {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, Scheme),
    Ec(&'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm, Curve),
    Ed25519,
}

static METHODS: [Method; 13] = [
    Method { name: "HS256", kind: Kind::Hmac(hmac::HMAC_SHA256) },
    Method { name: "HS384", kind: Kind::Hmac(hmac::HMAC_SHA384) },
    Method { name: "HS512", kind: Kind::Hmac(hmac::HMAC_SHA512) },
    Method {
        name: "RS256",
        kind: Kind::Rsa(&signature::RSA_PKCS1_SHA256, Scheme::Rsa(Hash::Sha256)),
    },
    Method {
        name: "RS384",
        kind: Kind::Rsa(&signature::RSA_PKCS1_SHA384, Scheme::Rsa(Hash::Sha384)),
    },
    Method {
        name: "RS512",
        kind: Kind::Rsa(&signature::RSA_PKCS1_SHA512, Scheme::Rsa(Hash::Sha512)),
    },
    Method {
        name: "PS256",
        kind: Kind::Rsa(&signature::RSA_PSS_SHA256, Scheme::RsaPss(Hash::Sha256)),
    },
    Method {
        name: "PS384",
        kind: Kind::Rsa(&signature::RSA_PSS_SHA384, Scheme::RsaPss(Hash::Sha384)),
    },
    Method {
        name: "PS512",
        kind: Kind::Rsa(&signature::RSA_PSS_SHA512, Scheme::RsaPss(Hash::Sha512)),
    },
    Method {
        name: "ES256",
        kind: Kind::Ec(
            &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
            &signature::ECDSA_P256_SHA256_FIXED,
            Curve::P256,
        ),
    },
    Method {
        name: "ES384",
        kind: Kind::Ec(
            &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
            &signature::ECDSA_P384_SHA384_FIXED,
            Curve::P384,
        ),
    },
    Method {
        name: "ES512",
        kind: Kind::Ec(
            &signature::ECDSA_P521_SHA512_FIXED_SIGNING,
            &signature::ECDSA_P521_SHA512_FIXED,
            Curve::P521,
        ),
    },
    Method { name: "EdDSA", kind: Kind::Ed25519 },
];

enum Signer {
    Hmac(hmac::Key),
    Rsa(Box<RsaKeyPair>),
    /// RSA with less than 2048 bits.
    ShortRsa(ShortRsaKey),
    Ec(Box<EcdsaKeyPair>),
    Ed25519(Ed25519KeyPair),
}

enum Verifier {
    Hmac(hmac::Key),
    Public(Key),
}

impl Jwt {
    /// Loads the keys. Without a private key this member can only verify.
    ///
    /// # Errors
    /// The signing method is unknown, or there is no key for it.
    pub fn new(
        method: &str,
        private: Option<&Path>,
        public: Option<&Path>,
        ttl: Duration,
    ) -> Result<Self, JwtError> {
        let method = METHODS.iter().find(|known| known.name == method).ok_or(JwtError::Method)?;
        let read = |path: &Path| {
            std::fs::read(path).map_err(|error| JwtError::Open { path: path.into(), error })
        };
        let bad_key = |path: &Path| JwtError::Key { path: path.into(), method: method.name.into() };
        let (signer, verifier) = match method.kind {
            // The secret is the whole file, including a trailing newline.
            Kind::Hmac(algorithm) => {
                let secret = read(private.ok_or(JwtError::NoKey)?)?;
                // An empty secret would let any client forge tokens.
                if secret.is_empty() {
                    return Err(JwtError::NoKey);
                }
                let key = hmac::Key::new(algorithm, &secret);
                (Some(Signer::Hmac(key.clone())), Verifier::Hmac(key))
            }
            _ => {
                let signer = private
                    .map(|path| method.signer(&read(path)?).ok_or_else(|| bad_key(path)))
                    .transpose()?;
                let read_public_key = |path: &Path| {
                    pem::public_key(&read(path)?)
                        .filter(|key| method.accepts_key(key))
                        .ok_or_else(|| bad_key(path))
                };
                let given = public.map(read_public_key).transpose()?;
                let own = signer.as_ref().and_then(|signer| signer.public_key(method));
                if own.is_some() && given.is_some() && own != given {
                    return Err(JwtError::Mismatch);
                }
                (signer, Verifier::Public(own.or(given).ok_or(JwtError::NoKey)?))
            }
        };
        Ok(Self { method, signer, verifier, ttl, verified: Mutex::default() })
    }

    /// Returns a token for a user; `None` if this member can only verify.
    pub fn sign(&self, user: &str, auth_revision: u64) -> Option<String> {
        self.sign_for(user, auth_revision, None)
    }

    /// Like [`Self::sign`], for a token that ends with the password that has this hash.
    pub(super) fn sign_for(
        &self,
        user: &str,
        auth_revision: u64,
        password_hash: Option<&[u8]>,
    ) -> Option<String> {
        let expires = now().saturating_add(self.ttl.as_secs());
        let header = json!({"alg": self.method.name, "typ": "JWT"});
        let mut claims = json!({"exp": expires, "revision": auth_revision, "username": user});
        if let Some(hash) = password_hash {
            claims[PASSWORD_CLAIM] = password_digest(hash).into();
        }
        let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let message = format!("{}.{}", encode(&header), encode(&claims));
        let signature = self.signer.as_ref()?.sign(self.method, message.as_bytes())?;
        Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Returns the token's principal, or `None` if the token is invalid or expired.
    pub fn verify(&self, token: &str) -> Option<Principal> {
        self.claims(token).map(|claims| Principal::new(&claims.user, claims.revision))
    }

    /// Whether the token's user still exists, with the password that it has logged in with.
    pub(super) fn is_current(&self, token: &str, auth: &AuthView) -> bool {
        let Some(claims) = self.claims(token) else { return false };
        auth.user(&claims.user).is_some_and(|user| {
            claims.password.is_none_or(|digest| *digest == password_digest(user.password_hash()))
        })
    }

    fn claims(&self, token: &str) -> Option<Claims> {
        let known = self.verified.lock().get(token).cloned();
        let claims = match known {
            Some(claims) => claims,
            None => {
                let claims = self.read(token)?;
                let mut verified = self.verified.lock();
                if verified.len() >= MAX_CACHED_TOKENS {
                    verified.clear();
                }
                verified.insert(token.into(), claims.clone());
                claims
            }
        };
        let (from, until) = claims.valid;
        (from..until).contains(&now()).then_some(claims)
    }

    fn read(&self, token: &str) -> Option<Claims> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let decode =
            |part: &str| serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        if decode(header)?["alg"] != self.method.name {
            return None;
        }
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        match &self.verifier {
            Verifier::Hmac(key) => hmac::verify(key, message.as_bytes(), &signature).ok()?,
            Verifier::Public(key) => {
                self.method.verify(key, message.as_bytes(), &signature).then_some(())?
            }
        }
        let claims = decode(claims)?;
        // JSON numbers may be fractional. A non-numeric claim invalidates the token.
        let secs = |name: &str, absent: u64| match &claims[name] {
            Value::Null => Some(absent),
            value => value.as_f64().map(|secs| secs as u64),
        };
        Some(Claims {
            user: claims["username"].as_str()?.into(),
            revision: claims["revision"].as_f64()? as u64,
            password: claims[PASSWORD_CLAIM].as_str().map(Into::into),
            valid: (secs("nbf", 0)?, secs("exp", u64::MAX)?),
        })
    }
}

/// The key includes bcrypt's random salt, which no token has. So this is of no use for guessing.
fn password_digest(password_hash: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, password_hash);
    URL_SAFE_NO_PAD.encode(&hmac::sign(&key, PASSWORD_CLAIM.as_bytes()).as_ref()[..16])
}

fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Method {
    /// Whether the key type matches this method.
    fn accepts_key(&self, key: &Key) -> bool {
        match (&self.kind, key) {
            (Kind::Rsa(..), Key::Rsa(..)) | (Kind::Ed25519, Key::Ed25519(_)) => true,
            (Kind::Ec(_, _, curve), Key::Ec(own, _)) => curve == own,
            _ => false,
        }
    }

    fn verify(&self, key: &Key, message: &[u8], signature: &[u8]) -> bool {
        match (&self.kind, key) {
            (Kind::Rsa(_, scheme), key) => key.has_signed(message, *scheme, signature),
            // JWT encodes an ECDSA signature as two fixed-length integers, whereas certificates use
            // DER.
            (Kind::Ec(_, algorithm, _), Key::Ec(_, point)) => {
                UnparsedPublicKey::new(*algorithm, point).verify(message, signature).is_ok()
            }
            (Kind::Ed25519, key) => key.has_signed(message, Scheme::Ed25519, signature),
            _ => false,
        }
    }

    fn signer(&self, file: &[u8]) -> Option<Signer> {
        let key = pem::private_key(file)?.content;
        match &self.kind {
            Kind::Hmac(_) => None,
            Kind::Rsa(..) => {
                let pair = RsaKeyPair::from_pkcs8(&key).or_else(|_| RsaKeyPair::from_der(&key));
                pair.ok()
                    .map(|pair| Signer::Rsa(Box::new(pair)))
                    .or_else(|| ShortRsaKey::new(&key).map(Signer::ShortRsa))
            }
            Kind::Ec(algorithm, ..) => {
                let pair = EcdsaKeyPair::from_private_key_der(algorithm, &key)
                    .or_else(|_| EcdsaKeyPair::from_pkcs8(algorithm, &key));
                pair.ok().map(|pair| Signer::Ec(Box::new(pair)))
            }
            Kind::Ed25519 => {
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(&key).ok().map(Signer::Ed25519)
            }
        }
    }
}

impl Signer {
    fn public_key(&self, method: &Method) -> Option<Key> {
        match (self, &method.kind) {
            (Self::Rsa(pair), _) => Key::rsa(pair.public_key().as_ref()),
            (Self::ShortRsa(key), _) => Some(key.public.clone()),
            (Self::Ec(pair), Kind::Ec(_, _, curve)) => {
                Some(Key::Ec(*curve, pair.public_key().as_ref().to_vec()))
            }
            (Self::Ed25519(pair), _) => Some(Key::Ed25519(pair.public_key().as_ref().to_vec())),
            _ => None,
        }
    }

    fn sign(&self, method: &Method, message: &[u8]) -> Option<Vec<u8>> {
        match (self, &method.kind) {
            (Self::Hmac(key), _) => Some(hmac::sign(key, message).as_ref().to_vec()),
            (Self::Rsa(pair), Kind::Rsa(encoding, _)) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &SystemRandom::new(), message, &mut signature).ok()?;
                Some(signature)
            }
            (Self::ShortRsa(key), Kind::Rsa(_, scheme)) => key.sign(message, *scheme),
            (Self::Ec(pair), _) => {
                Some(pair.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec())
            }
            (Self::Ed25519(pair), _) => Some(pair.sign(message).as_ref().to_vec()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{
        KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512,
        PKCS_ED25519, PKCS_RSA_SHA256,
    };

    struct Keys {
        _directory: tempfile::TempDir,
        private: PathBuf,
        public: PathBuf,
    }

    fn keys(method: &str) -> Keys {
        let directory = tempfile::tempdir().expect("a directory");
        let (private, public) = (directory.path().join("private"), directory.path().join("public"));
        let (secret, open) = match method {
            method if method.starts_with("HS") => ("a secret\n".to_owned(), String::new()),
            method => {
                let algorithm = match method {
                    "ES256" => &PKCS_ECDSA_P256_SHA256,
                    "ES384" => &PKCS_ECDSA_P384_SHA384,
                    "ES512" => &PKCS_ECDSA_P521_SHA512,
                    "EdDSA" => &PKCS_ED25519,
                    _ => &PKCS_RSA_SHA256,
                };
                let pair = KeyPair::generate_for(algorithm).expect("a key");
                (pair.serialize_pem(), pair.public_key_pem())
            }
        };
        std::fs::write(&private, secret).expect("write succeeds");
        std::fs::write(&public, open).expect("write succeeds");
        Keys { _directory: directory, private, public }
    }

    #[test]
    fn each_method_signs_and_verifies() {
        for method in METHODS.iter().map(|method| method.name) {
            let (keys, others) = (keys(method), keys(method));
            let is_secret = method.starts_with("HS");
            let public = (!is_secret).then_some(keys.public.as_path());
            let ttl = Duration::from_secs(60);
            let signs = Jwt::new(method, Some(&keys.private), public, ttl).expect(method);
            let token = signs.sign("alice", 7).expect("has a private key");
            for _ in 0..2 {
                assert_eq!(signs.verify(&token), Some(Principal::new("alice", 7)), "{method}");
            }
            let (message, signature) = token.rsplit_once('.').expect("three parts");
            let (header, _) = message.split_once('.').expect("three parts");
            let forged = URL_SAFE_NO_PAD.encode(r#"{"username":"root","revision":7}"#);
            assert_eq!(signs.verify(&format!("{header}.{forged}.{signature}")), None);
            assert_eq!(
                signs.verify(&format!("{}.{forged}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#))),
                None
            );
            if is_secret {
                continue;
            }
            let verifies = Jwt::new(method, None, public, ttl).expect(method);
            assert_eq!(
                (verifies.verify(&token), verifies.sign("alice", 7)),
                (Some(Principal::new("alice", 7)), None)
            );
            let error = Jwt::new(method, Some(&keys.private), Some(&others.public), ttl)
                .err()
                .expect("key mismatch");
            assert_eq!(error.to_string(), "auth: public and private keys don't match");
            assert!(matches!(Jwt::new(method, None, None, ttl), Err(JwtError::NoKey)));
        }
    }

    #[test]
    fn a_token_expires() {
        let keys = keys("HS256");
        std::fs::write(&keys.public, "").expect("write succeeds");
        assert!(
            matches!(
                Jwt::new("HS256", Some(&keys.public), None, Duration::ZERO),
                Err(JwtError::NoKey)
            ),
            "an empty secret is rejected"
        );
        let jwt = Jwt::new("HS256", Some(&keys.private), None, Duration::ZERO).expect("a secret");
        assert_eq!(jwt.verify(&jwt.sign("alice", 1).expect("a secret")), None);
    }
    /// `tests/rules` has a key in every format that golang-jwt reads, each with a token that
    /// golang-jwt signed.
    #[test]
    fn etcd_keys_and_tokens_are_accepted() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/rules/certificates-tokens.json");
        let samples: Vec<Value> =
            serde_json::from_slice(&std::fs::read(path).expect("the fixture exists"))
                .expect("valid JSON");
        let directory = tempfile::tempdir().expect("a directory");
        for sample in samples {
            let text = |name: &str| sample["value"][name].as_str().expect("a string");
            let file = |name: &str| {
                let path = directory.path().join(name);
                std::fs::write(&path, text(name)).expect("write succeeds");
                path
            };
            let (private, public) = (file("private"), file("public"));
            for (private, public) in
                [(Some(&*private), Some(&*public)), (None, Some(&*public)), (Some(&*private), None)]
            {
                let jwt = Jwt::new(text("method"), private, public, Duration::from_secs(60))
                    .unwrap_or_else(|error| panic!("{error}: {sample}"));
                // A salted SHA-512 doesn't fit into 1024 bits, so Go can't sign either.
                let can_sign = sample["error"].is_null();
                assert_eq!(
                    jwt.verify(text("token")),
                    can_sign.then(|| Principal::new("alice", 7)),
                    "{sample}"
                );
                let own = jwt.sign("bob", 8).map(|token| jwt.verify(&token));
                assert_eq!(
                    own,
                    (can_sign && private.is_some()).then(|| Some(Principal::new("bob", 8))),
                    "{sample}"
                );
            }
        }
    }

    /// No altered token is valid.
    #[test]
    fn fuzz_jwt_tokens() {
        let issuers = ["HS256", "ES256", "EdDSA"].map(|method| {
            let keys = keys(method);
            let jwt = Jwt::new(method, Some(&keys.private), None, Duration::from_hours(24));
            let jwt = jwt.expect("a valid key");
            let token = jwt.sign("root", 7).expect("a private key");
            (jwt, token)
        });
        let seeds = issuers.each_ref().map(|(_, token)| token.clone().into_bytes());
        rusd_testkit::mutate::fuzz(&seeds, 9000, |input| {
            let text = String::from_utf8_lossy(input);
            for (jwt, token) in &issuers {
                assert_eq!(jwt.verify(&text).is_some(), text == *token);
            }
            seeds.iter().any(|seed| seed == input)
        });
    }

    /// Whatever the key's owner signs, a valid token names exactly the user in its claims.
    #[test]
    fn fuzz_jwt_claims() {
        let keys = keys("HS256");
        let jwt = Jwt::new("HS256", Some(&keys.private), None, Duration::ZERO).expect("a key");
        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256"}"#);
        let seed = br#"{"exp":1e11,"nbf":-1.5,"revision":7,"username":"r\u006fot"}"#;
        rusd_testkit::mutate::fuzz(&[seed.into()], 5000, |claims| {
            let message = format!("{header}.{}", URL_SAFE_NO_PAD.encode(claims));
            let signature =
                jwt.signer.as_ref().and_then(|it| it.sign(jwt.method, message.as_bytes()));
            let token = format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature.expect("a key")));
            let Some(principal) = jwt.verify(&token) else { return false };
            let claims: Value = serde_json::from_slice(claims).expect("valid JSON");
            assert_eq!(claims["username"], principal.name());
            assert!(claims["exp"].as_f64().is_none_or(|expiry| expiry + 5.0 > now() as f64));
            true
        });
    }
}
