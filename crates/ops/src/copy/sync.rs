//! Compares both sides in key order, and writes the difference.
//!
//! A *pass* reads the source at one revision. If it is interrupted, it continues from its last key
//! at a newer revision, because the old one may be compacted. The target is then a mixture, and a
//! second pass makes it exact. That one is quick, since it reads only the values that have changed.

use super::leases::Leases;
use super::pairs::{Pairs, Position, key_after};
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
    /// The size of the keys that are not equal.
    pub bytes: u64,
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
        let batch = pairs.next_batch(|_| true).await?;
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
            difference.bytes += (kv.key.len() + kv.value.len()) as u64;
            if *count <= EXAMPLES {
                difference.examples.push((change, kv.key));
            }
        }
    }
}

/// Writes differences to the target.
pub struct Writer<'a, 'b> {
    source: &'a Source<'a>,
    target: &'b mut Target<'a>,
    leases: &'b mut Leases<'a>,
    /// Counts the keys that are written or deleted.
    written: &'b mut u64,
}

impl<'a, 'b> Writer<'a, 'b> {
    pub fn new(
        source: &'a Source<'a>,
        target: &'b mut Target<'a>,
        leases: &'b mut Leases<'a>,
        written: &'b mut u64,
    ) -> Self {
        Self { source, target, leases, written }
    }

    /// Deletes the keys that the source lacks, and then writes those that get smaller.
    pub async fn make_room(&mut self, [deleted, shrunk]: &mut [Position; 2]) -> Step {
        self.shrink(deleted, |wanted| wanted.is_none()).await?;
        let record = self.target.record.clone();
        self.shrink(shrunk, |wanted| wanted.is_some_and(|kv| !record.covers(kv))).await
    }

    async fn shrink(
        &mut self,
        position: &mut Position,
        is_chosen: impl Fn(Option<&KeyValue>) -> bool,
    ) -> Step {
        let side = self.target.side;
        let Some(first) = position.first(side.keys) else { return Ok(()) };
        if side.count(0).await? == 0 {
            return Ok(());
        }
        let revision = self.source.revision().await?;
        let record = &mut self.target.record;
        record.issued = record.issued.max(revision);
        let may_shrink = |(wanted, found): &Pair| found.is_some() && is_chosen(wanted.as_ref());
        let mut pairs = Pairs::new(self.source, revision, Some(side), &first)?;
        while !matches!(position, Position::End) {
            let mut batch = pairs.next_batch(may_shrink).await?;
            let next = Position::after(&batch);
            let size = |kv: &Option<KeyValue>| kv.as_ref().map(|kv| kv.value.len());
            batch.retain(|(wanted, found)| size(wanted) < size(found));
            self.target.record.is_exact &= batch.is_empty();
            self.write(batch).await?;
            *position = next;
        }
        Ok(())
    }

    /// Makes or completes one pass.
    pub async fn pass(&mut self) -> Step {
        let side = self.target.side;
        let time_ms = chrono::Utc::now().timestamp_millis();
        let revision = self.source.revision().await?;
        let record = &mut self.target.record;
        if record.pass_revision == 0 {
            record.pass_revision = revision;
            record.pass_key.clone_from(&side.keys.key);
        }
        record.is_exact = false;
        record.issued = record.issued.max(revision);
        let (first, since) = (record.pass_key.clone(), record.revision);
        // Keys before `first` may have expired since an earlier attempt passed them.
        let may_lack_keys = record.has_real_leases && first != side.keys.key;
        let may_differ =
            |pair: &Pair| !matches!(pair, (Some(wanted), Some(_)) if wanted.mod_revision <= since);
        let mut pairs = Pairs::new(self.source, revision, Some(side), &first)?;
        let mut progress = Progress::new("copied");
        let mut batch = pairs.next_batch(may_differ).await?;
        while !batch.is_empty() {
            progress.step(batch.len() as u64);
            if batch.iter().any(|pair| matches!(pair, (None, None))) {
                return Err(Stop::Retry("a key has vanished while it was read".into()));
            }
            let next_key = key_after(&batch).expect("a batch is not empty");
            // A read that fails must not cancel the write, or a slow link would make no progress.
            let (written, next) = tokio::join!(self.write(batch), pairs.next_batch(may_differ));
            written?;
            // The next transaction stores it. A long run of equal keys needs one of its own.
            self.target.record.pass_key = next_key;
            if next.is_err() || self.target.committed_at.elapsed() > SAVE_INTERVAL {
                self.target.commit(Vec::new()).await?;
            }
            batch = next?;
        }
        let record = &mut self.target.record;
        if let Some(source) = self.source.live() {
            lineage::note_log_position(source, record).await?;
        }
        record.revision = std::mem::take(&mut record.pass_revision);
        record.pass_key.clear();
        record.has_real_leases = may_lack_keys;
        record.is_exact = record.revision == revision && !may_lack_keys;
        if record.is_exact {
            record.time_ms = time_ms;
        }
        self.target.commit(Vec::new()).await
    }

    /// Writes the pairs that differ.
    async fn write(&mut self, mut batch: Vec<Pair>) -> Step {
        let Self { source, target, leases, written } = self;
        // An API server may be running on keys that are restored. It resumes a watch after the last
        // revision that it has seen, and so would miss other objects with that revision.
        let separates_objects = source.live().is_none() && !target.was_empty;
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
        **written += count;
        Ok(())
    }
}
