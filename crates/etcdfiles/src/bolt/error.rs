//! Errors from reading a bbolt database.

use std::io;

/// A failure to read a database. The messages address the operator who runs the import.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An I/O error.
    #[error("cannot read the database: {0}")]
    Io(#[from] io::Error),
    /// A running etcd holds the file lock.
    #[error("an etcd is running on this database; stop it first")]
    LockedByEtcd,
    /// Another process holds a shared lock on the file.
    #[error("another process is reading this database; wait until it exits")]
    LockedByReader,
    /// Neither meta page is valid.
    #[error("not an etcd database, or both of its meta pages are damaged")]
    NoDatabase,
    /// The file was written on a big-endian machine such as s390x.
    #[error("unsupported byte order: the database was written on a big-endian machine")]
    ByteOrder,
    /// The file is truncated.
    #[error("the database is truncated: expected {expected} bytes, found {found}")]
    Short {
        /// The length according to the meta page.
        expected: u64,
        /// The file's length.
        found: u64,
    },
    /// A page is corrupt.
    #[error("page {page} of the database is damaged: {what}")]
    Page {
        /// The page id; 0 for an inline bucket.
        page: u64,
        /// What is wrong with it.
        what: &'static str,
    },
    /// The snapshot file's digest does not match its content.
    #[error("the snapshot is damaged: expected sha256 {expected:?}, got {found:?}")]
    Digest {
        /// The digest in the file.
        expected: [u8; 32],
        /// The digest of the bytes before it.
        found: [u8; 32],
    },
}
