//! Lists the certificates that connections depend on, for expiry monitoring.

use super::files::Watched;
use super::pair::Shown;
use super::x509::{Certificate, Roots};
use std::path::{Path, PathBuf};

/// A certificate that this member presents, or a CA that it trusts. Equality compares all fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InUse {
    /// The file that holds it.
    pub file: PathBuf,
    /// Whether it is a trusted CA.
    pub vouches: bool,
    /// The certificate's subject.
    pub subject: String,
    /// When it expires, in Unix seconds and formatted.
    pub ends: (i64, String),
}

impl InUse {
    fn new(certificate: &Certificate, file: &Path, vouches: bool) -> Self {
        let ends = (certificate.valid_secs.1, certificate.ends());
        Self { file: file.to_owned(), vouches, subject: certificate.subject(), ends }
    }
}

impl Shown {
    /// The pair's certificate, and the intermediates that are presented with it.
    pub fn in_use(&self) -> Vec<InUse> {
        let Some(file) = self.0.paths().first() else { return Vec::new() };
        let chain = self.0.get().chain();
        // A root may be presented too, but verifiers ignore it.
        let needed = chain.iter().enumerate().filter(|(at, certificate)| *at == 0 || !certificate.is_self_signed());
        needed.map(|(_, certificate)| InUse::new(certificate, file, false)).collect()
    }
}

/// The CAs of a CA file. The system's trust store isn't monitored.
pub(super) fn trusted(roots: &Watched<Roots>) -> Vec<InUse> {
    let Some(file) = roots.paths().first() else { return Vec::new() };
    roots.get().all().map(|certificate| InUse::new(certificate, file, true)).collect()
}
