//! Conversion between rusd's state and etcd's database, which is also the format of snapshot files.
//!
//! ```text
//! out:  storage::transfer::Moment -> export (two passes over history) -> etcdfiles::bolt::write
//! in:   etcdfiles::bolt::read -> contents -> import -> storage::raft::Import
//! ```

pub mod buckets;
pub mod contents;
pub mod export;
pub mod fingerprint;
pub mod import;
