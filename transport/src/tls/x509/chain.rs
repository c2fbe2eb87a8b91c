//! Certification path building and validation (RFC 5280, section 6).
//!
//! The peer may have sent irrelevant certificates, in any order. So every certificate with a
//! matching name is tried as the issuer, trusted ones first.

use super::{Certificate, policies};
use std::collections::{HashMap, HashSet};

/// Maximum number of issuers tried per verification, as in Go. Each may cost a signature check.
const MAX_SIGNATURE_CHECKS: u32 = 100;
/// Extended key usages: 1.3.6.1.5.5.7.3.1 and 2, and 2.5.29.37.0.
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 37, 0];

/// Why a certificate isn't trusted, with Go's messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("x509: certificate signed by unknown authority")]
    UnknownAuthority,
    #[error("x509: certificate has expired or is not yet valid")]
    Expired,
    #[error("x509: certificate is not authorized to sign other certificates")]
    NoAuthority,
    #[error("x509: too many intermediates for path length constraint")]
    TooLong,
    #[error("x509: signature check attempts limit reached while verifying certificate chain")]
    TooManyTries,
    #[error("x509: certificate specifies an incompatible key usage")]
    Usage,
    #[error("x509: a root or intermediate certificate is not authorized to sign for this name")]
    NameConstraints,
    #[error("x509: no valid chains built")]
    Policies,
    #[error("x509: unhandled critical extension")]
    UnhandledCriticalExtension,
    #[error("{0}")]
    Host(String),
}

/// The trust anchors.
#[derive(Debug, Default)]
pub struct Roots {
    by_subject: HashMap<Vec<u8>, Vec<Certificate>>,
    listed: HashSet<Vec<u8>>,
}

impl Roots {
    /// All of them, in no order.
    pub fn all(&self) -> impl Iterator<Item = &Certificate> {
        self.by_subject.values().flatten()
    }

    pub fn new(certificates: impl IntoIterator<Item = Certificate>) -> Self {
        let mut roots = Self::default();
        for certificate in certificates {
            if roots.listed.insert(certificate.whole.clone()) {
                roots.by_subject.entry(certificate.subject.clone()).or_default().push(certificate);
            }
        }
        roots
    }
}

/// Checks that a certificate chains to a trust anchor through the intermediates that were `sent`
/// with it. With a host it is verified as a server's, otherwise as a client's.
pub fn verify(
    leaf: &Certificate,
    sent: &[Certificate],
    roots: &Roots,
    host: Option<&str>,
    now_secs: i64,
) -> Result<(), ChainError> {
    leaf.is_usable(now_secs)?;
    if let Some(host) = host.filter(|host| !leaf.matches_host(host)) {
        return Err(ChainError::Host(leaf.host_mismatch_error(host)));
    }
    let usage = if host.is_some() { SERVER_AUTH } else { CLIENT_AUTH };
    // This is how self-signed certificates are trusted, whether they are CAs or not.
    if roots.listed.contains(&leaf.whole) {
        return check_chain(&[leaf], usage);
    }
    let mut search = PathBuilder {
        sent,
        roots,
        usage,
        now_secs,
        tries_left: MAX_SIGNATURE_CHECKS,
        refusal: None,
    };
    if search.extend_to_root(&mut vec![leaf]) {
        Ok(())
    } else {
        Err(search.refusal.unwrap_or(ChainError::UnknownAuthority))
    }
}

struct PathBuilder<'a> {
    sent: &'a [Certificate],
    roots: &'a Roots,
    usage: &'static [u8],
    now_secs: i64,
    tries_left: u32,
    /// Why the first issuer with a valid signature was rejected.
    refusal: Option<ChainError>,
}

