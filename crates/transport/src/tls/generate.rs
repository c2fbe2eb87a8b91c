//! Self-signed certificates for `--auto-tls` and `--peer-auto-tls`, kept in the data dir. They
//! provide encryption, but no authentication.

use super::settings::PairFiles;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P521_SHA512,
};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use time::{Duration, OffsetDateTime};

/// Why the certificate and key can't be generated.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum GenerateError {
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    NoValidity,
    #[error("{0}")]
    Certificate(#[from] rcgen::Error),
    #[error("{}: {error}", path.display())]
    Write { path: std::path::PathBuf, error: io::Error },
}

/// Returns the pair in `directory`, generating it at the first start. The file names are etcd's, so
/// a data dir from etcd keeps its pair.
///
/// # Errors
/// The pair can't be generated or stored.
pub fn generate(
    directory: &Path,
    hosts: &[String],
    valid_years: u64,
) -> Result<PairFiles, GenerateError> {
    let files =
        PairFiles { certificate: directory.join("cert.pem"), key: directory.join("key.pem") };
    if valid_years == 0 {
        return Err(GenerateError::NoValidity);
    }
    if files.certificate.exists() && files.key.exists() {
        return Ok(files);
    }
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.not_before = OffsetDateTime::now_utc();
    let days = i64::try_from(valid_years).unwrap_or(i64::MAX).saturating_mul(365).min(365 * 1000);
    params.not_after = params.not_before + Duration::days(days);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::CrlSign,
    ];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512)?;
    let certificate = params.self_signed(&key)?;
    tracing::warn!(certificate_validity_bound_not_after = %params.not_after, "automatically generate certificates");
    write(&files.certificate, &certificate.pem(), 0o644)?;
    write(&files.key, &key.serialize_pem(), 0o600)?;
    Ok(files)
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), GenerateError> {
    let write = || {
        if let Some(directory) = path.parent() {
            rusd_sys::private_directory(directory)?;
        }
        rusd_sys::private_file().truncate(true).mode(mode).open(path)?.write_all(text.as_bytes())
    };
    write().map_err(|error| GenerateError::Write { path: path.to_owned(), error })
}
