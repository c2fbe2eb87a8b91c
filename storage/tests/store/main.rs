//! Integration tests of the store: ordering, crash recovery, and realistic sizes.
//!
//! No test here may spawn a process: the child would briefly hold the locks of all open stores, and
//! other tests couldn't reopen theirs.
//!
//! | file | covers |
//! |---|---|
//! | `engine`, `engine_scale` | frames: ordering and sizes |
//! | `segments` | damaged segments, and the cleaning of freed frames |
//! | `indexes` | index files, block maps and overtaken hashes, against a store without them |
//! | `read_costs` | the bytes that a get, a LIST, a compaction and a start read |
//! | `scrub` | files that are damaged or deleted while in use |
//! | `salvage` | merging damaged directories |
//! | `journal` | the write-ahead log on another disk |
//! | `retained` | large entries that stay in the journal |
//! | `format` | compression, and the conversion between storage formats |
//! | `untouched` | read-only and failed opens change no file |
//! | `raft` | openraft's own suite for log stores and state machines |
//! | `apply`, `auth`, `leases`, `large` | applying entries, also with thousands of keys and users |
//! | `garbage` | how much garbage is left, and what counts against the quota |
//! | `deltas` | a compare-and-swap as a delta has the outcome of the plain one |
//! | `limits` | size limits on keys |
//! | `grants` | role permissions, compared with etcd's |
//! | `revision_exhaustion` | running out of revisions |
//! | `snapshot`, `resume` | snapshot transfer, and resuming an interrupted one |
//! | `repair` | replacing a damaged state, and correcting a bit |
//! | `divergence` | Raft safety checks |
//! | `interrupted_replace` | recovery from a partial frame replacement |
//! | `self_check` | the index checked against the disk |
//! | `defragment`, `online_defrag` | defragmentation at startup and while in use |

mod apply;
mod auth;
mod defragment;
mod deltas;
mod divergence;
mod engine;
mod engine_scale;
mod format;
mod garbage;
mod grants;
mod indexes;
mod interrupted_replace;
mod journal;
mod large;
mod leases;
mod limits;
mod online_defrag;
mod raft;
#[cfg(target_os = "linux")]
mod read_costs;
mod repair;
mod resume;
mod retained;
mod revision_exhaustion;
mod salvage;
mod scrub;
mod segments;
mod self_check;
mod snapshot;
mod untouched;
