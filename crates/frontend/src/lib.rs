//! What a member serves to clients: etcd's gRPC services, the HTTP endpoints and the metrics. It
//! translates requests and responses; `rusd-server` decides what happens.

// An RPC's future nests those of all layers below it, down to the ReadIndex quorum check. The
// compiler counts each layer against this limit.
#![recursion_limit = "256"]

pub mod grpc;
pub mod http;
pub mod metrics;
pub mod notify;
mod ports;
mod small_calls;
mod stream_task;
mod tls_setup;

pub use ports::{PortError, Ports};
pub use tls_setup::{TlsSetup, TlsSetupError};
