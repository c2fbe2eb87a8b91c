//! Entries whose outcome in etcd the log does not show. rusd has the newest rules, and etcd's files
//! don't name the patch release. A canary compares hashes after such an entry; a takeover refuses
//! to apply it.
//!
//! | entry | earlier releases | fixed in |
//! |---|---|---|
//! | nested txns | check no permissions | 3.5.28, 3.6.9 |
//! | previous values and leases in a txn | check no permissions | 3.5.30, 3.6.11 |
//! | nested puts | pass under NOSPACE | 3.5.33, 3.6.14, 3.7.1 |
//! | an inverted range | may be denied, depending on the order of the grants | none |
//! | a repeated grant in a large role | adds or replaces, depending on that order | none |

use super::prior::{PriorState, operations};
use rusd_storage::auth::Permissions;
use rusd_storage::command::operation::Operation;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{Proposal, Txn};

/// Describes a translated entry that etcd may apply differently.
pub fn dispute(state: &impl PriorState, proposal: &Proposal) -> Option<&'static str> {
    const REJECTED: &str = "a rejected txn that etcd may accept before 3.5.33, 3.6.14 and 3.7.1";
    let auth = state.auth();
    let txn = match proposal.command.as_ref()? {
        Command::Txn(txn) => txn,
        Command::RoleGrantPermission(grant) if auth.is_grant_ambiguous(grant) => {
            return Some("a repeated grant in a large role, which etcd may add or replace");
        }
        _ => return None,
    };
    if has_only_nested_puts(txn) && state.lacks_space() {
        return Some(REJECTED);
    }
    let may = auth.authorize(&proposal.user, proposal.auth_revision).unwrap_or_default();
    if may.is_root() || !passes_older_checks(txn, &may) {
        return None;
    }
    if state.version() < Some((3, 7)) && !passes_newer_checks(state, txn, &may) {
        return Some(REJECTED);
    }
    has_inverted_range(txn)
        .then_some("a txn with an inverted range, for which etcd may deny permission")
}

/// The permissions that all releases check.
fn passes_older_checks(txn: &Txn, may: &Permissions) -> bool {
    txn.compare.iter().all(|compare| may.may_read(&compare.key, &compare.range_end))
        && operations(txn).all(|operation| match operation {
            Operation::Range(range) => may.may_read(&range.key, &range.range_end),
            Operation::Put(put) => may.may_write(&put.key, &[]),
            Operation::DeleteRange(delete) => may.may_write(&delete.key, &delete.range_end),
            Operation::Txn(_) | Operation::Overdraft(_) => true,
        })
}

fn passes_newer_checks(state: &impl PriorState, txn: &Txn, may: &Permissions) -> bool {
    operations(txn).all(|operation| match operation {
        Operation::Range(_) | Operation::Overdraft(_) => true,
        Operation::Put(put) => {
            (!put.prev_kv || may.may_read(&put.key, &[]))
                && (put.lease == 0 || state.may_write_lease(may, put.lease))
        }
        Operation::DeleteRange(delete) => {
            !delete.prev_kv || may.may_read(&delete.key, &delete.range_end)
        }
        Operation::Txn(nested) => {
            passes_older_checks(&nested.0, may) && passes_newer_checks(state, &nested.0, may)
        }
    })
}

/// Whether some range of this txn ends at or before its start.
fn has_inverted_range(txn: &Txn) -> bool {
    let is_inverted = |key: &[u8], end: &[u8]| !matches!(end, [] | [0]) && end <= key;
    txn.compare.iter().any(|compare| is_inverted(&compare.key, &compare.range_end))
        || operations(txn).any(|operation| match operation {
            Operation::Range(range) => is_inverted(&range.key, &range.range_end),
            Operation::DeleteRange(delete) => is_inverted(&delete.key, &delete.range_end),
            Operation::Txn(nested) => has_inverted_range(&nested.0),
            Operation::Put(_) | Operation::Overdraft(_) => false,
        })
}

