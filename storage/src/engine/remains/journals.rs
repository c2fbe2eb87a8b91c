//! Which journals belong to a damaged member, and whether they hold its newest writes.
//!
//! A record does not name its cluster. So a file counts only if the Db or `SYNCED` names one of its
//! run, because a `--wal-dir` may also hold the files of other members and of earlier clusters.

use super::Remains;
use super::frames::DamagedFile;
use crate::engine::journal::{self, JournalRef, RecordId, is_same_run};
use crate::error::StorageError;
use std::path::{Path, PathBuf};

impl Remains {
    /// Opens the member's journals, and takes the entries of the newest. `mark` is that of an
    /// intact Db, and `durable` the last record that `SYNCED` knows of. Returns whether no
    /// acknowledged record can be missing at the end.
    pub(super) fn read_journals(
        &mut self,
        member: &Path,
        journal_dir: Option<&Path>,
        mark: Option<&JournalRef>,
        durable: Option<RecordId>,
    ) -> Result<bool, StorageError> {
        let referenced = self.log.iter().filter_map(|frame| Some(frame.reference?.journal));
        let named = [mark.map(|mark| mark.id), durable.map(|[id, ..]| id)];
        let mut known: Vec<u64> = referenced.chain(named.into_iter().flatten()).collect();
        known.dedup();
        let beside = journal::list(member);
        // If nothing names a run, the only one in the member directory is taken for its own.
        let is_guessed = known.is_empty()
            && !self.is_db_intact
            && beside.array_windows().all(|[one, other]| is_same_run(one.0, other.0));
        known.extend(beside.first().filter(|_| is_guessed).map(|(id, _)| *id));
        let (mut own, unknown): (Vec<_>, Vec<_>) =
            beside.into_iter().partition(|(id, _)| is_known(&known, *id));
        let elsewhere = journal_dir.into_iter().flat_map(journal::list);
        own.extend(elsewhere.filter(|(id, _)| is_known(&known, *id)));

        let mut has_end = self.is_db_intact && mark.is_none();
        for (id, path) in own {
            if self.journals.contains_key(&id) {
                continue;
            }
            let Some(file) = DamagedFile::open(&path)? else { continue };
            let bytes = file.read(0..file.bytes);
            let (entries, last) = journal::carve(&bytes);
            let durable_here = durable.filter(|[named, ..]| *named == id);
            has_end |= match (mark, durable_here) {
                (Some(mark), _) if mark.id != id => false,
                // The Db has all that an earlier epoch had, so those records may be cut off.
                (Some(mark), Some(record)) if record[1] < mark.epoch => {
                    !journal::predates(&bytes, record)
                }
                (_, Some(record)) => last >= Some(record),
                (_, None) => mark.is_some() || is_guessed,
            };
            if entries.last().map(|it| it.position) > self.journaled.last().map(|it| it.position) {
                self.journaled = entries;
            }
            self.journals.insert(id, file);
        }
        if self.is_db_intact {
            return Ok(has_end);
        }
        self.weigh_unknown(&unknown, has_end, durable)
    }

    /// Without the Db, a file of an unknown run may be that of a later start, which `SYNCED` has
    /// missed. Its entries are not used, but they cast doubt on the end of the log.
    fn weigh_unknown(
        &mut self,
        files: &[(u64, PathBuf)],
        mut has_end: bool,
        durable: Option<RecordId>,
    ) -> Result<bool, StorageError> {
        // A start removes the journal of the run before, which `SYNCED` names until the next write.
        let may_have_restarted = durable.is_some_and(|[id, ..]| !self.journals.contains_key(&id));
        let mut is_in_doubt = false;
        for (_, path) in files {
            let Some(file) = DamagedFile::open(path)? else { continue };
            let (entries, _) = journal::carve(&file.read(0..file.bytes));
            has_end |= may_have_restarted && entries.is_empty();
            if entries.last().map(|entry| entry.position) > self.last_entry() {
                let path = path.display();
                self.notes.push(format!("{path}: not used, because it may be another member's"));
                is_in_doubt = true;
            }
        }
        Ok(has_end && !is_in_doubt)
    }
}

fn is_known(known: &[u64], id: u64) -> bool {
    known.iter().any(|it| is_same_run(*it, id))
}
