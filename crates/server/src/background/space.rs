//! Disk space management: low-space warnings and the NOSPACE alarm.

// Paths that released programs may use.
#[doc(hidden)]
pub use super::reclaim::{defragment, run as reclaim};

use super::low_disks::LowDisks;
use crate::Server;
use crate::requests::quota;
use rusd_network::tick;
use rusd_storage::command::AlarmType;
use rusd_storage::engine::{Engine, Space, format_mib};
use std::time::{Duration, Instant};

/// A disk that stays low for this long raises the alarm, even if garbage is still being reclaimed.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// Warn when free space falls below this multiple of the alarm threshold, and again each time it
/// halves.
const DISK_WARNING_FACTOR: u64 = 4;

/// An idle member checks its disk once in this many ticks.
const IDLE_CHECK_TICKS: u32 = 4;

/// Warn at this many tenths of the quota, and again at the next tenth.
const QUOTA_WARNING_TENTHS: u64 = 8;

/// Measures the store and its disk, warns, and raises the NOSPACE alarm when either is full. Polls,
/// because other processes can also fill the disk.
pub async fn watch(server: &Server) {
    let mut free_at_warning = u64::MAX;
    let mut fullness = 0;
    let mut low_disks = LowDisks::new(server);
    let mut had_room_at = Instant::now();
    loop {
        let last_index = server.consensus.last_index();
        let is_collecting = server.state.store().can_compact();
        let engine = server.engine.clone();
        // The disk may hang.
        let checked = tokio::task::spawn_blocking(move || check_disk(&engine, is_collecting));
        let Ok((space, state)) = checked.await else { return };
        if let Some(space) = space {
            free_at_warning = warn(server, space, free_at_warning);
        }
        if state == DiskState::HasRoom {
            had_room_at = Instant::now();
        }
        let is_exhausted = state == DiskState::Exhausted || had_room_at.elapsed() > RECLAIM_TIMEOUT;
        server.quota.set_disk_exhausted(is_exhausted);
        server.quota.measure(server);
        if let Some(limit) = server.config.quota_bytes {
            fullness = warn_of_quota(server, limit, fullness);
        }
        low_disks.update(server).await;
        if server.quota.is_exceeded(server).await && !server.state.has_alarm(AlarmType::Nospace) {
            quota::raise(server).await;
        }
        let is_calm = state == DiskState::HasRoom && !server.engine.is_tight() && !is_collecting;
        next_check(server, is_calm.then_some(last_index)).await;
    }
}

/// Waits for the next tick. A few are skipped while the log ends at `calm_at`, because each check
/// wakes another thread.
async fn next_check(server: &Server, calm_at: Option<u64>) {
    for _ in 0..IDLE_CHECK_TICKS {
        tick::next().await;
        if calm_at != Some(server.consensus.last_index()) {
            return;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskState {
    HasRoom,
    /// It is low, but holds garbage that is about to be reclaimed.
    Reclaiming,
    Exhausted,
}

fn check_disk(engine: &Engine, is_collecting: bool) -> (Option<Space>, DiskState) {
    // Asked before and after the check, because reclaiming may end or become due meanwhile.
    let had_garbage = is_collecting || (engine.is_low() && engine.needs_reclaim());
    engine.check_space();
    let space = engine.space();
    if !engine.is_low() {
        return (space, DiskState::HasRoom);
    }
    // Other members may still admit writes. The alarm must stop those while reclaiming has room.
    let has_margin = space
        .zip(engine.eventual_free_bytes())
        .is_some_and(|(space, free)| free + space.low() / 4 >= engine.low_bytes(space));
    let is_reclaiming = has_margin && (had_garbage || engine.needs_reclaim());
    (space, if is_reclaiming { DiskState::Reclaiming } else { DiskState::Exhausted })
}

/// Warns if free space has halved since the last warning. Returns the free space at the latest
/// warning.
fn warn(server: &Server, space: Space, free_at_warning: u64) -> u64 {
    let alarm = server.engine.low_bytes(space);
    if space.free >= alarm + (DISK_WARNING_FACTOR - 1) * space.low() {
        return u64::MAX;
    }
    if space.free > free_at_warning / 2 || space.free >> 20 == free_at_warning >> 20 {
        return free_at_warning;
    }
    tracing::warn!(
        free = space.free,
        total = space.total,
        alarm,
        "low disk space: {} of {} free; writes are rejected below {}. Delete other files on the \
         disk of {}, or run {}",
        format_mib(space.free),
        format_mib(space.total),
        format_mib(alarm),
        server.config.data_dir.display(),
        quota::compaction_commands(server),
    );
    space.free
}

/// Warns if quota usage has reached a new tenth. Returns the value for the next call.
fn warn_of_quota(server: &Server, limit: u64, tenths_at_warning: u64) -> u64 {
    let size = server.state.store().needed_bytes();
    let tenths = size.saturating_mul(10) / limit.max(1);
    if tenths < QUOTA_WARNING_TENTHS || tenths <= tenths_at_warning {
        return if tenths + 1 < QUOTA_WARNING_TENTHS { 0 } else { tenths_at_warning };
    }
    if tenths < 10 {
        tracing::warn!(
            current_size_bytes = size,
            quota_size_bytes = limit,
            "database is approaching its quota: {} of {} used (--quota-backend-bytes). Before \
             writes are rejected, run {}, or raise the quota on all members",
            format_mib(size),
            format_mib(limit),
            quota::compaction_commands(server),
        );
    }
    tenths
}
