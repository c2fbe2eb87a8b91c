//! etcd's files: the state of a member goes out as a snapshot file, and comes in from one, or from
//! the data dir of an etcd.
//!
//! ```text
//! out:  storage::transfer::Moment -> export (twice through all history)
//!       -> etcdfiles::bolt::write -> a client
//! in:   a snapshot file -> etcdfiles::bolt::read -> contents -> import
//!       -> storage::raft::Import -> the data dir of a member
//!       a data dir of etcd's -> the same with etcdfiles::wal (takeover) -> the same member
//! ```

mod buckets;
mod contents;
pub mod export;
mod fingerprint;
pub mod hash;
pub mod high_water;
mod import;
pub mod in_place;
pub mod inspect;
pub mod keys;
pub mod migrate;
mod recognize;
pub mod restore;
pub mod rewrite;
pub mod shelf;
pub mod status;
pub mod takeover;
