//! The journal files that take no records at present.
//!
//! ```text
//! current -> retained, while the log refers to it -> spare -> current again
//! ```
//!
//! A spare is reused because overwriting a file syncs faster than growing one. Each retained frame
//! and each reader holds a clone of its file's `Arc`, so the only clone proves that a file is
//! unused.

use super::{HEADER, JOURNAL_BYTES, Journal, JournalFile};
use std::sync::Arc;

/// A retained file gives back its unused end if that is this many times as long as its records.
const UNUSED_FACTOR_MAX: u64 = 3;

/// It belongs to the writer thread.
#[derive(Default)]
pub struct JournalPool {
    retained: Vec<RetainedFile>,
    spares: Vec<JournalFile>,
}

struct RetainedFile {
    file: Arc<JournalFile>,
    /// The bytes of its records.
    bytes: u64,
    /// Whether the current journal has written it, and has no doubt about it. The records of
    /// another journal could pass for newer ones, because each counts its own epochs.
    is_reusable: bool,
}

impl JournalPool {
    /// Takes a file that the current journal has left, with the bytes of its records.
    pub fn retain(&mut self, (file, bytes): (Arc<JournalFile>, u64)) {
        if file.len() > bytes * (UNUSED_FACTOR_MAX + 1) {
            // The empty record that marks its end must stay.
            file.shrink_to((bytes + HEADER as u64).next_multiple_of(JOURNAL_BYTES));
        }
        self.retained.push(RetainedFile { file, bytes, is_reusable: true });
    }

    /// Takes a file of an earlier journal, which is removed when it is unused.
    pub fn adopt(&mut self, file: Arc<JournalFile>) {
        self.retained.push(RetainedFile { bytes: file.len(), file, is_reusable: false });
    }

    /// Makes sure that no present file is written again.
    pub fn end_reuse(&mut self) {
        self.retained.iter_mut().for_each(|it| it.is_reusable = false);
        self.spares.drain(..).for_each(JournalFile::remove);
    }

    /// Makes sure that this file is not written again.
    pub fn end_reuse_of(&mut self, id: u64) {
        self.retained.iter_mut().for_each(|it| it.is_reusable &= it.file.id != id);
    }

    /// Makes spares of the unused files, or removes them. The Db must be durable as it is now.
    pub fn release(&mut self) {
        let is_unused = |it: &mut RetainedFile| Arc::get_mut(&mut it.file).is_some();
        for RetainedFile { file, is_reusable, .. } in self.retained.extract_if(.., is_unused) {
            let file = Arc::into_inner(file).expect("it has no other clone");
            if is_reusable { self.spares.push(file) } else { file.remove() }
        }
    }

    /// Removes the spares beyond `bytes_max`. The last is only shortened, unless that limit is 0
    /// and the journal needs no successor.
    pub fn trim(&mut self, bytes_max: u64, journal: &Journal) {
        let keeps_one = journal.has_references() || bytes_max > 0;
        while self.spares.len() > usize::from(keeps_one) && self.spare_bytes() > bytes_max {
            self.spares.remove(0).remove();
        }
        self.spares.iter().for_each(|spare| journal.cut(spare, bytes_max));
    }

    /// Whether there is a spare. It first drops those that someone has deleted or truncated.
    pub fn has_spare(&mut self) -> bool {
        let is_broken = |it: &mut JournalFile| it.is_lost() || it.len() < JOURNAL_BYTES;
        self.spares.extract_if(.., is_broken).for_each(JournalFile::remove);
        !self.spares.is_empty()
    }

    pub fn add_spare(&mut self, file: JournalFile) {
        self.spares.push(file);
    }

    pub fn take_spare(&mut self) -> Option<JournalFile> {
        self.spares.pop()
    }

    /// The bytes of the records in the retained files.
    pub fn retained_bytes(&self) -> u64 {
        self.retained.iter().map(|it| it.bytes).sum()
    }

    pub fn spare_bytes(&self) -> u64 {
        self.spares.iter().map(JournalFile::len).sum()
    }

    pub fn retained_files(&self) -> usize {
        self.retained.len()
    }

    /// Each file takes a descriptor.
    pub fn files(&self) -> usize {
        self.retained.len() + self.spares.len()
    }
}
