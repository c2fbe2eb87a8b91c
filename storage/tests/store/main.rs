//! What a store keeps: in order, after a crash, and at the sizes that users have.
//!
//! No test here may start a process: for a moment it would hold the locks of all stores that are
//! open, and others couldn't open theirs again.
//!
//! | file | what |
//! |---|---|
//! | `engine`, `engine_scale` | frames in sled: order, and sizes |
//! | `journal` | what is promised on another disk |
//! | `untouched` | what only reads, or refuses, changes no file |
//! | `raft` | openraft's own suite for log stores and state machines |
//! | `apply`, `auth`, `leases`, `large` | what entries do, also to thousands of keys and users |
//! | `limits` | how much keys may hold |
//! | `grants` | what grants make of roles, beside etcd's own answers |
//! | `last` | revisions that are used up |
//! | `snapshot`, `resume` | how the state comes to another member, and goes on after it broke off |
//! | `contradictions` | what consensus never asks for, and stores that no member leaves behind |
//! | `anew`, `self_check` | starts after half a replacement, an index compared with its disk |
//! | `defragment`, `smaller` | a smaller file, made at a start or while the store is in use |

mod anew;
mod apply;
mod auth;
#[path = "../common/mod.rs"]
mod common;
mod contradictions;
mod defragment;
mod engine;
mod engine_scale;
mod grants;
mod journal;
mod large;
mod last;
mod leases;
mod limits;
mod raft;
mod resume;
mod self_check;
mod smaller;
mod snapshot;
mod untouched;
