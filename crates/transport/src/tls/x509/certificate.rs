//! X.509 certificate parser (RFC 5280, section 4).
//!
//! Unused extensions are parsed as far as Go does, so that nothing is accepted that etcd rejects.

use super::der::{self, BOOLEAN, Fields, INTEGER, OCTETS, SEQUENCE, SET, compound, simple};
use super::name_constraints::{NameConstraints, is_domain};
use super::policies::Policies;
use super::signature::{Key, Scheme};
use super::{Malformed, names};
use rusd_gocompat::UrlParts;
use std::collections::HashSet;
use std::net::IpAddr;
use std::ops::Range;

/// DER-encoded OIDs. Those of extensions begin with 2.5.29.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const EXTENSION: [u8; 2] = [0x55, 0x1d];
/// 1.3.6.1.5.5.7.1.1
const AUTHORITY_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

/// A parsed certificate, not yet verified.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The common name of its subject; the last one, as in Go. Empty if there is none.
    pub common_name: String,
    /// Its DNS SANs.
    pub hosts: Vec<String>,
    /// Its IP SANs.
    pub addresses: Vec<IpAddr>,
    /// Start and end of its validity, in Unix seconds.
    pub valid_secs: (i64, i64),
    /// The serial number, big-endian and without leading zeros.
    pub(in crate::tls) serial: Vec<u8>,
    /// The DER encoding.
    pub(super) whole: Vec<u8>,
    /// The range of the signed part (TBSCertificate), and the signature.
    pub(super) signed: Range<usize>,
    pub(super) scheme: Option<Scheme>,
    pub(super) signature: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    pub(super) subject: Vec<u8>,
    /// Its public key, parsed and encoded.
    pub(in crate::tls) key: Key,
    pub(in crate::tls) encoded_key: Vec<u8>,
    pub(super) version: u64,
    /// Basic constraints, if present: the CA flag and the path length constraint.
    pub(super) basic_constraints: Option<(bool, Option<u64>)>,
    /// Whether its key may sign certificates.
    pub(super) may_sign: bool,
    /// Extended key usages; empty allows all.
    pub(super) extended_key_usages: Vec<Vec<u8>>,
    pub(super) key_id: Vec<u8>,
    pub(super) issuer_key_id: Vec<u8>,
    /// The encoded SAN extension, and the SANs that are neither hosts nor addresses.
    pub(super) names: Option<Vec<u8>>,
    pub(super) emails: Vec<String>,
    pub(super) uris: Vec<UrlParts>,
    /// Name constraints.
    pub(super) name_constraints: Option<NameConstraints>,
    pub(super) policies: Policies,
    /// Whether it has a critical extension that isn't supported.
    pub(super) has_unknown_critical_extension: bool,
}

/// Certificates are equal if their bytes are.
impl PartialEq for Certificate {
    fn eq(&self, other: &Self) -> bool {
        self.whole == other.whole
    }
}

impl Eq for Certificate {}

impl Certificate {
    /// Returns the subject, as `CN=a,O=b`; or the hosts and addresses, if the subject is empty.
    pub fn subject(&self) -> String {
        let hosts =
            self.hosts.iter().cloned().chain(self.addresses.iter().map(ToString::to_string));
        Some(names::format_name(&self.subject))
            .filter(|subject| !subject.is_empty())
            .unwrap_or_else(|| names::join_truncated(hosts))
    }

    /// Returns the issuer, as `CN=ca,O=b`.
    pub fn issuer(&self) -> String {
        names::format_name(&self.issuer)
    }

    /// The attributes of its subject; see [`names::parts`].
    pub(in crate::tls) fn subject_parts(&self) -> Option<Vec<names::NameAttribute>> {
        names::parts(&self.subject)
    }

    /// The subject key identifier; empty if absent.
    pub(in crate::tls) fn key_id(&self) -> &[u8] {
        &self.key_id
    }

    /// The start of its validity, as `2027-01-01T00:00:00Z`.
    pub fn not_before(&self) -> String {
        names::date(self.valid_secs.0)
    }

    /// Its expiry, formatted like [`Self::not_before`].
    pub fn not_after(&self) -> String {
        names::date(self.valid_secs.1)
    }

    /// Whether its issuer equals its subject.
    pub(in crate::tls) fn is_self_signed(&self) -> bool {
        self.issuer == self.subject
    }

