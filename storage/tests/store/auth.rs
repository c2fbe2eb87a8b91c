//! Auth state beyond the responses, which `storage/testscripts/auth` covers: token notifications,
//! snapshots and restarts, and the cost of many users.

use rusd_storage::AuthRejection::{AuthOldRevision, PermissionDenied, UserEmpty};
use rusd_storage::command::permission::Kind as May;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_storage::measure::Stopwatch;
use rusd_testkit::store::moving::{chunks, directories, install, outgoing, visible};
use rusd_testkit::store::{Member, bytes, put};
use std::time::Duration;

fn add_user(name: &str) -> Kind {
    Kind::UserAdd(UserAdd { name: name.into(), password_hash: bytes("hash"), no_password: false })
}
fn grant_role(user: &str, role: &str) -> Kind {
    Kind::UserGrantRole(UserGrantRole { user: user.into(), role: role.into() })
}
fn add_role(name: &str) -> Kind {
    Kind::RoleAdd(RoleAdd { name: name.into() })
}
fn grant(role: &str, may: May, key: &str, end: &str) -> Kind {
    let permission = Permission { kind: may as i32, key: bytes(key), range_end: bytes(end) };
    Kind::RoleGrantPermission(RoleGrantPermission {
        name: role.into(),
        permission: Some(permission),
    })
}
fn login(token: &str) -> Kind {
    Kind::Authenticate(Authenticate { name: "alice".into(), token: token.into() })
}

/// Enables auth; `alice` may write below `a`.
async fn enable_auth(member: &mut Member) {
    let steps = [
        add_user("root"),
        grant_role("root", "root"),
        add_user("alice"),
        add_role("r"),
        grant_role("alice", "r"),
        grant("r", May::Write, "a", "b"),
        Kind::AuthEnable(AuthEnable {}),
    ];
    for step in steps {
        member.apply(step).await.expect("auth is off");
    }
}

fn revision(member: &Member) -> u64 {
    member.opened.state.auth_revision()
}

/// Permission checks see all earlier entries, even those not yet visible to readers.
#[tokio::test]
async fn a_grant_counts_for_the_next_entry_of_its_batch() {
    let (directory, _) = directories();
    let mut member = Member::open(directory.path());
    enable_auth(&mut member).await;
    let now = revision(&member);
    let write = |key| Kind::Put(put(key, "v", 0));
    let results = member
        .apply_all(vec![
            (("alice", now), write("b1")),
            (("root", now), grant("r", May::Write, "b", "c")),
            (("alice", now), write("b1")),
            (("alice", now + 1), write("b1")),
            (("root", now), Kind::RoleDelete(RoleDelete { name: "r".into() })),
            (("alice", now + 2), write("b1")),
            (("", 0), write("b1")),
        ])
        .await;
    let refused: Vec<_> = results.into_iter().map(Result::err).collect();
    let no = |rejection: rusd_storage::AuthRejection| Some(rejection.into());
    assert_eq!(
        refused,
        [
            no(PermissionDenied),
            None,
            no(AuthOldRevision),
            None,
            None,
            no(PermissionDenied),
            no(UserEmpty)
        ]
    );
    assert_eq!(revision(&member), now + 2);
}

#[tokio::test]
async fn every_member_learns_of_tokens_and_the_state_keeps_none() {
    let (directory, _) = directories();
    let mut member = Member::open(directory.path());
    enable_auth(&mut member).await;
    let now = revision(&member);
    let index = member.next;
    let given = member.apply_as(("", now), login("one")).await;
    assert_eq!(given, Ok(Response::Authenticated { revision: 1, index, auth_revision: now }));
    member
        .apply_as(("", now - 1), login("refused"))
        .await
        .expect_err("the password may have changed");
    let password = UserChangePassword { name: "alice".into(), password_hash: bytes("other") };
    member.apply_as(("root", now), Kind::UserChangePassword(password)).await.expect("root may");
    member.apply_as(("", now + 1), login("two")).await.expect("compared again");
    member
        .apply_as(("root", now), Kind::UserDelete(UserDelete { name: "alice".into() }))
        .await
        .expect("root may");
    member
        .apply_as(("alice", now + 2), Kind::AuthDisable(AuthDisable {}))
        .await
        .expect_err("she is gone");
    member.apply_as(("root", now), Kind::AuthDisable(AuthDisable {})).await.expect("root may");
    let token_changes = [
        (0, "alice=one"),
        (2, "alice="),
        (2, "alice="),
        (3, "alice=two"),
        (4, "alice="),
        (4, "alice="),
        (6, "="),
    ]
    .map(|(after, token_changes)| (index + after, token_changes.to_string()));
    assert_eq!(*member.answers.tokens.lock(), token_changes);

    // Log replay reports them again; recovery from frames doesn't.
    let member = member.restart(directory.path()).await;
    assert_eq!(*member.answers.tokens.lock(), token_changes);
    let mut member = member;
    member.settle().await;
    let member = member.restart(directory.path()).await;
    assert!(member.answers.tokens.lock().is_empty());
}

