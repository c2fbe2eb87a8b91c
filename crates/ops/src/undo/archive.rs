//! `--backup=URL`: `history`, `diff` and `undo` read old states from a continuous backup, whose
//! format this crate does not know.

use super::backup::{Backup, BackupKey};
use crate::kv::range::KeyRange;
use rusd_ctl::args::Flags;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use std::error::Error;

/// An error of the backup's reader.
pub type ArchiveFailure = Box<dyn Error + Send + Sync>;

/// The `--backup*` flags; those that are not set are empty.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct ArchiveOptions {
    pub url: String,
    pub timeline: String,
    pub key_file: String,
    pub credentials_file: String,
    pub plaintext: bool,
    pub instance_role: bool,
}

impl ArchiveOptions {
    pub(crate) fn read(url: String, flags: &Flags) -> Self {
        Self {
            url,
            timeline: flags.text("timeline"),
            key_file: flags.text("backup-key-file"),
            credentials_file: flags.text("backup-credentials-file"),
            plaintext: flags.bool("backup-plaintext"),
            instance_role: flags.bool("backup-instance-role"),
        }
    }
}

/// A state in a continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchiveTarget {
    /// The newest one.
    Latest,
    /// The one at a revision.
    Revision(i64),
    /// The one at a time, as it was typed.
    Time(String),
}

/// A step in the history of a key.
#[derive(Clone, Debug)]
pub enum HistoryStep {
    /// A restorable window begins at this revision, with this state of the key.
    Window(i64, Option<BackupKey>),
    /// In place of the first `Window`: the backup begins at this revision, but its older changes
    /// were not read. The last of them is given, unless the next change creates the key.
    Skipped(i64, Option<BackupKey>),
    /// A put, or a deletion if the version is 0, and its time in Unix milliseconds.
    Change(BackupKey, Option<i64>),
}

/// A continuous backup.
pub trait Archive {
    /// Returns the keys from `key` to `end`, etcd's `range_end`.
    ///
    /// # Errors
    /// The target can't be restored.
    fn keys(&self, at: &ArchiveTarget, key: &[u8], end: &[u8]) -> Result<Backup, ArchiveFailure>;

    /// Passes the history of a key to `visit`, and returns the newest revision. With a `limit`
    /// other than 0, all but that many of the last changes may be skipped.
    ///
    /// # Errors
    /// The backup can't be read.
    fn history(
        &self,
        key: &[u8],
        limit: usize,
        visit: &mut dyn FnMut(HistoryStep),
    ) -> Result<i64, ArchiveFailure>;
}

/// Opens a continuous backup.
pub type OpenArchive = fn(&ArchiveOptions) -> Result<Box<dyn Archive>, ArchiveFailure>;

/// Opens the backup that the flags name, if any.
pub fn open(flags: &Flags, open: OpenArchive) -> Outcome<Option<Box<dyn Archive>>> {
    options(flags)?.as_ref().map(open).transpose().or_else(|error| fail(USAGE_ERROR, error))
}

/// Reads the `--backup*` flags; `None` without `--backup`.
pub fn options(flags: &Flags) -> Outcome<Option<ArchiveOptions>> {
    if !flags.is_set("backup") {
        let needs_backup = |name: &&str| {
            name.starts_with("backup-") || matches!(*name, "timeline" | "to-time" | "from-time")
        };
        return match flags.names().filter(needs_backup).find(|name| flags.is_set(name)) {
            Some(name) => fail(USAGE_ERROR, format!("--{name} needs --backup=URL")),
            None => Ok(None),
        };
    }
    Ok(Some(ArchiveOptions::read(flags.text("backup"), flags)))
}

/// Reads a target from the first of these flags, a revision, or the second, a time, or `--before`
/// if that is the third. `None` if none is set.
pub fn target(flags: &Flags, names: &[&str]) -> Outcome<Option<ArchiveTarget>> {
    let set: Vec<&str> = names.iter().copied().filter(|name| flags.is_set(name)).collect();
    Ok(Some(match set[..] {
        [] => return Ok(None),
        ["before"] if flags.duration("before").is_zero() => {
            return fail(USAGE_ERROR, "--before must be a positive duration, such as 5m");
        }
        ["before"] => {
            ArchiveTarget::Time(format!("{}ms ago", flags.duration("before").as_millis()))
        }
        [name] if name == names[0] => ArchiveTarget::Revision(flags.int(name)),
        [name] => ArchiveTarget::Time(flags.text(name)),
        [one, other, ..] => {
            return fail(USAGE_ERROR, format!("--{one} and --{other} are mutually exclusive"));
        }
    }))
}

/// Reads a range of keys.
pub fn keys(archive: &dyn Archive, at: &ArchiveTarget, keys: &KeyRange) -> Outcome<Backup> {
    archive.keys(at, &keys.key, &keys.end).or_else(|error| fail(FAILED, error))
}
