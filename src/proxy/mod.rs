//! Proxies between clients and a cluster. They are not members.
//!
//! | | `rusd gateway start` | `rusd grpc-proxy start` |
//! |---|---|---|
//! | forwards | TCP connections (layer 4) | RPCs (layer 7) |
//! | TLS | passed through | terminated, and re-established to the member |
//! | MemberList returns | the members' own URLs | the proxy's URL |
//! | can restrict clients to a prefix | no | yes |

pub mod balancer;
pub mod endpoints;
pub mod gateway;
pub mod grpc_proxy;
mod http_routes;
pub mod namespace;
pub mod pool;
mod upstream;
