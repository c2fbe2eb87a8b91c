//! Keeps the target's revisions above the source's; `crate::kv::raise` says why.
//!
//! The target's revision is raised before the first key is written, with a margin because the
//! source goes on. If the source has used up the margin by the end of the copy, the target is
//! raised again, and the older keys are rewritten. A mirror waits with that until it is needed.

use super::side::Side;
use super::target::{Target, touch};
use super::{Step, space};
use crate::kv::copy_record::Record;
use crate::kv::raise::{MAX_WRITTEN_GAP, Raising};
use rusd_ctl::print::stderr_line;
use std::time::Duration;

/// The margin counts as used up when less than this is left.
pub const MIN_MARGIN: i64 = 1000;
/// Keys that are rewritten in one transaction, at most.
const TOUCHED_KEYS: usize = 100;
/// How often a mirror on etcd catches up with the source's revision.
const KEEP_UP_INTERVAL: Duration = Duration::from_secs(1);

pub fn padding_key(record: &Record) -> Vec<u8> {
    [&record.work_prefix()[..], b"padding"].concat()
}

/// Raises the target's revision well above the source's, and compacts the range there. Returns
/// false if the raise is impossible, and allowed to be.
pub async fn raise(target: &mut Target<'_>, margin: i64, allows_lower: bool) -> Step<bool> {
    // These calls are not fenced, so this first shows that the range is still claimed.
    target.commit(Vec::new()).await?;
    let (side, issued) = (target.side, target.record.highest());
    let current = side.revision().await?;
    let gap = issued.saturating_add(margin) - current;
    if side.raising().await? != Raising::ByCall && (1..=MAX_WRITTEN_GAP).contains(&gap) {
        space::check_padding(side, gap).await?;
    }
    let key = padding_key(&target.record);
    let raising = side.raiser().raise((current, issued.saturating_add(margin)), &key, allows_lower);
    let is_higher = current > threshold(&target.record, margin)
        || raising.await.map_err(|error| side.stop_raising(error))?;
    // The guard must have passed what is compacted.
    target.commit(Vec::new()).await?;
    let raised = target.written_at;
    target.check_guard(Some(raised)).await?;
    target.record.needs_compaction = !side.compact_range(raised).await?;
    target.record.raised = raised;
    if side.count(0).await? == 0 {
        target.record.floor = raised;
    }
    target.commit(Vec::new()).await.map(|()| is_higher)
}

/// Half of the margin is enough, so that a repeated command does not rewrite everything again.
fn threshold(record: &Record, margin: i64) -> i64 {
    record.highest().saturating_add(margin / 2)
}

/// Rewrites the keys whose revisions the source has come near, and records the lowest revision.
pub async fn lift(target: &mut Target<'_>, margin: i64) -> Step {
    let side = target.side;
    let threshold = threshold(&target.record, margin).min(target.record.raised);
    let mut floor = side.revision().await?;
    let mut listing = side.list(&side.keys.key, 0);
    let mut ops = Vec::new();
    while let Some(kv) = listing.next().await? {
        if kv.mod_revision <= threshold {
            ops.push(touch(kv.key, None));
        } else {
            floor = floor.min(kv.mod_revision - 1);
        }
        if ops.len() == TOUCHED_KEYS {
            target.commit_all(std::mem::take(&mut ops)).await?;
        }
    }
    target.commit_all(ops).await?;
    target.record.floor = floor;
    target.commit(Vec::new()).await
}

/// Lets a mirror on etcd keep up with the source's revision, which other tenants also advance.
/// Otherwise the gap would be too large by the time that the mirror is needed.
pub async fn keep_up(source: &Side<'_>, target: &Side<'_>, padding_key: &[u8]) -> Step {
    loop {
        tokio::time::sleep(KEEP_UP_INTERVAL).await;
        let issued = source.revision().await?;
        let current = target.revision().await?;
        if issued - current > MAX_WRITTEN_GAP {
            stderr_line(
                "Warning: the target's revision is too far behind to be raised by writing. A \
                 cut-over or a promotion will name the choices.",
            );
            return std::future::pending().await;
        }
        // It never passes the source, which may be a mirror of this target for other keys.
        if issued - current > MIN_MARGIN
            && space::check_padding(target, issued - current).await.is_ok()
        {
            let padded = target.raiser().pad(current, issued, padding_key).await;
            padded.map_err(|failure| target.stop(failure))?;
        }
    }
}
