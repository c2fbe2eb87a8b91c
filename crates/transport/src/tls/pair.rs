//! Loads a certificate chain and its private key, and provides them to rustls.

use super::file_content::FileContent;
use super::files::{Reloading, content};
use super::pem;
use super::settings::{PairFiles, TlsError};
use super::short_rsa::ShortRsaKey;
use super::x509::Certificate;
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SigningKey};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The certificate and key that one side presents to the other.
#[derive(Debug)]
pub(super) struct CertKeyPair {
    key: Arc<CertifiedKey>,
    /// The parsed leaf certificate; `None` if it is malformed.
    pub leaf: Option<Certificate>,
}

impl CertKeyPair {
    /// The certificates that can be parsed, leaf first.
    pub fn chain(&self) -> Vec<Certificate> {
        self.key.cert.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
    }
}

impl Certificate {
    /// Reads the first certificate in a PEM file.
    ///
    /// # Errors
    /// The file can't be read, or has no valid certificate.
    pub fn of_file(path: &Path) -> Result<Self, TlsError> {
        let file = content(path)?;
        let first = pem::certificates(&file).into_iter().next();
        let first = first.ok_or_else(|| TlsError::NoPem {
            what: "certificate",
            path: path.to_owned(),
            found: FileContent::of(&file),
        })?;
        Self::parse(&first).map_err(|error| TlsError::Malformed {
            path: path.to_owned(),
            detail: error.to_string(),
        })
    }

    /// Reads all certificates in a PEM file, skipping malformed ones.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn all_of_file(path: &Path) -> Result<Vec<Self>, TlsError> {
        Ok(pem::certificates(&content(path)?)
            .iter()
            .filter_map(|der| Self::parse(der).ok())
            .collect())
    }
}

/// Presents the pair that the files hold at the time of each handshake.
#[derive(Debug)]
pub(super) struct CertResolver {
    pub files: Reloading<CertKeyPair>,
    pub is_server: bool,
    /// What the files held at the start.
    pub initial: Arc<CertKeyPair>,
    last_presented: Mutex<Arc<CertKeyPair>>,
}

impl CertResolver {
    /// Reads the files.
    ///
    /// # Errors
    /// They hold no usable pair.
    pub fn new(
        files: &PairFiles,
        provider: &Arc<CryptoProvider>,
        is_server: bool,
    ) -> Result<Self, TlsError> {
        let provider = provider.clone();
        let read = move |paths: &[PathBuf]| read(paths, &provider);
        let files = Reloading::new(vec![files.certificate.clone(), files.key.clone()], read)?;
        let initial = files.get();
        Ok(Self { files, is_server, last_presented: Mutex::new(initial.clone()), initial })
    }

    /// The pair to present. One without the needed key usage does not replace one that still works.
    pub fn current(&self) -> Arc<CertKeyPair> {
        let loaded = self.files.get();
        let mut last = self.last_presented.lock();
        let is_fit = |leaf: &Certificate| leaf.has_usage(self.is_server);
        let works =
            |leaf| is_fit(leaf) && leaf.is_valid_at(UnixTime::now().as_secs().cast_signed());
        if loaded.leaf.as_ref().is_none_or(is_fit) || !last.leaf.as_ref().is_some_and(works) {
            *last = loaded;
        }
        last.clone()
    }
}

impl rustls::server::ResolvesServerCert for CertResolver {
    fn resolve(&self, _: rustls::server::ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().key.clone())
    }
}

impl rustls::client::ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current().key.clone())
    }
    fn has_certs(&self) -> bool {
        true
    }
}

fn read(paths: &[PathBuf], provider: &CryptoProvider) -> Result<CertKeyPair, TlsError> {
    let [certificate, key] = paths else { return Err(TlsError::NoPair) };
    let file = content(certificate)?;
    let chain = pem::certificates(&file);
    let Some(first) = chain.first() else {
        let holds = |file: &[u8], what: fn(&pem::Block) -> bool| pem::blocks(file).iter().any(what);
        let are_swapped = holds(&file, pem::Block::is_private_key)
            && holds(&content(key)?, pem::Block::is_certificate);
        return Err(match are_swapped {
            true => TlsError::Swapped { certificate: certificate.clone(), key: key.clone() },
            false => TlsError::NoPem {
                what: "certificate",
                path: certificate.clone(),
                found: FileContent::of(&file),
            },
        });
    };
    // A certificate that can't be parsed is still presented. The verifier decides.
    let leaf = Certificate::parse(first).ok();
    let private = private_key(key, provider)?;
    if let (Some(leaf), Some(public)) = (&leaf, private.public_key())
        && leaf.encoded_key != public.as_ref()
    {
        return Err(TlsError::WrongKey { certificate: certificate.clone(), key: key.clone() });
    }
    Ok(CertKeyPair {
        key: Arc::new(CertifiedKey::new(chain.into_iter().map(Into::into).collect(), private)),
        leaf,
    })
}

