//! Which journals belong to a damaged member, and whether they hold its newest writes.
//!
//! A record does not name its cluster, and a `--wal-dir` may also hold the files of other members
//! and of earlier clusters. The operator copies them all into the member directory. So if a member
//! has that flag, a file counts only if the Db or `SYNCED` names one of its run.

use super::Remains;
use super::frames::DamagedFile;
use crate::engine::journal::{self, JournalRef, RecordId, is_same_run};
use crate::error::StorageError;
use std::collections::BTreeSet;
use std::path::Path;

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
        let known = BTreeSet::from_iter(referenced.chain(named.into_iter().flatten()));
        let is_known = |id: u64| known.iter().any(|it| is_same_run(*it, id));
        let (mut own, doubtful): (Vec<_>, Vec<_>) = (journal::list(member).into_iter())
            .partition(|(id, _)| journal_dir.is_none() || is_known(*id));
        own.extend(journal_dir.into_iter().flat_map(journal::list).filter(|it| is_known(it.0)));

        let mut has_end = self.is_db_intact && mark.is_none();
        for (id, path) in own {
            if self.journals.contains_key(&id) {
                continue;
            }
            let Some(file) = DamagedFile::open(&path)? else { continue };
            let bytes = file.read(0..file.bytes);
            let (entries, last) = journal::carve(&bytes);
            has_end |= match (mark, durable.filter(|[named, ..]| *named == id)) {
                (Some(mark), _) if mark.id != id || journal::postdates(&bytes, mark) => false,
                // The Db has all that an earlier epoch had, so those records may be cut off.
                (Some(mark), Some(record)) if record[1] < mark.epoch => {
                    !journal::predates(&bytes, record)
                }
                (_, Some(record)) => last >= Some(record),
                // A file of an unknown run is newer than all that `SYNCED` knows.
                (_, None) => mark.is_some() || !is_known(id),
            };
            if entries.last().map(|it| it.position) > self.journaled.last().map(|it| it.position) {
                self.journaled = entries;
            }
            self.journals.insert(id, file);
        }

        // A start removes the journal of the run before, which `SYNCED` names until the next write.
        let may_have_restarted =
            !self.is_db_intact && durable.is_some_and(|[id, ..]| !self.journals.contains_key(&id));
        for (_, path) in doubtful {
            let Some(file) = DamagedFile::open(&path)? else { continue };
            let (entries, _) = journal::carve(&file.read(0..file.bytes));
            has_end |= may_have_restarted && entries.is_empty();
            // It may also be that of a later start, which the Db and `SYNCED` have missed.
            if entries.last().map(|entry| entry.position) > self.last_entry() {
                let path = path.display();
                self.notes.push(format!("{path}: not used, because it may be another member's"));
                self.knows_end = false;
            }
        }
        Ok(has_end)
    }
}
