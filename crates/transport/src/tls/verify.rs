//! Certificate verifier for rustls: the certificate must chain to a trusted CA, must not be
//! revoked, and must pass the allow list.

use super::file_content::FileContent;
use super::files::{Reloading, content};
use super::in_use::{self, CertificateInUse};
use super::pem;
use super::rejection;
use super::settings::{Allowed, Settings, TlsError};
use super::trust::roots;
use super::x509::{Certificate, ChainError, Hash, Roots, Scheme, revoked, verify};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    SignatureScheme,
};
use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

/// Verifies clients of a server, and servers for a client.
#[derive(Debug)]
pub(super) struct Verifier {
    schemes: Vec<SignatureScheme>,
    roots: Reloading<Roots>,
    initial_roots: Weak<Roots>,
    /// The revoked serial numbers. While the CRL is unreadable, all certificates are rejected (fail
    /// closed).
    revoked: Option<Reloading<Option<HashSet<Vec<u8>>>>>,
    allowed: Allowed,
    pub insecure_skip_verify: bool,
}

impl Verifier {
    /// Reads the files that the settings name.
    ///
    /// # Errors
    /// The CA file can't be used.
    pub fn new(settings: &Settings, provider: &Arc<CryptoProvider>) -> Result<Arc<Self>, TlsError> {
        let roots = roots(settings.trusted_ca.as_deref())?;
        Ok(Arc::new(Self {
            schemes: provider.signature_verification_algorithms.supported_schemes(),
            initial_roots: Arc::downgrade(&roots.get()),
            roots,
            revoked: settings.revoked.clone().map(|path| {
                Reloading::new_or(
                    vec![path],
                    |paths: &[PathBuf]| read_revoked(&paths[0]).map(Some),
                    None,
                )
            }),
            allowed: settings.allowed.clone(),
            insecure_skip_verify: settings.insecure_skip_verify,
        }))
    }

