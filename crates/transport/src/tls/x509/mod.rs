//! X.509 parsing and path validation by Go's rules, because etcd accepts whatever Go does.
//!
//! The rules are those of RFC 5280, section 6, with Go's deviations:
//!
//! | | RFC 5280 | Go, and so here |
//! |---|---|---|
//! | a certificate in the CA file | is a CA | is trusted itself, CA or not |
//! | a version 1 CA | isn't a CA | is one if it is in the CA file |
//! | key usage of the leaf | is checked | is ignored; that of a CA is checked |
//! | extended key usage | of the leaf | of all its issuers too |
//! | validity, path length and name constraints of a root | are ignored | are checked |
//! | signatures with SHA-1 or MD5 | are accepted | are rejected |
//!
//! | file | what |
//! |---|---|
//! | `der.rs` | the DER reader |
//! | `certificate.rs` | a certificate and its extensions |
//! | `chain.rs`, `validation.rs` | path building and path validation |
//! | `hosts.rs` | hostname verification |
//! | `name_constraints.rs`, `policies.rs` | name constraints and certificate policies |
//! | `names.rs` | formatting of subject, issuer and dates |
//! | `signature.rs` | public keys and signature verification |
//!
//! `tests/rules/certificates*.json` has Go's results for several hundred certificates, and
//! `tests.rs` compares this module with them.

mod certificate;
mod chain;
mod crl;
mod der;
#[cfg(test)]
mod fuzz;
mod hosts;
mod name_constraints;
mod names;
mod p224;
mod policies;
mod signature;
#[cfg(test)]
pub(super) mod tests;
mod validation;

pub use certificate::Certificate;
pub(super) use chain::{Roots, verify};
pub(super) use crl::revoked;
pub use signature::{Curve, Hash, Key, Scheme};
pub(super) use validation::ChainError;

/// Returns the first DER SEQUENCE in `bytes`.
pub(super) fn first(bytes: &[u8]) -> Option<&[u8]> {
    der::Fields(bytes).field(der::SEQUENCE).map(|field| field.whole)
}

/// A parse error, with Go's message where that is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("x509: {0}")]
pub(super) struct Malformed(pub &'static str);
