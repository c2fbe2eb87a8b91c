//! MVCC compaction. Logical compaction takes effect at once; physical compaction frees memory and
//! disk in throttled steps. A physical round hashes the history, prunes the index, flushes the
//! changes that superseded records, and finally garbage-collects the frames.
//!
//! The throttle gives way when space is short or the next compaction is waiting. If writes still
//! outrun it, the apply thread helps (`raft/gc_assist.rs`).

use super::Store;
use super::compaction_hash::{CompactionHash, LiveSegments};
use super::crc_segments::Segments;
use super::entry::{ChangeRef, PruneOutcome};
use super::hash::MAX_CACHED_HASHES;
use crate::error::{Rejection, StorageError};
use crate::measure::Stopwatch;
use crate::types::Record;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::Notify;

/// Default number of keys that a prune step scans, and the bytes of prunable keys that it collects;
/// a key may be as long as a request.
const PRUNE_KEYS: usize = 1000;
const PRUNE_BYTES: usize = 1 << 20;
/// Maximum changes dropped per key of a step's budget, because one key may have millions.
const PRUNE_CHANGES: usize = 10;
/// Scanning this many keys in memory counts as one record of a batch.
const SCANNED_KEYS_PER_RECORD: usize = 16;

/// The pinned compact revisions, with the number of pins on each.
pub(super) type Pins = BTreeMap<i64, usize>;

/// A logical compaction that still has to be done physically.
#[derive(Clone, Copy)]
struct PendingCompaction {
    revision: i64,
    /// The compact revision before this compaction; `None` if it is not known, and so not hashed.
    before: Option<i64>,
}

enum CompactionPhase {
    Idle,
    NextHash,
    Hash(Box<CompactionHash>),
    Prune(Vec<u8>),
    Settle,
    Gc,
}

/// The physical compaction state. One background thread works on `round`; `compact` only adds to
/// `queue`.
pub(super) struct CompactionWork {
    queue: VecDeque<PendingCompaction>,
    /// Whether `round` works on a compaction. Its own lock is held during disk reads.
    is_running: bool,
    /// All records that this compact revision hides are counted as dead.
    pruned: i64,
    /// A GC cycle has followed the pruning at this revision.
    collected: i64,
    /// The store is near its quota, or its disk is filling up.
    is_tight: bool,
    /// No GC cycle has begun since space became short.
    wants_tight_cycle: bool,
    /// Wakes the background task.
    added: Arc<Notify>,
    pub(super) round: Arc<Mutex<CompactionRound>>,
}

pub(super) struct CompactionRound {
    phase: CompactionPhase,
    /// The compact revision of this round; -1 if it only collects garbage.
    target: i64,
    /// The compactions merged into this round. Each is hashed before anything is pruned, so that
    /// its hash is the same on all members regardless of their progress.
    hashes: VecDeque<PendingCompaction>,
    /// Times the round; `None` for the GC of an earlier process's leftovers.
    watch: Option<Stopwatch>,
    /// What the last compaction's hash left for the next one.
    live_segments: Option<LiveSegments>,
    /// Records that were hashed, pruned or examined by GC since the last batch ended.
    processed: usize,
}

impl CompactionWork {
    /// The state after startup. The index is already pruned up to `compact_revision`, and the first
    /// round collects the dead frames.
    pub(super) fn new(compact_revision: i64, live: Segments) -> Self {
        let phase =
            if compact_revision < 0 { CompactionPhase::Idle } else { CompactionPhase::Settle };
        let round = CompactionRound {
            phase,
            target: compact_revision,
            hashes: VecDeque::new(),
            watch: None,
            live_segments: Some(LiveSegments { revision: compact_revision, segments: live }),
            processed: 0,
        };
        Self {
            queue: VecDeque::new(),
            is_running: compact_revision >= 0,
            pruned: compact_revision,
            collected: -1,
            is_tight: false,
            wants_tight_cycle: false,
            added: Arc::default(),
            round: Arc::new(Mutex::new(round)),
        }
    }

    /// The oldest logical compaction that hasn't begun physically.
    pub(super) fn next(&self) -> Option<i64> {
        self.queue.front().map(|pending| pending.revision)
    }
}

impl Store {
    /// Compacts logically; the caller writes the delta to the state log. As in etcd, a revision at
    /// or below the compact revision fails with `Compacted`, and one above the current revision
    /// with `FutureRevision`.
    pub fn compact(&self, revision: i64) -> Result<(), Rejection> {
        let before = self.compact_revision();
        if revision <= before {
            return Err(Rejection::Compacted);
        }
        if revision > self.revision() {
            return Err(Rejection::FutureRevision);
        }
        let mut work = self.work.lock();
        let _pins = self.pins.lock();
        self.compacted.store(revision, Ordering::Release);
        self.compacted_ranges.write().forget_up_to(revision);
        work.queue.push_back(PendingCompaction { revision, before: Some(before) });
        work.added.notify_one();
        Ok(())
    }

