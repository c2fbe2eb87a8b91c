//! Holds the changes that are not uploaded, on every member, so that a failover leaves no gap.
//!
//! Compaction still hides revisions at once, but does not remove them until the leader has uploaded
//! them. The quota allows for that delay (`requests/quota.rs`). The hold gives way before it would
//! stop writes, and in an outage also at a cap and near the quota.
//!
//! The file `BACKUP_HOLD` has the revision after which nothing was removed. It is synced before the
//! hold moves, so a restart loads the hidden history again. It also has the directory's inode, by
//! which a copy of the files knows that the uploads are not its own.

use super::status::TICK;
use crate::Server;
use crate::requests::quota::{NEAR_QUOTA_PERCENT, exceeds_quota};
use rusd_config::ContinuousConfig;
use rusd_storage::command::AlarmType;
use rusd_storage::engine::{sync_directory, write_synced};
use rusd_storage::markers;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The hold moves this often, or at once if a compaction waits for it.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// From this share of the quota on, compaction does not wait for uploads. It must free the space
/// before writes stop, at 200.
const OVER_QUOTA_PERCENT: u64 = 150;
/// Longer than a segment takes from a write to a follower's next poll.
pub const GRACE: Duration = Duration::from_secs(6);
/// An upload that takes longer counts as an outage, although its retries go on.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the saved hold of a member directory.
pub fn saved_hold(member: &Path) -> Option<i64> {
    load(member).map(|(revision, _)| revision)
}

/// Whether a member directory is a copy of the one that has saved the hold.
pub fn is_copy(member: &Path) -> bool {
    load(member).is_some_and(|(_, saved)| inode(member).is_ok_and(|inode| inode != saved))
}

/// Voids the saved hold of a member that runs without continuous backup, and so keeps no history.
pub fn release_hold(member: &Path) {
    if saved_hold(member).is_some_and(|revision| revision < i64::MAX)
        && let Err(error) = save(member, i64::MAX, false)
    {
        tracing::warn!(%error, "failed to write {}", markers::BACKUP_HOLD);
    }
}

fn load(member: &Path) -> Option<(i64, String)> {
    let text = std::fs::read_to_string(member.join(markers::BACKUP_HOLD)).ok()?;
    let (revision, inode) = text.strip_suffix('\n')?.split_once(' ')?;
    Some((revision.parse().ok()?, inode.into()))
}

fn inode(member: &Path) -> io::Result<String> {
    Ok(format!("{:016x}", std::fs::metadata(member)?.ino()))
}

/// A copy keeps the original's inode until it `has_timeline`, or a restart would forget that.
fn save(member: &Path, revision: i64, has_timeline: bool) -> io::Result<()> {
    let kept = load(member).filter(|_| !has_timeline);
    let inode = kept.map_or_else(|| inode(member), |(_, saved)| Ok(saved))?;
    let path = member.join(markers::BACKUP_HOLD);
    let new = path.with_extension("new");
    // A full disk needs its compaction. Without the file, a restart keeps no hidden history.
    write_synced(&new, format!("{revision} {inode}\n").as_bytes())
        .and_then(|()| std::fs::rename(&new, &path))
        .or_else(|_| std::fs::remove_file(&path))
        .or_else(
            |error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) },
        )?;
    sync_directory(member)
}

/// Whether compaction waits for a failing store only for `GRACE`.
fn is_near_quota(server: &Server) -> bool {
    exceeds_quota(server, NEAR_QUOTA_PERCENT) || server.engine.is_low()
}

/// Whether a compaction can't wait for an upload, which may be overdue, without stopping writes.
pub fn is_out_of_room(server: &Server, is_overdue: bool) -> bool {
    exceeds_quota(server, OVER_QUOTA_PERCENT)
        || is_overdue && (blocks_writes(server) || server.continuous.is_disk_tight.load(Relaxed))
        || is_overdue && server.engine.is_low()
}

/// Whether held history is about to be released, because it is uploaded or given up.
pub fn is_hold_ending(server: &Server) -> bool {
    !server.continuous.progress().is_failing || blocks_writes(server)
}

/// Whether writes are rejected until a compaction frees space here.
fn blocks_writes(server: &Server) -> bool {
    server.state.has_alarm(AlarmType::Nospace) && is_near_quota(server)
}

/// Runs until cancelled.
pub async fn run(server: &Server, config: &ContinuousConfig) {
    tokio::join!(track(server, config), advance(server));
}

