//! Proxies between clients and a cluster. They are not members.
//!
//! | | `rusd gateway start` | `rusd grpc-proxy start` |
//! |---|---|---|
//! | forwards | TCP connections (layer 4) | RPCs (layer 7) |
//! | TLS | passed through | terminated, and re-established to the member |
//! | MemberList returns | the members' own URLs | the proxy's URL |
//! | can restrict clients to a prefix | no | yes |
//! | when a member fails, streams | end | continue |

pub mod balancer;
pub mod endpoints;
pub mod forwarder;
pub mod gateway;
pub mod grpc_proxy;
mod http_routes;
mod keep_alive;
mod member_stream;
pub mod namespace;
mod observe;
pub mod pool;
pub mod resolver;
mod status;
mod upstream;
mod watch;

/// One direction of a streaming RPC.
type Messages<T> = futures::stream::BoxStream<'static, Result<T, tonic::Status>>;

/// The methods that the gRPC proxy serves itself.
mod paths {
    pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
    pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
    pub const OBSERVE: &str = "/v3electionpb.Election/Observe";
    pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
}
