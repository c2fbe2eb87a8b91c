//! etcd's on-disk formats: the bbolt database of a member or snapshot, and the write-ahead log
//! (WAL).
//!
//! This crate does not depend on the rest of rusd. It returns keys, values and entries as bytes;
//! the importer interprets them.

pub mod bolt;
pub mod schema;
pub mod wal;
