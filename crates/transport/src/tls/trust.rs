//! Loads the trust anchors from a CA file or the system's trust store.

use super::file_content::FileContent;
use super::files::{Reloading, content};
use super::pem;
use super::settings::TlsError;
use super::x509::{Certificate, Roots};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// Reads the certificates of a PEM file or, without a file, the system's trust store.
///
/// # Errors
/// The file can't be read, holds no certificate, or holds a malformed one.
pub(super) fn roots(file: Option<&Path>) -> Result<Reloading<Roots>, TlsError> {
    let read = |paths: &[PathBuf]| match paths.first() {
        Some(path) => read_ca_file(path).map(Roots::new),
        // The operator didn't choose these, so a malformed one is skipped.
        None => Ok(Roots::new(
            rustls_native_certs::load_native_certs()
                .certs
                .iter()
                .filter_map(|der| Certificate::parse(der).ok()),
        )),
    };
    Reloading::new(file.map(Path::to_owned).into_iter().collect(), read)
}

fn read_ca_file(path: &Path) -> Result<Vec<Certificate>, TlsError> {
    let (file, mut found) = (content(path)?, Vec::new());
    let now_secs = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs().cast_signed());
    let blocks = pem::blocks(&file);
    found.extend(
        pem::der(&file).filter(|_| blocks.is_empty()).and_then(|der| Certificate::parse(der).ok()),
    );
    for block in blocks {
        let is_certificate = block.label.ends_with("CERTIFICATE");
        match Certificate::parse(&block.into_certificate()) {
            Ok(certificate) => {
                if !certificate.is_valid_at(now_secs) {
                    let common_name = &certificate.common_name;
                    tracing::warn!(common_name, file = %path.display(), "a CA isn't valid at this time; certificates that it signed are rejected");
                }
                found.push(certificate);
            }
            Err(error) if is_certificate => {
                return Err(TlsError::Malformed {
                    path: path.to_owned(),
                    detail: error.to_string(),
                });
            }
            // For example a key in the same file.
            Err(_) => {}
        }
    }
    if found.is_empty() {
        Err(TlsError::NoPem { what: "CA", path: path.to_owned(), found: FileContent::of(&file) })
    } else {
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::x509::tests::go_results;

    #[test]
    fn ca_files_yield_the_same_certificates_as_in_go() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("ca.pem");
        for sample_result in go_results("certificates-files")
            .iter()
            .filter(|sample_result| sample_result["value"]["trusted"].is_string())
        {
            std::fs::write(&path, sample_result["value"]["trusted"].as_str().expect("a text"))
                .expect("it writes");
            let found = read_ca_file(&path)
                .map(|found| found.into_iter().map(|one| one.common_name).collect::<Vec<_>>());
            match (&sample_result["value"]["found"], found) {
                // etcd starts with an empty file, and rejects all clients.
                (go, Err(error)) if go.as_array().is_some_and(Vec::is_empty) => {
                    assert!(matches!(error, TlsError::NoPem { .. }), "{sample_result}")
                }
                // Go finds nothing after a byte order mark or leading whitespace.
                (go, Ok(found)) if go.as_array().is_some_and(Vec::is_empty) => {
                    assert_eq!(found, ["one"], "{sample_result}")
                }
                (go, found) if go.is_array() => assert_eq!(
                    *go,
                    serde_json::json!(found.expect("Go reads it")),
                    "{sample_result}"
                ),
                // A key beside the certificates is no trust anchor, so it is harmless. So are
                // openssl's trust settings.
                (_, found) => {
                    let is_harmless = |name: &str| {
                        name.contains("its key") || name.ends_with("what openssl adds")
                    };
                    assert!(
                        found.is_err() || sample_result["sample"].as_str().is_some_and(is_harmless),
                        "{sample_result}"
                    );
                }
            }
        }
    }
}
