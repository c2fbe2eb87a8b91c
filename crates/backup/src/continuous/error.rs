//! The errors of continuous backup. One about an object names it.

use rusd_config::text::os_error_text;
use rusd_etcdfiles::bolt::read::ReadError;
use rusd_snapshot::contents::ContentsError;
use rusd_snapshot::export::ExportError;
use rusd_storage::StorageError;
use std::io;
use std::path::PathBuf;

/// Why an operation on the archive failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum ArchiveError {
    #[error("{action} {name}: {reason}")]
    Request { action: &'static str, name: String, reason: String },
    #[error("invalid backup settings: {0}")]
    Settings(String),
    #[error(
        "no credentials for the backup: set {0} in the environment or in the credentials file. \
             An instance role is used only with --rusd-backup-instance-role (in commands: \
             --backup-instance-role)"
    )]
    NoCredentials(&'static str),
    #[error("{action} {}: {}", path.display(), os_error_text(.error))]
    File { action: &'static str, path: PathBuf, error: io::Error },
    #[error("backup key file {}: {problem}. `rusd backup key` prints a new key", path.display())]
    KeyFile { path: PathBuf, problem: String },
    #[error("object {name} is encrypted with key {id:016x}, {}", match .file {
        Some(file) => format!("which is not in {}", file.display()),
        None => "and no key file is given (--backup-key-file)".into(),
    })]
    WrongKey { name: String, id: u64, file: Option<PathBuf> },
    #[error(
        "object {0} is not encrypted, so anyone with access to the store could have written \
             it. To accept it, add --backup-plaintext (on a member: --rusd-backup-plaintext)"
    )]
    Unencrypted(String),
    #[error("object {name} is corrupt: {problem}")]
    Corrupt { name: String, problem: &'static str },
    #[error("object {0} is missing")]
    Missing(String),
    #[error("{0}")]
    Target(#[from] TargetError),
    #[error("the state restored from {base} differs from {reference} in its {what}")]
    Mismatch { base: String, reference: String, what: &'static str },
    #[error("{} is too full for the database: {free} MiB are left, and {needed} MiB must stay free", path.display())]
    NoScratchSpace { path: PathBuf, free: u64, needed: u64 },
    #[error("this member no longer has the changes since the last upload")]
    HistoryLost,
    #[error("the request was cancelled")]
    Cancelled,
    #[error(transparent)]
    Contents(#[from] ContentsError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Store(#[from] StorageError),
}

/// Why a target selects no point.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum TargetError {
    #[error("there is no backup at this URL")]
    Empty,
    #[error("there is no timeline {0} at this URL; `rusd backup list` shows them")]
    NoTimeline(String),
    #[error("{target} is in no restorable window{}. These can be restored:{windows}",
            .missing.as_ref().map(|name| format!(": object {name} is missing")).unwrap_or_default())]
    Outside { target: String, missing: Option<String>, windows: String },
    #[error(
        "{target} is ambiguous, because several clusters have used this URL. Choose one with \
             --timeline:{windows}"
    )]
    Ambiguous { target: String, windows: String },
    #[error(
        "{target} is ambiguous, because a member's clock was set back: it is near revision \
             {first} and near revision {second}. Give a revision instead"
    )]
    ClockSetBack { target: String, first: i64, second: i64 },
}

impl From<ReadError> for ArchiveError {
    fn from(error: ReadError) -> Self {
        Self::Contents(error.into())
    }
}

impl ArchiveError {
    /// The name of the object that could not be read.
    pub(super) fn object(&self) -> Option<&str> {
        match self {
            Self::Request { name, .. }
            | Self::WrongKey { name, .. }
            | Self::Corrupt { name, .. }
            | Self::Unencrypted(name)
            | Self::Missing(name) => Some(name),
            _ => None,
        }
    }

    /// Whether the fault is in the stored objects, so that a retry fails again.
    pub fn is_permanent(&self) -> bool {
        if matches!(self, Self::Contents(ContentsError::Read(ReadError::Io(_)))) {
            return false;
        }
        matches!(
            self,
            Self::Corrupt { .. }
                | Self::Missing(_)
                | Self::Mismatch { .. }
                | Self::WrongKey { .. }
                | Self::Unencrypted(_)
                | Self::Contents(_)
                | Self::Store(_)
        )
    }

    /// Returns a function that adds the action and the path to an I/O error.
    pub(super) fn file(
        action: &'static str,
        path: &std::path::Path,
    ) -> impl Fn(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| Self::File { action, path: path.clone(), error }
    }

    pub(super) fn corrupt(name: &str, problem: &'static str) -> Self {
        Self::Corrupt { name: name.into(), problem }
    }
}
