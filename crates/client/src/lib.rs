//! The client of etcd's API that rusd's commands, discovery, takeover and proxy share. Its retries
//! and error messages match those of etcd's Go client.
//!
//! | file | contents |
//! |---|---|
//! | `client.rs` | logins, unary RPCs and their retries |
//! | `balancer.rs` | the choice of an endpoint, and failover |
//! | `connect.rs`, `preface.rs` | a connection to one endpoint, and when it is ready |
//! | `rpc.rs`, `codec.rs` | the RPC table, and encoding |
//! | `stream.rs` | streaming RPCs |
//! | `watch.rs` | watches that resume after a reconnect |
//! | `lease.rs` | lease keep-alive and sessions |
//! | `http1.rs` | HTTP GET |
//! | `pb.rs`, `serializers.rs` | the messages, and their JSON |
//! | `error.rs` | errors |

mod balancer;
mod client;
mod codec;
mod connect;
mod error;
pub mod http1;
mod lease;
pub mod pb;
mod preface;
mod rpc;
pub mod serializers;
mod stream;
#[cfg(test)]
mod tests;
mod watch;

pub use balancer::{WhenDown, was_not_processed};
pub use client::{Client, ClientInner, Deadline, FailureHook, Options, User, with_deadline};
pub use codec::{RawCodec, unary};
pub use connect::{EndpointConnector, KeepAlive, channel, urls_of};
pub use error::{
    COMPACTED, ConnectError, DEADLINE_EXCEEDED, LEASE_NOT_FOUND, NO_LEADER, NO_RESPONSE,
    NOT_FOR_LEARNERS, NoEndpoints, PERMISSION_DENIED, ROOT_ROLE_NOT_GRANTED, RpcError, TOO_LARGE,
    TOO_MANY_OPS,
};
pub use lease::{Session, keep_alive};
pub use rpc::{Method, method, prefix_end};
pub use stream::Responses;
pub use tonic::Code;
pub use watch::{WatchStream, WatchUpdate, Watcher};

/// The header by which a standby marks its responses, with the value `standby`.
pub const ROLE_HEADER: &str = "rusd-role";
/// How a gateway asks for a member's role. The status is 200 for a voter, and otherwise 503. rusd
/// also responds on a TLS port, where it accepts no other plaintext.
pub const ROLE_REQUEST: &[u8] =
    b"GET /readyz/non_learner HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
