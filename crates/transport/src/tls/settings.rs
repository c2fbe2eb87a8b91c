//! TLS settings of one side, clients or peers, and the errors of loading them.

use super::file_content::FileContent;
use super::suites::Suites;
use std::io;
use std::path::PathBuf;

/// A certificate (with the chain that follows it) and its key, as PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairFiles {
    /// The file with the chain, leaf first.
    pub certificate: PathBuf,
    /// The file with the leaf's key.
    pub key: PathBuf,
}

/// The allow list for certificates from a trusted CA.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// All certificates.
    #[default]
    All,
    /// Certificates with one of these common names.
    CommonNames(Vec<String>),
    /// Certificates that are valid for one of these hosts.
    Hosts(Vec<String>),
}

/// The enabled protocol versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// TLS 1.2.
    pub tls12: bool,
    /// TLS 1.3.
    pub tls13: bool,
}

impl Default for Versions {
    fn default() -> Self {
        Self { tls12: true, tls13: true }
    }
}

/// The TLS settings of one side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The pair that a server presents. A client presents it too, if there is no `client_pair`.
    pub pair: Option<PairFiles>,
    /// The pair that a client presents.
    pub client_pair: Option<PairFiles>,
    /// The CA file for verifying the other side. Without it the system's trust store is used.
    pub trusted_ca: Option<PathBuf>,
    /// The certificate revocation list (CRL) file.
    pub revoked: Option<PathBuf>,
    /// Whether a server requires a client certificate (mTLS). A CA file alone implies this, as in
    /// etcd.
    pub client_cert_auth: bool,
    /// Which valid certificates are allowed.
    pub allowed: Allowed,
    /// Whether a client's certificate must match its source address.
    pub check_addresses: bool,
    /// Skips server verification. Set with auto TLS, because other members' self-signed
    /// certificates can't be verified.
    pub insecure_skip_verify: bool,
    /// Protocol versions.
    pub versions: Versions,
    /// Cipher suites of TLS 1.2.
    pub suites: Suites,
}

impl Settings {
    /// Whether a server requires a client certificate.
    pub fn requires_client_cert(&self) -> bool {
        self.client_cert_auth || self.trusted_ca.is_some()
    }
}

/// Why TLS can't be set up; the messages are Go's where it has one.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum TlsError {
    #[error("open {}: {}", path.display(), rusd_sys::os_error_text(error))]
    Open { path: PathBuf, error: io::Error },
    #[error("tls: {} ({})", found.missing(what), found.describe(what, path))]
    NoPem { what: &'static str, path: PathBuf, found: FileContent },
    #[error(
        "tls: failed to find certificate PEM data in certificate input, but did find a private \
         key; PEM inputs may have been switched (they are exchanged: {} holds the key, and {} \
         the certificate)", certificate.display(), key.display()
    )]
    Swapped { certificate: PathBuf, key: PathBuf },
    #[error("tls: private key does not match public key ({} is the key of another certificate than {})", key.display(), certificate.display())]
    WrongKey { certificate: PathBuf, key: PathBuf },
    #[error("tls: failed to parse private key ({})", found.describe("key", path))]
    Key { path: PathBuf, found: FileContent },
    #[error(
        "tls: failed to parse private key ({file} has a passphrase: it is encrypted, and the \
         passphrase can't be entered here. `openssl pkey -in {file} -out NEW` writes it without \
         one)", file = path.display()
    )]
    EncryptedKey { path: PathBuf },
    #[error("{detail} (a certificate in {})", path.display())]
    Malformed { path: PathBuf, detail: String },
    #[error("{detail} (the revocation list {})", path.display())]
    Revoked { path: PathBuf, detail: String },
    #[error("KeyFile and CertFile must both be present")]
    NoPair,
    #[error(
        "client certificates are required, but there is no CA to verify them: set \
         --trusted-ca-file"
    )]
    NoTrustedCa,
    #[error("{0}")]
    Rustls(#[from] rustls::Error),
}
