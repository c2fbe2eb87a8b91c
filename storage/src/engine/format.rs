//! The file `FORMAT`: the storage format, and the conversion between formats.
//!
//! | content | meaning |
//! |---|---|
//! | `1` | no frame or journal record is compressed |
//! | `2` | they may be compressed |
//! | `3` | likewise, and the state frames are in segments |
//! | `N converting` | a conversion between format N and a lower one is unfinished |
//! | `N creating` | the first Db is incomplete |
//! | `... journal` | a journal may hold the newest writes |
//! | `... retained` | the log may refer to frames in journals |
//!
//! A process writes one format for its whole life. So the conversion is complete once that process
//! has replaced the Db, by a defragmentation or a snapshot. The file names the higher format from
//! before the first write until then.

use super::files::{failed, write_durably};
use super::options::{Compression, Options, StorageFormat};
use crate::error::StorageError;
use parking_lot::Mutex;
use std::io::ErrorKind;
use std::path::Path;

const FILE_NAME: &str = "FORMAT";

/// The content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Content {
    format: StorageFormat,
    is_converting: bool,
    is_creating: bool,
    has_journal: bool,
    has_references: bool,
}

impl Content {
    fn text(self) -> String {
        let converting = if self.is_converting { " converting" } else { "" };
        let flag = match (self.is_creating, self.has_journal) {
            (true, _) => " creating",
            (false, true) => " journal",
            (false, false) => "",
        };
        let retained = if self.has_references { " retained" } else { "" };
        format!("{}{converting}{flag}{retained}\n", self.format as u32)
    }

    fn parse(text: &str) -> Option<Self> {
        let content = Self {
            format: StorageFormat::from_number(text.get(..1)?.parse().ok()?)?,
            is_converting: text.contains("converting"),
            is_creating: text.contains("creating"),
            has_journal: text.contains("journal"),
            has_references: text.contains("retained"),
        };
        (content.text() == text).then_some(content)
    }
}

/// The format of a member directory, or the one that `options` convert it to if that is lower.
///
/// # Errors
/// The file is unreadable, or names an unknown format.
pub fn lowest_format(directory: &Path, options: &Options) -> Result<StorageFormat, StorageError> {
    let Format { stored, target } = Format::read(directory, options)?;
    Ok(stored.into_inner().map_or(target, |now| now.format.min(target)))
}

/// The format of a member directory, and the one that this process writes.
pub struct Format {
    /// What the file holds; `None` if there is no file. Never locked during I/O.
    stored: Mutex<Option<Content>>,
    target: StorageFormat,
}

impl Format {
    /// Reads the file in `directory`. Unless the options ask for another, an existing store keeps
    /// its format, and a new one gets the newest.
    pub fn read(directory: &Path, options: &Options) -> Result<Self, StorageError> {
        let path = directory.join(FILE_NAME);
        let stored = match std::fs::read_to_string(&path) {
            // No release writes that, so no other version would help.
            Ok(text) if text.trim_matches(['\0', '\n']).is_empty() => {
                let (what, detail) = ("the format".into(), "the file is empty".into());
                return Err(StorageError::Damaged { path, what, detail });
            }
            Ok(text) => Some(Content::parse(&text).ok_or_else(|| StorageError::UnknownFormat {
                path,
                found: format!("{:?}", text.trim_end()),
                known: StorageFormat::Segmented as u32,
            })?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(failed("read", &path)(error)),
        };
        let existing = stored.filter(|now| !now.is_creating).map(|now| now.format);
        let kept = existing.unwrap_or(StorageFormat::Segmented);
        let target = options.format.unwrap_or(match options.compression {
            Some(Compression::None) => StorageFormat::Plain,
            Some(Compression::Lz4) => kept.max(StorageFormat::Compressed),
            None => kept,
        });
        Ok(Self { stored: Mutex::new(stored), target })
    }

    /// The file's path, and what it should hold.
    pub fn file(&self, directory: &Path) -> (std::path::PathBuf, String) {
        (directory.join(FILE_NAME), self.stored.lock().map(Content::text).unwrap_or_default())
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
        self.stored.lock().map_or(self.target, |now| now.format) as u32
    }

    /// The format of the Dbs that this process creates.
    pub fn target(&self) -> StorageFormat {
        self.target
    }

    /// Whether this process compresses what it writes.
    pub fn compresses(&self) -> bool {
        self.target != StorageFormat::Plain
    }

    /// Whether the Db must be rewritten to reach the format that this process writes.
    pub fn needs_conversion(&self) -> bool {
        self.stored.lock().is_some_and(|now| now.is_converting || now.format != self.target)
    }

    /// Checks the file against the current Db. It has no checksum, and one bit turns 2 into 3.
    pub fn verify(&self, directory: &Path, has_segments: bool) -> Result<(), StorageError> {
        let allows_db = |now: Content| match now.format {
            StorageFormat::Segmented => has_segments || now.is_converting,
            StorageFormat::Plain | StorageFormat::Compressed => !has_segments,
        };
        if self.stored.lock().is_none_or(allows_db) {
            return Ok(());
        }
        Err(StorageError::Damaged {
            path: directory.join(FILE_NAME),
            what: "storage format".into(),
            detail: format!("the data does not have format {}", self.number()),
        })
    }

    fn new_content(&self, is_creating: bool) -> Content {
        Content {
            format: self.target,
            is_converting: false,
            is_creating,
            has_journal: false,
            has_references: false,
        }
    }

    /// Records whether the first Db is still being created.
    pub fn set_creating(&self, directory: &Path, is_creating: bool) -> Result<(), StorageError> {
        self.update(directory, |_| self.new_content(is_creating))
    }

    /// Records that a journal may hold the newest writes. Releases without journal support
    /// reject the directory meanwhile.
    pub fn set_journal(&self, directory: &Path) -> Result<(), StorageError> {
        self.update(directory, |now| Content { has_journal: true, ..now })
    }

    /// Records that there is no journal, and whether the log still refers to earlier ones.
    pub fn clear_journal(
        &self,
        directory: &Path,
        has_references: bool,
    ) -> Result<(), StorageError> {
        self.update(directory, |now| Content { has_journal: false, has_references, ..now })
    }

    /// Whether the log may refer to frames in journals.
    pub fn has_references(&self) -> bool {
        self.stored.lock().is_some_and(|now| now.has_references)
    }

    /// Must be called before the first frame is retained. Releases without references reject the
    /// directory from then on.
    pub fn set_references(&self, directory: &Path) -> Result<(), StorageError> {
        self.update(directory, |now| Content { has_references: true, ..now })
    }

    /// Must be called before the first write.
    pub fn begin_conversion(&self, directory: &Path) -> Result<(), StorageError> {
        if !self.needs_conversion() {
            return Ok(());
        }
        let to = self.target as u32;
        tracing::info!(format = to, "converting the storage format in the background");
        self.update(directory, |now| Content {
            format: now.format.max(self.target),
            is_converting: true,
            ..now
        })
    }

    /// Must be called when `CURRENT` durably names a Db that this process has written. After a
    /// failure the conversion is repeated.
    pub fn finish_conversion(&self, directory: &Path) {
        if !self.needs_conversion() {
            return;
        }
        match self.update(directory, |now| Content {
            format: self.target,
            is_converting: false,
            ..now
        }) {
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
        let content = change(stored.unwrap_or(self.new_content(true)));
        // A journal flag is always written: a failed attempt to clear it may have reached the disk.
        if stored != Some(content) || content.has_journal {
            write_durably(&directory.join(FILE_NAME), &content.text())?;
            *self.stored.lock() = Some(content);
        }
        Ok(())
    }
}
