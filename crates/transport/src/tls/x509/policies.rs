//! Certificate policy validation (RFC 5280, section 6.1, with the cheaper algorithm of RFC 9618).
//!
//! rusd requires no policy itself. A CA can require one for all certificates below it: one policy
//! must then be valid along the whole path.

use super::Certificate;
use super::der::{Fields, IDENTIFIER, INTEGER, SEQUENCE, count, simple};
use std::collections::BTreeSet;

/// 2.5.29.32.0
const ANY: &[u8] = &[0x55, 0x1d, 32, 0];

/// A certificate's policy extensions. The numbers say how many certificates may follow before a
/// constraint applies.
#[derive(Clone, Debug, Default)]
pub struct Policies {
    own: BTreeSet<Vec<u8>>,
    /// Policy mappings: policies that have another OID in certificates below this one.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    require_explicit_policy: Option<u64>,
    inhibit_policy_mapping: Option<u64>,
    inhibit_any_policy: Option<u64>,
}

impl Policies {
    /// Reads an extension of this kind; `None` if it is malformed.
    pub fn read(&mut self, kind: u8, mut value: Fields<'_>) -> Option<()> {
        if kind == 54 {
            self.inhibit_any_policy = Some(count(value.content(INTEGER)?)?);
            return Some(());
        }
        let list = &mut value.inside(SEQUENCE)?;
        if kind == 36 {
            let number = |content: Option<&[u8]>| {
                content.map(|content| count(content).ok_or(())).transpose().ok()
            };
            self.require_explicit_policy = number(list.optional(simple(0))?)?;
            self.inhibit_policy_mapping = number(list.optional(simple(1))?)?;
            return Some(());
        }
        while !list.is_empty() {
            let entry = &mut list.inside(SEQUENCE)?;
            let policy = entry.content(IDENTIFIER)?.to_vec();
            policy.last().filter(|last| **last & 0x80 == 0)?;
            let mut arcs = policy.split_inclusive(|byte| byte & 0x80 == 0);
            if arcs.any(|arc| arc[0] == 0x80) {
                return None;
            }
            if kind == 33 {
                self.mappings.push((policy, entry.content(IDENTIFIER)?.to_vec()));
            } else if !self.own.insert(policy) {
                return None;
            }
        }
        Some(())
    }
}

/// Whether the policies are valid along a chain, which ends at a trust anchor.
pub fn are_valid(chain: &[&Certificate]) -> bool {
    let Some((_, below)) = chain.split_last() else { return true };
    if below.is_empty() {
        return true;
    }
    let after_all = below.len() as u64 + 1;
    let (mut explicit_policy, mut policy_mapping, mut any_policy) =
        (after_all, after_all, after_all);
    // The policies that the next certificate may have. Once empty, the set stays empty.
    let mut valid = BTreeSet::from([ANY.to_vec()]);
    for (left, certificate) in below.iter().enumerate().rev() {
        let (policies, is_self_issued) =
            (&certificate.policies, certificate.issuer == certificate.subject);
        let mut next: BTreeSet<_> = policies
            .own
            .iter()
            .filter(|policy| *policy != ANY && (valid.contains(*policy) || valid.contains(ANY)))
            .cloned()
            .collect();
        if policies.own.contains(ANY) && (any_policy > 0 || left > 0 && is_self_issued) {
            next.append(&mut valid);
        }
        valid = next;
        if left == 0 {
            break;
        }
        if policy_mapping > 0
            && !valid.is_empty()
            && policies.mappings.iter().any(|(from, to)| from == ANY || to == ANY)
        {
            return false;
        }
        let mappings: Vec<_> = policies
            .mappings
            .iter()
            .filter(|(from, _)| valid.contains(from) || valid.contains(ANY))
            .collect();
        mappings.iter().for_each(|(from, _)| {
            valid.remove(from);
        });
        if policy_mapping > 0 {
            valid.extend(mappings.into_iter().map(|(_, to)| to.clone()));
        }
        let follow = |counter: &mut u64, own: Option<u64>| {
            *counter =
                counter.saturating_sub(u64::from(!is_self_issued)).min(own.unwrap_or(u64::MAX));
        };
        follow(&mut explicit_policy, policies.require_explicit_policy);
        follow(&mut policy_mapping, policies.inhibit_policy_mapping);
        follow(&mut any_policy, policies.inhibit_any_policy);
    }
    // The leaf can require an explicit policy of itself.
    let is_required = explicit_policy <= 1 || below[0].policies.require_explicit_policy == Some(0);
    !is_required || !valid.is_empty()
}
