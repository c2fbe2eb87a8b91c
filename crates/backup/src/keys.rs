//! Range read over a backup: its keys in key order, as of one revision. A backup is in revision
//! order, so it is read twice: first to locate each key's last change, then key by key. Only the
//! keys, not the values, are held in memory.

use super::file_type::check_file_type;
use super::inspect::{DataSource, InspectError, locate, open_rusd, to_apply};
use rusd_etcdfiles::bolt::check_digest;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_snapshot::contents::{self, ContentsError};
use rusd_storage::command::Range;
use rusd_storage::command::state::Lease;
use rusd_storage::mvcc::{self, in_range};
use rusd_storage::raft::OpenedStore;
use rusd_storage::{KeyValue, Record, Rejection, Revision, StorageError};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

/// Number of key-value pairs read from a rusd store at a time.
const PAGE_KEYS: i64 = 32;
/// Amount of history read from a rusd store at a time.
const SCAN_BYTES: usize = 1 << 20;

/// Why the keys can't be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum KeysError {
    #[error(transparent)]
    Inspect(#[from] InspectError),
    #[error("revision {requested} is compacted in this backup; its oldest revision is {oldest}")]
    Compacted { requested: i64, oldest: i64 },
    #[error("this backup ends at revision {newest}, before revision {requested}")]
    Future { requested: i64, newest: i64 },
}

impl From<ContentsError> for KeysError {
    fn from(error: ContentsError) -> Self {
        Self::Inspect(error.into())
    }
}

impl From<ReadError> for KeysError {
    fn from(error: ReadError) -> Self {
        Self::Inspect(error.into())
    }
}

impl From<StorageError> for KeysError {
    fn from(error: StorageError) -> Self {
        Self::Inspect(error.into())
    }
}

/// The keys of a range.
pub struct FoundKeys {
    /// The revision they were read at.
    pub revision: i64,
    /// Log entries that the member's next start may apply.
    pub to_apply: u64,
    /// The keys, in order.
    pub keys: Box<dyn Iterator<Item = Result<KeyValue, KeysError>>>,
}

/// Finds keys in a snapshot file or a stopped member's data dir, of rusd or etcd. `end` is etcd's
/// `range_end`; revision 0 means the newest. A snapshot's digest is verified first, so a corrupt
/// file never yields partial output.
///
/// # Errors
/// The data is unreadable or corrupt, or doesn't have this revision.
pub fn find(path: &Path, key: &[u8], end: &[u8], revision: i64) -> Result<FoundKeys, KeysError> {
    Ok(find_with_leases(path, key, end, revision)?.0)
}

/// Like [`find`], and also returns the leases of the backup's newest state.
///
/// # Errors
/// The data is unreadable or corrupt, or doesn't have this revision.
pub fn find_with_leases(
    path: &Path,
    key: &[u8],
    end: &[u8],
    revision: i64,
) -> Result<(FoundKeys, Vec<Lease>), KeysError> {
    match Opened::open(path)? {
        Opened::Database(database) => {
            let leases = contents::read(&database)?.image.leases;
            Ok((in_database(database, key, end, revision)?, leases))
        }
        Opened::Store(opened) => {
            let leases = opened.state.leases();
            Ok((in_store(*opened, key, end, revision)?, leases))
        }
    }
}

enum Opened {
    Database(Database),
    Store(Box<OpenedStore>),
}

impl Opened {
    fn open(path: &Path) -> Result<Self, KeysError> {
        Ok(match locate(path)? {
            DataSource::File => {
                check_file_type(path).map_err(InspectError::from)?;
                let database = Database::open(path, Lock::Shared)?;
                check_digest(path)?;
                Self::Database(database)
            }
            DataSource::Etcd(member) => {
                Self::Database(Database::open(&member.join("snap/db"), Lock::Shared)?)
            }
            DataSource::Rusd(member) => Self::Store(Box::new(open_rusd(&member)?)),
        })
    }
}

/// The changes that a backup retains.
pub struct RetainedHistory {
    opened: Opened,
    /// The oldest revision that can be read.
    pub oldest: i64,
    /// The newest one.
    pub newest: i64,
    /// Log entries that the member's next start may apply.
    pub to_apply: u64,
}

impl RetainedHistory {
    /// Opens what [`find`] accepts.
    ///
    /// # Errors
    /// The data is unreadable or corrupt.
    pub fn open(path: &Path) -> Result<Self, KeysError> {
        let opened = Opened::open(path)?;
        let (compacted, last, to_apply) = match &opened {
            Opened::Database(database) => {
                let compacted = contents::read(database)?.image.compact_revision;
                let mut last = 0;
                for record in contents::records_from(database, compacted.max(0))? {
                    last = record?.revision.main;
                }
                (compacted, last, 0)
            }
            Opened::Store(opened) => {
                let store = opened.state.store();
                (store.compact_revision(), store.revision(), to_apply(opened))
            }
        };
        let oldest = compacted.max(1);
        Ok(Self { opened, oldest, newest: last.max(oldest), to_apply })
    }

