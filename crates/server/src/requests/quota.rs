//! Backend quota. Writes that consume space are rejected if the store would exceed
//! `--quota-backend-bytes`. The member that detects this raises the NOSPACE alarm, and all members
//! then reject such writes until an operator disarms it. Nearly full disks get the same error,
//! but only while they are full: see `background/low_disks.rs`.
//!
//! Garbage does not count, just as etcd reuses its free pages. It is bounded by other means:
//!
//! | size with garbage | what happens |
//! |---|---|
//! | near the quota | garbage collection (GC) is thorough and unthrottled |
//! | above the quota | apply slows down to the pace of GC |
//! | twice the quota, the *ceiling* | if GC is held back, writes wait, and then raise the alarm |
//!
//! Writes also wait while garbage is reclaimed from a nearly full disk.
//!
//! A write's cost is etcd's estimate. A background task measures the size (`background/space.rs`);
//! between measurements the costs of admitted writes are added to it.

use crate::requests::principal::Principal;
use crate::{Error, Server};
use parking_lot::Mutex;
use rusd_storage::Rejection;
use rusd_storage::command::state::AlarmMember;
use rusd_storage::command::{
    Alarm, AlarmType, Operation, Put, Txn, alarm::Action, operation, proposal::Command,
};
use rusd_storage::engine::format_mib;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Cost of a put in addition to its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;
/// Cost of a lease.
const LEASE_GRANT_BYTES: u64 = 64;
/// From this share of the quota on, space is short.
pub const NEAR_QUOTA_PERCENT: u64 = 85;
/// From this share of the quota on, garbage is near the ceiling.
const NEAR_CEILING_PERCENT: u64 = 150;
/// How long writes wait at the ceiling. Slow clients and the continuous backup give way sooner; a
/// snapshot that is being saved, or sent to a member, does not.
const CEILING_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a write that waits for space checks again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The estimated size of the store.
#[derive(Debug, Default)]
pub struct Quota {
    /// Bytes that counted against the quota at the last measurement.
    measured: AtomicU64,
    /// Total cost of the writes admitted since then.
    admitted: AtomicU64,
    /// Whether any member had the alarm then.
    alarmed: AtomicBool,
    /// Whether low disk space on this member must stop all writes.
    quorum_needs_disk: AtomicBool,
    /// Whether the disk was low at its last check, and no garbage was about to be reclaimed.
    is_disk_exhausted: AtomicBool,
    /// The members whose full disks stop writes.
    low_disks: Mutex<Vec<u64>>,
    /// Whether there are any, so that a write needs no lock.
    has_low_disks: AtomicBool,
    /// Number of puts applied at the last `is_exceeded` call.
    puts: AtomicU64,
}

impl Quota {
    /// Measures the store.
    pub fn measure(&self, server: &Server) {
        let state = &server.state;
        let store = state.store();
        store
            .set_space_tight(exceeds_quota(server, NEAR_QUOTA_PERCENT) || server.engine.is_tight());
        self.admitted.store(0, Relaxed);
        // This reaches the quota when the store reaches the ceiling.
        let beyond_quota = held_back_bytes(server).saturating_sub(quota_bytes(server));
        self.measured.store(store.needed_bytes().max(beyond_quota), Relaxed);
        self.alarmed.store(state.has_alarm(AlarmType::Nospace), Relaxed);
    }

    /// Sets whether low disk space on this member must stop all writes.
    pub fn set_quorum_needs_disk(&self, quorum_needs_disk: bool) {
        self.quorum_needs_disk.store(quorum_needs_disk, Relaxed);
    }

    /// Sets whether the disk is low, and waiting will not change that.
    pub fn set_disk_exhausted(&self, is_exhausted: bool) {
        self.is_disk_exhausted.store(is_exhausted, Relaxed);
    }

    /// Whether the disk is low, and reclaiming will not help.
    pub fn is_disk_exhausted(&self) -> bool {
        self.is_disk_exhausted.load(Relaxed)
    }

    /// Sets the members whose full disks stop writes. Returns the previous ones.
    pub(crate) fn set_low_disks(&self, members: Vec<u64>) -> Vec<u64> {
        self.has_low_disks.store(!members.is_empty(), Relaxed);
        std::mem::replace(&mut self.low_disks.lock(), members)
    }

    /// Whether low disks stop writes.
    pub fn has_low_disks(&self) -> bool {
        self.has_low_disks.load(Relaxed)
    }

    /// Whether there is a NOSPACE alarm for a low disk, which no restart would help.
    pub fn alarm_clears_itself(&self) -> bool {
        self.has_low_disks()
    }

    /// Whether the store exceeds the quota and has applied puts since the last call. Members with a
    /// larger quota may admit writes that exceed this one's.
    pub async fn is_exceeded(&self, server: &Server) -> bool {
        let puts = server.measures.keys.puts.get();
        self.puts.swap(puts, Relaxed) != puts
            && self.measured.load(Relaxed) >= quota_bytes(server)
            && matches!(fits_quota(server, 0).await, Ok(false))
    }

