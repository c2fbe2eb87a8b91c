//! Backend quota. Writes that consume space are rejected if the store would exceed
//! `--quota-backend-bytes`, or if this member's disk is nearly full and the quorum depends on it.
//! The member that detects this raises the NOSPACE alarm, and all members then reject such writes
//! until an operator disarms it.
//!
//! A write's cost is etcd's estimate. A background task measures the size (`background/space.rs`);
//! between measurements the costs of admitted writes are added to it.

use crate::server::requests::principal::Principal;
use crate::server::{Error, Server};
use rusd_storage::Rejection;
use rusd_storage::apply::State;
use rusd_storage::command::{
    Alarm, AlarmType, Operation, Put, Txn, alarm::Action, operation, proposal::Command,
};
use rusd_storage::engine::format_mib;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Cost of a put in addition to its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;
/// Cost of a lease.
const LEASE_GRANT_BYTES: u64 = 64;

/// The estimated size of the store.
#[derive(Debug, Default)]
pub struct Quota {
    /// Bytes at the last measurement.
    measured: AtomicU64,
    /// Total cost of the writes admitted since then.
    admitted: AtomicU64,
    /// Whether any member had the alarm then.
    alarmed: AtomicBool,
    /// Whether low disk space on this member must stop all writes.
    quorum_needs_disk: AtomicBool,
    /// Number of puts applied at the last `is_exceeded` call.
    puts: AtomicU64,
}

impl Quota {
    /// Measures the store.
    pub fn measure(&self, state: &State) {
        self.admitted.store(0, Relaxed);
        self.measured.store(state.held_bytes(), Relaxed);
        self.alarmed.store(state.has_alarm(AlarmType::Nospace), Relaxed);
    }

    /// Sets whether low disk space on this member must stop all writes.
    pub fn set_quorum_needs_disk(&self, quorum_needs_disk: bool) {
        self.quorum_needs_disk.store(quorum_needs_disk, Relaxed);
    }

    /// Whether the store exceeds the quota and has applied puts since the last call. Members with a
    /// larger quota may admit writes that exceed this one's.
    pub fn is_exceeded(&self, server: &Server) -> bool {
        let puts = server.measures.keys.puts.get();
        self.puts.swap(puts, Relaxed) != puts
            && server.config.quota_bytes.is_some_and(|limit| self.measured.load(Relaxed) >= limit)
            && current_limit(server) <= server.state.held_bytes()
    }

    /// Whether the disk is so full that writes must stop.
    pub fn is_disk_full(&self, server: &Server) -> bool {
        self.quorum_needs_disk.load(Relaxed) && server.engine.is_low()
    }

    fn allows(&self, limit: u64, cost: u64) -> bool {
        self.measured.load(Relaxed) + self.admitted.load(Relaxed) + cost < limit
    }
}

/// The size at which writes stop. Continuous backup delays compactions, which must not stop them,
/// so the quota doubles until a compaction has freed its space. The backup gives way well before
/// that is reached (`continuous/hold.rs`). Measure the store after this call.
pub fn current_limit(server: &Server) -> u64 {
    let quota = server.config.quota_bytes.unwrap_or(u64::MAX);
    if server.config.backups.continuous.is_some() && server.state.store().is_compacting() {
        return quota.saturating_mul(2);
    }
    quota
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
    if cost == 0 {
        return Ok(());
    }
    let (quota, limit) = (&server.quota, server.config.quota_bytes.unwrap_or(u64::MAX));
    if !quota.allows(limit, cost) || quota.is_disk_full(server) {
        let limit = current_limit(server);
        quota.measure(&server.state);
        if !quota.allows(limit, cost) || quota.is_disk_full(server) {
            raise(server).await;
            return Err(Rejection::NoSpace.into());
        }
    }
    quota.admitted.fetch_add(cost, Relaxed);
    if quota.alarmed.load(Relaxed) {
        // All members would reject the write at apply time; rejecting it here keeps it out of the
        // log of a full disk. Catch up first, since the alarm may just have been disarmed
        // elsewhere.
        server.read.linearizable().await?;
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

/// Raises the alarm for this member, unless it is already active.
pub async fn raise(server: &Server) {
    let member_id = server.identity.member_id;
    if server.state.is_alarmed(member_id, AlarmType::Nospace) {
        return;
    }
    let size = server.state.held_bytes();
    let free = server.engine.space().map_or(0, |space| space.free);
    let alarm =
        Alarm { action: Action::Activate as i32, member_id, r#type: AlarmType::Nospace as i32 };
    let why = if server.quota.is_disk_full(server) {
        disk_full_message(server)
    } else {
        quota_exceeded_message(server, size)
    };
    match server.propose.submit(Command::Alarm(alarm), &Principal::member()).await {
        Ok(_) => tracing::warn!(
            alarm = "NOSPACE",
            current_size_bytes = size,
            quota_size_bytes = server.config.quota_bytes,
            disk_free_bytes = free,
            "no space for further writes: {why}, then `etcdctl alarm disarm`"
        ),
        Err(error) => tracing::warn!(%error, "failed to raise the NOSPACE alarm"),
    }
    server.quota.measure(&server.state);
}

/// Describes a full disk and the remedy.
fn disk_full_message(server: &Server) -> String {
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
    let limit = server.config.quota_bytes.unwrap_or(u64::MAX);
    let full = format!(
        "quota exceeded, {} of {} used (--quota-backend-bytes)",
        format_mib(size),
        format_mib(limit)
    );
    // Compaction alone would leave it nearly full.
    match server.state.sizes().live > limit / 10 * 9 {
        true => format!(
            "{full}. It holds hardly any history, so delete keys or raise the quota of all \
             members, and run {}",
            compaction_commands(server)
        ),
        false => {
            format!("{full}. Most of that may be history: run {}", compaction_commands(server))
        }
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
