//! Public key parsing and signature verification.

use super::Malformed;
use super::der::{self, Fields, INTEGER, SEQUENCE, compound};
use aws_lc_rs::signature::{self as lc, ParsedPublicKey, UnparsedPublicKey, VerificationAlgorithm};

// DER-encoded OIDs.
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
const EC: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2];
const P224: &[u8] = &[0x2b, 0x81, 4, 0, 0x21];
const P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const P384: &[u8] = &[0x2b, 0x81, 4, 0, 0x22];
const P521: &[u8] = &[0x2b, 0x81, 4, 0, 0x23];
const NULL: &[u8] = &[5, 0];

/// The hash of a signature. SHA-1 and MD5 are omitted: their signatures can be forged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

/// A signature scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// RSA with PKCS#1 v1.5.
    Rsa(Hash),
    /// RSA-PSS with a salt as long as the hash.
    RsaPss(Hash),
    /// ECDSA over any curve.
    Ecdsa(Hash),
    /// Ed25519, which has a hash of its own.
    Ed25519,
}

/// A NIST curve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Curve {
    P256,
    P384,
    P521,
}

/// A public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key {
    /// A PKCS#1 key, and the length of its modulus in bits.
    Rsa(Vec<u8>, usize),
    /// An uncompressed point of a curve.
    Ec(Curve, Vec<u8>),
    /// Its 32 bytes.
    Ed25519(Vec<u8>),
    /// A key of another kind, whose signatures can't be checked.
    Unknown,
}

impl Scheme {
    /// Parses an AlgorithmIdentifier. `None` means an unsupported scheme, whose signatures never
    /// verify.
    pub(super) fn parse(algorithm: &[u8]) -> Result<Option<Self>, Malformed> {
        let fields = &mut Fields(algorithm);
        let id = fields.algorithm().ok_or(Malformed("malformed signature algorithm identifier"))?;
        Ok(match (id.strip_prefix(RSA), id.strip_prefix(EC)) {
            (Some([10]), _) => pss_hash(*fields).map(Self::RsaPss),
            (Some([kind @ 11..=13]), _) => {
                Some(Self::Rsa([Hash::Sha256, Hash::Sha384, Hash::Sha512][usize::from(kind - 11)]))
            }
            (_, Some([4, 3, kind @ 2..=4])) => {
                Some(Self::Ecdsa([Hash::Sha256, Hash::Sha384, Hash::Sha512][usize::from(kind - 2)]))
            }
            _ => (id == ED25519 && fields.is_empty()).then_some(Self::Ed25519),
        })
    }
}

/// The hash of RSASSA-PSS, if it is also that of the mask, and the salt is as long.
fn pss_hash(mut algorithm: Fields<'_>) -> Option<Hash> {
    let parameters = &mut algorithm.inside(SEQUENCE)?;
    let own = hash(parameters.inside(compound(0))?)?;
    let mask = &mut parameters.inside(compound(1))?.inside(SEQUENCE)?;
    let (is_known, of_mask) = (mask.identifier()?.strip_prefix(RSA) == Some(&[8]), hash(*mask)?);
    let salt = der::small(parameters.inside(compound(2))?.content(INTEGER)?)?;
    if !is_known || own != of_mask || !(parameters.is_empty() || parameters.0 == [0xa3, 3, 2, 1, 1])
    {
        return None;
    }
    match (own, salt) {
        ([1], 32) => Some(Hash::Sha256),
        ([2], 48) => Some(Hash::Sha384),
        ([3], 64) => Some(Hash::Sha512),
        _ => None,
    }
}

/// Returns the last arc of a hash's OID.
fn hash(mut named: Fields<'_>) -> Option<&[u8]> {
    let hash = &mut named.inside(SEQUENCE)?;
    let id = hash.identifier()?;
    (hash.is_empty() || hash.0 == NULL).then_some(id)?.strip_prefix(SHA2)
}

impl Key {
    /// Reads the content of a SubjectPublicKeyInfo.
    pub(super) fn parse(info: &[u8]) -> Result<Self, Malformed> {
        Self::read(&mut Fields(info))
            .ok_or(Malformed("malformed public key, or an unsupported curve"))
    }

