//! The client API's protobuf messages and gRPC services, generated from `proto/etcd`
//! and, for rusd's extensions, `proto/rusd/{inspect,limits}.proto`.

/// The client API.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}
/// Keys and events.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}
/// Users and roles.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod authpb {
    include!("generated/authpb.rs");
}
/// Locks.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}
/// Elections.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}
/// gRPC's health check.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod health {
    include!("generated/grpc.health.v1.rs");
}
/// rusd's introspection service.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod inspect {
    include!("generated/rusd.inspect.rs");
}
/// rusd's rate and storage limits.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod limits {
    include!("generated/rusd.limits.rs");
}
/// The decision about a member whose data differs from the majority's.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod repair {
    include!("generated/rusd.repair.rs");
}
/// The call that raises the store's revision.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod revisions {
    include!("generated/rusd.revisions.rs");
}
/// Standby members, for a second site.
#[allow(missing_docs, clippy::all, clippy::pedantic, rust_2018_idioms)]
pub mod sites {
    include!("generated/rusd.sites.rs");
}

/// Encoded descriptors of all of the above, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/etcd.descriptors.bin");

mod codec;
mod request;
mod response;
mod validation_error;

/// A nested transaction, decoded with a depth limit.
pub type NestedTxn = rusd_storage::command::Nested<etcdserverpb::TxnRequest>;

#[doc(hidden)]
pub use codec::Codec;
#[doc(hidden)]
pub use request::txn;
#[doc(hidden)]
pub use response::{members, put_response, txn_op};
#[doc(hidden)]
pub use validation_error::ValidationError;
