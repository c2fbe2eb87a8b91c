//! rusd, a distributed key-value store compatible with etcd v3. This crate holds the server: client
//! APIs, timers, policy, files and flags. `rusd-storage` holds the replicated state machine, and
//! `rusd-network` the Raft transport between members.

// An RPC's future nests those of all layers below it, down to the ReadIndex quorum check. The
// compiler counts each layer against this limit.
#![recursion_limit = "256"]

pub mod access;
pub mod backup;
pub mod boot;
pub mod cli;
pub mod client_stats;
pub mod config;
pub mod doctor;
pub mod grpc;
pub mod http;
pub mod identity;
pub mod logging;
pub mod memory_limit;
pub mod metrics;
pub mod names;
pub mod pb;
pub mod proxy;
pub mod server;
pub mod spans;
pub mod watch;

#[cfg(test)]
#[path = "../tests/fuzz/mutate.rs"]
mod mutate;
