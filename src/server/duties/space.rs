//! Looks after the space on the disk: tells when it gets short, and gives back what the store
//! doesn't need.

use crate::server::consensus::log_purging::ample_bytes;
use crate::server::requests::quota;
use crate::server::{Error, Server};
use rusd_storage::StorageError;
use rusd_storage::command::AlarmType;
use rusd_storage::engine::{Engine, Space, Usage, megabytes};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause between two looks at the disk.
const LOOK: Duration = Duration::from_millis(250);
/// Other members that are away for less than this may be restarting.
const GONE: Duration = Duration::from_secs(30);
/// A warning comes when this many times the space is free at which the alarm is raised, and once
/// more each time when that has halved.
const WARNING: u64 = 4;

/// A warning comes when so many tenths of the quota are used, and with the next one.
const QUOTA_WARNING: u64 = 8;

/// Pause between two looks at the size of the file.
const RECLAIM_LOOK: Duration = Duration::from_secs(2);
/// After each part of the work of making the file smaller, this many times as long passes. With
/// longer pauses so much would be written meanwhile that the new file were as large as the old one.
const REST: u32 = 2;
/// After all of that work this many times as long passes, or once as long if the file is much too
/// large again, by writes or by a compaction.
const LONG_REST: u32 = 9;
/// Who writes more than this between two looks needs the disk and the CPU for that. The file then
/// may grow to three times of what it holds, and so much more.
const BUSY_BYTES: u64 = 2 << 20;
const BUSY_SPARE_BYTES: u64 = 128 << 20;
/// How often a purge of the log is asked for, and the pause in between.
const PURGE_TURNS: usize = 50;
const PURGE_TURN: Duration = Duration::from_millis(50);
const TRIM_TURNS: usize = 10;
/// Pause if the file hardly got smaller, because much was written meanwhile.
const IN_VAIN: Duration = Duration::from_secs(30);
/// A file may be so much larger than one and a half times of what it holds, and a quarter of that
/// on a disk that is low.
const SPARE_BYTES: u64 = 32 << 20;