    fn read(info: &mut Fields<'_>) -> Option<Self> {
        let algorithm = &mut info.inside(SEQUENCE)?;
        let (id, bits) = (algorithm.algorithm()?, &info.aligned_bits()?[..]);
        if id.strip_prefix(RSA) == Some(&[1]) {
            return Self::rsa(bits).filter(|_| algorithm.0 == NULL);
        }
        if id.strip_prefix(EC) == Some(&[2, 1]) {
            let (curve, curve_algorithm): (_, &'static dyn VerificationAlgorithm) =
                match algorithm.identifier()? {
                    P256 => (Curve::P256, &lc::ECDSA_P256_SHA256_ASN1),
                    P384 => (Curve::P384, &lc::ECDSA_P384_SHA384_ASN1),
                    P521 => (Curve::P521, &lc::ECDSA_P521_SHA512_ASN1),
                    P224 => return super::p224::is_on_curve(bits).then_some(Self::Unknown),
                    _ => return None,
                };
            let is_on_curve =
                bits.first() == Some(&4) && ParsedPublicKey::new(curve_algorithm, bits).is_ok();
            return is_on_curve.then(|| Self::Ec(curve, bits.to_vec()));
        }
        if id == ED25519 {
            return (algorithm.is_empty() && bits.len() == 32)
                .then(|| Self::Ed25519(bits.to_vec()));
        }
        Some(Self::Unknown)
    }

    /// Parses a PKCS#1 RSA key.
    pub fn rsa(key: &[u8]) -> Option<Self> {
        let numbers = &mut Fields(key).inside(SEQUENCE)?;
        let (modulus, exponent) = (numbers.number()?, numbers.number()?);
        let bits = modulus.len() * 8 - usize::try_from(modulus.first()?.leading_zeros()).ok()?;
        (!exponent.is_empty()).then(|| Self::Rsa(key.to_vec(), bits))
    }

    /// Parses a bare public key: a SubjectPublicKeyInfo or PKCS#1.
    pub fn parse_bare(key: &[u8]) -> Option<Self> {
        Self::read(&mut Fields(key).inside(SEQUENCE)?).or_else(|| Self::rsa(key))
    }

    /// Verifies a signature of `message` with this key.
    pub fn has_signed(&self, message: &[u8], scheme: Scheme, signature: &[u8]) -> bool {
        use {Curve::*, Hash::*, Scheme as By};
        let (algorithm, key): (&'static dyn VerificationAlgorithm, _) = match (self, scheme) {
            (Self::Rsa(key, ..2048), By::Rsa(_) | By::RsaPss(_)) => {
                return short_rsa_has_signed(key, message, scheme, signature);
            }
            (Self::Rsa(key, _), By::Rsa(Sha256)) => (&lc::RSA_PKCS1_2048_8192_SHA256, key),
            (Self::Rsa(key, _), By::Rsa(Sha384)) => (&lc::RSA_PKCS1_2048_8192_SHA384, key),
            (Self::Rsa(key, _), By::Rsa(Sha512)) => (&lc::RSA_PKCS1_2048_8192_SHA512, key),
            (Self::Rsa(key, _), By::RsaPss(Sha256)) => (&lc::RSA_PSS_2048_8192_SHA256, key),
            (Self::Rsa(key, _), By::RsaPss(Sha384)) => (&lc::RSA_PSS_2048_8192_SHA384, key),
            (Self::Rsa(key, _), By::RsaPss(Sha512)) => (&lc::RSA_PSS_2048_8192_SHA512, key),
            (Self::Ec(P256, key), By::Ecdsa(Sha256)) => (&lc::ECDSA_P256_SHA256_ASN1, key),
            (Self::Ec(P256, key), By::Ecdsa(Sha384)) => (&lc::ECDSA_P256_SHA384_ASN1, key),
            (Self::Ec(P256, key), By::Ecdsa(Sha512)) => (&lc::ECDSA_P256_SHA512_ASN1, key),
            (Self::Ec(P384, key), By::Ecdsa(Sha256)) => (&lc::ECDSA_P384_SHA256_ASN1, key),
            (Self::Ec(P384, key), By::Ecdsa(Sha384)) => (&lc::ECDSA_P384_SHA384_ASN1, key),
            (Self::Ec(P384, key), By::Ecdsa(Sha512)) => (&lc::ECDSA_P384_SHA512_ASN1, key),
            (Self::Ec(P521, key), By::Ecdsa(Sha256)) => (&lc::ECDSA_P521_SHA256_ASN1, key),
            (Self::Ec(P521, key), By::Ecdsa(Sha384)) => (&lc::ECDSA_P521_SHA384_ASN1, key),
            (Self::Ec(P521, key), By::Ecdsa(Sha512)) => (&lc::ECDSA_P521_SHA512_ASN1, key),
            (Self::Ed25519(key), By::Ed25519) => (&lc::ED25519, key),
            _ => return false,
        };
        UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
    }
}

/// Verifies a signature with a PKCS#1 public key that is too short for aws-lc.
fn short_rsa_has_signed(key: &[u8], message: &[u8], scheme: Scheme, signature: &[u8]) -> bool {
    use rsa::{PublicKey, pkcs1::DecodeRsaPublicKey, sha2};
    let Ok(key) = PublicKey::from_pkcs1_der(key) else { return false };
    let checked = match scheme {
        Scheme::Rsa(Hash::Sha256) => key.pkcs1v15_verify::<sha2::Sha256>(message, signature),
        Scheme::Rsa(Hash::Sha384) => key.pkcs1v15_verify::<sha2::Sha384>(message, signature),
        Scheme::Rsa(Hash::Sha512) => key.pkcs1v15_verify::<sha2::Sha512>(message, signature),
        Scheme::RsaPss(Hash::Sha256) => key.pss_verify::<sha2::Sha256>(message, signature),
        Scheme::RsaPss(Hash::Sha384) => key.pss_verify::<sha2::Sha384>(message, signature),
        Scheme::RsaPss(Hash::Sha512) => key.pss_verify::<sha2::Sha512>(message, signature),
        Scheme::Ecdsa(_) | Scheme::Ed25519 => return false,
    };
    checked.is_ok()
}
