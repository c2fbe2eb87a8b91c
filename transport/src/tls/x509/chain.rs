//! Certification path building and validation (RFC 5280, section 6).
//!
//! The peer may have sent irrelevant certificates, in any order. So every certificate with a
//! matching name is tried as the issuer, trusted ones first.

use super::{Certificate, policies};
use std::collections::{HashMap, HashSet};

/// Maximum number of issuers tried per verification, as in Go. Each may cost a signature check.
const TRIES_MAX: u32 = 100;
/// Extended key usages: 1.3.6.1.5.5.7.3.1 and 2, and 2.5.29.37.0.
const SERVERS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENTS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const ANYTHING: &[u8] = &[0x55, 0x1d, 37, 0];

/// Why a certificate isn't trusted, with Go's messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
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
    Limits,
    #[error("x509: no valid chains built")]
    Policies,
    #[error("x509: unhandled critical extension")]
    BeyondUs,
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
pub fn verify(leaf: &Certificate, sent: &[Certificate], roots: &Roots, host: Option<&str>, now_secs: i64) -> Result<(), Refusal> {
    leaf.is_usable(now_secs)?;
    if let Some(host) = host.filter(|host| !leaf.is_for(host)) {
        return Err(Refusal::Host(leaf.is_for_others(host)));
    }
    let usage = if host.is_some() { SERVERS } else { CLIENTS };
    // This is how self-signed certificates are trusted, whether they are CAs or not.
    if roots.listed.contains(&leaf.whole) {
        return judge(&[leaf], usage);
    }
    let mut search = Search { sent, roots, usage, now_secs, tries_left: TRIES_MAX, refusal: None };
    if search.goes_on(&mut vec![leaf]) { Ok(()) } else { Err(search.refusal.unwrap_or(Refusal::UnknownAuthority)) }
}

struct Search<'a> {
    sent: &'a [Certificate],
    roots: &'a Roots,
    usage: &'static [u8],
    now_secs: i64,
    tries_left: u32,
    /// Why the first issuer with a valid signature was rejected.
    refusal: Option<Refusal>,
}

impl<'a> Search<'a> {
    /// Whether the chain can be extended to a root.
    fn goes_on(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let Some(last) = chain.last().copied() else { return false };
        let trusted = self.roots.by_subject.get(&last.issuer).into_iter().flatten();
        let sent = self.sent.iter().filter(|sent| sent.subject == last.issuer);
        let mut issuers: Vec<(bool, &Certificate)> = trusted.map(|root| (true, root)).chain(sent.map(|sent| (false, sent))).collect();
        // Among issuers with the same name, try the one with the matching key id first.
        issuers.sort_by_key(|(is_root, issuer)| {
            let is_silent = issuer.key_id.is_empty() || last.issuer_key_id.is_empty();
            (!is_root, issuer.key_id != last.issuer_key_id, !is_silent)
        });
        for (is_root, issuer) in issuers {
            let Some(left) = self.tries_left.checked_sub(1) else {
                self.refusal.get_or_insert(Refusal::TooManyTries);
                return false;
            };
            self.tries_left = left;
            if is_in(issuer, chain) || !issuer.has_signed(last) {
                continue;
            }
            if let Err(refusal) = issuer.may_follow(chain.len() - 1, is_root, self.now_secs) {
                self.refusal.get_or_insert(refusal);
                continue;
            }
            chain.push(issuer);
            if !is_root && self.goes_on(chain) {
                return true;
            }
            if is_root {
                match judge(chain, self.usage) {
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
        let is_ca = self.authority.map_or(self.version < 3, |(is_ca, _)| is_ca);
        let signed = &other.whole[other.signed.clone()];
        is_ca && self.may_sign && other.scheme.is_some_and(|scheme| self.key.has_signed(signed, scheme, &other.signature))
    }

    /// The checks that apply to every certificate of a chain.
    fn is_usable(&self, now_secs: i64) -> Result<(), Refusal> {
        match self.is_beyond_us {
            true => Err(Refusal::BeyondUs),
            false if self.is_valid_at(now_secs) => Ok(()),
            false => Err(Refusal::Expired),
        }
    }

    /// Checks that it may be the issuer above a chain with `cas` intermediates. Unless it is a
    /// root, it must have basic constraints.
    fn may_follow(&self, cas: usize, is_root: bool, now_secs: i64) -> Result<(), Refusal> {
        self.is_usable(now_secs)?;
        match self.authority {
            None if !is_root => Err(Refusal::NoAuthority),
            Some((_, Some(below))) if cas as u64 > below => Err(Refusal::TooLong),
            _ => Ok(()),
        }
    }
}

/// Loop detection for cross-signed CAs. Certificates count as the same if their names and key are.
fn is_in(issuer: &Certificate, chain: &[&Certificate]) -> bool {
    chain.iter().any(|one| one.subject == issuer.subject && one.encoded_key == issuer.encoded_key && one.names == issuer.names)
}

/// The checks that apply to a whole chain, which ends at a trust anchor.
fn judge(chain: &[&Certificate], usage: &[u8]) -> Result<(), Refusal> {
    let allows =
        |certificate: &&Certificate| certificate.uses.is_empty() || certificate.uses.iter().any(|own| own == usage || own == ANYTHING);
    let limited = chain.iter().enumerate().filter_map(|(at, above)| above.limits.as_ref().map(|limits| (&chain[..at], limits)));
    if !policies::are_valid(chain) {
        Err(Refusal::Policies)
    } else if !chain.iter().all(allows) {
        Err(Refusal::Usage)
    } else if !limited.into_iter().all(|(below, limits)| below.iter().all(|certificate| limits.allow(certificate))) {
        Err(Refusal::Limits)
    } else {
        Ok(())
    }
}
