//! A member whose data dir is damaged or belongs to somebody else. It must report this in one
//! sentence that names the file and the remedy, end, and change nothing. Everything that wasn't
//! damaged must be there at the next start.
//!
//! | file | what is wrong |
//! |---|---|
//! | `control` | the small files beside the database are cut, flipped, of a later format, missing |
//! | `copies` | nothing, but it was copied in two passes, or over a newer one |
//! | `database` | sled's file is truncated, flipped, or missing |
//! | `log_disk` | the disk of `--wal-dir` isn't there, or another one |
//! | `offline` | nothing, or anything: commands that inspect it change nothing |
//! | `owners` | the data dir belongs to an etcd or another member, or another process uses it |
//! | `shares` | the file system knows less than that of a disk |
//! | `thin` | the disk refuses writes for a while |
//! | `system` | the system refuses: a file in place of a directory, permissions, a full disk |

mod control;
mod copies;
mod database;
mod log_disk;
mod offline;
mod owners;
mod shares;
mod store;
mod system;
mod thin;
