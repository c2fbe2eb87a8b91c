//! The conditions that a certification path must meet (RFC 5280, section 6.1). The parent module
//! lists the deviations. A path begins with the leaf.

use super::name_constraints::NameConstraints;
use super::{Certificate, policies};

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

/// What a path is validated for.
pub struct Purpose<'a> {
    /// The server's host; `None` for a client.
    pub host: Option<&'a str>,
    pub now_secs: i64,
}

impl Purpose<'_> {
    /// Checks the conditions that the last certificate adds to a path whose shorter forms have
    /// passed. `is_anchored` says that this certificate is a trust anchor.
    pub fn check(&self, path: &[&Certificate], is_anchored: bool) -> Result<(), ChainError> {
        let (top, below) = path.split_last().ok_or(ChainError::UnknownAuthority)?;
        // 6.1.4 (o) and 6.1.3 (a)(2).
        require(!top.has_unknown_critical_extension, ChainError::UnhandledCriticalExtension)?;
        require(top.is_valid_at(self.now_secs), ChainError::Expired)?;
        match (below, self.host) {
            ([], Some(host)) if !top.matches_host(host) => {
                return Err(ChainError::Host(top.host_mismatch_error(host)));
            }
            ([], _) => {}
            // 6.1.4 (k) to (m).
            ([_leaf, intermediates @ ..], _) => {
                require(is_anchored || top.basic_constraints.is_some(), ChainError::NoAuthority)?;
                let limit = top.basic_constraints.and_then(|(_, limit)| limit).unwrap_or(u64::MAX);
                require(intermediates.len() as u64 <= limit, ChainError::TooLong)?;
            }
        }
        // These can be expensive, so they wait until a trust anchor vouches for the path.
        if is_anchored {
            require(policies::are_valid(path), ChainError::Policies)?;
            require(path.iter().all(|one| self.is_allowed_by(one)), ChainError::Usage)?;
            require(meets_name_constraints(path), ChainError::NameConstraints)?;
        }
        Ok(())
    }

    /// Section 4.2.1.12.
    fn is_allowed_by(&self, certificate: &Certificate) -> bool {
        certificate.has_usage(self.host.is_some())
    }
}

impl Certificate {
    /// Whether its extended key usages allow it to authenticate a server, or else a client.
    pub(in crate::tls) fn has_usage(&self, is_server: bool) -> bool {
        let sufficient = [if is_server { SERVER_AUTH } else { CLIENT_AUTH }, ANY_USAGE];
        let listed = &self.extended_key_usages;
        listed.is_empty() || listed.iter().any(|usage| sufficient.contains(&&usage[..]))
    }
}

/// Whether `issuer` may issue certificates, and its key verifies the signature of `subject`: 6.1.4
/// (k) and (n), and 6.1.3 (a)(1).
pub fn certifies(issuer: &Certificate, subject: &Certificate) -> bool {
    // Versions 1 and 2 cannot say that they are CAs. `Purpose::check` allows them only as anchors.
    match (issuer.version, issuer.basic_constraints, subject.scheme) {
        (..3, None, Some(scheme)) | (_, Some((true, _)), Some(scheme)) if issuer.may_sign => issuer
            .key
            .has_signed(&subject.whole[subject.signed.clone()], scheme, &subject.signature),
        _ => false,
    }
}

/// 6.1.3 (b) and (c): from the anchor down, the constraints accumulate.
fn meets_name_constraints(path: &[&Certificate]) -> bool {
    let mut in_force: Vec<&NameConstraints> = Vec::new();
    for certificate in path.iter().rev() {
        if !in_force.iter().all(|constraints| constraints.allow(certificate)) {
            return false;
        }
        in_force.extend(&certificate.name_constraints);
    }
    true
}

fn require(holds: bool, otherwise: ChainError) -> Result<(), ChainError> {
    if holds { Ok(()) } else { Err(otherwise) }
}