/// Reads a private key. The PEM label often names the wrong encoding, so all are tried, as in Go.
fn private_key(path: &Path, provider: &CryptoProvider) -> Result<Arc<dyn SigningKey>, TlsError> {
    let (path, file) = (path.to_owned(), content(path)?);
    let Some(block) = pem::private_key(&file) else {
        return Err(TlsError::NoPem { what: "key", path, found: FileContent::of(&file) });
    };
    let der = || block.content.clone();
    let encodings = [
        PrivateKeyDer::Pkcs1(der().into()),
        PrivateKeyDer::Pkcs8(der().into()),
        PrivateKeyDer::Sec1(der().into()),
    ];
    let loaded = encodings
        .into_iter()
        .find_map(|encoding| provider.key_provider.load_private_key(encoding).ok());
    match loaded.or_else(|| Some(Arc::new(ShortRsaKey::new(&block.content)?))) {
        Some(key) => Ok(key),
        None if block.is_encrypted() => Err(TlsError::EncryptedKey { path }),
        None => Err(TlsError::Key { path, found: FileContent::of(&file) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::suites::Suites;
    use crate::tls::x509::tests::go_results;

    /// Go finds no certificate in these, but other tools do.
    const LIKE_OTHERS: [&str; 6] = [
        "certificate with old Macs' line ends",
        "certificate with a byte order mark",
        "certificate with spaces before its lines",
        "certificate as TRUSTED CERTIFICATE",
        "certificate as TRUSTED CERTIFICATE with what openssl adds",
        "certificate as X509 CERTIFICATE",
    ];

    #[test]
    fn what_can_not_be_used_is_named() {
        let directory = tempfile::tempdir().expect("a directory");
        let provider = Suites::default().provider();
        for (sample, part) in [
            ("key with a passphrase", "key has a passphrase"),
            ("key and certificate in each other's place", "they are exchanged"),
            ("key of another certificate", "is the key of another certificate than"),
            ("certificate nothing", "certificate: it is empty"),
        ] {
            let all = go_results("certificates-files");
            let sample_result =
                all.iter().find(|sample_result| sample_result["sample"] == sample).expect(sample);
            let paths = ["certificate", "key"].map(|name| {
                std::fs::write(
                    directory.path().join(name),
                    sample_result["value"][name].as_str().expect("a text"),
                )
                .expect("it writes");
                directory.path().join(name)
            });
            let error = read(&paths, &provider).expect_err(sample).to_string();
            assert!(
                error.starts_with(sample_result["error"].as_str().expect("Go refuses it"))
                    && error.contains(part),
                "{sample}: {error}"
            );
        }
    }

    #[test]
    fn pairs_are_accepted_as_in_go() {
        let directory = tempfile::tempdir().expect("a directory");
        let provider = Suites::default().provider();
        for sample_result in go_results("certificates-files")
            .iter()
            .filter(|sample_result| sample_result["value"]["key"].is_string())
        {
            let paths = ["certificate", "key"].map(|name| {
                let path = directory.path().join(name);
                std::fs::write(&path, sample_result["value"][name].as_str().expect("a text"))
                    .expect("it writes");
                path
            });
            let (read, go) = (read(&paths, &provider), sample_result["error"].as_str());
            // A certificate that can't be parsed may be presented: the verifier decides.
            let is_odd = go.is_some_and(|error| error.starts_with("x509: "));
            let only_looks_different =
                LIKE_OTHERS.iter().any(|name| sample_result["sample"] == *name);
            assert_eq!(
                read.is_ok(),
                go.is_none() || is_odd || only_looks_different,
                "{sample_result}\n{:?}",
                read.err()
            );
        }
    }
}
