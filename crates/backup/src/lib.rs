//! Backup, restore and migration in etcd's file formats: exports a member's state as a snapshot
//! file, and imports it from a snapshot file or an etcd data dir.
//!
//! ```text
//! out:  storage::transfer::Moment -> export (two passes over history)
//!       -> etcdfiles::bolt::write -> a client
//!       a stopped member -> the same with etcdfiles::wal (to_etcd) -> an etcd data dir
//! in:   a snapshot file -> etcdfiles::bolt::read -> contents -> import
//!       -> storage::raft::Import -> a member's data dir
//!       an etcd data dir -> the same with etcdfiles::wal (takeover) -> the same member
//! ```

pub mod backup_dir;
mod buckets;
mod contents;
pub mod continuous;
pub mod export;
mod file_type;
mod fingerprint;
pub mod hash;
pub mod high_water;
mod import;
pub mod in_place;
pub mod inspect;
pub mod keys;
pub mod members;
pub mod migrate;
pub mod restore;
pub mod rewrite;
mod source;
pub mod status;
pub mod takeover;
pub mod to_etcd;