    /// Hides the history up to `revision` again, if recovery has loaded more than that.
    pub(crate) fn resume_compaction(&self, revision: i64) {
        if self.compacted.fetch_max(revision, Ordering::AcqRel) < revision {
            self.work.lock().queue.push_back(PendingCompaction { revision, before: None });
        }
    }

    /// Whether a compaction has yet to free its space.
    pub fn is_compacting(&self) -> bool {
        let work = self.work.lock();
        work.is_running || !work.queue.is_empty()
    }

    /// Whether the compactions up to `revision` have freed their space, or a snapshot has replaced
    /// this store.
    pub fn is_compacted(&self, revision: i64) -> bool {
        self.log.retired() || self.work.lock().collected >= revision
    }

    /// Whether a compaction is running, or could start because nothing holds it back.
    pub fn can_compact(&self) -> bool {
        let work = self.work.lock();
        work.is_running || self.ready_count(&work, &self.pins.lock()) > 0
    }

    /// The number of revisions from the first to the last of the compactions that wait.
    pub(crate) fn compaction_backlog(&self) -> u64 {
        self.work.lock().next().map_or(0, |first| self.compact_revision().abs_diff(first))
    }

    /// Whether compaction must not be throttled: space is short, or the next one is waiting.
    pub fn is_compaction_urgent(&self) -> bool {
        let work = self.work.lock();
        work.is_tight || work.is_running && self.ready_count(&work, &self.pins.lock()) > 0
    }

    /// Whether space is short, and a pin at this compact revision keeps a compaction from freeing
    /// it.
    pub fn needs_history_after(&self, compact_revision: i64) -> bool {
        compact_revision < self.compact_revision() && self.work.lock().is_tight
    }

    /// Sets whether space is short. When it becomes so, the garbage that earlier cycles have
    /// tolerated is collected.
    pub fn set_space_tight(&self, is_tight: bool) {
        let mut work = self.work.lock();
        if is_tight && !work.is_tight {
            work.wants_tight_cycle = true;
            work.added.notify_one();
        }
        work.is_tight = is_tight;
    }

