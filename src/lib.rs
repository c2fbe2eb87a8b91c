//! rusd, a distributed key-value store compatible with etcd v3.

// An RPC's future nests those of all layers below it, down to the ReadIndex quorum check. The
// compiler counts each layer against this limit.
#![recursion_limit = "256"]

#[doc(hidden)]
pub mod boot;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod proxy;

#[doc(inline)]
pub use rusd_api as pb;

// Paths that released programs may use.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use rusd_doctor as doctor;
#[doc(hidden)]
pub use {
    rusd_backup as backup,
    rusd_config::{self as config, memory_limit, names},
    rusd_frontend::{grpc, http, metrics},
    rusd_identity as identity,
    rusd_logging::{self as logging, spans},
    rusd_server::{self as server, access},
    rusd_watch::{self as watch, client_stats},
};
