//! The tokens that the entries inside a snapshot may have revoked.
//!
//! A deleted user or a new password shows in the state. Other revocations leave no trace but the
//! auth revision, which counts every change: auth was disabled and enabled again, or a user got the
//! same password hash again. So tokens are kept only if the differences between the two states
//! account for every auth revision in between.

use crate::auth::{AuthView, User};
use crate::command::{Permission, TokenChange};
use std::collections::{BTreeMap, BTreeSet};

/// Covers every revocation on any way from `old` to `new`.
pub fn between<'a>(old: &'a AuthView, new: &AuthView) -> Vec<TokenChange<'a>> {
    let revoked: Vec<_> = old
        .users()
        .filter(|(name, user)| {
            new.user(name).map(User::password_hash) != Some(user.password_hash())
        })
        .map(|(name, _)| TokenChange::UserRevoked(name))
        .collect();
    let visible = revoked.len() + user_changes(old, new) + role_changes(old, new);
    if new.revision().checked_sub(old.revision()) == Some(visible as u64) {
        revoked
    } else {
        vec![TokenChange::AllRevoked]
    }
}

/// A lower bound of the entries that added users, or gave or took their roles.
fn user_changes(old: &AuthView, new: &AuthView) -> usize {
    let mut changes = 0;
    let mut has_lost_role = false;
    for (name, user) in new.users() {
        let Some(before) = old.user(name) else {
            changes += 1 + user.roles().len();
            continue;
        };
        changes += user.roles().iter().filter(|role| !before.has_role(role)).count();
        let is_deleted = |role: &str| old.role(role).is_some() && new.role(role).is_none();
        has_lost_role |=
            before.roles().iter().any(|role| !user.has_role(role) && !is_deleted(role));
    }
    // Recreating one user or role causes any number of losses.
    changes + usize::from(has_lost_role)
}

/// A lower bound of the entries that added, changed or deleted roles.
fn role_changes(old: &AuthView, new: &AuthView) -> usize {
    let mut changes = old.roles().filter(|(name, _)| new.role(name).is_none()).count();
    let old: BTreeMap<_, _> = old.roles().collect();
    for (name, permissions) in new.roles() {
        let Some(before) = old.get(name) else {
            changes += 1 + permissions.len();
            continue;
        };
        let had: BTreeSet<_> = before.iter().map(|had| (range(had), had.kind)).collect();
        changes += permissions.iter().filter(|has| !had.contains(&(range(has), has.kind))).count();
        let ranges: BTreeSet<_> = permissions.iter().map(range).collect();
        changes += usize::from(before.iter().any(|had| !ranges.contains(&range(had))));
    }
    changes
}

fn range(permission: &Permission) -> (&[u8], &[u8]) {
    (&permission.key, &permission.range_end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Auth, RuleResult};
    use crate::command::{RoleGrantPermission, RoleRevokePermission, UserAdd, UserChangePassword};

    type Rule = fn(&AuthView) -> RuleResult;

    /// Each change, and the users whose tokens it revokes. The first seven make the initial state.
    const CHANGES: [(Rule, &[&str]); 18] = [
        (|auth| add(auth, "root", "1"), &[]),
        (|auth| auth.grant_role("root", "root"), &[]),
        (|auth| add(auth, "alice", "1"), &[]),
        (|auth| auth.add_role("r"), &[]),
        (|auth| auth.grant_role("alice", "r"), &[]),
        (|auth| grant(auth, "a", 0), &[]),
        (AuthView::enable, &[]),
        (AuthView::disable, &["root", "alice"]),
        (|auth| add(auth, "alice", "2"), &[]),
        (|auth| add(auth, "bob", "1"), &[]),
        (|auth| auth.delete_user("alice"), &["alice"]),
        (|auth| set_password(auth, "1"), &["alice"]),
        (|auth| set_password(auth, "2"), &["alice"]),
        (|auth| auth.revoke_role("alice", "r"), &[]),
        (|auth| auth.delete_role("r"), &[]),
        (|auth| grant(auth, "a", 1), &[]),
        (|auth| grant(auth, "b", 0), &[]),
        (revoke, &[]),
    ];

    fn add(auth: &AuthView, name: &str, hash: &'static str) -> RuleResult {
        auth.add_user(&UserAdd {
            name: name.into(),
            password_hash: hash.into(),
            no_password: false,
        })
    }

    fn set_password(auth: &AuthView, hash: &'static str) -> RuleResult {
        auth.change_password(&UserChangePassword {
            name: "alice".into(),
            password_hash: hash.into(),
        })
    }

    fn grant(auth: &AuthView, key: &'static str, kind: i32) -> RuleResult {
        let permission = Some(Permission { kind, key: key.into(), ..Permission::default() });
        auth.add_permission(&RoleGrantPermission { name: "r".into(), permission })
    }

    fn revoke(auth: &AuthView) -> RuleResult {
        let revoke =
            RoleRevokePermission { role: "r".into(), key: "a".into(), range_end: "".into() };
        auth.revoke_permission(&revoke)
    }

    fn after(view: &AuthView, rule: Rule) -> Option<AuthView> {
        let auth = Auth::new(view.clone());
        auth.change(rule).ok()??;
        Some(AuthView::clone(&auth.view()))
    }

    fn initial() -> AuthView {
        let apply = |view, (rule, _): &(Rule, _)| after(&view, *rule).expect("a valid change");
        CHANGES[..7].iter().fold(AuthView::default(), apply)
    }

    fn is_revoked(old: &AuthView, new: &AuthView, user: &str) -> bool {
        let changes = between(old, new);
        changes.contains(&TokenChange::AllRevoked)
            || changes.contains(&TokenChange::UserRevoked(user))
    }

    #[test]
    fn no_sequence_of_changes_hides_a_revocation() {
        let old = initial();
        let mut paths = vec![(old.clone(), Vec::<usize>::new())];
        while let Some((view, path)) = paths.pop() {
            for user in path.iter().flat_map(|step| CHANGES[*step].1) {
                assert!(is_revoked(&old, &view, user), "{user} after {path:?}");
            }
            for (step, (rule, _)) in CHANGES.iter().enumerate().filter(|_| path.len() < 5) {
                paths.extend(after(&view, *rule).map(|next| (next, [&path[..], &[step]].concat())));
            }
        }
    }

    #[test]
    fn visible_changes_keep_the_tokens_of_other_users() {
        let old = initial();
        assert!(between(&old, &old).is_empty());
        for step in [9, 10, 12, 13, 14, 15, 16, 17] {
            let (rule, revoked) = CHANGES[step];
            let new = after(&old, rule).expect("a valid change");
            for user in ["root", "alice"] {
                assert_eq!(is_revoked(&old, &new, user), revoked.contains(&user), "{step}: {user}");
            }
        }
    }
}
