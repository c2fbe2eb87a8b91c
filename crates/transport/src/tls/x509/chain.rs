//! Certification path building: a depth-first search from the leaf to a trust anchor (RFC 4158).
//!
//! The peer may have sent irrelevant certificates, in any order, so names only suggest the edges of
//! the graph. `validation.rs` decides which of them hold.

use super::Certificate;
use super::validation::{ChainError, Purpose, certifies};
use std::collections::{HashMap, HashSet};

/// Maximum number of issuers tried per verification, as in etcd. Each may cost a signature check.
const MAX_SIGNATURE_CHECKS: u32 = 100;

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
    let purpose = Purpose { host, now_secs };
    // A leaf that is in the CA file is a complete path, whether it is a CA or not.
    let is_anchor = roots.listed.contains(&leaf.whole);
    let mut frontier = vec![Node { certificate: leaf, depth: 0, is_anchor }];
    let mut path = Vec::new();
    let mut first_fault = None;
    // The leaf takes one round, and each issuer another.
    for _ in 0..=MAX_SIGNATURE_CHECKS {
        let Some(node) = frontier.pop() else { break };
        path.truncate(node.depth);
        if !node.continues(&path) {
            continue;
        }
        path.push(node.certificate);
        match purpose.check(&path, node.is_anchor) {
            Ok(()) if node.is_anchor => return Ok(()),
            Ok(()) => frontier.extend(node.successors(sent, roots).into_iter().rev()),
            Err(fault) => first_fault = first_fault.or(Some(fault)),
        }
    }
    Err(match first_fault {
        Some(fault) => fault,
        None if frontier.is_empty() => ChainError::UnknownAuthority,
        None => ChainError::TooManyTries,
    })
}

/// A certificate that is yet to be tried at one position of the path.
struct Node<'a> {
    certificate: &'a Certificate,
    /// The number of certificates below it.
    depth: usize,
    is_anchor: bool,
}

impl<'a> Node<'a> {
    /// Whether it has issued the last certificate of the path, and closes no loop: no combination
    /// of names and key may repeat (section 2.4.2).
    fn continues(&self, path: &[&'a Certificate]) -> bool {
        let entity = |one: &'a Certificate| (&one.subject, &one.names, &one.encoded_key);
        path.iter().all(|below| entity(below) != entity(self.certificate))
            && path.last().is_none_or(|subject| certifies(self.certificate, subject))
    }

    /// The certificates with its issuer's name, the most promising first. Key identifiers only
    /// order them, since they may be wrong (section 3.5.12).
    fn successors(&self, sent: &'a [Certificate], roots: &'a Roots) -> Vec<Self> {
        let Certificate { issuer, issuer_key_id, .. } = self.certificate;
        let doubt = |node: &Self| match (&node.certificate.key_id[..], &issuer_key_id[..]) {
            (offered, wanted) if offered == wanted => 0,
            ([], _) | (_, []) => 1,
            _ => 2,
        };
        let anchors = roots.by_subject.get(issuer).map_or(&[][..], Vec::as_slice);
        let mut nodes = Vec::new();
        for (pool, is_anchor) in [(anchors, true), (sent, false)] {
            let named = pool.iter().filter(|one| one.subject == *issuer);
            nodes.extend(named.map(|certificate| Self {
                certificate,
                depth: self.depth + 1,
                is_anchor,
            }));
        }
        nodes.sort_by_key(|node| (!node.is_anchor, doubt(node)));
        nodes
    }
}
