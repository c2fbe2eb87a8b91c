//! Background scrubbing (the self-check): incrementally verifies the key index against the records
//! on disk.
//!
//! | checked | invariant |
//! |---|---|
//! | an index leaf (`tree/self_check.rs`) | each key can be found, and the counts are right |
//! | a frame on disk | it is readable, and its live records are indexed |
//! | the totals | the index has as many changes as there are live records |
//! | the frame table (`statelog/frame_table/self_check.rs`) | each frame can be found |
//!
//! The index and the frames must also agree on each key's newest change.
//!
//! Together these prove that no key is lost or invented: every live record is indexed, and the
//! index has no more changes than there are live records.
//!
//! Only compaction removes changes from the index or records from frames, and it is paused during a
//! step; writes only add. So a mismatch is a real fault, and needs no recheck.

#[cfg(test)]
mod tests;

use super::Store;
use super::entry::IndexEntry;
use crate::error::StorageError;
use crate::types::Record;

/// Leaves checked per step. The lock is released between them.
const LEAVES_PER_STEP: usize = 16;
/// Records looked up per index lock acquisition.
const RECORDS_PER_LOCK: usize = 64;

/// The progress of a self-check pass.
#[derive(Debug, Default)]
pub struct CheckProgress {
    /// The key at which the next leaf is looked up.
    leaf: Vec<u8>,
    /// Whether every leaf was checked in this pass. While frames remain, the leaves are rechecked,
    /// which is cheap.
    leaves: bool,
    /// Two log indexes: that of the next frame to check, and that of the last frame at the start of
    /// the pass. Newer frames are left to the next pass, so that a pass always terminates.
    frames: Option<(u64, u64)>,
}

fn contradiction(what: String) -> StorageError {
    StorageError::Contradiction(what)
}

impl Store {
    /// Runs one step, which takes a fraction of a millisecond and one disk read. Returns true when
    /// a full pass is complete. A store replaced by a snapshot has nothing to check.
    ///
    /// # Errors
    /// The store is corrupt or inconsistent, and must stop serving.
    pub fn check_step(&self, check: &mut CheckProgress) -> Result<bool, StorageError> {
        let round = self.work.lock().round.clone();
        let _compaction_rests = round.lock();
        let found = if self.log.retired() { Ok(false) } else { self.check(check) };
        // A snapshot install removes this store's frames, which is not a fault.
        found.or_else(|error| if self.log.retired() { Ok(false) } else { Err(error) })
    }

    fn check(&self, check: &mut CheckProgress) -> Result<bool, StorageError> {
        for _ in 0..LEAVES_PER_STEP {
            if !self.check_leaf(&mut check.leaf)? {
                check.leaves = true;
                break;
            }
        }
        let (from, last) = check.frames.get_or_insert_with(|| (0, self.log.last_frame()));
        if *from <= *last {
            *from = self.check_frame(*from)?;
        }
        if *from <= *last || !check.leaves {
            return Ok(false);
        }
        let known = || self.index.read().changes;
        // The counts can't be compared while an entry is being applied; the next step tries again.
        let Some((alive, known)) = self.log.count_alive(known).map_err(contradiction)? else {
            return Ok(false);
        };
        if alive != known {
            return Err(contradiction(format!(
                "{alive} live records on disk, but {known} changes in the index"
            )));
        }
        *check = CheckProgress::default();
        self.log.measures().checks.passed();
        Ok(true)
    }

    /// Checks the leaf that `from` belongs to, and moves `from` to the next leaf. Returns false
    /// after the last one.
    fn check_leaf(&self, from: &mut Vec<u8>) -> Result<bool, StorageError> {
        let index = self.index.read();
        let leaf = index.tree.checked_leaf(from).map_err(contradiction)?;
        self.log.measures().checks.keys.add(leaf.entries.len() as u64);
        from.clear();
        from.extend_from_slice(leaf.next.unwrap_or_default());
        Ok(leaf.next.is_some())
    }

    /// Checks the first frame at or after a log index, and returns the index to continue from.
    fn check_frame(&self, from: u64) -> Result<u64, StorageError> {
        let Some((info, records)) = self.log.frame_from(from)? else { return Ok(u64::MAX) };
        let mut unknown = 0;
        for records in records.chunks(RECORDS_PER_LOCK) {
            let index = self.index.read();
            for record in records {
                match index
                    .tree
                    .get(&record.kv.key)
                    .filter(|entry| entry.has_revision(record.revision))
                {
                    None => unknown += 1,
                    Some(entry) if matches_record(entry, record) => {}
                    Some(_) => {
                        let revision = record.revision;
                        return Err(contradiction(format!(
                            "the index entry for revision {}.{} differs from the record on disk",
                            revision.main, revision.sub
                        )));
                    }
                }
            }
        }
        self.log.measures().checks.records.add(records.len() as u64);
        if unknown == info.dead {
            return Ok(info.span.first.index + 1);
        }
        let (first, last) = (info.span.first_revision, info.span.last_revision);
        let what = format!(
            "of {} records from revision {first} to {last}, {unknown} are not indexed, but {} \
             are counted as dead",
            records.len(),
            info.dead
        );
        Err(contradiction(what))
    }
}

/// Whether the index entry matches the record on disk. Only a key's newest change can be compared:
/// of older ones the index has just the revision.
fn matches_record(entry: &IndexEntry, record: &Record) -> bool {
    let (item, kv) = (&entry.item, &record.kv);
    let meta = item.meta();
    if meta.revision != record.revision {
        return true;
    }
    // A cached value is the item's suffix.
    let value = item.value_len() == kv.value.len()
        && (item.resident().is_none() || item.as_ref().ends_with(&kv.value));
    let same = (meta.create_revision, meta.version, meta.lease)
        == (kv.create_revision, kv.version, kv.lease);
    value && same && item.tombstone() == record.tombstone
}