    /// Parses a certificate; the error names the malformed part.
    pub(in crate::tls) fn parse(whole: &[u8]) -> Result<Self, Malformed> {
        let outer = &mut Fields(whole);
        let parts = &mut outer.inside(SEQUENCE).ok_or(Malformed("malformed certificate"))?;
        if !outer.is_empty() {
            return Err(Malformed("trailing data"));
        }
        let begin = whole.len() - parts.0.len();
        let signed = parts.field(SEQUENCE).ok_or(Malformed("malformed tbs certificate"))?;
        let algorithm =
            parts.content(SEQUENCE).ok_or(Malformed("malformed algorithm identifier"))?;
        let signature = parts.aligned_bits().ok_or(Malformed("malformed signature"))?;

        let body = &mut Fields(signed.content);
        let version = match body.optional(compound(0)).ok_or(Malformed("malformed version"))? {
            Some(explicit) => Fields(explicit)
                .field(INTEGER)
                .filter(|field| field.whole == explicit)
                .and_then(|field| der::small(field.content))
                .ok_or(Malformed("malformed version"))?,
            None => 0,
        };
        if version > 2 {
            return Err(Malformed("invalid version"));
        }
        let serial = body.number().ok_or(Malformed("malformed or negative serial number"))?;
        if body.content(SEQUENCE) != Some(algorithm) {
            return Err(Malformed("inner and outer signature algorithm identifiers don't match"));
        }
        let issuer = body.field(SEQUENCE).ok_or(Malformed("malformed issuer"))?;
        common_name(issuer.content)?;
        let mut validity = body.inside(SEQUENCE).ok_or(Malformed("malformed validity"))?;
        let mut time = || validity.time().ok_or(Malformed("malformed time"));
        let valid_secs = (time()?, time()?);
        let subject = body.field(SEQUENCE).ok_or(Malformed("malformed subject"))?;
        let encoded_key = body.field(SEQUENCE).ok_or(Malformed("malformed public key"))?;

        let mut certificate = Self {
            common_name: common_name(subject.content)?,
            hosts: Vec::new(),
            addresses: Vec::new(),
            valid_secs,
            serial: serial.to_vec(),
            whole: whole.to_vec(),
            signed: begin..begin + signed.whole.len(),
            scheme: Scheme::parse(algorithm)?,
            signature,
            issuer: issuer.whole.to_vec(),
            subject: subject.whole.to_vec(),
            key: Key::parse(encoded_key.content)?,
            encoded_key: encoded_key.whole.to_vec(),
            // Versions are counted from 0.
            version: version + 1,
            basic_constraints: None,
            may_sign: true,
            extended_key_usages: Vec::new(),
            key_id: Vec::new(),
            issuer_key_id: Vec::new(),
            names: None,
            emails: Vec::new(),
            uris: Vec::new(),
            name_constraints: None,
            policies: Policies::default(),
            has_unknown_critical_extension: false,
        };
        // Versions before 3 have no extensions. Any that are present are ignored.
        if certificate.version == 3 {
            certificate.read_extensions(*body).ok_or(Malformed("malformed extensions"))??;
        }
        Ok(certificate)
    }

    /// The outer `None` means that the list of extensions is malformed, the error that one of them
    /// is.
    fn read_extensions(&mut self, mut rest: Fields<'_>) -> Option<Result<(), Malformed>> {
        // The issuer and subject unique ids, which are unused.
        rest.optional(simple(1))?;
        rest.optional(simple(2))?;
        let Some(extensions) = rest.optional(compound(3))? else { return Some(Ok(())) };
        let extensions = &mut Fields(extensions).inside(SEQUENCE)?;
        let mut seen = HashSet::new();
        while !extensions.is_empty() {
            let extension = &mut extensions.inside(SEQUENCE)?;
            let id = extension.identifier()?;
            let is_critical = extension.optional(BOOLEAN)?.map_or(Some(false), der::boolean)?;
            let value = extension.content(OCTETS)?;
            if !seen.insert(id) {
                return Some(Err(Malformed("certificate contains duplicate extension")));
            }
            match self.read_extension(id, is_critical, Fields(value)) {
                Some(is_known) => self.has_unknown_critical_extension |= is_critical && !is_known,
                None => {
                    return Some(Err(Malformed(
                        "an extension is malformed, or critical though it may not be",
                    )));
                }
            }
        }
        Some(Ok(()))
    }

