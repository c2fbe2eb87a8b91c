//! Backup and restore: scheduled snapshot files, the archive in object storage (`continuous`), and
//! the offline tools that read a backup or make a data dir from it.

pub mod backup_dir;
pub mod continuous;
mod file_type;
pub mod hash;
pub mod high_water;
pub mod in_place;
pub mod inspect;
pub mod keys;
pub mod members;
pub mod migrate;
pub mod range_snapshot;
pub mod restore;
pub mod rewrite;
pub mod salvage;
mod source;
pub mod status;

// Paths below `rusd::backup` that released programs may use.
#[doc(hidden)]
pub use {
    rusd_migration::{takeover, to_etcd},
    rusd_snapshot::export,
};
