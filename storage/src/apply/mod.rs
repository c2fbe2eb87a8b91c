//! Applies one entry after the other to all parts of the state, and shows the result to readers.
//!
//! One entry is one unit of the state log: `begin`, changes of every part, `publish`, `end`.

mod about;
mod alarm;
mod auth;
mod cluster;
mod compare;
mod kv;
mod lease;
mod limits;
mod permit;
mod read_txn;
mod recover;
mod size;
mod txn;

pub use about::quoted;
pub use compare::holds;
pub use permit::Outlook;
pub use read_txn::{may_read_txn, ranges, read_txn};
pub(crate) use recover::Recovering;

use crate::alarm::Alarms;
use crate::auth::{Auth, AuthView, Permissions};
use crate::cluster::{Cluster, IMPORTS_BEGIN, Origin};
use crate::command::proposal::Command;
use crate::command::state::{self, Delta, delta};
use crate::command::{self, AlarmType, ApplyResult, ChangeMember, MemberRecord, Proposal, Response};
use crate::error::{Rejection, StorageError};
use crate::lessor::Lessor;
use crate::limits::Limits;
use crate::measure::{CommandKind, Stopwatch, Unread};
use crate::mvcc::Store;
use crate::statelog::{Sizes, StateLog};
use crate::types::{LogPosition, REVISION_MAX};
use bytes::Bytes;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How many deltas there are between two images of the small parts of the state. An image lets a
/// restart replay few deltas, and old ones leave the disk. There may be more if there are more
/// leases, users and roles, because each change of one would cost many of them in images.
const DELTAS_PER_IMAGE: usize = 10_000;

/// The parts of one state; a snapshot install makes new ones.
pub(crate) struct Parts {
    pub store: Arc<Store>,
    pub log: Arc<StateLog>,
    pub lessor: RwLock<Lessor>,
    pub alarms: RwLock<Alarms>,
    pub cluster: RwLock<Cluster>,
    /// Shared with the parts that take the place of these.
    pub auth: Arc<Auth>,
    /// Shared in the same way.
    pub limits: Arc<Limits>,
    pub membership: RwLock<state::StoredMembership>,
    pub deltas: AtomicUsize,
}

impl Parts {
    fn delta(&self, change: delta::Delta) {
        self.deltas.fetch_add(1, Ordering::Relaxed);
        self.log.delta(&Delta { delta: Some(change) });
    }

    fn image_is_due(&self) -> bool {
        let deltas = self.deltas.load(Ordering::Relaxed);
        deltas > DELTAS_PER_IMAGE && deltas > self.lessor.read().len() + self.auth.view().len()
    }

    /// Everything but the key-value records.
    pub fn image(&self) -> state::Image {
        let cluster = self.cluster.read();
        state::Image {
            membership: Some(self.membership.read().clone()),
            members: cluster.members(),
            removed_members: cluster.removed(),
            cluster_version: cluster.version().to_string(),
            leases: self.lessor.read().all(),
            alarms: self.alarms.read().all(),
            compact_revision: self.store.compact_revision(),
            auth: self.auth.view().image(),
            downgrade: cluster.downgrade().map(Into::into),
            origin: origin(&cluster, self.log.applied()).number(),
            incarnation: cluster.incarnation(),
            oldest_reader: cluster.oldest_reader(),
            limits: self.limits.view().all(),
        }
    }
}

/// The replicated state. Replaced as a whole by a snapshot install, so hold `store()` no longer
/// than one request.
pub struct State {
    parts: RwLock<Arc<Parts>>,
    /// The users and roles of the parts, whichever these are. So nobody who asks whether auth is on
    /// takes a lock.
    auth: Arc<Auth>,
    /// The limits, for the same reason.
    limits: Arc<Limits>,
    revision: watch::Sender<i64>,
    /// When revisions were published that the watch hub hasn't read yet.
    unread: Unread,
    members: watch::Sender<u64>,
    /// Entries that take longer than this to be applied are logged.
    slow: Option<Duration>,
}

