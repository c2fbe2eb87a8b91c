//! Raft log retention: decides when old entries are purged.
//!
//! An openraft snapshot writes no copy here. It makes the state durable and purges the log before
//! it, except for the last `--snapshot-catchup-entries`. That is cheap, unless a member is lagging
//! or receiving a snapshot: it would need a new full snapshot, repeatedly under steady writes. So
//! log that a reachable member needs is retained while disk space allows. An interrupted snapshot
//! transfer counts as running for another minute, so that it can resume.
//!
//! Log is also retained for a few minutes for a member that has become unreachable, since it is
//! probably restarting.
//!
//! A standby must never cost the voters their space. So when that gets short, it is *deferred*: no
//! log is retained for it, and its snapshot transfer ends, which lets compactions go on.

use crate::Server;
use crate::consensus::Consensus;
use rusd_network::{Liveness, tick};
use rusd_storage::apply::State;
use rusd_storage::engine::Engine;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A snapshot is due after this many bytes of log, regardless of `--snapshot-count`.
const SNAPSHOT_LOG_BYTES: u64 = 16 << 20;
/// Log beyond both this size and an eighth of the state is not retained for absent members:
/// replaying it would take as long as a snapshot transfer.
const MIN_RETENTION_BYTES: u64 = 16 << 20;
/// The same in a cluster of one member, where only a new member could use the log.
const SOLE_RETENTION_BYTES: u64 = 1 << 20;

/// Log size worth retaining for this state, if no reachable member needs more.
pub fn retention_bytes(state: &State, engine: &Engine) -> u64 {
    if state.members().len() == 1 {
        return SOLE_RETENTION_BYTES;
    }
    MIN_RETENTION_BYTES.max(engine.state_bytes() / 8)
}

/// Whether a member has become unreachable so recently that it is probably restarting.
pub fn is_any_member_absent(state: &State, liveness: &Liveness) -> bool {
    let mut gone = state.members().into_iter().filter_map(|member| liveness.gone(member.id));
    gone.any(|gone| gone.since.elapsed() < ABSENCE_TIMEOUT)
}

/// How long log is retained for an unreachable member.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(300);
/// That log may grow to this size, or to the size of the state, beyond which a snapshot is cheaper.
const MIN_ABSENCE_BYTES: u64 = 256 << 20;

/// Maximum size of the log retained for other members.
const MAX_RETAINED_BYTES: u64 = 4 << 30;
/// Maximum number of frames retained for other members. There is one frame per fdatasync, and each
/// takes 100 bytes of memory.
const MAX_RETAINED_FRAMES: usize = 500_000;
/// Log is retained for other members while twice its size, or this much, can be written before the
/// disk is low.
const AMPLE_SPARE_BYTES: u64 = 1 << 30;

/// Log size that triggers a purge when the disk is nearly full.
const LOW_DISK_LOG_BYTES: u64 = 4 << 20;

/// The task that purges the log. It runs on the consensus runtime.
pub struct LogPurger {
    /// Purges the log and reports replication progress.
    consensus: Arc<Consensus>,
    /// Provides the member list.
    state: Arc<State>,
    /// Reports which members are reachable.
    liveness: Arc<Liveness>,
    /// Reports the log size and free disk space.
    engine: Engine,
    /// The value of `--snapshot-count`.
    count: u64,
    /// The value of `--snapshot-catchup-entries`.
    catchup: u64,
    /// Whether log is retained for unreachable members.
    retains_for_absent: bool,
    /// The backend quota.
    quota_bytes: u64,
}

impl LogPurger {
    /// Creates the task from this member's configuration.
    pub fn of(server: &Server) -> Self {
        Self {
            consensus: server.consensus.clone(),
            state: server.state.clone(),
            liveness: server.members.presence().clone(),
            engine: server.engine.clone(),
            count: server.config.snapshot_count,
            quota_bytes: server.config.quota_bytes.unwrap_or(u64::MAX),
            catchup: server.config.snapshot_catchup_entries,
            retains_for_absent: server.config.retains_log_for_absent,
        }
    }