    /// Verifies the certificates that the other side presented. `host` is set when that is a
    /// server.
    fn check(
        &self,
        leaf: &[u8],
        sent: &[CertificateDer<'_>],
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = parse(leaf)?;
        let sent = sent.iter().map(|der| parse(der)).collect::<Result<Vec<_>, _>>()?;
        let Err((error, explanation)) =
            self.verify_peer(&leaf, &sent, host, now.as_secs().cast_signed())
        else {
            return Ok(());
        };
        if host.is_none() {
            rejection::record(leaf, explanation);
        }
        Err(error)
    }

    /// Verifies the parsed certificates. An error comes with an explanation for the operator.
    pub fn verify_peer(
        &self,
        leaf: &Certificate,
        sent: &[Certificate],
        host: Option<&str>,
        now_secs: i64,
    ) -> Result<(), (Error, String)> {
        verify(leaf, sent, &self.roots.get(), host, now_secs).map_err(|refusal| {
            (
                to_rustls_error(&refusal, host.is_some()),
                rejection::explain_chain(&refusal, leaf, self.roots.paths(), now_secs),
            )
        })?;
        // As in etcd, a CRL applies regardless of its issuer, and to every certificate that was
        // sent.
        if let Some(file) = &self.revoked {
            let list = file.get();
            let is_revoked = |one: &Certificate| {
                (*list).as_ref().is_none_or(|serials| serials.contains(&one.serial))
            };
            if is_revoked(leaf) || sent.iter().any(is_revoked) {
                return Err((
                    CertificateError::Revoked.into(),
                    rejection::explain_revocation(file.paths(), list.is_some()),
                ));
            }
        }
        let is_allowed = match &self.allowed {
            Allowed::All => true,
            Allowed::CommonNames(names) => names.contains(&leaf.common_name),
            Allowed::Hosts(hosts) => hosts.iter().any(|host| leaf.matches_host(host)),
        };
        // The alert that follows is `bad certificate`, which etcd's clients know.
        if is_allowed {
            Ok(())
        } else {
            Err((
                CertificateError::NotValidForName.into(),
                rejection::explain_allow_list(&self.allowed),
            ))
        }
    }

    /// Whether the CA file was reloaded since the start.
    pub fn has_new_roots(&self) -> bool {
        Arc::as_ptr(&self.roots.get()) != self.initial_roots.as_ptr()
    }

    /// Whether the CA file or the revocation list has become unusable.
    pub fn is_stale(&self) -> bool {
        self.roots.is_stale() || self.revoked.as_ref().is_some_and(Reloading::is_stale)
    }

    /// The trusted CAs, unless verification is skipped.
    pub fn in_use(&self) -> Vec<CertificateInUse> {
        if self.insecure_skip_verify { Vec::new() } else { in_use::trusted(&self.roots) }
    }

    /// The file that these CAs are in.
    pub fn trusted_file(&self) -> Option<&PathBuf> {
        self.roots.paths().first()
    }
}

fn parse(der: &[u8]) -> Result<Certificate, Error> {
    Certificate::parse(der).map_err(|malformed| bad_certificate(malformed.to_string()))
}

/// Returns the error that makes rustls send the same alert as Go. A Go client has only one alert
/// for all server certificate errors.
fn to_rustls_error(refusal: &ChainError, is_server: bool) -> Error {
    match refusal {
        ChainError::UnknownAuthority if !is_server => CertificateError::UnknownIssuer.into(),
        ChainError::Expired if !is_server => CertificateError::Expired.into(),
        refusal => bad_certificate(refusal.to_string()),
    }
}

/// rustls derives the alert from the error's kind. This is the only kind that becomes `bad
/// certificate` and can carry a message.
fn bad_certificate(text: String) -> Error {
    let expected = ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
    CertificateError::NotValidForNameContext { expected, presented: vec![text] }.into()
}

/// Reads one revocation list in DER, or any number of them in PEM.
fn read_revoked(path: &Path) -> Result<HashSet<Vec<u8>>, TlsError> {
    let file = content(path)?;
    let blocks = pem::blocks(&file);
    let lists = if blocks.is_empty() {
        vec![file.clone()]
    } else {
        blocks.into_iter().map(|block| block.content).collect()
    };
    let serials = lists.iter().map(|list| revoked(list)).collect::<Result<Vec<_>, _>>();
    serials.map(|all| all.into_iter().flatten().collect()).map_err(|error| TlsError::Revoked {
        path: path.to_owned(),
        detail: format!("{error}: {}", FileContent::of(&file).kind("revocation list")),
    })
}

/// Verifies the handshake signature with the certificate's key. rustls can do that only for
/// certificates that it would accept itself.
fn check_handshake(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
    scheme: Option<Scheme>,
) -> Result<HandshakeSignatureValid, Error> {
    let scheme = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    match parse(leaf)?.key.has_signed(message, scheme, signed.signature()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Maps a signature scheme in TLS 1.2, where a curve may go with any hash.
fn scheme12(name: SignatureScheme) -> Option<Scheme> {
    Some(match name {
        SignatureScheme::RSA_PKCS1_SHA256 => Scheme::Rsa(Hash::Sha256),
        SignatureScheme::RSA_PKCS1_SHA384 => Scheme::Rsa(Hash::Sha384),
        SignatureScheme::RSA_PKCS1_SHA512 => Scheme::Rsa(Hash::Sha512),
        name => return scheme13(name),
    })
}

/// Maps a signature scheme in TLS 1.3, which has no PKCS#1 v1.5.
fn scheme13(name: SignatureScheme) -> Option<Scheme> {
    Some(match name {
        SignatureScheme::RSA_PSS_SHA256 => Scheme::RsaPss(Hash::Sha256),
        SignatureScheme::RSA_PSS_SHA384 => Scheme::RsaPss(Hash::Sha384),
        SignatureScheme::RSA_PSS_SHA512 => Scheme::RsaPss(Hash::Sha512),
        SignatureScheme::ECDSA_NISTP256_SHA256 => Scheme::Ecdsa(Hash::Sha256),
        SignatureScheme::ECDSA_NISTP384_SHA384 => Scheme::Ecdsa(Hash::Sha384),
        SignatureScheme::ECDSA_NISTP521_SHA512 => Scheme::Ecdsa(Hash::Sha512),
        SignatureScheme::ED25519 => Scheme::Ed25519,
        _ => return None,
    })
}

/// Implements the signature verification methods, which both traits require and which are the same
/// for both sides.
macro_rules! verifies_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_handshake(message, leaf, signed, scheme12(signed.scheme))
        }
        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_handshake(message, leaf, signed, scheme13(signed.scheme))
        }
        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.schemes.clone()
        }
    };
}

impl ClientCertVerifier for Verifier {
    /// The server sends no CA hints, so a client presents whatever certificate it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(leaf, chain, None, now)?;
        Ok(ClientCertVerified::assertion())
    }

    verifies_signatures!();
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.insecure_skip_verify {
            self.check(leaf, chain, Some(&name.to_str()), now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    verifies_signatures!();
}
