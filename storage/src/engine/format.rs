//! The file `FORMAT`: the storage format, and the conversion between formats.
//!
//! | content | meaning |
//! |---|---|
//! | `1` | no frame or journal record is compressed |
//! | `2` | they may be compressed |
//! | `2 converting` | likewise, and a conversion in either direction is unfinished |
//! | `N creating` | the first Db is incomplete |
//! | `... journal` | a journal may hold the newest writes |
//!
//! A process writes one format for its whole life. So the conversion is complete once that process
//! has replaced the Db, by a defragmentation or a snapshot. The file says 2 before the first
//! compressed write, and 1 only after the last compressed frame is gone.

use super::files::{failed, write_durably};
use super::options::Compression;
use crate::error::StorageError;
use parking_lot::Mutex;
use std::io::ErrorKind;
use std::path::Path;

const FILE_NAME: &str = "FORMAT";
/// The newest format that this version reads and writes.
const NEWEST: u32 = 2;

/// A storage format, or a stage between two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Plain,
    Converting,
    Compressed,
}

/// The content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Content {
    stage: Stage,
    is_creating: bool,
    has_journal: bool,
}

impl Content {
    fn text(self) -> String {
        let stage = match self.stage {
            Stage::Plain => "1",
            Stage::Converting => "2 converting",
            Stage::Compressed => "2",
        };
        let flag = match (self.is_creating, self.has_journal) {
            (true, _) => " creating",
            (false, true) => " journal",
            (false, false) => "",
        };
        format!("{stage}{flag}\n")
    }

    fn parse(text: &str) -> Option<Self> {
        let flags = [(false, false), (false, true), (true, false)];
        [Stage::Plain, Stage::Converting, Stage::Compressed]
            .into_iter()
            .flat_map(|stage| {
                flags.map(|(is_creating, has_journal)| Self { stage, is_creating, has_journal })
            })
            .find(|content| content.text() == text)
    }
}

/// The format of a member directory, and the one that this process writes.
pub struct Format {
    /// What the file holds; `None` if there is no file. Never locked during I/O.
    stored: Mutex<Option<Content>>,
    target: Stage,
}

impl Format {
    /// Reads the file in `directory`. Without a `requested` compression an existing store keeps its
    /// format, and a new one is compressed.
    pub fn read(directory: &Path, requested: Option<Compression>) -> Result<Self, StorageError> {
        let path = directory.join(FILE_NAME);
        let stored = match std::fs::read_to_string(&path) {
            Ok(text) => Some(Content::parse(&text).ok_or_else(|| StorageError::UnknownFormat {
                path,
                found: format!("{:?}", text.trim_end()),
                known: NEWEST,
            })?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(failed("read", &path)(error)),
        };
        let is_plain = stored.is_some_and(|now| now.stage == Stage::Plain && !now.is_creating);
        let target = match requested {
            Some(Compression::None) => Stage::Plain,
            None if is_plain => Stage::Plain,
            Some(Compression::Lz4) | None => Stage::Compressed,
        };
        Ok(Self { stored: Mutex::new(stored), target })
    }

    /// Whether the file exists.
    pub fn exists(&self) -> bool {
        self.stored.lock().is_some()
    }

    /// Whether the first Db is complete.
    pub fn has_store(&self) -> bool {
        self.stored.lock().is_some_and(|now| !now.is_creating)
    }

    /// The format that a binary must know to open the directory now.
    pub fn number(&self) -> u32 {
        if self.stage() == Stage::Plain { 1 } else { NEWEST }
    }

    /// Whether this process compresses what it writes.
    pub fn compresses(&self) -> bool {
        self.target == Stage::Compressed
    }

    /// Whether the Db must be rewritten to reach the format that this process writes.
    pub fn needs_conversion(&self) -> bool {
        self.stage() != self.target
    }

    fn stage(&self) -> Stage {
        self.stored.lock().map_or(self.target, |now| now.stage)
    }

    /// Records whether the first Db is still being created.
    pub fn set_creating(&self, directory: &Path, is_creating: bool) -> Result<(), StorageError> {
        self.update(directory, |_| Content { stage: self.target, is_creating, has_journal: false })
    }

    /// Records whether a journal may hold the newest writes. Releases without journal support
    /// reject the directory meanwhile.
    pub fn set_journal(&self, directory: &Path, has_journal: bool) -> Result<(), StorageError> {
        self.update(directory, |now| Content { has_journal, ..now })
    }

    /// Must be called before the first write.
    pub fn begin_conversion(&self, directory: &Path) -> Result<(), StorageError> {
        if !self.needs_conversion() {
            return Ok(());
        }
        let to = if self.compresses() { NEWEST } else { 1 };
        tracing::info!(format = to, "converting the storage format in the background");
        self.update(directory, |now| Content { stage: Stage::Converting, ..now })
    }

    /// Must be called when `CURRENT` durably names a Db that this process has written. After a
    /// failure the conversion is repeated.
    pub fn finish_conversion(&self, directory: &Path) {
        if !self.needs_conversion() {
            return;
        }
        match self.update(directory, |now| Content { stage: self.target, ..now }) {
            Ok(()) => tracing::info!(format = self.number(), "storage format converted"),
            Err(error) => tracing::warn!(%error, "cannot record the new storage format"),
        }
    }

    /// Only one thread at a time may call this: the one that opens the store, then the writer.
    fn update(
        &self,
        directory: &Path,
        change: impl FnOnce(Content) -> Content,
    ) -> Result<(), StorageError> {
        let stored = *self.stored.lock();
        let new = Content { stage: self.target, is_creating: true, has_journal: false };
        let content = change(stored.unwrap_or(new));
        // A journal flag is always written: a failed attempt to clear it may have reached the disk.
        if stored != Some(content) || content.has_journal {
            write_durably(&directory.join(FILE_NAME), &content.text())?;
            *self.stored.lock() = Some(content);
        }
        Ok(())
    }
}
