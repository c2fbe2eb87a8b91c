//! Core types shared by the whole crate: revisions, log positions and key-values. They depend on no
//! other module.

use bytes::Bytes;

/// etcd's revision: `main` counts the entries that changed a key, and `sub` counts the changes
/// inside one entry, from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// Grows by one with each log entry that changes a key. An empty store is at 1, and its
    /// first write gets 2.
    pub main: i64,
    /// Number of the change inside its entry.
    pub sub: i64,
}

impl Revision {
    /// The revision `main`.`sub`.
    pub const fn new(main: i64, sub: i64) -> Self {
        Self { main, sub }
    }
}

/// The maximum revision. Only a restore with `--bump-revision` can come near it. Later writes are
/// rejected on every member (`apply`), since revisions are never reused. It is one below
/// `i64::MAX`, so that paginated history reads can always name the next revision.
pub const REVISION_MAX: i64 = i64::MAX - 1;

/// The maximum sub revision, limited by the bits that the index stores.
pub const SUB_MAX: i64 = (1 << 36) - 1;

/// A position in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// Term of the entry.
    pub term: u64,
    /// Index of the entry. openraft counts from 0.
    pub index: u64,
}

/// A key with its value and metadata, like etcd's `mvccpb.KeyValue`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// Main revision of the put that created the key, or created it again after a delete.
    pub create_revision: i64,
    /// Main revision of the last change.
    pub mod_revision: i64,
    /// Number of puts since the key was created, from 1.
    pub version: i64,
    /// The attached lease; 0 = none.
    pub lease: i64,
}

/// One change of one key, as the history keeps it. The `kv` of a tombstone holds only `key` and
/// `mod_revision`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the change deleted the key.
    pub tombstone: bool,
    /// The key after the change.
    pub kv: KeyValue,
}

/// The result of a range request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// The store's revision at the time of the read, not the requested revision.
    pub revision: i64,
    /// The keys that are left after filters, sort order and limit.
    pub kvs: Vec<KeyValue>,
    /// Whether there were more keys than `limit`.
    pub more: bool,
    /// Number of keys in the range at that revision, regardless of limit and filters.
    pub count: i64,
}