/// Samples the applied position, releases what is uploaded, and watches the cap.
async fn track(server: &Server, config: &ContinuousConfig) {
    let status = &server.continuous;
    // The uploaded revision, and since when a compaction has been waiting beyond it.
    let mut waiting: Option<(i64, Instant)> = None;
    // The uploaded index, and when uploads last worked.
    let mut worked = (0, Instant::now());
    loop {
        tokio::time::sleep(TICK).await;
        status.forget_former_incarnation(server);
        let progress = status.progress();
        if !progress.is_failing || progress.index != worked.0 {
            worked = (progress.index, Instant::now());
        }
        let head = server.state.with_feed(|feed| {
            feed.release(progress.index);
            if worked.1.elapsed() > GRACE {
                feed.trim();
            }
            feed.head()
        });
        status.times.lock().sample(head);
        let pending = status.times.lock().release(progress.index, head);
        status.pending_bytes.store(pending, Relaxed);
        let store = server.state.store();
        waiting = (store.compact_revision() > progress.revision).then(|| {
            let unchanged = waiting.filter(|(revision, _)| *revision == progress.revision);
            unchanged.unwrap_or((progress.revision, Instant::now()))
        });
        let is_over_cap = waiting.is_some_and(|(_, since)| {
            let is_outage = progress.is_failing || since.elapsed() > STALL_TIMEOUT;
            let is_late = since.elapsed() > GRACE;
            is_out_of_room(server, is_outage || is_late)
                || is_outage && (pending > config.hold_bytes || is_late && is_near_quota(server))
                || (is_outage || is_late) && status.is_over_cap.load(Relaxed)
        });
        if !status.is_over_cap.swap(is_over_cap, Relaxed) && is_over_cap {
            tracing::error!(
                pending_bytes = pending,
                uploaded_revision = progress.revision,
                "continuous backup is too far behind: compaction resumes, and may leave a gap"
            );
        }
    }
}

/// Moves the hold forward. It has a loop of its own, because a slow disk must not delay samples.
async fn advance(server: &Server) {
    let (status, mut saved) = (&server.continuous, None::<(i64, Instant)>);
    let mut had_timeline = false;
    loop {
        let has_timeline = status.progress().timeline != 0;
        let store = server.state.store();
        let given_up = if status.is_over_cap.load(Relaxed) { store.compact_revision() } else { 0 };
        let hold = status.progress().revision.max(given_up).max(store.oldest());
        let hold = saved.map_or(hold, |(revision, _)| hold.max(revision));
        let is_due = saved.is_none_or(|(revision, at)| {
            hold > revision && (store.compact_revision() > revision || at.elapsed() > SAVE_INTERVAL)
        });
        let is_compacting = store.is_compacting();
        drop(store);
        status.is_disk_tight.store(is_compacting && is_disk_tight(server).await, Relaxed);
        if is_due || has_timeline != had_timeline {
            let member = server.engine.directory();
            match tokio::task::spawn_blocking(move || save(&member, hold, has_timeline)).await {
                Ok(Ok(())) => (saved, had_timeline) = (Some((hold, Instant::now())), has_timeline),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "failed to write {}; compaction waits", markers::BACKUP_HOLD)
                }
                Err(_) => return,
            }
        }
        // Each time, because a snapshot install may have replaced the store meanwhile.
        saved.into_iter().for_each(|(revision, _)| server.state.store().hold_after(revision));
        tokio::time::sleep(TICK).await;
    }
}

/// Whether the free space is below twice the threshold of NOSPACE.
async fn is_disk_tight(server: &Server) -> bool {
    let engine = server.engine.clone();
    let space = tokio::task::spawn_blocking(move || engine.space()).await.ok().flatten();
    space.is_some_and(|space| space.free < 2 * space.low())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_remains_one_until_it_has_a_timeline() {
        let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let [original, copy] = directories.each_ref().map(tempfile::TempDir::path);
        save(original, 5, false).expect("saved");
        assert!(!is_copy(original));
        std::fs::copy(original.join(markers::BACKUP_HOLD), copy.join(markers::BACKUP_HOLD))
            .expect("copied");
        for (revision, has_timeline) in [(6, false), (7, true)] {
            save(copy, revision, has_timeline).expect("saved");
            assert_eq!((saved_hold(copy), is_copy(copy)), (Some(revision), !has_timeline));
        }
        release_hold(original);
        assert_eq!((saved_hold(original), is_copy(original)), (Some(i64::MAX), false));
    }
}