impl State {
    pub(crate) fn new(parts: Parts, slow: Option<Duration>) -> Self {
        let (revision, auth) = (watch::channel(parts.store.revision()).0, Arc::clone(&parts.auth));
        let (limits, unread) = (Arc::clone(&parts.limits), Unread::default());
        Self { parts: RwLock::new(Arc::new(parts)), auth, limits, revision, unread, members: watch::channel(0).0, slow }
    }

    pub(crate) fn parts(&self) -> Arc<Parts> {
        Arc::clone(&self.parts.read())
    }

    /// A snapshot was installed.
    pub(crate) fn replace(&self, mut parts: Parts) {
        let revision = parts.store.revision();
        let mut current = self.parts.write();
        parts.store.succeed(&current.store);
        // Before the keys: who reads the new ones and looks at the auth revision again must see
        // that it has moved.
        self.auth.replace(&parts.auth.view());
        parts.auth = Arc::clone(&self.auth);
        self.limits.replace(&parts.limits.view());
        parts.limits = Arc::clone(&self.limits);
        *current = Arc::new(parts);
        drop(current);
        self.revision.send_replace(revision);
        self.members.send_modify(|count| *count += 1);
    }

    /// The key-value store.
    pub fn store(&self) -> Arc<Store> {
        Arc::clone(&self.parts.read().store)
    }
    /// What etcd calls the db size: bytes of all records that are on disk, dead ones included until
    /// a compaction has erased them. Cheap.
    pub fn held_bytes(&self) -> u64 {
        self.parts.read().log.held_bytes()
    }
    /// The db size, and how much of it is in use. It looks at every frame.
    pub fn sizes(&self) -> Sizes {
        self.parts().log.sizes()
    }
    /// Makes the next sweep of the store rewrite parts of which little is dead, too.
    /// `Store::compact_step` does it.
    pub fn sweep_thoroughly(&self) {
        self.parts().log.sweep_thoroughly();
    }
    /// Applied position.
    pub fn applied(&self) -> Option<LogPosition> {
        self.parts.read().log.applied()
    }
    /// Published revision as a watch that survives a snapshot install.
    pub fn revision(&self) -> watch::Receiver<i64> {
        self.revision.subscribe()
    }
    /// Since when the oldest revision from `from` on has been published that the caller hasn't
    /// asked for yet. There is one caller: the task that hands events to watchers.
    pub fn published_since(&self, from: i64) -> Option<Instant> {
        self.unread.since(from)
    }
    /// Members sorted by id.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.parts().cluster.read().members()
    }
    /// Whether the id was removed for ever.
    pub fn is_removed(&self, id: u64) -> bool {
        self.parts().cluster.read().is_removed(id)
    }
    /// Whether a membership change would be accepted by the records as they are now.
    ///
    /// # Errors
    /// It would be rejected.
    pub fn would_change(&self, change: &ChangeMember) -> Result<(), Rejection> {
        self.parts().cluster.read().clone().change(change).map(drop)
    }
    /// Cluster version, empty before it is decided.
    pub fn cluster_version(&self) -> String {
        self.parts().cluster.read().version().to_string()
    }
    /// The version to which the cluster is to be downgraded: empty once that has ended, `None` if
    /// it was never asked for.
    pub fn downgrade(&self) -> Option<String> {
        self.parts().cluster.read().downgrade().map(Into::into)
    }
    /// What the history of this state began with.
    pub fn origin(&self) -> Origin {
        let parts = self.parts();
        origin(&parts.cluster.read(), parts.log.applied())
    }
    /// The id of this incarnation of the cluster; 0 if it isn't known.
    pub fn incarnation(&self) -> u64 {
        self.parts().cluster.read().incarnation()
    }
    /// The oldest peer protocol whose members can read everything that the log and the state hold;
    /// see [`command::since`].
    pub fn oldest_reader(&self) -> u32 {
        let parts = self.parts();
        let cluster = parts.cluster.read();
        let downgrade = if cluster.downgrade().is_some() { command::DOWNGRADES_SINCE } else { command::FIRST_PROTOCOL };
        downgrade.max(cluster.oldest_reader())
    }
    /// Changes whenever members, removed ids, peer URLs, the cluster version or its
    /// downgrade change.
    pub fn members_changed(&self) -> watch::Receiver<u64> {
        self.members.subscribe()
    }
    /// openraft's applied membership position (for judging strangers).
    pub fn membership_position(&self) -> Option<LogPosition> {
        let position = self.parts().membership.read().log_position;
        position.map(|at| LogPosition { term: at.term, index: at.index })
    }
    /// Alarms on.
    pub fn alarms(&self) -> Vec<state::AlarmMember> {
        self.parts().alarms.read().all()
    }
    /// Whether any member has an alarm of this kind.
    pub fn has_alarm(&self, kind: AlarmType) -> bool {
        self.parts.read().alarms.read().is_on(kind)
    }
    /// Whether a member has an alarm.
    pub fn is_alarmed(&self, member_id: u64, kind: AlarmType) -> bool {
        self.parts.read().alarms.read().is_raised(member_id, kind)
    }
    /// A lease, with its keys if asked.
    pub fn lease(&self, id: i64, keys: bool) -> Option<(state::Lease, Vec<Bytes>)> {
        let parts = self.parts();
        let lessor = parts.lessor.read();
        let attached = if keys { lessor.keys(id).into_iter().flatten().cloned().collect() } else { Vec::new() };
        lessor.get(id).map(|lease| (*lease, attached))
    }
    /// Users, roles and permissions as they are now. See [`crate::auth`] for how to check a read.
    pub fn auth(&self) -> Arc<AuthView> {
        self.auth.view()
    }
    /// Whether auth is on: one relaxed load.
    pub fn is_auth_enabled(&self) -> bool {
        self.auth.is_enabled()
    }
    /// The auth revision, from 1: one relaxed load. It moves with every change of users, roles and
    /// permissions, and when auth is switched off.
    pub fn auth_revision(&self) -> u64 {
        self.auth.revision()
    }
    /// What somebody may use of the cluster.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }
    /// Whether somebody may read all keys of a lease: then he may be told of them. The cost doesn't
    /// grow with the keys.
    pub fn may_read_lease(&self, permissions: &Permissions, id: i64) -> bool {
        self.parts().lessor.read().keys(id).is_none_or(|keys| permissions.may_read_all(keys))
    }
    /// Whether somebody may write all keys of a lease: then he may renew it. To end it is judged
    /// when it is applied.
    pub fn may_write_lease(&self, permissions: &Permissions, id: i64) -> bool {
        self.parts().lessor.read().keys(id).is_none_or(|keys| permissions.may_write_all(keys))
    }
    /// Whether a user may do what a command says, by what this member knows now.
    pub fn outlook(&self, user: &str, auth_revision: u64, command: &Command) -> Outlook {
        if self.is_auth_enabled() { permit::look_ahead(&self.parts(), user, auth_revision, command) } else { Outlook::Good }
    }
    /// Whether these permissions allow to read all keys of all leases.
    pub fn may_read_leases(&self, permissions: &Permissions) -> bool {
        permissions.is_root() || self.parts().lessor.read().all_keys(|keys| permissions.may_read_all(keys))
    }
    /// All leases.
    pub fn leases(&self) -> Vec<state::Lease> {
        self.parts().lessor.read().all()
    }

    /// Hands what is not framed yet to the engine, at exit: the next start replays less. The log
    /// covers it anyway.
    pub fn hand_over(&self) {
        self.parts().log.hand_over();
    }

    /// Applies one entry. Apply thread only.
    ///
    /// # Errors
    /// The node is broken, or the command is unknown to this version.
    pub(crate) fn apply(
        &self,
        position: LogPosition,
        proposal: Option<&Proposal>,
        membership: Option<state::Membership>,
    ) -> Result<Option<ApplyResult>, StorageError> {
        let parts = self.parts();
        parts.log.begin(position);
        // The state before this entry; what the entry changes follows it.
        if parts.image_is_due() {
            parts.image().stored().for_each(|delta| parts.log.delta(&delta));
            parts.deltas.store(0, Ordering::Relaxed);
        }
        // Such a command may change who can read the log.
        let named = proposal.and_then(|proposal| proposal.command.as_ref());
        let reader = named.filter(|command| command::since(command) != command::FIRST_PROTOCOL).map(|_| self.oldest_reader());
        let changes_cluster = membership.is_some()
            || matches!(
                named,
                Some(Command::PublishMember(_) | Command::ChangeMember(_) | Command::SetClusterVersion(_) | Command::SetDowngrade(_))
            );
        let mut membership = membership;
        let mut set_membership = || membership.take().into_iter().for_each(|membership| cluster::membership(&parts, position, membership));
        // A member's own change writes its record; only who has none after it is a founder. Other
        // commands may publish, which ends the unit.
        if !matches!(named, Some(Command::ChangeMember(_))) {
            set_membership();
        }
        let (result, took) = proposal.map(|proposal| self.measured(&parts, position, proposal)).transpose()?.unzip();
        set_membership();
        // Ended already if the entry published changes of keys: history must hold them before
        // anyone is told.
        parts.log.end();
        let revision = parts.store.revision();
        self.revision.send_if_modified(|seen| {
            let is_new = std::mem::replace(seen, revision) != revision;
            if let Some((watch, took)) = took.filter(|_| is_new) {
                self.unread.published(revision, watch, took);
            }
            is_new
        });
        if changes_cluster || reader.is_some_and(|reader| reader != self.oldest_reader()) {
            self.members.send_modify(|count| *count += 1);
        }
        Ok(result)
    }

    /// Applies a command, and how long it takes is counted; accepted is what etcd counts as a
    /// success. Also returns when it began, and how long it took.
    fn measured(
        &self,
        parts: &Parts,
        position: LogPosition,
        proposal: &Proposal,
    ) -> Result<(ApplyResult, (Stopwatch, Duration)), StorageError> {
        let watch = Stopwatch::start();
        let result = command(parts, position, proposal)?;
        let (took, measures) = (watch.elapsed(), parts.log.measures());
        let Some(kind) = proposal.command.as_ref().and_then(CommandKind::of) else { return Ok((result, (watch, took))) };
        measures.applies[kind as usize].took(matches!(result, Ok(_) | Err(Rejection::Compacted)), took);
        if let Some(expected) = self.slow.filter(|slow| took > *slow) {
            measures.slow.inc();
            let request = proposal.command.as_ref().map(about::request);
            tracing::warn!(
                ?took,
                expected_duration = ?expected,
                prefix = "",
                kind = kind.name(),
                request,
                index = position.index,
                "apply request took too long"
            );
        }
        Ok((result, (watch, took)))
    }
}

