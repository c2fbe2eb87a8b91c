//! rusd's own commands for operating a cluster. They take etcdctl's flags and variables, through
//! [`rusd_ctl::native`], and know nothing of the server.
//!
//! | commands | where |
//! |---|---|
//! | `rusd status` | `status/` |
//! | `rusd top` | `top/` |
//! | `rusd ui` | `ui.rs` |
//! | `rusd limit` | `limits/` |
//! | `rusd history`, `rusd diff`, `rusd undo`, `rusd snapshot get` | `undo/` |
//! | `rusd copy` | `copy/` |
//! | `rusd add`, `rusd replace`, `rusd promote`, `rusd switch` | `members/` |
//! | `rusd to-etcd` | `to_etcd.rs` |

pub mod admin;
pub mod copy;
pub mod divergence;
mod kv;
pub mod limits;
pub mod members;
mod prompt;
pub mod status;
pub mod to_etcd;
pub mod top;
pub mod ui;
pub mod undo;
