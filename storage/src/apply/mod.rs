//! The replicated state machine: applies entries in order to all parts of the state, and publishes
//! the result to readers.
//!
//! Each entry is one unit (atomic change set) of the state log: `begin`, the changes of every part,
//! `publish`, `end`.

mod alarm;
mod auth;
mod authorize;
mod cluster;
mod compare;
mod delta_entries;
mod describe;
mod feed;
mod kv;
mod lease;
mod limits;
mod preflight;
mod read_txn;
mod recover;
mod size;
mod txn;

pub use authorize::AuthPrecheck;
pub use compare::holds;
pub use delta_entries::DeltaEntries;
pub use describe::quoted;
pub(crate) use preflight::preflight;
pub use read_txn::{may_read_txn, ranges, read_txn};
pub(crate) use recover::StateRecovery;
pub use recover::replay;

use crate::alarm::Alarms;
use crate::auth::{Auth, AuthView, Permissions};
use crate::cluster::{Cluster, IMPORTS_BEGIN, Origin};
use crate::command::proposal::Command;
use crate::command::state::{self, delta};
use crate::command::{
    self, AlarmType, ApplyResult, ChangeMember, MemberRecord, Proposal, Response, TokenChange,
};
use crate::error::{Rejection, StorageError};
use crate::feed::Feed;
use crate::lessor::Lessor;
use crate::limits::Limits;
use crate::measure::{CommandKind, PublishTimer, Stopwatch};
use crate::mvcc::Store;
use crate::statelog::{Sizes, StateLog};
use crate::types::{LogPosition, REVISION_MAX};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Number of deltas between two images (checkpoints of the non-key state). An image bounds the
/// replay at restart, and lets old deltas be removed from disk. The interval grows with the number
/// of leases, users and roles, to bound write amplification.
const DELTAS_PER_IMAGE: usize = 10_000;

/// The components of the state; a snapshot install creates new ones.
pub(crate) struct StateParts {
    pub store: Arc<Store>,
    pub log: Arc<StateLog>,
    pub lessor: RwLock<Lessor>,
    pub alarms: RwLock<Alarms>,
    pub cluster: RwLock<Cluster>,
    /// Shared with the parts that replace these.
    pub auth: Arc<Auth>,
    /// Shared in the same way.
    pub limits: Arc<Limits>,
    pub membership: RwLock<state::StoredMembership>,
    pub deltas: AtomicUsize,
    pub feed: Mutex<Feed>,
    /// Whether the feed is enabled.
    pub has_feed: AtomicBool,
}

impl StateParts {
    fn delta(&self, change: delta::Delta) {
        self.delta_at(self.store.revision(), change);
    }

    fn image_is_due(&self) -> bool {
        let deltas = self.deltas.load(Ordering::Relaxed);
        deltas > DELTAS_PER_IMAGE && deltas > self.lessor.read().len() + self.auth.view().len()
    }

    /// Returns everything but the key-value records.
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
            compacted_ranges: self.store.compacted_ranges(),
            feed: self.feed().map(|feed| feed.image()),
        }
    }
}

/// Why committed entries are not being applied.
#[derive(Clone, Debug)]
pub enum Pause {
    /// For a repair, or until its backlog is applied.
    Requested,
    /// This entry depends on a value that cannot be read.
    Unreadable(LogPosition),
    /// A delta of this entry was made against another value than the stored one.
    UnfitDelta(LogPosition, Arc<command::DeltaTxn>),
}

/// The replicated state. Replaced as a whole by a snapshot install, so hold `store()` no longer
/// than one request.
pub struct State {
    parts: RwLock<Arc<StateParts>>,
    /// The auth state of the current parts, so that checking whether auth is enabled takes no lock.
    auth: Arc<Auth>,
    /// The limits, for the same reason.
    limits: Arc<Limits>,
    revision: watch::Sender<i64>,
    /// Whether `revision` has changed since its subscribers were last woken.
    has_unannounced: AtomicBool,
    /// Publication times of the revisions that the watch dispatcher hasn't read yet.
    unread: PublishTimer,
    members: watch::Sender<u64>,
    delta_entries: DeltaEntries,
    pause: watch::Sender<Option<Pause>>,
    /// Entries that take longer than this to apply are logged.
    slow_threshold: Option<Duration>,
}