/// Measures the store and its disk, warns, and raises the NOSPACE alarm when either has no more
/// room. Others may fill the disk, so this doesn't wait for writes.
pub async fn watch(server: &Server) {
    let (mut free_at_warning, mut fullness, mut need) = (u64::MAX, 0, Need::default());
    loop {
        let engine = server.engine.clone();
        // A disk may hang.
        let space = blocking(move || {
            engine.check_space();
            engine.space()
        });
        if let Some(space) = space.await.flatten() {
            free_at_warning = warn(server, space, free_at_warning);
        }
        server.quota.measure(&server.state);
        if let Some(limit) = server.config.quota_bytes {
            fullness = warn_of_quota(server, limit, fullness);
        }
        server.quota.set_needed(need.must_stop_writes(server));
        if server.quota.is_disk_short(server) || (server.quota.is_exceeded(server) && !server.state.has_alarm(AlarmType::Nospace)) {
            quota::raise(server).await;
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Decides whether the cluster can do without this member's disk. If one of three is full, only its
/// member falls behind, as with etcd.
#[derive(Default)]
struct Need {
    /// Since when too few others were there.
    since: Option<Instant>,
}

impl Need {
    /// Whether a low disk of this member must stop the writes of all: too many others are low, too,
    /// or are gone for long.
    fn must_stop_writes(&mut self, server: &Server) -> bool {
        let (me, presence) = (server.identity.member_id, server.members.presence());
        let voters: Vec<u64> = server.state.members().iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let others = || voters.iter().filter(|id| **id != me).map(|id| presence.seen(*id));
        let (low, gone) = (others().flatten().filter(|seen| seen.disk_is_low).count(), others().filter(Option::is_none).count());
        let needs = |missing: usize| voters.contains(&me) && voters.len() - 1 - missing <= voters.len() / 2;
        if !needs(low + gone) {
            self.since = None;
            return false;
        }
        needs(low) || self.since.get_or_insert_with(Instant::now).elapsed() > GONE
    }
}

/// Warns if much less is free than at the last warning; returns what was free at the newest one.
fn warn(server: &Server, space: Space, free_at_warning: u64) -> u64 {
    if space.free >= WARNING * space.low() {
        return u64::MAX;
    }
    if space.free > free_at_warning / 2 || space.free >> 20 == free_at_warning >> 20 {
        return free_at_warning;
    }
    let alarm = space.low();
    tracing::warn!(
        free = space.free,
        total = space.total,
        alarm,
        "the disk is getting full: {} of {} are free, and writes are refused when less than {} are. \
         Delete other files on the disk of {}, or run {}",
        megabytes(space.free),
        megabytes(space.total),
        megabytes(alarm),
        server.config.data_dir.display(),
        quota::less_history(server),
    );
    space.free
}

/// Warns when more tenths of the quota are used than at the last warning; returns what is to be
/// remembered.
fn warn_of_quota(server: &Server, limit: u64, tenths_at_warning: u64) -> u64 {
    let size = server.state.held_bytes();
    let tenths = size.saturating_mul(10) / limit.max(1);
    if tenths < QUOTA_WARNING || tenths <= tenths_at_warning {
        return if tenths + 1 < QUOTA_WARNING { 0 } else { tenths_at_warning };
    }
    if tenths < 10 {
        tracing::warn!(
            current_size_bytes = size,
            quota_size_bytes = limit,
            "the database is getting full: it has {} and may have {} (--quota-backend-bytes). \
             Before it refuses writes, run {}, or raise the quota of all members",
            megabytes(size),
            megabytes(limit),
            quota::less_history(server),
        );
    }
    tenths
}

/// Makes the file smaller whenever much of it isn't needed, with pauses, so that others hardly
/// notice.
pub async fn reclaim(server: &Server) {
    let log_bytes = || server.engine.metrics().log_bytes.get();
    let (mut written, mut last) = (log_bytes(), None::<Reclaimed>);
    loop {
        tokio::time::sleep(RECLAIM_LOOK).await;
        let before = server.engine.usage();
        let was_written = log_bytes() - std::mem::replace(&mut written, log_bytes());
        let is_busy = was_written > BUSY_BYTES && !server.engine.is_low();
        let is_due = if is_busy { is_much_too_fat(before) } else { is_fat(before, server.engine.is_low()) };
        if !is_due || last.as_ref().is_some_and(|last| last.at.elapsed() < last.rest(is_busy, before)) {
            continue;
        }
        let begun = Instant::now();
        let requests = Arc::clone(&server.requests);
        // The longer it takes while much is written, the more of it is in vain.
        let factor = if is_busy { 0 } else { REST };
        // Whoever wants a defragmentation waits for this one.
        let rest = move |took: Duration| {
            if requests.defragmenting.get() == 0 {
                std::thread::sleep(took * factor);
            }
        };
        let outcome = shrink(&server.engine, rest).await;
        let fails = outcome.is_err();
        let after = server.engine.usage();
        let gained = before.file_bytes.saturating_sub(after.file_bytes);
        match outcome {
            Ok(()) => {
                let (before, after, used) = (before.file_bytes, after.file_bytes, after.frame_bytes);
                tracing::info!(before, after, used, took = ?begun.elapsed(), "made the file smaller");
            }
            // On a disk without room that would be said again and again.
            Err(error) if last.is_some_and(|last| last.failed) => tracing::debug!(%error, "the file still wasn't made smaller"),
            Err(error) => tracing::warn!(%error, "the file wasn't made smaller"),
        }
        let in_vain = gained <= before.file_bytes.saturating_sub(before.frame_bytes) / 4;
        // Only what has happened meanwhile can leave a new file much too large.
        let was_busy = is_busy || (!fails && is_much_too_fat(after) && !server.engine.is_low());
        last = Some(Reclaimed { at: Instant::now(), took: begun.elapsed(), failed: fails, in_vain, was_busy });
    }
}

/// How it went last time.
struct Reclaimed {
    at: Instant,
    took: Duration,
    failed: bool,
    /// The file hardly got smaller.
    in_vain: bool,
    /// Much was written, from its beginning or only later.
    was_busy: bool,
}

impl Reclaimed {
    /// How long after it the next try may begin.
    fn rest(&self, is_busy: bool, usage: Usage) -> Duration {
        // What was written meanwhile has spoiled it, and now nothing is.
        if self.was_busy && !is_busy {
            return Duration::ZERO;
        }
        let rest = if is_much_too_fat(usage) && !self.failed { self.took } else { self.took * LONG_REST };
        if self.in_vain { rest.max(IN_VAIN) } else { rest }
    }
}

fn is_much_too_fat(usage: Usage) -> bool {
    usage.file_bytes > 3 * usage.frame_bytes + BUSY_SPARE_BYTES
}

fn is_fat(usage: Usage, disk_is_low: bool) -> bool {
    usage.file_bytes > usage.frame_bytes / 2 * 3 + if disk_is_low { SPARE_BYTES / 4 } else { SPARE_BYTES }
}

/// Moves what counts into a smaller file. After each part of the work `rest` is called with the
/// time that it took.
async fn shrink(engine: &Engine, rest: impl Fn(Duration) + Send + 'static) -> Result<(), StorageError> {
    let engine = engine.clone();
    let moved = blocking(move || engine.relocate(&rest)).await;
    moved.unwrap_or(Err(StorageError::Ended("its thread has ended")))
}

/// Purges applied log until a copy has room, for which openraft needs some turns. Who lacks that
/// log gets a snapshot.
async fn purge_log(server: &Server) {
    // In vain if all of the log isn't enough; and who lacks it would need a snapshot for nothing.
    if server.engine.lacks_for_a_copy() > server.engine.log_bytes() / 4 * 5 {
        return;
    }
    for _ in 0..PURGE_TURNS {
        let (engine, consensus) = (&server.engine, &server.consensus);
        if engine.lacks_for_a_copy() == 0 || consensus.make_snapshot().await.is_err() || consensus.purge_log().await.is_err() {
            return;
        }
        tokio::time::sleep(PURGE_TURN).await;
    }
}

/// Gives those who look after the log a moment to purge what is no longer worth keeping, so that it
/// isn't copied.
async fn trim_log(server: &Server) {
    let (consensus, catchup) = (&server.consensus, server.config.snapshot_catchup_entries);
    let is_needed = consensus.is_lacking(&server.state, server.members.presence(), consensus.applied_index().saturating_sub(catchup));
    if is_needed || consensus.make_snapshot().await.is_err() {
        return;
    }
    for _ in 0..TRIM_TURNS {
        if server.engine.log_bytes() <= ample_bytes(&server.state) {
            return;
        }
        tokio::time::sleep(PURGE_TURN).await;
    }
}

/// Makes the file as small as can be, at once.
///
/// # Errors
/// The disk has failed or is full, or the store is out of service.
pub async fn defragment(server: &Server) -> Result<(), Error> {
    let before = server.engine.usage();
    trim_log(server).await;
    purge_log(server).await;
    // Who waits gives up after five seconds, as `etcdctl` does. So this thread doesn't rest, and
    // others share the disk with it for a moment.
    shrink(&server.engine, |_| ()).await?;
    let after = server.engine.usage();
    tracing::info!(before = before.file_bytes, after = after.file_bytes, used = after.frame_bytes, "defragmented");
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::task::spawn_blocking(work).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOK: Duration = Duration::from_secs(10);
    const FAT: Usage = Usage { frame_bytes: 100 << 20, file_bytes: 200 << 20 };
    const MUCH_TOO_FAT: Usage = Usage { frame_bytes: 100 << 20, file_bytes: 700 << 20 };

    fn calm() -> Reclaimed {
        Reclaimed { at: Instant::now(), took: TOOK, failed: false, in_vain: false, was_busy: false }
    }

    #[test]
    fn a_file_that_is_much_too_large_does_not_wait_for_the_long_rest() {
        assert_eq!(calm().rest(false, FAT), TOOK * LONG_REST);
        for is_busy in [false, true] {
            assert_eq!(calm().rest(is_busy, MUCH_TOO_FAT), TOOK);
            assert_eq!(Reclaimed { in_vain: true, ..calm() }.rest(is_busy, MUCH_TOO_FAT), IN_VAIN);
            assert_eq!(Reclaimed { failed: true, ..calm() }.rest(is_busy, MUCH_TOO_FAT), TOOK * LONG_REST);
        }
    }

    #[test]
    fn what_writes_have_spoiled_is_done_again_when_they_have_ended() {
        let spoiled = Reclaimed { in_vain: true, was_busy: true, ..calm() };
        assert_eq!((spoiled.rest(true, MUCH_TOO_FAT), spoiled.rest(false, FAT)), (IN_VAIN, Duration::ZERO));
    }
}
