//! A private CA that issues certificates for members and their clients.
//!
//! Each new certificate is first verified by this module's rules, which are Go's. So none is issued
//! that etcd or rusd would reject.

use super::file_content::FileContent;
use super::files::content;
use super::pem;
use super::settings::{PairFiles, TlsError};
use super::x509::{Certificate, ChainError, Roots, verify};
use rcgen::string::{Ia5String, PrintableString};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber,
};
use std::path::{Path, PathBuf};
use time::{Duration, OffsetDateTime};

/// How far a certificate is backdated, to allow for clock skew.
const BACKDATE: Duration = Duration::hours(1);
/// The IP SAN of client certificates. No connection has this source address, so they can't be used
/// as peer certificates, as one without any SAN could.
const CLIENT_ONLY_ADDRESS: &str = "0.0.0.0";
/// Begins the common name of the CAs that are created here.
const CA_NAME_PREFIX: &str = "rusd CA ";
/// Maximum validity, which keeps the expiry before the year 9999.
const MAX_VALID_DAYS: u32 = 1_000_000;

/// Why a certificate can't be issued.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum IssueError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{0}")]
    Certificate(#[from] rcgen::Error),
    #[error("{} is the key of none of the certificates in {}", key.display(), certificate.display())]
    OtherKey { certificate: PathBuf, key: PathBuf },
    #[error("the name of the CA in {} uses an unsupported encoding; sign with the tool that created it", .0.display())]
    Name(PathBuf),
    #[error("{} holds several CAs, or one that another tool created and must renew", .0.display())]
    NotRenewable(PathBuf),
    #[error("members wouldn't accept what this CA signs: {0}")]
    Refused(String),
}

impl From<ChainError> for IssueError {
    fn from(refusal: ChainError) -> Self {
        Self::Refused(refusal.to_string())
    }
}

/// The subject of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The common name.
    pub name: String,
    /// Host names and addresses of a server. Empty for a client-only certificate.
    pub hosts: Vec<String>,
}

impl Subject {
    /// The subject of a certificate.
    pub fn of(certificate: &Certificate) -> Self {
        let addresses = certificate
            .addresses
            .iter()
            .map(ToString::to_string)
            .filter(|address| address != CLIENT_ONLY_ADDRESS);
        Self {
            name: certificate.common_name.clone(),
            hosts: certificate.hosts.iter().cloned().chain(addresses).collect(),
        }
    }

    /// Whether both have the same name and hosts, in any order.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let sorted = |subject: &Self| {
            let mut hosts: Vec<String> =
                subject.hosts.iter().map(|host| host.to_lowercase()).collect();
            hosts.sort();
            hosts
        };
        self.name == other.name && sorted(self) == sorted(other)
    }
}

/// A private key.
pub struct PrivateKey(KeyPair);

impl PrivateKey {
    /// Generates an ECDSA P-256 key, which all clients support.
    ///
    /// # Errors
    /// The random number generator fails.
    pub fn new() -> Result<Self, IssueError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Reads the first key of a PEM file.
    ///
    /// # Errors
    /// There is none, or it can't be used.
    pub fn open(path: &Path) -> Result<Self, IssueError> {
        let (path, file) = (path.to_owned(), content(path)?);
        let Some(block) = pem::private_key(&file) else {
            return Err(TlsError::NoPem { what: "key", path, found: FileContent::of(&file) }.into());
        };
        match KeyPair::try_from(&block.content[..]) {
            Ok(key) => Ok(Self(key)),
            Err(_) if block.is_encrypted() => Err(TlsError::EncryptedKey { path }.into()),
            Err(_) => Err(TlsError::Key { path, found: FileContent::of(&file) }.into()),
        }
    }

    /// Writes it as PEM.
    #[must_use]
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }
}

/// A CA's certificate and signing key.
pub struct CertificateAuthority {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Creates the PEM certificate of a new CA, valid for `days`.
    ///
    /// # Errors
    /// Signing fails.
    pub fn create(key: &PrivateKey, days: u32) -> Result<String, IssueError> {
        // Each CA has a unique name, so that two can share a file during a rotation.
        self_signed(format!("{CA_NAME_PREFIX}{:08x}", rand::random::<u32>()), &key.0, days)
    }