impl State {
    pub(crate) fn new(parts: StateParts, slow_threshold: Option<Duration>) -> Self {
        let (revision, auth) = (watch::channel(parts.store.revision()).0, Arc::clone(&parts.auth));
        let (limits, unread) = (Arc::clone(&parts.limits), PublishTimer::default());
        Self {
            parts: RwLock::new(Arc::new(parts)),
            auth,
            limits,
            revision,
            has_unannounced: AtomicBool::new(false),
            unread,
            members: watch::channel(0).0,
            delta_entries: DeltaEntries::default(),
            pause: watch::Sender::default(),
            slow_threshold,
        }
    }

    pub(crate) fn parts(&self) -> Arc<StateParts> {
        Arc::clone(&self.parts.read())
    }

    /// Replaces the state after a snapshot install.
    pub(crate) fn replace(&self, mut parts: StateParts) {
        let revision = parts.store.revision();
        let mut current = self.parts.write();
        parts.store.inherit_retention(&current.store);
        parts.has_feed = AtomicBool::new(current.feed().is_some());
        // Auth first: a reader that sees the new keys and rechecks the auth revision must see it
        // changed.
        self.auth.replace(&parts.auth.view());
        parts.auth = Arc::clone(&self.auth);
        self.limits.replace(&parts.limits.view());
        parts.limits = Arc::clone(&self.limits);
        *current = Arc::new(parts);
        drop(current);
        self.revision.send_replace(revision);
        self.members.send_modify(|count| *count += 1);
    }