#[tokio::test]
async fn tokens_end_before_and_after_a_change_but_not_for_a_refused_one() {
    let (directory, _) = directories();
    let mut member = Member::open(directory.path());
    enable_auth(&mut member).await;
    let now = revision(&member);
    let (state, (sender, visible)) = (member.opened.state.clone(), std::sync::mpsc::channel());
    let observe = move || sender.send(state.auth_revision()).expect("it listens");
    member.answers.on_token_change.get_or_init(|| Box::new(observe));

    let delete = |name: &str| Kind::UserDelete(UserDelete { name: name.into() });
    member.apply_as(("root", now), delete("root")).await.expect_err("auth needs root");
    member.apply_as(("alice", now), delete("alice")).await.expect_err("only root may");
    let password = UserChangePassword { name: "alice".into(), password_hash: bytes("other") };
    member.apply_as(("root", now), Kind::UserChangePassword(password)).await.expect("root may");
    member.apply_as(("root", now + 1), delete("alice")).await.expect("root may");
    assert_eq!(Vec::from_iter(visible.try_iter()), [now, now + 1, now + 1, now + 2]);
}

/// The auth state as readers see it.
fn seen(member: &Member) -> String {
    let auth = member.opened.state.auth();
    let users: Vec<_> =
        auth.users().map(|(name, user)| (name, user.password_hash(), user.roles())).collect();
    let roles: Vec<_> = auth.roles().collect();
    format!("{} {} {users:?} {roles:?}", auth.is_enabled(), auth.revision())
}

#[tokio::test]
async fn a_snapshot_brings_users_and_a_restart_keeps_them() {
    let (from, to) = directories();
    let (mut sender, mut receiver) = (Member::open(from.path()), Member::open(to.path()));
    receiver.apply(add_user("of the past")).await.expect("auth is off");
    let (state, before) = (receiver.opened.state.clone(), receiver.opened.state.auth());
    enable_auth(&mut sender).await;
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
    assert_eq!((seen(&receiver), visible(&receiver)), (seen(&sender), visible(&sender)));
    assert!(
        state.is_auth_enabled() && state.auth_revision() == revision(&sender),
        "who asks without a lock sees it, too"
    );
    assert!(
        !before.is_enabled() && before.user("of the past").is_some(),
        "who keeps a view has what it was"
    );

    // It is the same `Auth` as before, so later entries are visible too.
    let now = revision(&receiver);
    receiver.apply_as(("root", now), add_role("s")).await.expect("root may");
    assert_eq!(state.auth_revision(), now + 1);
    receiver
        .apply_as(("alice", now), Kind::Put(put("a", "1", 0)))
        .await
        .expect_err("of a while ago");
    let expected = seen(&receiver);
    drop(state);
    let mut receiver = receiver.restart(to.path()).await;
    assert_eq!(seen(&receiver), expected);
    receiver.apply_as(("alice", now + 1), Kind::Put(put("a", "1", 0))).await.expect("she may");
    receiver
        .apply_as(("alice", now + 1), Kind::Put(put("b", "1", 0)))
        .await
        .expect_err("she may not");
}

