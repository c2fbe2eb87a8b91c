//! The state before an entry, as far as its translation depends on it. A canary has its store. A
//! takeover must not apply uncommitted entries, so it follows them in a [`Projection`].

use bytes::Bytes;
use rusd_config::names::major_minor;
use rusd_etcdfiles::bolt::read::Database;
use rusd_snapshot::contents::{self, ContentsError};
use rusd_storage::alarm::Alarms;
use rusd_storage::apply::State;
use rusd_storage::auth::{Auth, AuthView, Permissions};
use rusd_storage::cluster::Cluster;
use rusd_storage::command::operation::Operation;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::state::Image;
use rusd_storage::command::{AlarmType, MemberRecord, Proposal, Put, Txn, alarm};
use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::Arc;

/// What the translation of an entry may ask.
pub trait PriorState {
    /// Users, roles and permissions.
    fn auth(&self) -> Arc<AuthView>;
    /// Major and minor of the cluster version.
    fn version(&self) -> Option<(u64, u64)>;
    /// Whether all members pass `test`.
    fn all_members(&self, test: impl FnMut(&MemberRecord) -> bool) -> bool;
    /// Whether NOSPACE is raised.
    fn lacks_space(&self) -> bool;
    /// Whether the permissions are certain to cover all keys of a lease.
    fn may_write_lease(&self, permissions: &Permissions, id: i64) -> bool;
}

impl PriorState for State {
    fn auth(&self) -> Arc<AuthView> {
        Self::auth(self)
    }
    fn version(&self) -> Option<(u64, u64)> {
        major_minor(&self.cluster_version())
    }
    fn all_members(&self, test: impl FnMut(&MemberRecord) -> bool) -> bool {
        Self::all_members(self, test)
    }
    fn lacks_space(&self) -> bool {
        self.has_alarm(AlarmType::Nospace)
    }
    fn may_write_lease(&self, permissions: &Permissions, id: i64) -> bool {
        Self::may_write_lease(self, permissions, id)
    }
}

type KeysByLease = HashMap<i64, Vec<Bytes>>;

/// The state without its keys, in memory.
pub struct Projection {
    pub cluster: Cluster,
    auth: Auth,
    alarms: Alarms,
    database: Option<Database>,
    /// Read on demand: it takes a scan, and only matters for users other than root.
    stored_keys: OnceCell<Option<KeysByLease>>,
    /// The keys that entries may have attached since.
    logged_keys: KeysByLease,
}

impl Projection {
    /// Without the image's `database`, the keys of leases are unknown.
    pub fn new(image: &Image, database: Option<Database>) -> Self {
        let (mut cluster, mut alarms) = (Cluster::default(), Alarms::default());
        image.members.iter().for_each(|member| cluster.upsert(member.clone()));
        image.removed_members.iter().for_each(|id| cluster.remove(*id));
        cluster.set_version(image.cluster_version.clone());
        for alarm in &image.alarms {
            alarms.raise(alarm.member_id, alarm.r#type);
        }
        let auth = Auth::of_image(image);
        Self {
            cluster,
            auth,
            alarms,
            database,
            stored_keys: OnceCell::new(),
            logged_keys: HashMap::new(),
        }
    }

    /// Whether the command leaves auth, alarms, membership and version as they are.
    pub fn is_unaffected_by(command: &Command) -> bool {
        use Command::{
            Authenticate, Compact, DeleteRange, LeaseCheckpoint, LeaseGrant, LeaseRevoke,
            PublishMember, Put, Txn,
        };
        matches!(command, Put(_) | DeleteRange(_) | Txn(_) | Compact(_) | PublishMember(_))
            || matches!(
                command,
                LeaseGrant(_) | LeaseRevoke(_) | LeaseCheckpoint(_) | Authenticate(_)
            )
    }

    /// Follows an entry. Returns whether it is an accepted membership change.
    pub fn apply(&mut self, proposal: &Proposal) -> bool {
        match &proposal.command {
            Some(Command::ChangeMember(change)) => return self.cluster.change(change).is_ok(),
            Some(Command::SetClusterVersion(set)) => self.cluster.set_version(set.version.clone()),
            Some(Command::Alarm(it)) if it.action == alarm::Action::Activate as i32 => {
                self.alarms.raise(it.member_id, it.r#type);
            }
            Some(Command::Alarm(it)) => _ = self.alarms.disarm(it.member_id, it.r#type),
            Some(Command::Put(put)) => self.attach(put),
            Some(Command::Txn(txn)) => self.attach_all(txn),
            Some(other) => self.auth.preview(&proposal.user, other),
            None => {}
        }
        false
    }

    pub fn voters(&self) -> Vec<u64> {
        self.cluster
            .records()
            .filter(|member| member.role().has_vote())
            .map(|member| member.id)
            .collect()
    }

    fn attach(&mut self, put: &Put) {
        if put.lease != 0 {
            self.logged_keys.entry(put.lease).or_default().push(Bytes::copy_from_slice(&put.key));
        }
    }

    fn attach_all(&mut self, txn: &Txn) {
        for operation in operations(txn) {
            match operation {
                Operation::Put(put) => self.attach(put),
                Operation::Txn(nested) => self.attach_all(&nested.0),
                Operation::Range(_) | Operation::DeleteRange(_) | Operation::Overdraft(_) => {}
            }
        }
    }
}

impl PriorState for Projection {
    fn auth(&self) -> Arc<AuthView> {
        self.auth.view()
    }
    fn version(&self) -> Option<(u64, u64)> {
        major_minor(self.cluster.version())
    }
    fn all_members(&self, test: impl FnMut(&MemberRecord) -> bool) -> bool {
        self.cluster.records().all(test)
    }
    fn lacks_space(&self) -> bool {
        self.alarms.is_on(AlarmType::Nospace)
    }
    fn may_write_lease(&self, permissions: &Permissions, id: i64) -> bool {
        // The import reports a damaged database.
        let stored = self.stored_keys.get_or_init(|| leased_keys(self.database.as_ref()?).ok());
        stored.as_ref().is_some_and(|stored| {
            let mut keys =
                [stored, &self.logged_keys].into_iter().filter_map(|keys| keys.get(&id)).flatten();
            keys.all(|key| permissions.may_write(key, &[]))
        })
    }
}

fn leased_keys(database: &Database) -> Result<KeysByLease, ContentsError> {
    let mut leases = HashMap::new();
    for record in contents::records(database)? {
        let kv = record?.kv;
        match kv.lease {
            0 => leases.remove(&kv.key),
            lease => leases.insert(Bytes::copy_from_slice(&kv.key), lease),
        };
    }
    let mut keys = KeysByLease::new();
    leases.into_iter().for_each(|(key, lease)| keys.entry(lease).or_default().push(key));
    Ok(keys)
}

/// The operations of both branches.
pub(super) fn operations(txn: &Txn) -> impl Iterator<Item = &Operation> {
    txn.success.iter().chain(&txn.failure).filter_map(|one| one.operation.as_ref())
}