    /// Why apply is paused, if it is.
    pub fn pause(&self) -> watch::Receiver<Option<Pause>> {
        self.pause.subscribe()
    }
    /// Whether apply is paused.
    pub fn is_paused(&self) -> bool {
        self.pause.borrow().is_some()
    }
    pub(crate) fn set_pause(&self, pause: Option<Pause>) {
        self.pause.send_replace(pause);
    }
    /// The key-value store.
    pub fn store(&self) -> Arc<Store> {
        Arc::clone(&self.parts.read().store)
    }
    /// etcd's db size: bytes of all records on disk, including dead ones until GC has removed them.
    /// Cheap.
    pub fn held_bytes(&self) -> u64 {
        self.parts.read().log.held_bytes()
    }
    /// The db size, and how much of it is in use. Scans all frames.
    pub fn sizes(&self) -> Sizes {
        self.parts().log.sizes()
    }
    /// Makes the next GC pass also rewrite frames with little dead data. `Store::compact_step` runs
    /// it.
    pub fn request_full_gc(&self) {
        self.parts().log.request_thorough_gc();
    }
    /// Applied position.
    pub fn applied(&self) -> Option<LogPosition> {
        self.parts.read().log.applied()
    }
    /// Published revision as a watch that survives a snapshot install.
    pub fn revision(&self) -> watch::Receiver<i64> {
        self.revision.subscribe()
    }
    /// Returns when the oldest unread revision from `from` on was published. The only caller is the
    /// watch dispatcher.
    pub fn published_since(&self, from: i64) -> Option<Instant> {
        self.unread.since(from)
    }
    /// Members sorted by id.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.parts().cluster.read().members()
    }
    /// Whether all members pass `test`, which must not use the state. It copies no record.
    pub fn all_members(&self, test: impl FnMut(&MemberRecord) -> bool) -> bool {
        self.parts().cluster.read().records().all(test)
    }
    /// Whether the member with this id is a standby.
    pub fn is_standby(&self, id: u64) -> bool {
        !self.all_members(|member| {
            member.id != id || member.role() != crate::command::MemberRole::Standby
        })
    }
    /// Where this member's Raft log holds value deltas.
    pub fn delta_entries(&self) -> &DeltaEntries {
        &self.delta_entries
    }
    /// Whether the id was permanently removed.
    pub fn is_removed(&self, id: u64) -> bool {
        self.parts().cluster.read().is_removed(id)
    }
    /// The number of members that this incarnation has and has had.
    pub fn members_ever(&self) -> usize {
        let parts = self.parts();
        let cluster = parts.cluster.read();
        cluster.records().count() + cluster.removed().len()
    }
    /// Checks a membership change against the current member records, without applying it.
    ///
    /// # Errors
    /// It would be rejected.
    pub fn validate_member_change(&self, change: &ChangeMember) -> Result<(), Rejection> {
        self.parts().cluster.read().clone().change(change).map(drop)
    }
    /// Cluster version, empty before it is decided.
    pub fn cluster_version(&self) -> String {
        self.parts().cluster.read().version().to_string()
    }
    /// The downgrade target version: empty once the downgrade has ended, `None` if none was ever
    /// requested.
    pub fn downgrade(&self) -> Option<String> {
        self.parts().cluster.read().downgrade().map(Into::into)
    }
    /// How this state's cluster incarnation began.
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
        let downgrade = if cluster.downgrade().is_some() {
            command::DOWNGRADES_SINCE
        } else {
            command::FIRST_PROTOCOL
        };
        downgrade.max(cluster.oldest_reader())
    }
    /// Changes whenever members, removed ids, peer URLs, the cluster version or its
    /// downgrade change.
    pub fn members_changed(&self) -> watch::Receiver<u64> {
        self.members.subscribe()
    }
    /// Log position of the applied membership, for checking unknown peers.
    pub fn membership_position(&self) -> Option<LogPosition> {
        let position = self.parts().membership.read().log_position;
        position.map(|at| LogPosition { term: at.term, index: at.index })
    }
    /// The active alarms.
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
    /// A lease, with its keys if `keys` is set.
    pub fn lease(&self, id: i64, keys: bool) -> Option<(state::Lease, Vec<Bytes>)> {
        let parts = self.parts();
        let lessor = parts.lessor.read();
        let attached = if keys {
            lessor.keys(id).into_iter().flatten().cloned().collect()
        } else {
            Vec::new()
        };
        lessor.get(id).map(|lease| (*lease, attached))
    }
    /// The current users, roles and permissions. See [`crate::auth`] for how to authorize a read.
    pub fn auth(&self) -> Arc<AuthView> {
        self.auth.view()
    }
    /// Whether auth is enabled: one relaxed load.
    pub fn is_auth_enabled(&self) -> bool {
        self.auth.is_enabled()
    }
    /// The auth revision, from 1: one relaxed load. It increases with every change of users, roles
    /// and permissions, and when auth is disabled.
    pub fn auth_revision(&self) -> u64 {
        self.auth.revision()
    }
    /// The operator-set limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }
    /// Whether `permissions` allow reading all keys of a lease, and so listing them. The cost is
    /// independent of the number of keys.
    pub fn may_read_lease(&self, permissions: &Permissions, id: i64) -> bool {
        self.parts().lessor.read().keys(id).is_none_or(|keys| permissions.may_read_all(keys))
    }
    /// Whether `permissions` allow writing all keys of a lease, and so renewing it. A revoke is
    /// authorized at apply time.
    pub fn may_write_lease(&self, permissions: &Permissions, id: i64) -> bool {
        self.parts().lessor.read().keys(id).is_none_or(|keys| permissions.may_write_all(keys))
    }
    /// Predicts from this member's current state whether a user is authorized for a command.
    pub fn precheck_auth(&self, user: &str, auth_revision: u64, command: &Command) -> AuthPrecheck {
        if self.is_auth_enabled() {
            authorize::precheck(&self.parts(), user, auth_revision, command)
        } else {
            AuthPrecheck::Allowed
        }
    }
    /// The rejection that a command would get now, if its user is not authorized for it.
    pub fn denial(&self, user: &str, auth_revision: u64, command: &Command) -> Option<Rejection> {
        let parts = self.is_auth_enabled().then(|| self.parts())?;
        let denial = authorize::authorize(&parts, user, auth_revision, command).err()?;
        Some(check_alarms(&parts, command).err().unwrap_or(denial.into()))
    }
    /// The user whose tokens end if this proposal is applied next.
    pub(crate) fn user_revoked_by<'a>(&self, proposal: &'a Proposal) -> Option<&'a str> {
        let command = proposal.command.as_ref()?;
        let TokenChange::UserRevoked(user) = TokenChange::of(command)? else { return None };
        let is_allowed = self.denial(&proposal.user, proposal.auth_revision, command).is_none();
        (is_allowed && self.auth().rule_for(command).is_ok()).then_some(user)
    }
    /// Whether `permissions` allow reading all keys of all leases.
    pub fn may_read_leases(&self, permissions: &Permissions) -> bool {
        permissions.is_root()
            || self.parts().lessor.read().all_keys(|keys| permissions.may_read_all(keys))
    }
    /// All leases.
    pub fn leases(&self) -> Vec<state::Lease> {
        self.parts().lessor.read().all()
    }

    /// Flushes unframed units to the engine at exit, so that the next start replays less. The log
    /// covers them anyway.
    pub fn flush(&self) {
        self.parts().log.flush();
    }

    /// Wakes the subscribers of [`Self::revision`], once for a whole batch of entries.
    pub(crate) fn announce(&self) {
        self.revision.send_if_modified(|_| self.has_unannounced.swap(false, Ordering::Relaxed));
    }

    /// Applies one entry. Apply thread only, which must call [`Self::announce`] before it waits.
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
        let forced = proposal.filter(|it| cluster::is_forced_start(it) && it.origin != 0);
        if let Some(forced) = forced {
            // Only an image stores it.
            parts.cluster.write().set_incarnation(forced.origin);
        }
        // The image holds the state before this entry; the entry's changes follow it.
        if parts.feed().is_some_and(|mut feed| feed.take_needs_image())
            || parts.image_is_due()
            || forced.is_some()
        {
            parts.image().stored().for_each(|delta| parts.log.delta(&delta));
            parts.deltas.store(0, Ordering::Relaxed);
        }
        parts.begin_feed(position, proposal);
        // Such a command may raise the minimum protocol version.
        let proposed = proposal.and_then(|proposal| proposal.command.as_ref());
        let reader = proposed
            .filter(|command| command::since(command) != command::FIRST_PROTOCOL)
            .map(|_| self.oldest_reader());
        let changes_cluster = membership.is_some()
            || matches!(
                proposed,
                Some(
                    Command::PublishMember(_)
                        | Command::ChangeMember(_)
                        | Command::SetClusterVersion(_)
                        | Command::SetDowngrade(_)
                )
            );
        let mut membership = membership;
        let mut set_membership = || {
            membership
                .take()
                .into_iter()
                .for_each(|membership| cluster::membership(&parts, position, membership))
        };
        // A `ChangeMember` writes its own record, so only members without one after it are
        // bootstrap members. Other commands may publish, which ends the unit.
        if !matches!(proposed, Some(Command::ChangeMember(_))) {
            set_membership();
        }
        let (result, took) = proposal
            .map(|proposal| self.apply_timed(&parts, position, proposal))
            .transpose()?
            .unzip();
        set_membership();
        // Already ended if the entry published key changes: history must hold them before watchers
        // are notified.
        parts.log.end();
        let revision = parts.store.revision();
        parts.end_feed(position, revision, proposal);
        self.revision.send_if_modified(|seen| {
            let is_new = std::mem::replace(seen, revision) != revision;
            if let Some((watch, took)) = took.filter(|_| is_new) {
                self.unread.published(revision, watch, took);
            }
            if is_new {
                self.has_unannounced.store(true, Ordering::Relaxed);
            }
            // `announce` wakes the subscribers.
            false
        });
        if changes_cluster || reader.is_some_and(|reader| reader != self.oldest_reader()) {
            self.members.send_modify(|count| *count += 1);
        }
        Ok(result)
    }

    /// Applies a command and records its latency, with etcd's definition of success. Also returns
    /// its start time and duration.
    fn apply_timed(
        &self,
        parts: &StateParts,
        position: LogPosition,
        proposal: &Proposal,
    ) -> Result<(ApplyResult, (Stopwatch, Duration)), StorageError> {
        let watch = Stopwatch::start();
        let before = parts.store.revision();
        let result = command(parts, position, proposal)?;
        // This depends on the command, so in a release one request could stop all members.
        debug_assert!(
            result.is_ok() || parts.store.revision() == before,
            "the rejected command at {position:?} has changed keys"
        );
        let (took, measures) = (watch.elapsed(), parts.log.measures());
        let Some(kind) = proposal.command.as_ref().and_then(CommandKind::of) else {
            return Ok((result, (watch, took)));
        };
        measures.applies[kind as usize]
            .took(matches!(result, Ok(_) | Err(Rejection::Compacted)), took);
        if let Some(expected) = self.slow_threshold.filter(|slow_threshold| took > *slow_threshold)
        {
            measures.slow.inc();
            let request = proposal.command.as_ref().map(describe::request);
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

/// Returns the origin. Images record it; before the first one, and in stores of older releases, it
/// is derived from the log index.
fn origin(cluster: &Cluster, applied: Option<LogPosition>) -> Origin {
    match (cluster.origin(), applied) {
        (_, None) => Origin::NONE,
        (Origin::NONE, Some(applied)) if applied.index < IMPORTS_BEGIN => Origin::BOOTSTRAPPED,
        (Origin::NONE, Some(_)) => Origin::IMPORTED,
        (origin, Some(_)) => origin,
    }
}

fn command(
    parts: &StateParts,
    position: LogPosition,
    proposal: &Proposal,
) -> Result<ApplyResult, StorageError> {
    let Some(command) = &proposal.command else {
        return Err(unknown(position, "a proposal without a known command"));
    };
    cluster::require_protocol(parts, command);
    if let Err(rejection) = check_alarms(parts, command) {
        return Ok(Err(rejection));
    }
    if parts.auth.is_enabled()
        && let Err(rejection) = authorize::check(parts, proposal, command)
    {
        return Ok(Err(rejection.into()));
    }
    match command {
        Command::Put(put) => kv::put(parts, put),
        Command::DeleteRange(delete) => kv::delete_range(parts, delete),
        Command::Txn(txn) => txn::txn(parts, position, txn),
        Command::DeltaTxn(_) => Err(StorageError::Assertion("a delta was not expanded".into())),
        Command::Compact(compact) => Ok(kv::compact(parts, compact.revision)),
        Command::CompactRange(range) => Ok(kv::compact_range(parts, range)),
        Command::RaiseRevision(raise) => Ok(kv::raise_revision(parts, raise.revision)),
        Command::LeaseGrant(grant) => Ok(lease::grant(parts, position, grant)),
        Command::LeaseRevoke(revoke) => lease::revoke(parts, revoke.id),
        Command::LeaseExpire(expire) => lease::expire(parts, expire),
        Command::LeaseCheckpoint(checkpoint) => Ok(lease::checkpoint(parts, checkpoint)),
        Command::Alarm(change) => Ok(alarm::alarm(parts, change)),
        Command::PublishMember(publish) => Ok(cluster::publish(parts, publish)),
        Command::SetClusterVersion(set) => Ok(cluster::set_version(parts, &set.version)),
        Command::SetDowngrade(set) => Ok(cluster::set_downgrade(parts, &set.target)),
        Command::ChangeMember(change) if change.change.is_some() => {
            Ok(cluster::change(parts, change))
        }
        Command::ChangeMember(_) => Err(unknown(position, "a change of a member")),
        Command::Authenticate(login) => {
            Ok(auth::authenticate(parts, position, proposal.auth_revision, &login.name))
        }
        Command::AuthEnable(_)
        | Command::AuthDisable(_)
        | Command::UserAdd(_)
        | Command::UserDelete(_)
        | Command::UserChangePassword(_)
        | Command::UserGrantRole(_)
        | Command::UserRevokeRole(_)
        | Command::RoleAdd(_)
        | Command::RoleDelete(_)
        | Command::RoleGrantPermission(_)
        | Command::RoleAddPermission(_)
        | Command::RoleRevokePermission(_) => {
            Ok(auth::change(parts, |auth| auth.rule_for(command)))
        }
        Command::ChangeLimits(change) => limits::change(parts, position, change),
    }
}

/// The error for a newer release's field that this one doesn't know; skipping it would make the
/// state diverge.
fn unknown(position: LogPosition, what: &str) -> StorageError {
    StorageError::UnknownCommand { index: position.index, detail: what.into() }
}

/// Rejects commands that an alarm forbids, or for which no revision is left.
fn check_alarms(parts: &StateParts, command: &Command) -> Result<(), Rejection> {
    let alarms = parts.alarms.read();
    let puts = matches!(command, Command::Put(_) | Command::LeaseGrant(_))
        || matches!(command, Command::Txn(txn) if txn::has_put(txn));
    let changes = puts
        || matches!(
            command,
            Command::DeleteRange(_)
                | Command::Txn(_)
                | Command::Compact(_)
                | Command::RaiseRevision(_)
                | Command::CompactRange(_)
                | Command::LeaseRevoke(_)
                | Command::LeaseExpire(_)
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

/// Whether a command may need a revision. Conservative: a delete may match no key and a txn may
/// only read, but at the last revision that doesn't matter.
fn may_change_keys(parts: &StateParts, command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => true,
        Command::LeaseRevoke(command::LeaseRevoke { id })
        | Command::LeaseExpire(command::LeaseExpire { id, .. }) => {
            parts.lessor.read().keys(*id).is_some_and(|keys| !keys.is_empty())
        }
        _ => false,
    }
}

fn empty(parts: &StateParts) -> Response {
    Response::Empty { revision: parts.store.revision() }
}