/// What the history began with. An image writes it down; before the first one, and in stores of
/// older releases, it follows from where the log began.
fn origin(cluster: &Cluster, applied: Option<LogPosition>) -> Origin {
    match (cluster.origin(), applied) {
        (_, None) => Origin::NONE,
        (Origin::NONE, Some(applied)) if applied.index < IMPORTS_BEGIN => Origin::FOUNDED,
        (Origin::NONE, Some(_)) => Origin::IMPORTED,
        (origin, Some(_)) => origin,
    }
}

fn command(parts: &Parts, position: LogPosition, proposal: &Proposal) -> Result<ApplyResult, StorageError> {
    let Some(command) = &proposal.command else {
        return Err(unknown(position, "a proposal without a known command"));
    };
    cluster::must_be_read(parts, command);
    if let Err(rejection) = guard(parts, command) {
        return Ok(Err(rejection));
    }
    if parts.auth.is_enabled()
        && let Err(rejection) = permit::check(parts, proposal, command)
    {
        return Ok(Err(rejection.into()));
    }
    match command {
        Command::Put(put) => kv::put(parts, put),
        Command::DeleteRange(delete) => kv::delete_range(parts, delete),
        Command::Txn(txn) => txn::txn(parts, position, txn),
        Command::Compact(compact) => Ok(kv::compact(parts, compact.revision)),
        Command::LeaseGrant(grant) => Ok(lease::grant(parts, position, grant)),
        Command::LeaseRevoke(revoke) => lease::revoke(parts, revoke.id),
        Command::LeaseExpire(expire) => lease::expire(parts, expire),
        Command::LeaseCheckpoint(checkpoint) => Ok(lease::checkpoint(parts, checkpoint)),
        Command::Alarm(change) => Ok(alarm::alarm(parts, change)),
        Command::PublishMember(publish) => Ok(cluster::publish(parts, publish)),
        Command::SetClusterVersion(set) => Ok(cluster::set_version(parts, &set.version)),
        Command::SetDowngrade(set) => Ok(cluster::set_downgrade(parts, &set.target)),
        Command::ChangeMember(change) if change.change.is_some() => Ok(cluster::change(parts, change)),
        Command::ChangeMember(_) => Err(unknown(position, "a change of a member")),
        Command::Authenticate(login) => Ok(auth::authenticate(parts, position, proposal.auth_revision, &login.name)),
        Command::AuthEnable(_) => Ok(auth::change(parts, AuthView::enable)),
        Command::AuthDisable(_) => Ok(auth::change(parts, AuthView::disable)),
        Command::UserAdd(add) => Ok(auth::change(parts, |auth| auth.add_user(add))),
        Command::UserDelete(delete) => Ok(auth::change(parts, |auth| auth.delete_user(&delete.name))),
        Command::UserChangePassword(change) => Ok(auth::change(parts, |auth| auth.change_password(change))),
        Command::UserGrantRole(grant) => Ok(auth::change(parts, |auth| auth.grant_role(&grant.user, &grant.role))),
        Command::UserRevokeRole(revoke) => Ok(auth::change(parts, |auth| auth.revoke_role(&revoke.user, &revoke.role))),
        Command::RoleAdd(add) => Ok(auth::change(parts, |auth| auth.add_role(&add.name))),
        Command::RoleDelete(delete) => Ok(auth::change(parts, |auth| auth.delete_role(&delete.name))),
        Command::RoleGrantPermission(grant) => Ok(auth::change(parts, |auth| auth.grant_permission(grant))),
        Command::RoleAddPermission(grant) => Ok(auth::change(parts, |auth| auth.add_permission(grant))),
        Command::ChangeLimits(change) => limits::change(parts, position, change),
        Command::RoleRevokePermission(revoke) => Ok(auth::change(parts, |auth| auth.revoke_permission(revoke))),
    }
}