/// Whether earlier releases overlook under NOSPACE that this txn puts.
fn has_only_nested_puts(txn: &Txn) -> bool {
    has_put(txn) && !operations(txn).any(|operation| matches!(operation, Operation::Put(_)))
}

fn has_put(txn: &Txn) -> bool {
    operations(txn).any(|operation| match operation {
        Operation::Txn(nested) => has_put(&nested.0),
        other => matches!(other, Operation::Put(_)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::takeover::prior::Projection;
    use rusd_storage::command::state::{Auth, Image, Role, User};
    use rusd_storage::command::{
        self, Alarm, AlarmType, Nested, Permission, Put, Range, RoleGrantPermission,
    };

    /// Ann may read and write `b`, and only write `w`.
    fn state(version: &str, enabled: bool) -> Projection {
        let permissions = [("b", 2), ("w", 1)].map(|(key, kind)| Permission {
            kind,
            key: key.into(),
            ..Permission::default()
        });
        let roles = vec![Role { name: "r".into(), permissions: permissions.into() }];
        let users = vec![User { name: "ann".into(), roles: vec!["r".into()], ..User::default() }];
        let auth = Some(Auth { enabled, revision: 5, users, roles });
        Projection::new(&Image { cluster_version: version.into(), auth, ..Image::default() }, None)
    }

    fn by_ann(command: Command) -> Proposal {
        Proposal {
            user: "ann".into(),
            auth_revision: 5,
            command: Some(command),
            ..Proposal::default()
        }
    }

    fn txn(operation: Operation) -> Txn {
        Txn { success: vec![command::Operation { operation: Some(operation) }], ..Txn::default() }
    }

    fn put(key: &'static str, prev_kv: bool, lease: i64) -> Txn {
        txn(Operation::Put(Put { key: key.into(), prev_kv, lease, ..Put::default() }))
    }

    fn nested(key: &'static str) -> Txn {
        txn(Operation::Txn(Nested(put(key, false, 0))))
    }

    #[test]
    fn only_a_txn_on_which_releases_disagree_is_disputed() {
        let inverted = Range { key: "b".into(), range_end: "a".into(), ..Range::default() };
        for (txn, expected) in [
            (put("b", true, 0), [false, false]),
            (put("denied", true, 7), [false, false]),
            (nested("b"), [false, false]),
            (put("w", true, 0), [true, false]),
            (put("b", false, 7), [true, false]),
            (nested("denied"), [true, false]),
            (txn(Operation::Range(inverted)), [true, true]),
        ] {
            let proposal = by_ann(Command::Txn(txn));
            let found = ["3.6.0", "3.7.0"].map(|it| dispute(&state(it, true), &proposal).is_some());
            assert_eq!(found, expected, "{proposal:?}");
            assert_eq!(dispute(&state("3.6.0", false), &proposal), None);
        }
    }

    #[test]
    fn earlier_entries_decide_on_nested_puts_and_grants() {
        let mut state = state("3.7.0", false);
        let action = command::alarm::Action::Activate as i32;
        state.apply(&by_ann(Command::Alarm(Alarm {
            action,
            r#type: AlarmType::Nospace as i32,
            member_id: 1,
        })));
        assert!(dispute(&state, &by_ann(Command::Txn(nested("b")))).is_some());
        assert_eq!(dispute(&state, &by_ann(Command::Txn(put("b", false, 0)))), None);
        let grant = |end: u8| {
            let permission =
                Some(Permission { kind: 0, key: "a".into(), range_end: vec![b'b', end].into() });
            by_ann(Command::RoleGrantPermission(RoleGrantPermission {
                name: "r".into(),
                permission,
            }))
        };
        for end in 0..20 {
            assert_eq!(dispute(&state, &grant(end)), None);
            state.apply(&grant(end));
        }
        assert!(dispute(&state, &grant(3)).is_some());
    }
}
