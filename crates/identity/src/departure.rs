//! The file `PROMOTION`: a standby has left its voters, for a promotion. Without the file, a
//! restart would let it follow them again, and its log could mix the entries of two incarnations.

use rusd_storage::engine::write_durably;
use rusd_storage::{StorageError, markers};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// The ID of the new incarnation.
    pub incarnation: u64,
    /// Those that it has left. The file has an effect only while the state is in one of them.
    pub formers: Vec<u64>,
    /// The standbys that are promoted together.
    pub ids: Vec<u64>,
    /// The term of its vote when it left.
    pub term: u64,
    /// The term and the index at which its log ended then.
    pub last: (u64, u64),
}

impl Departure {
    /// Reads the file of a member directory, if there is one.
    ///
    /// # Errors
    /// It is damaged or unreadable. Like a vote, it is a promise that nobody else can restore.
    pub fn load(member_dir: &Path) -> Result<Option<Self>, StorageError> {
        let path = member_dir.join(markers::PROMOTION);
        match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StorageError::Io { action: "read", path, detail: error.to_string() }),
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| {
                let detail = format!(
                    "{error}. If this member has been a voter since the promotion, you may delete \
                     the file"
                );
                StorageError::Damaged { path, what: "the record of a promotion".into(), detail }
            }),
        }
    }

    /// Writes it durably. It blocks.
    ///
    /// # Errors
    /// An I/O error.
    pub fn save(&self, member_dir: &Path) -> Result<(), StorageError> {
        let text = serde_json::to_string_pretty(self).expect("numbers always encode");
        write_durably(&member_dir.join(markers::PROMOTION), &text)
    }
}