    /// Passes the records up to the `requested` revision to `visit`, oldest first.
    ///
    /// # Errors
    /// The data is corrupt, or doesn't have this revision.
    pub fn scan(&self, requested: i64, visit: &mut dyn FnMut(Record)) -> Result<(), KeysError> {
        if requested < self.oldest {
            return Err(KeysError::Compacted { requested, oldest: self.oldest });
        }
        if requested > self.newest {
            return Err(KeysError::Future { requested, newest: self.newest });
        }
        let mut filter = |record: Record| {
            if record.revision.main <= requested {
                visit(record);
            }
        };
        match &self.opened {
            Opened::Database(database) => {
                for record in contents::records(database)? {
                    filter(record?);
                }
            }
            Opened::Store(opened) => {
                let store = opened.state.store();
                let pin = store.pin();
                let mut from = 1;
                while from <= requested {
                    let (records, next) = store.pinned_history(&pin, from, SCAN_BYTES)?;
                    for record in records {
                        filter(record);
                    }
                    from = next;
                }
            }
        }
        Ok(())
    }
}

pub(super) fn in_database(
    database: Database,
    key: &[u8],
    end: &[u8],
    requested: i64,
) -> Result<FoundKeys, KeysError> {
    let oldest = contents::read(&database)?.image.compact_revision;
    if requested > 0 && requested < oldest {
        return Err(KeysError::Compacted { requested, oldest });
    }
    let (mut newest, mut revisions) = (oldest.max(1), BTreeMap::<Box<[u8]>, Revision>::new());
    for record in contents::records(&database)? {
        let record = record?;
        newest = newest.max(record.revision.main);
        if requested > 0 && record.revision.main > requested {
            break;
        }
        // A restored cluster may have a placeholder record with an empty key.
        if record.kv.key.is_empty() || !in_range(&record.kv.key, key, end) {
            continue;
        }
        if record.tombstone {
            revisions.remove(&record.kv.key[..]);
        } else {
            revisions.insert(record.kv.key[..].into(), record.revision);
        }
    }
    if requested > newest {
        return Err(KeysError::Future { requested, newest });
    }
    let read = contents::put_reader(&database)?;
    let keys = revisions.into_values().map(move |revision_of_key| {
        read(revision_of_key).map(|record| record.kv).map_err(KeysError::from)
    });
    Ok(FoundKeys {
        revision: if requested > 0 { requested } else { newest },
        to_apply: 0,
        keys: Box::new(keys),
    })
}

fn in_store(
    opened: OpenedStore,
    key: &[u8],
    end: &[u8],
    requested: i64,
) -> Result<FoundKeys, KeysError> {
    let (newest, to_apply) = (opened.state.store().revision(), to_apply(&opened));
    let revision = if requested > 0 { requested } else { newest };
    let range = Range {
        key: key.to_vec().into(),
        range_end: end.to_vec().into(),
        revision,
        limit: PAGE_KEYS,
        ..Range::default()
    };
    let mut pages = Pages { opened, next: Some(range), page: VecDeque::new() };
    // Reading the first page validates the revision.
    pages.next_page()?;
    Ok(FoundKeys { revision, to_apply, keys: Box::new(pages) })
}

/// Paginated iterator over the keys of a rusd store.
struct Pages {
    opened: OpenedStore,
    /// The request for the next page; `None` at the end.
    next: Option<Range>,
    page: VecDeque<KeyValue>,
}

impl Pages {
    fn next_page(&mut self) -> Result<(), KeysError> {
        let Some(range) = self.next.take() else { return Ok(()) };
        let (store, requested) = (self.opened.state.store(), range.revision);
        let found = store.range(&range).map_err(|error| match error {
            mvcc::ReadError::Rejected(Rejection::FutureRevision) => {
                KeysError::Future { requested, newest: store.revision() }
            }
            mvcc::ReadError::Rejected(_) => {
                KeysError::Compacted { requested, oldest: store.compact_revision_of(b"\0", b"\0") }
            }
            mvcc::ReadError::Storage(error) => error.into(),
        })?;
        if let Some(last) = found.kvs.last().filter(|_| found.more) {
            self.next = Some(Range { key: [&last.key[..], &[0]].concat().into(), ..range });
        }
        self.page.extend(found.kvs);
        Ok(())
    }
}

impl Iterator for Pages {
    type Item = Result<KeyValue, KeysError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.page.is_empty()
            && let Err(error) = self.next_page()
        {
            return Some(Err(error));
        }
        self.page.pop_front().map(Ok)
    }
}
