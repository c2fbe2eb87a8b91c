//! Compares both sides in key order, and writes the difference.
//!
//! A *pass* reads the source at one revision. If it is interrupted, it continues from its last key
//! at a newer revision, because the old one may be compacted. The target is then a mixture, and a
//! second pass makes it exact. That one is quick, since it reads only the values that have changed.

use super::leases::Leases;
use super::pairs::Pairs;
use super::side::Side;
use super::source::Source;
use super::target::{Target, delete, put};
use super::{Step, Stop, lineage};
use crate::undo::pairs::Pair;
use crate::undo::plan::kubernetes_kind;
use crate::undo::progress::Progress;
use rusd_client::pb::KeyValue;

/// A pass saves its position at least this often.
const SAVE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);
/// How many keys of each kind of difference are named.
const EXAMPLES: u64 = 5;

/// How the target differs from the source, in keys.
#[derive(Debug, Default)]
pub struct Difference {
    pub equal: u64,
    pub missing: u64,
    pub changed: u64,
    pub extra: u64,
    /// The first keys of each kind, with what a copy would do to them.
    pub examples: Vec<(&'static str, Vec<u8>)>,
    /// The key at which an interrupted comparison continues; empty at first.
    next_key: Vec<u8>,
}

impl Difference {
    /// The first key that is not equal.
    pub fn first(&self) -> Option<&Vec<u8>> {
        self.examples.first().map(|(_, key)| key)
    }
}

/// Compares every value of the source at `revision` with the target's. `is_same_lease` takes the
/// source's lease and the target's.
///
/// That may take longer than the source keeps its history. So after a failure the same `difference`
/// continues where it has stopped, at whatever revision the target has by then.
pub async fn compare(
    source: &Source<'_>,
    revision: i64,
    target: &Side<'_>,
    is_same_lease: impl Fn(i64, i64) -> bool,
    difference: &mut Difference,
) -> Step {
    let first = difference.next_key.clone().max(target.keys.key.clone());
    let mut pairs = Pairs::new(source, revision, Some(target), &first)?;
    let mut progress = Progress::new("compared");
    loop {
        let batch = pairs.next_batch(0).await?;
        if batch.is_empty() {
            return Ok(());
        }
        progress.step(batch.len() as u64);
        if let Some(next_key) = key_after(&batch) {
            difference.next_key = next_key;
        }
        for pair in batch {
            let (count, change, kv) = match pair {
                (None, None) => continue,
                (Some(wanted), Some(found))
                    if wanted.value == found.value && is_same_lease(wanted.lease, found.lease) =>
                {
                    difference.equal += 1;
                    continue;
                }
                (Some(wanted), Some(_)) => (&mut difference.changed, "overwrite", wanted),
                (Some(wanted), None) => (&mut difference.missing, "create", wanted),
                (None, Some(found)) => (&mut difference.extra, "delete", found),
            };
            *count += 1;
            if *count <= EXAMPLES {
                difference.examples.push((change, kv.key));
            }
        }
    }
}

/// Makes the target equal to the source at a recent revision. Adds the keys that it writes or
/// deletes to `written`.
pub async fn run(
    source: &Source<'_>,
    target: &mut Target<'_>,
    leases: &mut Leases<'_>,
    written: &mut u64,
) -> Step {
    // An API server may be running on keys that are restored. It resumes a watch after the last
    // revision that it has seen, and so would miss other objects with that revision.
    let separates_objects = source.live().is_none() && target.side.count(0).await? > 0;
    loop {
        pass(source, target, leases, separates_objects, written).await?;
        if target.record.is_exact {
            return Ok(());
        }
    }
}

async fn pass(
    source: &Source<'_>,
    target: &mut Target<'_>,
    leases: &mut Leases<'_>,
    separates_objects: bool,
    written: &mut u64,
) -> Step {
    let side = target.side;
    let time_ms = chrono::Utc::now().timestamp_millis();
    let revision = source.revision().await?;
    let record = &mut target.record;
    let since = record.revision;
    let is_resumed = record.pass_revision > 0;
    if !is_resumed {
        record.pass_revision = revision;
        record.pass_key.clone_from(&side.keys.key);
    }
    record.is_exact = false;
    record.issued = record.issued.max(revision);
    let first = record.pass_key.clone();
    let mut pairs = Pairs::new(source, revision, Some(side), &first)?;
    let mut progress = Progress::new("copied");
    let mut batch = pairs.next_batch(since).await?;
    while !batch.is_empty() {
        progress.step(batch.len() as u64);
        let writing = write(source, target, leases, batch, separates_objects);
        let count;
        (count, batch) = tokio::try_join!(writing, pairs.next_batch(since))?;
        *written += count;
    }
    if let Some(source) = source.live() {
        lineage::note_log_position(source, &mut target.record).await?;
    }
    let record = &mut target.record;
    record.revision = std::mem::take(&mut record.pass_revision);
    record.pass_key.clear();
    record.has_real_leases = false;
    record.is_exact = record.revision == revision;
    if record.is_exact {
        record.time_ms = time_ms;
    }
    target.commit(Vec::new()).await
}

/// The lowest key that comes after all of a batch.
fn key_after(batch: &[Pair]) -> Option<Vec<u8>> {
    let last = batch.iter().rev().find_map(|(wanted, found)| wanted.as_ref().or(found.as_ref()))?;
    Some([&last.key[..], &[0]].concat())
}

/// Writes the pairs that differ, and returns their number.
async fn write(
    source: &Source<'_>,
    target: &mut Target<'_>,
    leases: &mut Leases<'_>,
    mut batch: Vec<Pair>,
    separates_objects: bool,
) -> Step<u64> {
    if batch.iter().any(|pair| matches!(pair, (None, None))) {
        return Err(Stop::Retry("a key has vanished while it was read".into()));
    }
    let next_key = key_after(&batch).expect("a batch is not empty");
    for wanted in batch.iter().filter_map(|(wanted, _)| wanted.as_ref()) {
        target.record.note_put(wanted);
    }
    batch.retain(|pair| match pair {
        (Some(wanted), Some(found)) => {
            wanted.value != found.value || !leases.is_same(wanted.lease, found.lease)
        }
        _ => true,
    });
    let needed = batch.iter().filter_map(|(wanted, _)| Some(wanted.as_ref()?.lease)).collect();
    leases.prepare(Some(source), target, needed).await?;
    let count = batch.len() as u64;
    let mut ops = Vec::new();
    for pair in batch {
        // The value of a key that is deleted has not been read, so it may be an object's.
        let is_object = |kv: &KeyValue| kubernetes_kind(kv).is_some();
        let is_separate = separates_objects && pair.0.as_ref().is_none_or(is_object);
        let op = match pair {
            (Some(wanted), _) => put(wanted.key, wanted.value, leases.on_target(wanted.lease)),
            (None, found) => delete(found.expect("a pair has a key").key),
        };
        if is_separate {
            target.commit(vec![op]).await?;
        } else {
            ops.push(op);
        }
    }
    target.commit_all(ops).await?;
    // The next transaction stores it. A long run of equal keys needs one of its own.
    target.record.pass_key = next_key;
    if target.committed_at.elapsed() > SAVE_INTERVAL {
        target.commit(Vec::new()).await?;
    }
    Ok(count)
}