    /// Reissues the PEM certificate of a CA from [`Self::create`]. Its name and key stay the same,
    /// so the old and the new certificate both verify everything that it signs.
    ///
    /// # Errors
    /// The files can't be read, or hold anything but one such CA.
    pub fn renew(files: &PairFiles, days: u32) -> Result<String, IssueError> {
        let Self { certificate, .. } = Self::open(files)?;
        if !certificate.common_name.starts_with(CA_NAME_PREFIX)
            || Certificate::all_of_file(&files.certificate)?.len() > 1
        {
            return Err(IssueError::NotRenewable(files.certificate.clone()));
        }
        self_signed(certificate.common_name, &PrivateKey::open(&files.key)?.0, days)
    }

    /// Reads a CA. The file may hold other certificates too.
    ///
    /// # Errors
    /// The files can't be read, or don't match.
    pub fn open(files: &PairFiles) -> Result<Self, IssueError> {
        let PrivateKey(key) = PrivateKey::open(&files.key)?;
        let all = Certificate::all_of_file(&files.certificate)?;
        let Some(certificate) =
            all.into_iter().find(|one| one.encoded_key == key.subject_public_key_info())
        else {
            return Err(IssueError::OtherKey {
                certificate: files.certificate.clone(),
                key: files.key.clone(),
            });
        };
        let mut params = CertificateParams::new(Vec::<String>::new())?;
        params.distinguished_name =
            name(&certificate).ok_or_else(|| IssueError::Name(files.certificate.clone()))?;
        if !certificate.key_id().is_empty() {
            params.key_identifier_method = KeyIdMethod::PreSpecified(certificate.key_id().to_vec());
        }
        Ok(Self { certificate, issuer: Issuer::new(params, key) })
    }

    /// Its certificate.
    #[must_use]
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Issues a PEM certificate that is valid for `days`, but not beyond the CA's expiry.
    ///
    /// # Errors
    /// A host name is invalid, or members wouldn't accept the certificate.
    pub fn issue(
        &self,
        subject: &Subject,
        key: &PrivateKey,
        days: u32,
    ) -> Result<String, IssueError> {
        let hosts = if subject.hosts.is_empty() {
            vec![CLIENT_ONLY_ADDRESS.to_owned()]
        } else {
            subject.hosts.clone()
        };
        let mut params = dated(CertificateParams::new(hosts)?, days);
        let last = OffsetDateTime::from_unix_timestamp(self.certificate.valid_secs.1)
            .unwrap_or(params.not_after);
        params.not_after = params.not_after.min(last);
        params.distinguished_name.push(DnType::CommonName, subject.name.clone());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Members are both server and client on peer connections.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !subject.hosts.is_empty() {
            params.extended_key_usages.insert(0, ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = !self.certificate.key_id().is_empty();
        let made = params.signed_by(&key.0, &self.issuer)?;
        let read = Certificate::parse(made.der())
            .map_err(|malformed| IssueError::Refused(malformed.to_string()))?;
        let (roots, now_secs) =
            (Roots::new([self.certificate.clone()]), OffsetDateTime::now_utc().unix_timestamp());
        verify(&read, &[], &roots, None, now_secs)?;
        for host in &subject.hosts {
            // A wildcard matches any name.
            verify(&read, &[], &roots, Some(&host.replacen('*', "any", 1)), now_secs)?;
        }
        Ok(made.pem())
    }
}

fn self_signed(name: String, key: &KeyPair, days: u32) -> Result<String, IssueError> {
    let mut params = dated(CertificateParams::default(), days);
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params.self_signed(key)?.pem())
}

/// Parameters for a certificate that is valid from now, without a name.
fn dated(mut params: CertificateParams, days: u32) -> CertificateParams {
    let now = OffsetDateTime::now_utc();
    params.distinguished_name = DistinguishedName::new();
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::days(days.min(MAX_VALID_DAYS).into());
    // A renewed certificate keeps its key, from which the default serial number would be derived.
    let mut serial = rand::random::<[u8; 16]>();
    serial[0] = (serial[0] & 0x7f) | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params
}

/// Reproduces the CA's name exactly, because verifiers compare bytes.
fn name(certificate: &Certificate) -> Option<DistinguishedName> {
    let mut name = DistinguishedName::new();
    for (kind, tag, text) in certificate.subject_parts()? {
        let value = match tag {
            0x0c => DnValue::Utf8String(text),
            0x13 => DnValue::PrintableString(PrintableString::try_from(text).ok()?),
            0x16 => DnValue::Ia5String(Ia5String::try_from(text).ok()?),
            _ => return None,
        };
        name.push(DnType::from_oid(&kind), value);
    }
    Some(name)
}