impl<'a> PathBuilder<'a> {
    /// Whether the chain can be extended to a root.
    fn extend_to_root(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let Some(last) = chain.last().copied() else { return false };
        let trusted = self.roots.by_subject.get(&last.issuer).into_iter().flatten();
        let sent = self.sent.iter().filter(|sent| sent.subject == last.issuer);
        let mut issuers: Vec<(bool, &Certificate)> =
            trusted.map(|root| (true, root)).chain(sent.map(|sent| (false, sent))).collect();
        // Among issuers with the same name, try the one with the matching key id first.
        issuers.sort_by_key(|(is_root, issuer)| {
            let lacks_key_id = issuer.key_id.is_empty() || last.issuer_key_id.is_empty();
            (!is_root, issuer.key_id != last.issuer_key_id, !lacks_key_id)
        });
        for (is_root, issuer) in issuers {
            let Some(left) = self.tries_left.checked_sub(1) else {
                self.refusal.get_or_insert(ChainError::TooManyTries);
                return false;
            };
            self.tries_left = left;
            if is_in(issuer, chain) || !issuer.has_signed(last) {
                continue;
            }
            if let Err(refusal) = issuer.check_issuer(chain.len() - 1, is_root, self.now_secs) {
                self.refusal.get_or_insert(refusal);
                continue;
            }
            chain.push(issuer);
            if !is_root && self.extend_to_root(chain) {
                return true;
            }
            if is_root {
                match check_chain(chain, self.usage) {
                    Ok(()) => return true,
                    Err(refusal) => _ = self.refusal.get_or_insert(refusal),
                }
            }
            chain.pop();
        }
        false
    }
}

impl Certificate {
    /// Whether it is allowed to sign certificates, and has signed `other`.
    fn has_signed(&self, other: &Self) -> bool {
        // Only a version 3 certificate can have basic constraints.
        let is_ca = self.basic_constraints.map_or(self.version < 3, |(is_ca, _)| is_ca);
        let signed = &other.whole[other.signed.clone()];
        is_ca
            && self.may_sign
            && other
                .scheme
                .is_some_and(|scheme| self.key.has_signed(signed, scheme, &other.signature))
    }

    /// The checks that apply to every certificate of a chain.
    fn is_usable(&self, now_secs: i64) -> Result<(), ChainError> {
        match self.has_unknown_critical_extension {
            true => Err(ChainError::UnhandledCriticalExtension),
            false if self.is_valid_at(now_secs) => Ok(()),
            false => Err(ChainError::Expired),
        }
    }

    /// Checks that it may be the issuer above a chain with `cas` intermediates. Unless it is a
    /// root, it must have basic constraints.
    fn check_issuer(&self, cas: usize, is_root: bool, now_secs: i64) -> Result<(), ChainError> {
        self.is_usable(now_secs)?;
        match self.basic_constraints {
            None if !is_root => Err(ChainError::NoAuthority),
            Some((_, Some(below))) if cas as u64 > below => Err(ChainError::TooLong),
            _ => Ok(()),
        }
    }
}

/// Loop detection for cross-signed CAs. Certificates count as the same if their names and key are.
fn is_in(issuer: &Certificate, chain: &[&Certificate]) -> bool {
    chain.iter().any(|one| {
        one.subject == issuer.subject
            && one.encoded_key == issuer.encoded_key
            && one.names == issuer.names
    })
}

/// The checks that apply to a whole chain, which ends at a trust anchor.
fn check_chain(chain: &[&Certificate], usage: &[u8]) -> Result<(), ChainError> {
    let allows = |certificate: &&Certificate| {
        certificate.extended_key_usages.is_empty()
            || certificate.extended_key_usages.iter().any(|own| own == usage || own == ANY_USAGE)
    };
    let limited = chain.iter().enumerate().filter_map(|(at, above)| {
        above.name_constraints.as_ref().map(|limits| (&chain[..at], limits))
    });
    if !policies::are_valid(chain) {
        Err(ChainError::Policies)
    } else if !chain.iter().all(allows) {
        Err(ChainError::Usage)
    } else if !limited
        .into_iter()
        .all(|(below, limits)| below.iter().all(|certificate| limits.allow(certificate)))
    {
        Err(ChainError::NameConstraints)
    } else {
        Ok(())
    }
}
