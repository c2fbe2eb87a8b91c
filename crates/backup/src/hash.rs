//! `etcdutl hashkv`: etcd's hash of the key history, for a database file or a rusd data dir.

use super::inspect::open_rusd;
use super::rewrite::{LockTimeout, locked, when_unlocked};
use bytes::Bytes;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError as DatabaseError};
use rusd_etcdfiles::schema::{self, Revision};
use rusd_identity as identity;
use rusd_snapshot::contents::{self, ContentsError};
use rusd_storage::layout;
use rusd_storage::mvcc::ReadError;
use rusd_storage::{Rejection, StorageError};
use std::collections::{HashMap, HashSet};
use std::path::Path;

/// Why hashing failed.
#[derive(Debug, thiserror::Error)]
pub enum HashError {
    /// The revision is in the future or compacted.
    #[error("{0}")]
    Rejected(&'static str),
    /// The file can't be read.
    #[error(transparent)]
    Contents(#[from] ContentsError),
    /// The rusd store can't be read.
    #[error(transparent)]
    Store(#[from] StorageError),
}

impl From<DatabaseError> for HashError {
    fn from(error: DatabaseError) -> Self {
        Self::Contents(error.into())
    }
}

const COMPACTED: &str = "mvcc: required revision has been compacted";
const FUTURE: &str = "mvcc: required revision is a future revision";

/// Returns the hash, the revision it covers, and the compact revision. Revision 0 means the newest.
///
/// # Errors
/// The file can't be read, or doesn't have that revision.
pub fn of(
    path: &Path,
    revision: i64,
    lock_timeout: LockTimeout,
) -> Result<(u32, i64, i64), HashError> {
    if let Some(member) = super::inspect::rusd_member_of(path) {
        return of_rusd(member, revision, lock_timeout);
    }
    let member = path.join(layout::MEMBER);
    match path.is_dir() {
        true if identity::exists(&member) => of_rusd(&member, revision, lock_timeout),
        true => {
            of_database(&locked(&member.join("snap/db"), Lock::Shared, lock_timeout)?, revision)
        }
        false => of_database(&locked(path, Lock::Shared, lock_timeout)?, revision),
    }
}

fn of_rusd(
    member: &Path,
    revision: i64,
    lock_timeout: LockTimeout,
) -> Result<(u32, i64, i64), HashError> {
    let opened = when_unlocked(member, lock_timeout, || open_rusd(member))?;
    let hashed = opened.state.store().hash_kv(revision);
    opened.engine.close()?;
    match hashed {
        Ok((hash, compact_revision, revision)) => Ok((hash, revision, compact_revision)),
        Err(ReadError::Rejected(Rejection::Compacted)) => Err(HashError::Rejected(COMPACTED)),
        Err(ReadError::Rejected(_)) => Err(HashError::Rejected(FUTURE)),
        Err(ReadError::Storage(error)) => Err(error.into()),
    }
}

/// Hashes a database in two passes; the first finds the newest record of each key. Returns the
/// same as [`of`].
///
/// # Errors
/// The database is damaged, or lacks the revision.
pub fn of_database(database: &Database, revision: i64) -> Result<(u32, i64, i64), HashError> {
    let compacted = contents::read(database)?.image.compact_revision;
    let begin = crc32c::crc32c(schema::KEY);
    if revision < 0 {
        // No change is that old.
        return Ok((begin, revision, compacted));
    }
    let mut newest: HashMap<Bytes, (rusd_storage::Revision, bool)> = HashMap::new();
    // An empty store is at revision 1.
    let mut current = compacted.max(1);
    for record in contents::records(database)? {
        let record = record?;
        current = current.max(record.revision.main);
        if revision == 0 || record.revision.main <= revision {
            newest.insert(
                Bytes::copy_from_slice(&record.kv.key),
                (record.revision, record.tombstone),
            );
        }
    }
    match revision {
        1.. if revision < compacted => return Err(HashError::Rejected(COMPACTED)),
        1.. if revision > current => return Err(HashError::Rejected(FUTURE)),
        _ => {}
    }
    let until = if revision == 0 { current } else { revision };
    let kept: HashSet<(i64, i64)> = newest
        .into_values()
        .filter(|(_, tombstone)| !tombstone)
        .map(|(revision, _)| (revision.main, revision.sub))
        .collect();
    let mut hash = begin;
    for element in database.bucket(schema::KEY)?.into_iter().flat_map(|bucket| bucket.records()) {
        let (key, value) = element?;
        let at = Revision::decode(&key).ok_or(ContentsError::Damaged {
            bucket: "key".into(),
            what: "key is not a valid revision",
        })?;
        // If no key is live, etcd skips nothing.
        let is_hidden =
            at.main <= compacted && !kept.is_empty() && !kept.contains(&(at.main, at.sub));
        if at.main <= until && !is_hidden && !(at.main == compacted && at.is_tombstone) {
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &value);
        }
    }
    Ok((hash, until, compacted))
}
