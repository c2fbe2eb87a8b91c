//! Tests how auth changes become visible to readers.

use super::*;
use crate::command::permission::Kind;
use crate::command::{Permission, RoleGrantPermission, UserAdd};

fn changed(auth: &Auth, rule: impl FnOnce(&AuthView) -> RuleResult) {
    auth.change(rule).expect("allowed").expect("a change");
}

fn grant(role: &str, kind: Kind, key: &str) -> RoleGrantPermission {
    let permission =
        Permission { kind: kind as i32, key: key.to_string().into(), ..Permission::default() };
    RoleGrantPermission { name: role.into(), permission: Some(permission) }
}

/// A user of one role, which may write `k`.
fn auth() -> Auth {
    let auth = Auth::new(AuthView::default());
    changed(&auth, |view| view.add_user(&UserAdd { name: "alice".into(), ..UserAdd::default() }));
    changed(&auth, |view| view.add_role("r"));
    changed(&auth, |view| view.grant_role("alice", "r"));
    changed(&auth, |view| view.grant_permission(&grant("r", Kind::Write, "k")));
    auth
}

#[test]
fn a_held_view_is_immutable() {
    let auth = auth();
    let (kept, never_asked) = (auth.view(), auth.view());
    assert!(kept.permissions("alice").expect("a user").may_write(b"k", b""));
    changed(&auth, |view| view.grant_permission(&grant("r", Kind::Read, "k")));
    let now = auth.view().permissions("alice").expect("a user");
    assert!(now.may_read(b"k", b"") && !now.may_write(b"k", b""));
    for old in [kept, never_asked] {
        assert!(old.permissions("alice").expect("a user").may_write(b"k", b""));
        assert_eq!((old.revision(), auth.view().revision(), auth.revision()), (5, 6, 6));
    }
}

#[test]
fn permissions_are_merged_once() {
    let auth = auth();
    let merged = auth.view().permissions("alice").expect("a user");
    changed(&auth, |view| view.add_role("s"));
    changed(&auth, |view| view.grant_permission(&grant("s", Kind::Write, "l")));
    assert!(
        Arc::ptr_eq(&merged, &auth.view().permissions("alice").expect("a user")),
        "her roles are unchanged"
    );
    changed(&auth, |view| view.grant_role("alice", "s"));
    assert!(auth.view().permissions("alice").expect("a user").may_write(b"l", b""));
    changed(&auth, |view| view.delete_role("r"));
    assert!(!auth.view().permissions("alice").expect("a user").may_write(b"k", b""));
}

#[test]
fn everything_is_allowed_with_auth_disabled() {
    let auth = auth();
    let anonymous = auth.view().authorize("", 0).expect("auth is off");
    assert!(anonymous.is_root() && anonymous.may_write(&[0], &[0]));
    assert_eq!(auth.view().must_be_root("alice"), Ok(()));
    changed(&auth, |view| view.add_user(&UserAdd { name: ROOT.into(), ..UserAdd::default() }));
    changed(&auth, |view| view.grant_role(ROOT, ROOT));
    changed(&auth, AuthView::enable);
    let (view, now) = (auth.view(), auth.revision());
    assert!(auth.is_enabled() && view.is_root(ROOT) && !view.is_root("alice"));
    assert_eq!(view.authorize("", 0).err(), Some(AuthRejection::UserEmpty));
    assert_eq!(view.authorize("alice", now - 1).err(), Some(AuthRejection::AuthOldRevision));
    assert_eq!(
        view.authorize("", now).err(),
        Some(AuthRejection::PermissionDenied),
        "a certificate without a name"
    );
    assert!(view.authorize("alice", now).is_ok_and(|permissions| !permissions.is_root()));
}