    /// Whether the disk is so full that writes must stop.
    pub fn is_disk_full(&self, server: &Server) -> bool {
        self.quorum_needs_disk.load(Relaxed) && server.engine.is_low()
    }

    fn allows(&self, limit: u64, cost: u64) -> bool {
        self.measured.load(Relaxed) + self.admitted.load(Relaxed) + cost < limit
    }
}

/// The alarms that clients see: the replicated ones, and one for each disk that stops writes.
pub fn alarms(server: &Server) -> Vec<AlarmMember> {
    let mut alarms = server.state.alarms();
    let low_disks = server.quota.low_disks.lock();
    let for_disk = |id: &u64| AlarmMember { member_id: *id, r#type: AlarmType::Nospace as i32 };
    alarms.extend(low_disks.iter().map(for_disk));
    alarms.sort_by_key(|alarm| (alarm.r#type, alarm.member_id));
    alarms.dedup();
    alarms
}

fn quota_bytes(server: &Server) -> u64 {
    server.config.quota_bytes.unwrap_or(u64::MAX)
}

/// The size at which garbage that cannot be collected stops writes.
pub fn ceiling_bytes(server: &Server) -> u64 {
    quota_bytes(server).saturating_mul(2)
}

/// Whether the store, with its garbage, is larger than this share of the quota.
pub fn exceeds_quota(server: &Server, percent: u64) -> bool {
    server.state.held_bytes() > (quota_bytes(server) / 100).saturating_mul(percent)
}

/// Whether garbage that is held back will soon stop writes which the quota would admit.
pub fn is_garbage_near_ceiling(server: &Server) -> bool {
    exceeds_quota(server, NEAR_CEILING_PERCENT)
        && server.state.store().needed_bytes() < quota_bytes(server)
}

/// The size with garbage, or 0 while GC is able to reduce it.
fn held_back_bytes(server: &Server) -> u64 {
    if server.state.store().can_compact() { 0 } else { server.state.held_bytes() }
}

/// Decides whether a write of this cost fits, once the estimate says that it does not. Raises the
/// alarm if it exceeds the quota.
async fn has_room(server: &Server, cost: u64) -> Result<bool, Error> {
    if !has_disk_room(server).await? {
        return Ok(false);
    }
    let fits = fits_quota(server, cost).await?;
    if !fits {
        raise(server).await;
    }
    Ok(fits)
}

async fn fits_quota(server: &Server, cost: u64) -> Result<bool, Error> {
    server.quota.measure(server);
    if server.quota.allows(quota_bytes(server), cost) {
        return Ok(true);
    }
    // A member that is behind sees a size of the past, and may lack a compaction.
    server.read.linearizable().await?;
    let began = Instant::now();
    while server.state.store().needed_bytes() + cost < quota_bytes(server) {
        if held_back_bytes(server) + cost < ceiling_bytes(server) {
            return Ok(true);
        }
        if began.elapsed() > CEILING_TIMEOUT || server.state.has_alarm(AlarmType::Nospace) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

/// Waits on a full disk until garbage is reclaimed, or that turns out not to help. Returns whether
/// it has room.
async fn has_disk_room(server: &Server) -> Result<bool, Error> {
    let quota = &server.quota;
    let began = Instant::now();
    while quota.is_disk_full(server) {
        if quota.has_low_disks.load(Relaxed) || server.state.has_alarm(AlarmType::Nospace) {
            return Ok(false);
        }
        if began.elapsed() > server.config.request_timeout() {
            return if quota.is_disk_exhausted() { Ok(false) } else { Err(Error::Timeout) };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

/// The cost of a command; 0 unless it puts keys or grants a lease.
pub fn cost(command: &Command) -> u64 {
    match command {
        Command::Put(put) => of_put(put),
        Command::Txn(txn) => of_txn(txn),
        Command::LeaseGrant(_) => LEASE_GRANT_BYTES,
        _ => 0,
    }
}

fn of_put(put: &Put) -> u64 {
    PUT_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64
}

/// A txn costs as much as its more expensive branch. Its nesting depth has already been validated.
fn of_txn(txn: &Txn) -> u64 {
    let of = |operations: &[Operation]| -> u64 {
        let each = operations.iter().map(|operation| match &operation.operation {
            Some(operation::Operation::Put(put)) => of_put(put),
            Some(operation::Operation::Txn(nested)) => of_txn(&nested.0),
            _ => 0,
        });
        each.sum()
    };
    of(&txn.success).max(of(&txn.failure))
}

/// Admits a write of this cost.
///
/// # Errors
/// There is no space; the alarm is then raised.
pub async fn admit(server: &Server, cost: u64) -> Result<(), Error> {
    // A standby refuses the write with an error on which clients try another member.
    if cost == 0 || (server.consensus.is_standby() && !server.consensus.role.stands_in()) {
        return Ok(());
    }
    let quota = &server.quota;
    if quota.has_low_disks.load(Relaxed) {
        return Err(Rejection::NoSpace.into());
    }
    let seems_to_fit = quota.allows(quota_bytes(server), cost) && !quota.is_disk_full(server);
    // Boxed, because it is rare and would enlarge the future of every write.
    if !seems_to_fit && !Box::pin(has_room(server, cost)).await? {
        return Err(Rejection::NoSpace.into());
    }
    quota.admitted.fetch_add(cost, Relaxed);
    if quota.alarmed.load(Relaxed) {
        // All members would reject the write at apply time; rejecting it here keeps it out of the
        // log of a full disk. Catch up first, since the alarm may just have been disarmed
        // elsewhere.
        Box::pin(server.read.linearizable()).await?;
        // In the same order as at apply time.
        for (alarm, rejection) in
            [(AlarmType::Corrupt, Rejection::Corrupt), (AlarmType::Nospace, Rejection::NoSpace)]
        {
            if server.state.has_alarm(alarm) {
                return Err(rejection.into());
            }
        }
    }
    Ok(())
}

/// Raises the quota's alarm for this member, unless it is already active.
pub async fn raise(server: &Server) {
    let member_id = server.identity.member_id;
    // A damaged member cannot compact, which must not stop the others.
    let is_exempt = server.config.canary
        || server.consensus.is_standby()
        || !server.repair.condition().is_serving();
    if is_exempt || server.state.is_alarmed(member_id, AlarmType::Nospace) {
        return;
    }
    let size = server.state.held_bytes();
    let free = server.engine.space().map_or(0, |space| space.free);
    let why = quota_exceeded_message(server, size);
    if propose_alarm(server, Action::Activate, member_id).await {
        tracing::warn!(
            alarm = "NOSPACE",
            current_size_bytes = size,
            quota_size_bytes = server.config.quota_bytes,
            disk_free_bytes = free,
            "no space for further writes: {why}, then `etcdctl alarm disarm`"
        );
    }
}

/// Raises or disarms a member's NOSPACE alarm. Returns whether that was applied.
pub(crate) async fn propose_alarm(server: &Server, action: Action, member_id: u64) -> bool {
    let alarm = Alarm { action: action as i32, member_id, r#type: AlarmType::Nospace as i32 };
    let result = server.propose.submit(Command::Alarm(alarm), &Principal::member()).await;
    server.quota.measure(server);
    result.inspect_err(|error| tracing::warn!(%error, "failed to change the NOSPACE alarm")).is_ok()
}

/// Describes a full disk and the remedy.
pub(crate) fn disk_full_message(server: &Server) -> String {
    let Some(space) = server.engine.space() else {
        return "this member's disk is full. Make room on it".into();
    };
    format!(
        "this member's disk is nearly full: {} of {} free, {} required. Delete other files on \
         the disk of {}, or run {}",
        format_mib(space.free),
        format_mib(space.total),
        format_mib(server.engine.low_bytes(space)),
        server.config.data_dir.display(),
        compaction_commands(server),
    )
}

/// Describes an exceeded quota and the remedy.
fn quota_exceeded_message(server: &Server, size: u64) -> String {
    let limit = quota_bytes(server);
    let full = format!(
        "quota exceeded, {} of {} used (--quota-backend-bytes)",
        format_mib(size),
        format_mib(limit)
    );
    let store = server.state.store();
    let commands = compaction_commands(server);
    let totals = store.prefix_total(b"").sum;
    if totals.bytes >= totals.history / 10 * 9 {
        format!(
            "{full}. It holds hardly any history, so delete keys or raise the quota of all \
             members, and run {commands}"
        )
    } else if store.is_compacting() && size > limit && store.needed_bytes() < limit / 10 * 9 {
        format!(
            "{full}. A snapshot or a long read holds back compaction: let it finish, and run \
             {commands}"
        )
    } else {
        format!("{full}. Most of that may be history: run {commands}")
    }
}

/// The commands that reclaim the space of old revisions. Without `--physical`, defrag could run
/// before they are removed.
pub fn compaction_commands(server: &Server) -> String {
    format!("`etcdctl compact --physical {}`, `etcdctl defrag`", *server.state.revision().borrow())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_storage::command::Nested;

    fn of(operation: operation::Operation) -> Operation {
        Operation { operation: Some(operation) }
    }

    fn put(value: usize) -> Operation {
        of(operation::Operation::Put(Put {
            key: "k".into(),
            value: vec![0; value].into(),
            ..Default::default()
        }))
    }

    #[test]
    fn a_txn_costs_its_larger_branch() {
        let delete = of(operation::Operation::DeleteRange(Default::default()));
        let txn = |success, failure| Txn { success, failure, ..Default::default() };
        let cost = |success, failure| cost(&Command::Txn(txn(success, failure)));
        assert_eq!(cost(vec![delete.clone()], vec![delete]), 0);
        assert_eq!(cost(vec![put(10), put(20)], vec![put(100)]), 2 * 257 + 30);
        let nested = of(operation::Operation::Txn(Nested(txn(vec![put(1000)], vec![]))));
        assert_eq!(cost(vec![nested, put(1)], vec![put(1)]), 2 * 257 + 1001);
    }
}
