//! rusd, a distributed key-value store compatible with etcd v3.
//!
//! A [`Member`] is a complete server inside your program, and any etcd client can connect to it.
//! A [`Cluster`] runs several on free ports, for tests.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let member = rusd::Member::builder("data").start().await?;
//! member.client().await?.put("greeting", "hello").await?;
//! member.shutdown().await?; // Its threads, ports and locks are free.
//! # Ok(()) }
//! ```
//!
//! The process stays yours: a member never exits it, handles no signals, reads no `ETCD_*`
//! variables, and installs no allocator, panic hook or logger. It logs through [`tracing`], and
//! reports a fatal fault as an [`Error`].
//!
//! The default feature `cli` is the `rusd` binary. A library user turns it off with
//! `default-features = false`.

// An RPC's future nests those of all layers below it, down to the ReadIndex quorum check. The
// compiler counts each layer against this limit.
#![recursion_limit = "256"]

#[doc(hidden)]
pub mod boot;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;

mod compat;
mod member;

// Only the benchmarks use it, but a dev-dependency cannot be optional.
#[cfg(feature = "micro-benchmarks")]
use criterion as _;

pub use member::{Client, Cluster, ClusterBuilder, Error, ErrorKind, Member, MemberBuilder};
#[doc(inline)]
pub use rusd_api as pb;

#[doc(hidden)]
pub use compat::{
    backup,
    config::{self, memory_limit, names},
    grpc, http, identity,
    logging::{self, spans},
    metrics,
    server::{self, access},
    watch::{self, client_stats},
};
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use compat::{doctor, proxy};
