//! Startup with a corrupt or foreign data dir. The member must log one error that names the file
//! and the remedy, exit, and change nothing. All undamaged data must be there at the next start.
//!
//! | file | fault |
//! |---|---|
//! | `control` | the control files are truncated, bit-flipped, of a later format, or missing |
//! | `copies` | none, but the data dir was copied in two passes, or over a newer one |
//! | `database` | sled's file is truncated, bit-flipped, or missing |
//! | `log_disk` | the `--wal-dir` disk is missing or has changed |
//! | `offline` | any or none: inspection commands change nothing |
//! | `owners` | the data dir belongs to an etcd or another member, or another process uses it |
//! | `salvage` | every member is damaged |
//! | `segments` | a segment is missing or damaged, or cannot be written; also while running |
//! | `shares` | the file system lacks features of a local one |
//! | `thin` | the disk fails writes temporarily |
//! | `system` | OS errors: a file in place of a directory, permissions, a full disk |

mod control;
mod copies;
mod database;
mod log_disk;
mod offline;
mod owners;
mod salvage;
mod segments;
mod shares;
mod store;
mod system;
mod thin;