    /// Runs until consensus stops.
    pub async fn run(self) {
        // openraft starts with a snapshot of the applied state but reports it slightly later. Until
        // then its index is 0, and a log that starts at 2^32 would appear that long.
        let mut last = self.consensus.applied_index();
        let mut bytes = self.engine.log_bytes();
        while self.consensus.stopping().run_until_cancelled(tick::next()).await.is_some() {
            self.defer_standbys();
            let applied = self.consensus.applied_index();
            // The leader may have sent a snapshot.
            last = last.max(self.consensus.snapshot_index());
            let entries = applied.saturating_sub(last);
            if self.engine.is_low()
                && entries > 0
                && self.engine.log_bytes() >= LOW_DISK_LOG_BYTES
                && !self.can_wait()
            {
                // Members that need this log get a snapshot instead. The snapshot is asynchronous,
                // so the purge takes effect on the second iteration.
                if self.consensus.make_snapshot().await.is_err()
                    || self.consensus.purge_log().await.is_err()
                {
                    return;
                }
                last = self.consensus.snapshot_index();
                continue;
            }
            if self.awaits_absent_member() {
                continue;
            }
            if self.exceeds_retention() && self.consensus.purge_log().await.is_err() {
                return;
            }
            let now = self.engine.log_bytes();
            bytes = bytes.min(now);
            let due =
                entries >= self.count.max(1) || (entries > 0 && now - bytes >= SNAPSHOT_LOG_BYTES);
            if !due || (self.is_needed(applied) && self.may_keep_log()) {
                continue;
            }
            (last, bytes) = (applied, now);
            if self.consensus.make_snapshot().await.is_err() {
                return;
            }
        }
    }

    fn defer_standbys(&self) {
        let is_short = || {
            let is_full = self.engine.is_tight() || self.state.held_bytes() > self.quota_bytes;
            (is_full && self.state.store().is_compacting()) || !self.is_log_cheap()
        };
        let mut ids = Vec::new();
        if !self.state.all_members(|member| member.role().may_be_awaited()) && is_short() {
            ids.extend(
                self.state
                    .members()
                    .iter()
                    .filter(|it| !it.role().may_be_awaited())
                    .map(|it| it.id),
            );
        }
        let deferred = &self.consensus.links().deferred_standbys;
        if *deferred.borrow() != ids {
            deferred.send_replace(ids);
        }
    }

    /// Whether there is room for the log, and replaying it is cheaper than a snapshot.
    fn is_log_cheap(&self) -> bool {
        self.engine.log_bytes() < MIN_ABSENCE_BYTES.max(self.engine.state_bytes())
            && self.may_keep_log()
    }

    /// Whether disk space lasts until a snapshot transfer finishes. The transfer is useless without
    /// the log that follows it.
    fn can_wait(&self) -> bool {
        let sending = self.consensus.links().snapshots_in_flight.load(Ordering::Relaxed) > 0;
        sending
            && self
                .engine
                .space()
                .is_some_and(|space| space.free + space.low() / 2 > self.engine.low_bytes(space))
    }

    /// Whether a member has recently become unreachable, and could still catch up from the log.
    fn awaits_absent_member(&self) -> bool {
        self.retains_for_absent
            && is_any_member_absent(&self.state, &self.liveness)
            && self.is_log_cheap()
    }

    /// Whether the log exceeds its retention size and part of it can be purged.
    fn exceeds_retention(&self) -> bool {
        let covered = self.consensus.snapshot_index();
        !self.engine.is_purging()
            && self.engine.log_bytes() > retention_bytes(&self.state, &self.engine)
            && self.engine.log_bounds().1.map_or(0, |floor| floor.index + 1) < covered
            && !self.consensus.is_any_member_behind(&self.state, &self.liveness, covered)
    }

    /// Whether a reachable member lacks entries that a snapshot would purge.
    fn is_needed(&self, applied: u64) -> bool {
        self.consensus.is_any_member_behind(
            &self.state,
            &self.liveness,
            applied.saturating_sub(self.catchup),
        )
    }

    fn may_keep_log(&self) -> bool {
        self.engine.log_bytes() < MAX_RETAINED_BYTES
            && self.engine.log_frames() < MAX_RETAINED_FRAMES
            && self.has_room_for_log()
    }

    fn has_room_for_log(&self) -> bool {
        let bytes = self.engine.log_bytes();
        let Some((space, free)) = self.engine.space().zip(self.engine.eventual_free_bytes()) else {
            return true;
        };
        let spare = free.saturating_sub(self.engine.low_bytes(space));
        bytes < LOW_DISK_LOG_BYTES || spare > (bytes * 2).min(AMPLE_SPARE_BYTES)
    }
}

impl Consensus {
    /// Whether a reachable member lacks entries up to `index`, or will after its snapshot transfer.
    /// A member with no known match index lacks all entries, wherever the log starts.
    pub fn is_any_member_behind(&self, state: &State, liveness: &Liveness, index: u64) -> bool {
        if self.links().snapshots_in_flight.load(Ordering::Relaxed) > 0 {
            return true;
        }
        let Some(progress) = self.progress() else { return false };
        let others = state
            .members()
            .into_iter()
            .filter(|member| member.id != self.member_id() && liveness.seen(member.id).is_some());
        others
            .filter(|member| !self.links().deferred_standbys.borrow().contains(&member.id))
            .any(|member| progress.matched.get(&member.id).copied().unwrap_or(0) < index)
    }
}
