//! The role in which this member serves its clients. The first source that has an answer decides:
//!
//! | source | role |
//! |---|---|
//! | `--rusd-canary` | canary, even if etcd has promoted it |
//! | a peer with a newer membership | standby, after a switch that this member has missed |
//! | its member record | the record's |
//! | openraft, until there is a record | learner or voter |

use parking_lot::Mutex;
use rusd_storage::command::MemberRole;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Instant;
use tokio::sync::watch;

/// In the order of their discriminants.
const ROLES: [MemberRole; 5] = [
    MemberRole::Voter,
    MemberRole::PendingVoter,
    MemberRole::Learner,
    MemberRole::Standby,
    MemberRole::Canary,
];

/// Combines the sources.
#[derive(Debug, Default)]
pub struct OwnRole {
    sources: Mutex<Sources>,
    /// The result, which every request reads without a lock.
    role: AtomicU8,
    changed: watch::Sender<()>,
    demoted_at: Mutex<Option<Instant>>,
    /// Set by `standby/stand_in.rs`.
    stands_in_until: Mutex<Option<Instant>>,
    /// Set by `standby/lag.rs`.
    pub is_behind: watch::Sender<bool>,
}

#[derive(Debug, Default)]
pub struct Sources {
    pub is_canary: bool,
    pub by_record: Option<MemberRole>,
    /// The log index of the membership that has that record.
    pub record_at: u64,
    /// That of the newest one in which a peer lists this member as a standby.
    pub standby_at: u64,
    pub is_learner_in_raft: bool,
}

impl Sources {
    fn role(&self) -> MemberRole {
        match self.by_record {
            _ if self.is_canary => MemberRole::Canary,
            Some(_) if self.standby_at > self.record_at => MemberRole::Standby,
            Some(role) => role,
            None if self.is_learner_in_raft => MemberRole::Learner,
            None => MemberRole::Voter,
        }
    }
}

impl OwnRole {
    pub fn new(is_canary: bool) -> Self {
        let role = Self::default();
        role.update(|sources| sources.is_canary = is_canary);
        role
    }

    pub fn get(&self) -> MemberRole {
        ROLES[usize::from(self.role.load(Ordering::Acquire))]
    }

    /// The result is stored under the lock, so that of two concurrent callers the later one sees
    /// both changes.
    pub fn update(&self, change: impl FnOnce(&mut Sources)) {
        let mut sources = self.sources.lock();
        let was_voter = sources.by_record.is_some() && sources.role().is_listed_as_voter();
        change(&mut sources);
        if was_voter && sources.role() == MemberRole::Standby {
            *self.demoted_at.lock() = Some(Instant::now());
        }
        let role = sources.role() as u8;
        if self.role.swap(role, Ordering::AcqRel) != role {
            self.changed.send_replace(());
        }
    }

    pub fn demoted_at(&self) -> Option<Instant> {
        *self.demoted_at.lock()
    }

    pub fn stand_in_until(&self, end: Instant) {
        *self.stands_in_until.lock() = Some(end);
    }

    /// Whether this standby forwards writes for now.
    pub fn stands_in(&self) -> bool {
        !*self.is_behind.borrow()
            && self.stands_in_until.lock().is_some_and(|end| Instant::now() < end)
    }

    /// Waits until this member is a standby, or until it is none.
    pub async fn wait_until_standby(&self, is_standby: bool) {
        let mut changed = self.changed.subscribe();
        // `self` is the sender.
        let _ = changed.wait_for(|()| (self.get() == MemberRole::Standby) == is_standby).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_record_takes_precedence() {
        let own = OwnRole::new(false);
        own.update(|sources| sources.is_learner_in_raft = true);
        assert_eq!(own.get(), MemberRole::Learner, "nothing else is known yet");
        for role in ROLES {
            own.update(|sources| sources.by_record = Some(role));
            assert_eq!(own.get(), role);
        }
        own.update(|it| {
            (it.by_record, it.record_at, it.standby_at) = (Some(MemberRole::Voter), 4, 5)
        });
        assert_eq!(own.get(), MemberRole::Standby, "it has missed a switch");
        own.update(|sources| sources.record_at = 6);
        assert_eq!(own.get(), MemberRole::Voter, "and a switch back");
        let canary = OwnRole::new(true);
        canary.update(|sources| sources.by_record = Some(MemberRole::Voter));
        assert_eq!(canary.get(), MemberRole::Canary);
    }
}
