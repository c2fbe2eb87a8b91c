//! Lists the certificates that connections depend on, for expiry monitoring.

use super::files::Reloading;
use super::pair::CertResolver;
use super::x509::{Certificate, Roots};
use std::path::{Path, PathBuf};

/// A certificate that this member presents, or a CA that it trusts. Equality compares all fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateInUse {
    /// The file that holds it.
    pub file: PathBuf,
    /// Whether it is a trusted CA.
    pub is_trusted_ca: bool,
    /// The certificate's subject.
    pub subject: String,
    /// The subject of the CA that signed it.
    pub issuer: String,
    /// When it expires, in Unix seconds and formatted.
    pub expiry: (i64, String),
}

impl CertificateInUse {
    fn new(certificate: &Certificate, file: &Path, is_trusted_ca: bool) -> Self {
        let expiry = (certificate.valid_secs.1, certificate.not_after());
        Self {
            file: file.to_owned(),
            is_trusted_ca,
            subject: certificate.subject(),
            issuer: certificate.issuer(),
            expiry,
        }
    }
}

impl CertResolver {
    /// The pair's certificate, and the intermediates that are presented with it.
    pub fn in_use(&self) -> Vec<CertificateInUse> {
        let Some(file) = self.files.paths().first() else { return Vec::new() };
        let chain = self.current().chain();
        // A root may be presented too, but verifiers ignore it.
        let needed = chain
            .iter()
            .enumerate()
            .filter(|(at, certificate)| *at == 0 || !certificate.is_self_signed());
        needed.map(|(_, certificate)| CertificateInUse::new(certificate, file, false)).collect()
    }
}

/// The CAs of a CA file. The system's trust store isn't monitored.
pub(super) fn trusted(roots: &Reloading<Roots>) -> Vec<CertificateInUse> {
    let Some(file) = roots.paths().first() else { return Vec::new() };
    roots.get().all().map(|certificate| CertificateInUse::new(certificate, file, true)).collect()
}
