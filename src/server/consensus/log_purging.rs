//! Decides when old log entries are purged.
//!
//! What openraft calls making a snapshot writes no copy here. It makes the state durable and purges
//! the log before it, except for the last `--snapshot-catchup-entries`. That is cheap, except for a
//! member that still needs the purged log: one that is behind, or is being sent a snapshot, would
//! have to be sent a whole new one, and under steady writes again and again. So log that a
//! reachable member needs is kept while the disk allows it. A transfer that broke counts as running
//! for another minute, so that it can be continued.

use crate::server::Server;
use crate::server::consensus::Consensus;
use rusd_network::Presence;
use rusd_storage::apply::State;
use rusd_storage::engine::Engine;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// How often the log is looked at.
const TICK: Duration = Duration::from_millis(200);
/// A snapshot is due after this many bytes of log, whatever `--snapshot-count` says.
const LOG_BYTES: u64 = 32 << 20;
/// Beyond this size, and an eighth of that of the state, log isn't kept any more for members that
/// may return soon: to apply it takes them as long as to receive the whole state.
const AMPLE_BYTES: u64 = 16 << 20;

/// How much log is worth keeping beside this state, if nobody who can be reached lacks it.
pub fn ample_bytes(state: &State) -> u64 {
    AMPLE_BYTES.max(state.sizes().live / 8)
}

/// Log is kept for other members only up to this size.
const KEPT_BYTES_MAX: u64 = 4 << 30;
/// Log is kept for other members only up to this many frames, each of which takes a hundred bytes
/// of memory. There is one for each fdatasync.
const KEPT_FRAMES_MAX: usize = 500_000;
/// Log is kept for other members only while more than this much of the disk is free.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// On a disk that is nearly full hardly any log is kept.
const LOW_LOG_BYTES: u64 = 4 << 20;

/// The task that purges the log. It runs on the runtime of consensus.
pub struct LogPurging {
    /// Purges the log, and knows how much of it each member has.
    consensus: Arc<Consensus>,
    /// Knows who the members are.
    state: Arc<State>,
    /// Knows which members can be reached.
    presence: Arc<Presence>,
    /// Knows how large the log is, and how much of the disk is free.
    engine: Engine,
    /// The value of `--snapshot-count`.
    count: u64,
    /// The value of `--snapshot-catchup-entries`.
    catchup: u64,
}

impl LogPurging {
    /// Purges the log of this member, as its flags say.
    pub fn of(server: &Server) -> Self {
        Self {
            consensus: server.consensus.clone(),
            state: server.state.clone(),
            presence: server.members.presence().clone(),
            engine: server.engine.clone(),
            count: server.config.snapshot_count,
            catchup: server.config.snapshot_catchup_entries,
        }
    }

    /// Runs until consensus ends.
    pub async fn run(self) {
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // openraft begins with a snapshot of what is applied, but tells of it only a moment later.
        // Until then its index is 0, and a log that begins at 2^32 would count as that long.
        let mut last = self.consensus.applied_index();
        let mut bytes = self.engine.usage().frame_bytes;
        while self.consensus.stopping().run_until_cancelled(tick.tick()).await.is_some() {
            let applied = self.consensus.applied_index();
            // A leader may have sent a snapshot.
            last = last.max(self.consensus.snapshot_index());
            let entries = applied.saturating_sub(last);
            if self.engine.is_low() && entries > 0 && self.engine.log_bytes() >= LOW_LOG_BYTES && !self.can_wait() {
                // Who needs this log gets a snapshot instead. The log goes at the second turn, for
                // the snapshot is made aside.
                if self.consensus.make_snapshot().await.is_err() || self.consensus.purge_log().await.is_err() {
                    return;
                }
                last = self.consensus.snapshot_index();
                continue;
            }
            if self.is_ample() && self.consensus.purge_log().await.is_err() {
                return;
            }
            let now = self.engine.usage().frame_bytes;
            bytes = bytes.min(now);
            let due = entries >= self.count.max(1) || (entries > 0 && now - bytes >= LOG_BYTES);
            if !due || (self.is_needed(applied) && self.may_keep_log()) {
                continue;
            }
            (last, bytes) = (applied, now);
            if self.consensus.make_snapshot().await.is_err() {
                return;
            }
        }
    }

    /// Whether the disk has room until a snapshot is sent. Without the log behind it that would be
    /// in vain.
    fn can_wait(&self) -> bool {
        let sending = self.consensus.links().snapshots_in_flight.load(Ordering::Relaxed) > 0;
        sending && self.engine.space().is_some_and(|space| space.free > space.low() / 2)
    }

    /// Whether there is more log than is worth keeping, and some of it can go.
    fn is_ample(&self) -> bool {
        let covered = self.consensus.snapshot_index();
        self.engine.log_bytes() > ample_bytes(&self.state)
            && self.engine.log_bounds().1.map_or(0, |floor| floor.index + 1) < covered
            && !self.consensus.is_lacking(&self.state, &self.presence, covered)
    }

    /// Whether a member that can be reached lacks entries that a snapshot now would purge.
    fn is_needed(&self, applied: u64) -> bool {
        self.consensus.is_lacking(&self.state, &self.presence, applied.saturating_sub(self.catchup))
    }

    fn may_keep_log(&self) -> bool {
        self.engine.log_bytes() < KEPT_BYTES_MAX
            && self.engine.log_frames() < KEPT_FRAMES_MAX
            && self.engine.free_bytes_for_long().is_none_or(|free| free > FREE_BYTES_MIN)
    }
}

impl Consensus {
    /// Whether a member that can be reached lacks entries up to this index, or will after the
    /// snapshot that it is being sent. Who isn't known to have any lacks all of them, wherever the
    /// log begins.
    pub fn is_lacking(&self, state: &State, presence: &Presence, index: u64) -> bool {
        if self.links().snapshots_in_flight.load(Ordering::Relaxed) > 0 {
            return true;
        }
        let Some(progress) = self.progress() else { return false };
        let others = state.members().into_iter().filter(|member| member.id != self.member_id() && presence.seen(member.id).is_some());
        others.into_iter().any(|member| progress.matched.get(&member.id).copied().unwrap_or(0) < index)
    }
}
