//! How a grant changes a role's permissions.
//!
//! etcd looks only at the first permission with the granted key. If that has the same range it is
//! replaced: granting WRITE on `a..b` removes READ on it. Otherwise the new one is added, even if
//! another has the same range; both then apply, and are revoked together.
//!
//! | existing, in this order | granted | result |
//! |---|---|---|
//! | READ a..b | WRITE a..b | WRITE a..b |
//! | READ a, READ a..b | WRITE a..b | READ a, READ a..b, WRITE a..b |
//!
//! Members of peer protocols 1 and 2 replace a permission with the same range at any position
//! ([`replacing_any`]). For most grants both rules agree, and those are logged in the form that all
//! members can read.

use super::go_sort;
use crate::command::Permission;

fn is_for_same_range(one: &Permission, other: &Permission) -> bool {
    one.key == other.key && one.range_end == other.range_end
}

/// etcd's rule.
pub(super) fn replacing_first(granted: &[Permission], new: &Permission) -> Vec<Permission> {
    let mut permissions = granted.to_vec();
    let first = permissions.partition_point(|old| old.key < new.key);
    match permissions.get_mut(first).filter(|old| is_for_same_range(old, new)) {
        Some(old) => old.kind = new.kind,
        None => {
            permissions.push(new.clone());
            go_sort::sort(&mut permissions);
        }
    }
    permissions
}

/// The rule of earlier releases.
pub(super) fn replacing_any(granted: &[Permission], new: &Permission) -> Vec<Permission> {
    let mut permissions = granted.to_vec();
    match permissions.iter_mut().find(|old| is_for_same_range(old, new)) {
        Some(old) => old.kind = new.kind,
        None => {
            permissions.insert(permissions.partition_point(|old| old.key <= new.key), new.clone())
        }
    }
    permissions
}