/// etcd checks every key of a lease on each put with that lease.
#[tokio::test]
async fn a_put_takes_as_long_however_many_keys_its_lease_has() {
    const KEYS: usize = 100_000;
    const PUTS: usize = 2_000;
    let (directory, _) = directories();
    let mut member = Member::open_with(directory.path(), 64 << 20);
    for id in [7, 8] {
        member.apply(Kind::LeaseGrant(LeaseGrant { id, ttl_secs: 60 })).await.expect("a lease");
    }
    let write =
        |key: usize, lease| operation::Operation::Put(put(&format!("a{key:06}"), "v", lease));
    let all = (0..KEYS).map(|key| Operation { operation: Some(write(key, 7)) }).collect();
    member.apply(Kind::Txn(Txn { success: all, ..Txn::default() })).await.expect("auth is off");
    enable_auth(&mut member).await;
    let now = revision(&member);
    let mut took = [Duration::ZERO; 2];
    for (lease, took) in [8, 7].into_iter().zip(&mut took) {
        let puts = (0..PUTS)
            .map(|key| (("alice", now), Kind::Put(put(&format!("a{lease}{key}"), "v", lease))))
            .collect();
        let watch = Stopwatch::start();
        assert!(member.apply_all(puts).await.iter().all(Result::is_ok));
        *took = watch.elapsed();
    }
    println!(
        "{PUTS} puts took {:?} with a lease of their own, {:?} with one of {KEYS} keys",
        took[0], took[1]
    );
    // Checking every key would take a thousand times as long.
    assert!(took[1] < took[0] * 20 + Duration::from_secs(2), "{took:?}");
    let state = &member.opened.state;
    assert_eq!(state.lease(7, true).expect("it lives").1.len(), KEYS + PUTS);
    let alice = state.auth().authorize("alice", now).expect("a user");
    assert!(state.may_write_lease(&alice, 7) && !state.may_read_lease(&alice, 7));
    assert!(state.may_read_lease(&alice, 9), "the lease doesn't exist, so it has no keys");
    member.apply_as(("root", now), Kind::Put(put("z", "v", 7))).await.expect("root may");
    assert!(!member.opened.state.may_write_lease(&alice, 7), "one key is enough");
}

#[tokio::test]
async fn ten_thousand_users_of_a_thousand_roles_move_and_stay() {
    const USERS: usize = 10_000;
    const ROLES: usize = 1_000;
    let (from, to) = directories();
    let mut sender = Member::open(from.path());
    enable_auth(&mut sender).await;
    let watch = Stopwatch::start();
    let role = |number: usize| format!("role{:03}", number % ROLES);
    let mut commands = Vec::new();
    for number in 0..ROLES {
        commands.extend([
            add_role(&role(number)),
            grant(
                &role(number),
                May::Readwrite,
                &format!("k{number:03}/"),
                &format!("k{number:03}0"),
            ),
        ]);
    }
    for number in 0..USERS {
        let user = format!("user{number}");
        commands.extend([
            add_user(&user),
            grant_role(&user, &role(number)),
            grant_role(&user, &role(number + 1)),
        ]);
    }
    let made = sender
        .apply_all(commands.into_iter().map(|command| (("root", 1), command)).collect())
        .await;
    assert!(made.iter().all(Result::is_ok));
    println!("made in {:?}", watch.elapsed());

    // All users share one role, so each change to it affects them all.
    let everybody: Vec<_> =
        (0..USERS).map(|number| (("root", 1), grant_role(&format!("user{number}"), "r"))).collect();
    sender.apply_all(everybody).await;
    let watch = Stopwatch::start();
    for number in 0..100 {
        let now = revision(&sender);
        let (change, write) = (
            grant("r", May::Write, &format!("x{number}"), ""),
            Kind::Put(put(&format!("x{number}"), "v", 0)),
        );
        let results =
            sender.apply_all(vec![(("root", now), change), (("user77", now + 1), write)]).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
    println!("100 grants to all and 100 puts in {:?}", watch.elapsed());

    let auth = sender.opened.state.auth();
    let last = auth.permissions("user999").expect("a user");
    assert!(
        last.may_write(b"k999/x", b"")
            && last.may_read(b"k000/", b"k0000")
            && last.may_write(b"x50", b"")
            && !last.may_read(b"k001/x", b"")
    );
    assert_eq!((auth.users().count(), auth.roles().count()), (USERS + 2, ROLES + 1));

    let mut receiver = Member::open(to.path());
    let (meta, mut outgoing) = outgoing(&mut sender).await;
    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
    assert!(seen(&receiver) == seen(&sender), "something got lost on the way");
    let expected = seen(&sender);
    drop(outgoing);
    sender.settle().await;
    let sender = sender.restart(from.path()).await;
    assert!(seen(&sender) == expected, "something got lost on disk");
}
