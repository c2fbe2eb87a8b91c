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
//!
//! Among equal keys the order is that of the grants. In a role beyond [`MAX_ORDERED`] permissions
//! etcd's is arbitrary, and so is that of some older members, which therefore must not decide
//! anything: there a grant always replaces what was granted for its range.

use crate::command::Permission;

/// Up to this many permissions, etcd and all releases keep a role in the same order.
const MAX_ORDERED: usize = 12;

/// The log entries that carry out a grant alike on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantPlan {
    /// `RoleGrantPermission`.
    Replace,
    /// `RoleAddPermission`, if all members support it.
    Add,
    /// A revocation, then `RoleGrantPermission`: the range has several permissions, and members may
    /// disagree on which is the first.
    RevokeFirst,
}

pub(super) fn plan(granted: &[Permission], new: &Permission) -> GrantPlan {
    let same_range = granted.iter().filter(|old| is_for_same_range(old, new)).count();
    let is_added = first_of_key(granted, new).is_none();
    let is_ordered = granted.len() + usize::from(is_added) <= MAX_ORDERED;
    match same_range {
        1.. if is_ordered && is_added => GrantPlan::Add,
        2.. if !is_ordered => GrantPlan::RevokeFirst,
        _ => GrantPlan::Replace,
    }
}

pub(super) fn is_ambiguous(granted: &[Permission], new: &Permission) -> bool {
    granted.len() >= MAX_ORDERED
        && granted.iter().filter(|old| old.key == new.key).count() > 1
        && granted.iter().any(|old| is_for_same_range(old, new))
}

/// etcd's rule. For a large role only older members log it, and only where it adds in their order.
/// It replaces there if the order can't matter, as for the second of two concurrent grants.
pub(super) fn replacing_first(granted: &[Permission], new: &Permission) -> Vec<Permission> {
    let is_ordered = granted.len() <= MAX_ORDERED
        || granted.iter().filter(|old| old.key == new.key).count() == 1;
    replace(granted, first_of_key(granted, new).filter(|_| is_ordered), new)
}

/// The rule that all releases have.
pub(super) fn replacing_any(granted: &[Permission], new: &Permission) -> Vec<Permission> {
    replace(granted, granted.iter().position(|old| is_for_same_range(old, new)), new)
}

/// The position of the first permission with the key of `new`, if that has its range too.
fn first_of_key(granted: &[Permission], new: &Permission) -> Option<usize> {
    let first = granted.partition_point(|old| old.key < new.key);
    is_for_same_range(granted.get(first)?, new).then_some(first)
}

/// Without a position, `new` becomes the last permission with its key.
fn replace(granted: &[Permission], position: Option<usize>, new: &Permission) -> Vec<Permission> {
    let mut permissions = granted.to_vec();
    match position {
        Some(position) => permissions[position].kind = new.kind,
        None => permissions.insert(granted.partition_point(|old| old.key <= new.key), new.clone()),
    }
    permissions
}

fn is_for_same_range(one: &Permission, other: &Permission) -> bool {
    one.key == other.key && one.range_end == other.range_end
}

#[test]
fn the_order_of_a_large_role_decides_nothing() {
    let permission =
        |end: u8, kind| Permission { kind, key: "a".into(), range_end: vec![b'b', end].into() };
    let mut role: Vec<_> = (0..12).map(|end| permission(end, 0)).collect();
    role.push(permission(0, 1));
    for _ in 0..role.len() {
        role.rotate_left(1);
        assert_eq!(plan(&role, &permission(0, 2)), GrantPlan::RevokeFirst);
        for new in [permission(1, 2), permission(99, 2)] {
            assert_eq!(plan(&role, &new), GrantPlan::Replace);
            assert_eq!(replacing_first(&role, &new), [role.clone(), vec![new]].concat());
        }
    }
    let alone = |kind| Permission { kind, key: "z".into(), ..Permission::default() };
    let twice = replacing_first(&replacing_first(&role, &alone(2)), &alone(0));
    assert_eq!(twice, [role, vec![alone(0)]].concat());
}
