//! Where releases of etcd apply an entry differently than rusd, which has the newest rules. etcd's
//! files don't name the patch release, so a takeover refuses every entry that may be affected.
//!
//! | in a txn | earlier releases | fixed in |
//! |---|---|---|
//! | nested txns | check no permissions | 3.5.28, 3.6.9 |
//! | previous values, leases | check no permissions | 3.5.30, 3.6.11 |
//! | nested puts | pass under NOSPACE | 3.5.33, 3.6.14, 3.7.1 |
//! | a read that fails | fails the txn only on the member that proposed it | 3.7.0 |
//! | an inverted range | may be denied, depending on the order of the grants | none |

use super::requests::{self, RequestError};
use crate::contents::Contents;
use bytes::Bytes;
use rusd_storage::command::operation::Operation;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{AlarmType, EncodedProposal, EntryPayloadKind, Range, Txn};

/// What is known about the source etcd, and about its state before the next entry.
#[derive(Clone, Copy, Debug)]
pub struct ApplyRules {
    ttl_min_secs: i64,
    is_before_3_7: bool,
    may_lack_space: bool,
    /// The revisions from this one to `newest_readable` are certain to exist.
    oldest_readable: i64,
    newest_readable: i64,
}

impl ApplyRules {
    /// The rules for the first entry after a database whose newest revision is `revision`.
    pub fn new(contents: &Contents, revision: i64, ttl_min_secs: i64) -> Self {
        let mut alarms = contents.image.alarms.iter();
        Self {
            ttl_min_secs,
            is_before_3_7: !contents.storage_version.starts_with("3.7."),
            may_lack_space: alarms.any(|alarm| alarm.r#type() == AlarmType::Nospace),
            oldest_readable: contents.image.compact_revision,
            newest_readable: revision,
        }
    }

    /// The rules for an entry that the database contains, and whose prior state is unknown.
    pub fn for_the_past(self) -> Self {
        Self { may_lack_space: true, oldest_readable: i64::MAX, ..self }
    }

    /// Converts the next entry's data to the equivalent command; `None` for a no-op.
    pub fn convert(&mut self, data: Bytes) -> Result<Option<EncodedProposal>, RequestError> {
        let Some(proposal) = requests::proposal(data, self.ttl_min_secs)? else { return Ok(None) };
        if let Some(command) = &proposal.command {
            self.check(command, &proposal.user)?;
        }
        Ok(Some(EncodedProposal::of(&proposal, EntryPayloadKind::Command)?))
    }

    fn check(&mut self, command: &Command, user: &str) -> Result<(), RequestError> {
        match command {
            Command::Txn(txn) if self.differs(txn, user) => return Err(RequestError::ApplyDiffers),
            // If a role has several ranges with the same start key, etcd adds a permission where
            // rusd replaces one.
            Command::RoleGrantPermission(_) => return Err(RequestError::ApplyDiffers),
            Command::Alarm(alarm) => self.may_lack_space |= alarm.r#type() == AlarmType::Nospace,
            Command::Compact(compact) => {
                self.oldest_readable = self.oldest_readable.max(compact.revision);
            }
            _ => {}
        }
        Ok(())
    }

    fn differs(&self, txn: &Txn, user: &str) -> bool {
        if !may_do_anything(user) && has_inverted_range(txn) {
            return true;
        }
        if !self.is_before_3_7 {
            return self.may_lack_space && has_only_nested_puts(txn);
        }
        has_newer_checks(txn, !user.is_empty())
            || operations(txn).any(|operation| {
                matches!(operation, Operation::Range(range) if self.may_fail(range, txn, user))
            })
    }

    fn may_fail(&self, range: &Range, txn: &Txn, user: &str) -> bool {
        let exists = range.revision == 0
            || (self.oldest_readable..=self.newest_readable).contains(&range.revision);
        // All members check the permissions for a compare.
        let is_permitted = may_do_anything(user)
            || txn.compare.iter().any(|c| c.key == range.key && c.range_end == range.range_end);
        !exists || !is_permitted
    }
}

/// Entries name no user while authentication is disabled.
fn may_do_anything(user: &str) -> bool {
    matches!(user, "" | "root")
}

/// Whether some range of this txn ends at or before its start.
pub fn has_inverted_range(txn: &Txn) -> bool {
    let is_inverted = |key: &[u8], end: &[u8]| !matches!(end, [] | [0]) && end <= key;
    txn.compare.iter().any(|compare| is_inverted(&compare.key, &compare.range_end))
        || operations(txn).any(|operation| match operation {
            Operation::Range(range) => is_inverted(&range.key, &range.range_end),
            Operation::DeleteRange(delete) => is_inverted(&delete.key, &delete.range_end),
            Operation::Txn(nested) => has_inverted_range(&nested.0),
            Operation::Put(_) => false,
        })
}

/// Whether earlier releases skip some of the checks of this txn.
pub fn has_newer_checks(txn: &Txn, by_user: bool) -> bool {
    operations(txn).any(|operation| match operation {
        Operation::Txn(_) => true,
        Operation::Put(put) => by_user && (put.prev_kv || put.lease != 0),
        Operation::DeleteRange(delete) => by_user && delete.prev_kv,
        Operation::Range(_) => false,
    })
}

/// Whether earlier releases overlook under NOSPACE that this txn puts.
pub fn has_only_nested_puts(txn: &Txn) -> bool {
    has_put(txn) && !operations(txn).any(|operation| matches!(operation, Operation::Put(_)))
}

fn has_put(txn: &Txn) -> bool {
    operations(txn).any(|operation| match operation {
        Operation::Txn(nested) => has_put(&nested.0),
        other => matches!(other, Operation::Put(_)),
    })
}

fn operations(txn: &Txn) -> impl Iterator<Item = &Operation> {
    txn.success.iter().chain(&txn.failure).filter_map(|one| one.operation.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_storage::command::state::AlarmMember;
    use rusd_storage::command::{self, Alarm, Compact, Compare, Nested, Put};

    const NOSPACE: i32 = AlarmType::Nospace as i32;

    /// After a database with the revisions 5 to 9.
    fn rules(version: &str, alarms: &[AlarmMember]) -> ApplyRules {
        let mut contents = Contents { storage_version: version.into(), ..Contents::default() };
        contents.image.compact_revision = 5;
        contents.image.alarms = alarms.to_vec();
        ApplyRules::new(&contents, 9, 2)
    }

    fn txn(operations: &[Operation]) -> Txn {
        let wrap = |one: &Operation| command::Operation { operation: Some(one.clone()) };
        Txn { success: operations.iter().map(wrap).collect(), ..Txn::default() }
    }

    fn put(prev_kv: bool) -> Operation {
        Operation::Put(Put { prev_kv, ..Put::default() })
    }

    fn nested_put() -> Txn {
        txn(&[Operation::Txn(Nested(txn(&[put(false)])))])
    }

    fn put_and_read(revision: i64) -> Txn {
        txn(&[put(false), Operation::Range(Range { revision, ..Range::default() })])
    }

    #[test]
    fn entries_that_older_etcd_applies_differently_are_rejected() {
        let compared = Txn { compare: vec![Compare::default()], ..put_and_read(0) };
        for (txn, fits) in [
            (txn(&[put(false)]), true),
            (txn(&[put(true)]), false),
            (nested_put(), false),
            (put_and_read(0), false),
            (compared, true),
        ] {
            let txn = Command::Txn(txn);
            assert!(rules("3.7.0", &[]).check(&txn, "ann").is_ok());
            assert_eq!(rules("3.6.0", &[]).check(&txn, "ann").is_ok(), fits, "{txn:?}");
        }
        let inverted = Range { key: "b".into(), range_end: "a".into(), ..Range::default() };
        let inverted = txn(&[put(false), Operation::Range(inverted)]);
        assert!(rules("3.7.0", &[]).differs(&inverted, "ann"));
        assert!(!rules("3.7.0", &[]).differs(&inverted, "root"));
        let grant = Command::RoleGrantPermission(command::RoleGrantPermission::default());
        assert!(rules("3.7.0", &[]).check(&grant, "").is_err());
    }

    #[test]
    fn a_nested_put_under_nospace_is_rejected_for_3_7_too() {
        let stored = rules("3.7.0", &[AlarmMember { member_id: 1, r#type: NOSPACE }]);
        let mut logged = rules("3.7.0", &[]);
        let past = logged.for_the_past();
        let alarm = Command::Alarm(Alarm { r#type: NOSPACE, ..Alarm::default() });
        logged.check(&alarm, "").expect("an alarm");
        for rules in [stored, logged, past] {
            assert!(rules.differs(&nested_put(), ""));
            assert!(!rules.differs(&txn(&[put(false)]), ""));
        }
    }

    #[test]
    fn a_put_with_a_read_that_may_fail_is_rejected_before_3_7() {
        let accepted = |rules: ApplyRules| -> Vec<i64> {
            (-2..12).filter(|revision| !rules.differs(&put_and_read(*revision), "")).collect()
        };
        for version in ["", "3.6.0"] {
            let mut rules = rules(version, &[]);
            assert_eq!(accepted(rules), [0, 5, 6, 7, 8, 9]);
            rules.check(&Command::Compact(Compact { revision: 8 }), "").expect("a compaction");
            assert_eq!(accepted(rules), [0, 8, 9]);
            assert_eq!(accepted(rules.for_the_past()), [0]);
        }
        assert_eq!(accepted(rules("3.7.0", &[])).len(), 14);
    }
}
