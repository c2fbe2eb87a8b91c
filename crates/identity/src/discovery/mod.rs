//! Cluster discovery: finds the initial members without `--initial-cluster`, in DNS SRV records or
//! in a discovery service (a registry in another cluster). It runs only at a member's first start;
//! afterwards the data dir has the result.
//!
//! | | `--discovery-srv` | `--discovery-endpoints` |
//! |---|---|---|
//! | the members are listed by | the DNS zone | each member itself |
//! | their ids derive from | `--initial-cluster-token` | `--discovery-token` |
//! | so ids are those of | the same `--initial-cluster` | the same, with that token |
//! | a member that joins later | looks them up again | is rejected, as in etcd |

pub mod registry;
mod service;
pub mod srv;