/// What a newer release says with a field that this one doesn't know; passing over
/// it would diverge.
fn unknown(position: LogPosition, what: &str) -> StorageError {
    StorageError::UnknownCommand { index: position.index, detail: what.into() }
}

/// What alarms forbid, and what has no revision left.
fn guard(parts: &Parts, command: &Command) -> Result<(), Rejection> {
    let alarms = parts.alarms.read();
    let puts = matches!(command, Command::Put(_) | Command::LeaseGrant(_)) || matches!(command, Command::Txn(txn) if txn::has_put(txn));
    let changes = puts
        || matches!(
            command,
            Command::DeleteRange(_) | Command::Txn(_) | Command::Compact(_) | Command::LeaseRevoke(_) | Command::LeaseExpire(_)
        );
    if changes && alarms.is_on(AlarmType::Corrupt) {
        return Err(Rejection::Corrupt);
    }
    if puts && alarms.is_on(AlarmType::Nospace) {
        return Err(Rejection::NoSpace);
    }
    if parts.store.revision() >= REVISION_MAX && may_change_keys(parts, command) {
        return Err(Rejection::NoRevisionLeft);
    }
    Ok(())
}

/// Whether a command may need a revision. A delete may find no key and a txn may only read, but at
/// the last revision nobody depends on that.
fn may_change_keys(parts: &Parts, command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => true,
        Command::LeaseRevoke(command::LeaseRevoke { id }) | Command::LeaseExpire(command::LeaseExpire { id, .. }) => {
            parts.lessor.read().keys(*id).is_some_and(|keys| !keys.is_empty())
        }
        _ => false,
    }
}

fn empty(parts: &Parts) -> Response {
    Response::Empty { revision: parts.store.revision() }
}