    /// Is notified after a compaction, and when space becomes short. It serves one waiter.
    pub fn compaction_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.work.lock().added)
    }

    /// The size without garbage. Until a compaction is pruned its garbage is unknown, and this is a
    /// lower bound: the current values or the later history, whichever is more.
    pub fn needed_bytes(&self) -> u64 {
        // In this order, so that a compaction that begins or ends meanwhile counts as unpruned.
        let pruned = self.work.lock().pruned;
        let live = self.log.sizes().live;
        let compacted = self.compact_revision();
        if compacted <= pruned {
            return live;
        }
        let current = self.index.read().tree.sum().bytes;
        live.min(current.max(self.log.live_bytes_after(compacted)))
    }

    /// Runs [`Self::compact_some`] with the default step size.
    pub fn compact_step(&self) -> Result<bool, StorageError> {
        self.compact_some(PRUNE_KEYS)
    }

    /// Runs steps until about `records` records are processed, which is etcd's unit for
    /// `--compaction-batch-limit`, or until `should_continue` returns false. Returns false when
    /// everything is done. An urgent compaction ignores the limit.
    pub fn compact_batch(
        &self,
        records: usize,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<bool, StorageError> {
        let round = self.work.lock().round.clone();
        // If another thread is compacting, taking turns with it would only add context switches.
        match round.try_lock() {
            Some(mut round) => round.processed = 0,
            None => return Ok(true),
        }
        while self.compact_some(records)? {
            let Some(round) = round.try_lock() else { return Ok(true) };
            // An idle or settling round waits for another thread, so it must not spin.
            let is_waiting = matches!(round.phase, CompactionPhase::Idle | CompactionPhase::Settle);
            let is_full = round.processed >= records && !self.is_compaction_urgent();
            if is_waiting || is_full || !should_continue() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Runs steps of `keys` keys until everything is done. While the next step must wait for the
    /// apply thread to finish an entry, it calls `pause`.
    pub fn compact_fully(&self, keys: usize, pause: &dyn Fn()) -> Result<(), StorageError> {
        let round = self.work.lock().round.clone();
        let is_settling =
            || round.try_lock().is_some_and(|round| matches!(round.phase, CompactionPhase::Settle));
        let mut was_settling = false;
        while self.compact_some(keys)? {
            // The phase takes one step, unless it has to wait.
            if std::mem::replace(&mut was_settling, is_settling()) && was_settling {
                pause();
            }
        }
        Ok(())
    }

    /// Runs one step of physical compaction, first on the index and then on the frames. Returns
    /// false when everything is done. Called by a background thread. An index step blocks writers,
    /// so it scans at most `keys` keys.
    pub fn compact_some(&self, keys: usize) -> Result<bool, StorageError> {
        let round = self.work.lock().round.clone();
        let mut round = round.lock();
        if self.log.retired() {
            return Ok(false);
        }
        let step = Stopwatch::start();
        let compactions = &self.log.measures().compactions;
        let phase = std::mem::replace(&mut round.phase, CompactionPhase::Idle);
        let was_gc = matches!(phase, CompactionPhase::Gc);
        let pause = match phase {
            CompactionPhase::Prune(_) => Some(&compactions.index_step),
            CompactionPhase::Hash(_) | CompactionPhase::Gc => Some(&compactions.step),
            CompactionPhase::Idle | CompactionPhase::NextHash | CompactionPhase::Settle => None,
        };
        round.phase = match phase {
            CompactionPhase::Idle => {
                round.hashes = self.next_targets();
                let wants_tight_cycle = self.work.lock().wants_tight_cycle;
                match round.hashes.back().map(|last| last.revision) {
                    Some(revision) => {
                        (round.target, round.watch) = (revision, Some(step));
                        CompactionPhase::NextHash
                    }
                    // Nothing to prune, but obsolete lease deltas or a lack of space may justify a
                    // GC pass of their own.
                    None if wants_tight_cycle || self.log.wants_gc() => {
                        round.target = -1;
                        CompactionPhase::Settle
                    }
                    None => return Ok(false),
                }
            }
            CompactionPhase::NextHash => match round.hashes.pop_front() {
                None => CompactionPhase::Prune(Vec::new()),
                Some(PendingCompaction { before: None, .. }) => CompactionPhase::NextHash,
                Some(PendingCompaction { revision, before: Some(before) }) => {
                    let cached = round.live_segments.take();
                    CompactionPhase::Hash(
                        self.begin_compaction_hash(revision, before, cached).into(),
                    )
                }
            },
            CompactionPhase::Hash(hashing) => self.hash_step(hashing, &mut round)?,
            CompactionPhase::Prune(from) => self
                .prune(&from, &mut round, keys)
                .map_or(CompactionPhase::Settle, CompactionPhase::Prune),
            CompactionPhase::Settle if !self.log.try_flush() => CompactionPhase::Settle,
            CompactionPhase::Settle => self.begin_gc(),
            CompactionPhase::Gc => self.gc_step(&mut round)?,
        };
        if let Some(pause) = pause {
            pause.observe(step.millis());
        }
        if was_gc && matches!(round.phase, CompactionPhase::Idle) {
            let mut work = self.work.lock();
            work.is_running = false;
            work.collected = work.pruned;
            drop(work);
            let watch = round.watch.take();
            if round.target >= 0 {
                let took = watch.map(|watch| tracing::field::debug(watch.elapsed()));
                tracing::info!(
                    compact_revision = round.target,
                    took,
                    "finished scheduled compaction"
                );
            }
            if let Some(watch) = watch {
                compactions.done(watch);
            }
        }
        // A GC pass requested during another runs after it.
        Ok(!matches!(round.phase, CompactionPhase::Idle)
            || !self.work.lock().queue.is_empty()
            || self.log.wants_thorough_gc())
    }

    fn begin_gc(&self) -> CompactionPhase {
        let mut work = self.work.lock();
        work.wants_tight_cycle = false;
        let is_tight = work.is_tight;
        drop(work);
        self.log.set_gc_tight(is_tight);
        CompactionPhase::Gc
    }

    fn gc_step(&self, round: &mut CompactionRound) -> Result<CompactionPhase, StorageError> {
        // A step may also free frames that hold no records.
        round.processed += 1;
        let processed = Cell::from_mut(&mut round.processed);
        let hashes = self.running_hashes.all();
        let has_more = self.log.compact_step(&|record| {
            processed.update(|count| count + 1);
            let is_alive = self.alive(record);
            for hash in hashes.iter().filter(|_| !is_alive) {
                hash.lock().before_erase(record);
            }
            is_alive
        })?;
        Ok(if has_more { CompactionPhase::Gc } else { CompactionPhase::Idle })
    }

    /// The number of queued compactions that no pin, watch dispatcher or backup holds back.
    fn ready_count(&self, work: &CompactionWork, pins: &Pins) -> usize {
        let pinned =
            pins.first_key_value().map_or(i64::MAX, |(compact_revision, _)| *compact_revision);
        let limit = pinned.min(self.retained.limit());
        work.queue.partition_point(|pending| pending.revision <= limit)
    }

    /// Dequeues the logical compactions that are ready. If there are more than the hash cache
    /// holds, only the newest run; they subsume the older ones.
    fn next_targets(&self) -> VecDeque<PendingCompaction> {
        let mut work = self.work.lock();
        let pins = self.pins.lock();
        let ready = self.ready_count(&work, &pins);
        let mut targets: VecDeque<PendingCompaction> = work.queue.drain(..ready).collect();
        targets.drain(..targets.len().saturating_sub(MAX_CACHED_HASHES));
        work.is_running = !targets.is_empty();
        if let Some(last) = targets.back() {
            self.retained.erasing(last.revision);
        }
        targets
    }

    /// Hashes a part of the history before it is pruned.
    fn hash_step(
        &self,
        mut hashing: Box<CompactionHash>,
        round: &mut CompactionRound,
    ) -> Result<CompactionPhase, StorageError> {
        if let Some(records) = hashing.step(self)? {
            round.processed += records;
            return Ok(CompactionPhase::Hash(hashing));
        }
        let (hash, segments) = hashing.finish();
        self.cache_hash(hash);
        round.live_segments = Some(segments);
        Ok(CompactionPhase::NextHash)
    }

    /// Prunes some keys from `from` on, and returns the key to continue from.
    fn prune(&self, from: &[u8], round: &mut CompactionRound, max_keys: usize) -> Option<Vec<u8>> {
        let target = round.target;
        let changes = if cfg!(test) { 3 } else { max_keys.saturating_mul(PRUNE_CHANGES) };
        let (mut keys, mut bytes): (Vec<Vec<u8>>, usize) = (Vec::new(), 0);
        let (mut last, mut scanned) = (None, 0);
        {
            let index = self.index.read();
            for (passed, entry) in index.tree.iter_changed_from(from).enumerate() {
                if passed == max_keys || bytes >= PRUNE_BYTES {
                    last = Some(entry.key().to_vec());
                    break;
                }
                scanned += 1;
                if entry.prunable(target) {
                    bytes += entry.key().len();
                    keys.push(entry.key().to_vec());
                }
            }
        }
        let mut dead: Vec<(usize, ChangeRef)> = Vec::new();
        if !keys.is_empty() {
            let hashes = self.running_hashes.all();
            let mut index = self.index.write();
            for (at, key) in keys.iter().enumerate() {
                let max_changes = changes.saturating_sub(dead.len());
                match index.tree.update(key, |entry| {
                    for hash in &hashes {
                        hash.lock().before_prune(entry, target);
                    }
                    entry.prune(target, max_changes, |older| dead.push((at, older)))
                }) {
                    Some(PruneOutcome::Gone) => drop(index.tree.remove(key)),
                    Some(PruneOutcome::More) => {
                        last = Some(key.clone());
                        break;
                    }
                    Some(PruneOutcome::Done) | None => {}
                }
            }
            // A wrong count would be reported by the self-check.
            index.changes = index.changes.wrapping_sub(dead.len());
        }
        self.log.measures().compactions.keys.add(dead.len() as u64);
        round.processed += dead.len() + scanned / SCANNED_KEYS_PER_RECORD;
        self.log.mark_all_dead(dead.iter().map(|(at, older)| older.dead(&keys[*at])));
        if last.is_none() {
            self.work.lock().pruned = target;
        }
        last
    }

    /// Whether a record must stay on disk. Called by the frame GC.
    pub fn alive(&self, record: &Record) -> bool {
        self.index
            .read()
            .tree
            .get(&record.kv.key)
            .is_some_and(|entry| entry.has_revision(record.revision))
    }

    /// Pins history at the current revision and compact revision: nothing that is visible now is
    /// physically removed while the pin lives.
    pub fn pin(&self) -> Pin {
        let mut pins = self.pins.lock();
        self.add_pin(&mut pins, self.compact_revision())
    }

    /// How many batches readers have read while they held back a compaction. It
    /// stands still when their clients have stalled.
    pub fn blocking_reads(&self) -> usize {
        self.blocking_reads.load(Ordering::Relaxed)
    }

    pub(super) fn count_read(&self, pin: &Pin) {
        if pin.compact_revision < self.compact_revision() {
            self.blocking_reads.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// While the pin lives, no compaction beyond `compact_revision` begins physically.
    pub(super) fn add_pin(&self, pins: &mut Pins, compact_revision: i64) -> Pin {
        *pins.entry(compact_revision).or_default() += 1;
        Pin { pins: self.pins.clone(), revision: self.revision(), compact_revision }
    }
}

/// A history pin: holds back physical compaction until it is dropped.
#[derive(Debug)]
pub struct Pin {
    pins: Arc<Mutex<Pins>>,
    revision: i64,
    compact_revision: i64,
}

impl Pin {
    /// The published revision when the pin was made.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The compact revision when the pin was made.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = self.pins.lock();
        if let Some(count) = pins.get_mut(&self.compact_revision) {
            *count -= 1;
            if *count == 0 {
                pins.remove(&self.compact_revision);
            }
        }
    }
}