    /// Returns whether the extension is known; `None` if it is malformed.
    fn read_extension(
        &mut self,
        id: &[u8],
        is_critical: bool,
        mut value: Fields<'_>,
    ) -> Option<bool> {
        let [first, second, kind] = *id else {
            return match id {
                AUTHORITY_ACCESS if is_critical => None,
                AUTHORITY_ACCESS => check_authority_access(value).map(|()| true),
                _ => Some(false),
            };
        };
        if [first, second] != EXTENSION {
            return Some(false);
        }
        match kind {
            14 if !is_critical => self.key_id = value.content(OCTETS)?.to_vec(),
            // An empty key usage allows everything. `keyCertSign` is the sixth bit.
            15 => {
                self.may_sign = value
                    .bits()
                    .map(|bits| bits.iter().all(|byte| *byte == 0) || bits[0] & 4 != 0)?
            }
            17 => return self.read_names(value),
            19 => {
                let constraints = &mut value.inside(SEQUENCE)?;
                let is_ca = constraints.optional(BOOLEAN)?.map_or(Some(false), der::boolean)?;
                let max_path_len = constraints
                    .optional(INTEGER)?
                    .map(|max_path_len| der::count(max_path_len).ok_or(()))
                    .transpose()
                    .ok()?;
                self.basic_constraints = Some((is_ca, max_path_len));
            }
            30 => {
                let (name_constraints, is_known) = NameConstraints::parse(value)?;
                self.name_constraints = Some(name_constraints);
                return Some(is_known);
            }
            // CRL distribution points. etcd uses a CRL file instead.
            31 => check_distribution_points(value)?,
            32 | 33 | 36 | 54 => self.policies.read(kind, value)?,
            35 if !is_critical => {
                self.issuer_key_id =
                    value.inside(SEQUENCE)?.optional(simple(0))?.unwrap_or_default().to_vec()
            }
            37 => {
                let extended_key_usages = &mut value.inside(SEQUENCE)?;
                while !extended_key_usages.is_empty() {
                    self.extended_key_usages.push(extended_key_usages.identifier()?.to_vec());
                }
            }
            14 | 35 => return None,
            _ => return Some(false),
        }
        Some(true)
    }

    fn read_names(&mut self, mut value: Fields<'_>) -> Option<bool> {
        self.names = Some(value.0.to_vec());
        let names = &mut value.inside(SEQUENCE)?;
        while !names.is_empty() {
            let name = names.any()?;
            let text = || {
                name.content.is_ascii().then(|| String::from_utf8_lossy(name.content).into_owned())
            };
            // The tag is [1] to [8], and 7 is an address.
            match name.tag ^ 0x80 {
                1 => self.emails.push(text()?),
                2 => self.hosts.push(text()?),
                6 => {
                    let (uri, _) = UrlParts::read(&text()?).ok()?;
                    self.uris.push(Some(uri).filter(|uri| is_domain(uri.authority()))?);
                }
                7 => self.addresses.push(der::address(name.content)?),
                _ => {}
            }
        }
        Some(
            !(self.emails.is_empty()
                && self.hosts.is_empty()
                && self.uris.is_empty()
                && self.addresses.is_empty()),
        )
    }

    /// Whether it is valid at that time.
    pub(in crate::tls) fn is_valid_at(&self, now_secs: i64) -> bool {
        (self.valid_secs.0..=self.valid_secs.1).contains(&now_secs)
    }
}

/// `None` if the CRL distribution points are malformed.
fn check_distribution_points(mut value: Fields<'_>) -> Option<()> {
    let points = &mut value.inside(SEQUENCE)?;
    while !points.is_empty() {
        if let Some(name) = points.inside(SEQUENCE)?.optional(compound(0))? {
            let names = &mut Fields(name).inside(compound(0))?;
            while names.optional(simple(6))?.is_some() {}
        }
    }
    Some(())
}

/// `None` if the authority information access is malformed.
fn check_authority_access(mut value: Fields<'_>) -> Option<()> {
    let descriptions = &mut value.inside(SEQUENCE)?;
    while !descriptions.is_empty() {
        let description = &mut descriptions.inside(SEQUENCE)?;
        description.identifier()?;
        description.optional(simple(6))?;
    }
    Some(())
}

/// Parses a distinguished name and returns its last common name.
fn common_name(name: &[u8]) -> Result<String, Malformed> {
    let mut common_name = String::new();
    let mut read = || {
        let sets = &mut Fields(name);
        while !sets.is_empty() {
            let set = &mut sets.inside(SET)?;
            while !set.is_empty() {
                let pair = &mut set.inside(SEQUENCE)?;
                let kind = pair.identifier()?;
                let text = der::text(&pair.any()?)?;
                if kind == COMMON_NAME {
                    common_name = text;
                }
            }
        }
        Some(())
    };
    read().ok_or(Malformed("invalid RDNSequence"))?;
    Ok(common_name)
}
