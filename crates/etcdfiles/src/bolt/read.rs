//! Reader for a bbolt database written by etcd. The file is treated as untrusted input.
//!
//! Pages are read on demand rather than with mmap, so a truncated file gives an error instead of
//! SIGBUS. Records are streamed in key order, one leaf at a time, so memory use is independent of
//! the database size.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

pub use super::error::ReadError;
use super::leaf::{Page, PageSource};
use super::page::{HEADER_BYTES, META_BYTES, Meta, array};
use super::walk::{Contents, Records};

/// The file lock held while the database is open. An etcd that starts meanwhile blocks on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lock {
    /// Allows other readers.
    Shared,
    /// Excludes other readers, as etcd's own lock does.
    Exclusive,
}

/// An open database. Clones share the file; the lock is released with the last clone.
#[derive(Clone)]
pub struct Database {
    source: Arc<PageSource>,
    root: u64,
    transaction: u64,
}

impl Database {
    /// Opens a snapshot file or the `member/snap/db` of a stopped etcd.
    pub fn open(path: &Path, lock: Lock) -> Result<Self, ReadError> {
        Self::from_file(File::open(path)?, lock)
    }

    /// Like [`Self::open`], for a file that may have no name.
    pub fn from_file(file: File, lock: Lock) -> Result<Self, ReadError> {
        acquire_lock(&file, lock)?;
        let length = file.metadata()?.len();
        let meta = newest_meta(&file)?;
        let page_bytes = u64::from(meta.page_bytes);
        let expected = meta.high_water.saturating_mul(page_bytes);
        if expected > length {
            return Err(ReadError::Short { expected, found: length });
        }
        let source = PageSource { file, page_bytes, pages: meta.high_water };
        Ok(Self { source: Arc::new(source), root: meta.root, transaction: meta.transaction })
    }

    /// Whether etcd has written it. rusd writes a file in one transaction, whose ID is 2.
    pub fn is_from_etcd(&self) -> bool {
        self.transaction > 2
    }

    /// Returns the names of all buckets.
    pub fn buckets(&self) -> impl Iterator<Item = Result<Bytes, ReadError>> + use<> {
        self.root().records().map(|record| record.map(|(name, _)| name))
    }

    /// Returns the bucket with this name, if any.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, ReadError> {
        let Some(value) = self.root().get(name)? else { return Ok(None) };
        let damage = |what| ReadError::Page { page: self.root, what };
        let root = array(&value, 0).map(u64::from_le_bytes).ok_or(damage("bucket has no root"))?;
        // An inline bucket is stored in its own value: root id, sequence, then a page.
        let tree = match root {
            0 => Tree::Inline(Page::inline(value.slice(16.min(value.len())..))?),
            page => Tree::Page(page),
        };
        Ok(Some(Bucket { source: Arc::clone(&self.source), tree, contents: Contents::Values }))
    }

    /// Returns the size of the database, excluding any digest trailer.
    pub fn bytes(&self) -> u64 {
        self.source.pages * self.source.page_bytes
    }

    fn root(&self) -> Bucket {
        Bucket {
            source: Arc::clone(&self.source),
            tree: Tree::Page(self.root),
            contents: Contents::Buckets,
        }
    }
}

#[derive(Clone)]
enum Tree {
    Page(u64),
    Inline(Page),
}

/// A bucket, which can be iterated repeatedly.
#[derive(Clone)]
pub struct Bucket {
    source: Arc<PageSource>,
    tree: Tree,
    contents: Contents,
}

impl Bucket {
    /// Returns all records in key order.
    pub fn records(&self) -> Records {
        self.records_from(&[])
    }

    /// Returns the records from `key` on. Seeks there without reading earlier leaves.
    pub fn records_from(&self, key: &[u8]) -> Records {
        let records = Records::new(Arc::clone(&self.source), self.contents);
        match &self.tree {
            Tree::Page(root) => records.seek(*root, key),
            Tree::Inline(page) => records.seek_inline(page.clone(), key),
        }
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let found = self.records_from(key).next().transpose()?;
        Ok(found.filter(|(found, _)| found == key).map(|(_, value)| value))
    }
}

fn acquire_lock(file: &File, lock: Lock) -> Result<(), ReadError> {
    let tried = match lock {
        Lock::Shared => file.try_lock_shared(),
        Lock::Exclusive => file.try_lock(),
    };
    match tried {
        Ok(()) => Ok(()),
        Err(TryLockError::Error(error)) => Err(error.into()),
        // etcd holds an exclusive lock; a reader holds a shared one.
        Err(TryLockError::WouldBlock)
            if lock == Lock::Exclusive && file.try_lock_shared().is_ok() =>
        {
            Err(ReadError::LockedByReader)
        }
        Err(TryLockError::WouldBlock) => Err(ReadError::LockedByEtcd),
    }
}

/// Returns the valid meta page with the higher transaction id. The second one's offset depends on
/// the page size, which only a valid meta page gives. If the first is invalid, all usual sizes are
/// tried.
fn newest_meta(file: &File) -> Result<Meta, ReadError> {
    let mut page = [0; HEADER_BYTES + META_BYTES];
    let mut read = |at: u64| -> Result<Option<Meta>, ReadError> {
        match std::os::unix::fs::FileExt::read_exact_at(file, &mut page, at) {
            Ok(()) if Meta::is_big_endian(&page) => Err(ReadError::ByteOrder),
            Ok(()) => Ok(Meta::decode(&page).filter(|meta| {
                meta.page_bytes.is_power_of_two()
                    && PAGE_SIZES.contains(&u64::from(meta.page_bytes))
            })),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error.into()),
        }
    };
    if let Some(first) = read(0)? {
        let second = read(u64::from(first.page_bytes))?;
        let newer = second.filter(|second| {
            second.transaction > first.transaction && second.page_bytes == first.page_bytes
        });
        return Ok(newer.unwrap_or(first));
    }
    let mut size = *PAGE_SIZES.start();
    while size <= *PAGE_SIZES.end() {
        if let Some(second) = read(size)?.filter(|second| u64::from(second.page_bytes) == size) {
            return Ok(second);
        }
        size *= 2;
    }
    Err(ReadError::NoDatabase)
}

/// The page sizes that bbolt probes.
const PAGE_SIZES: std::ops::RangeInclusive<u64> = 1 << 10..=16 << 20;
