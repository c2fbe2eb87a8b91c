//! Protobuf code generation, without `protoc`.
//!
//! The top-level `build.rs` generates the client API at build time. The code for `client`, `network`
//! and `storage` is checked in, so that those crates compile without waiting for this one.
//! `RUSD_REWRITE=1 cargo test -p rusd-proto` regenerates it; without the variable the same test
//! fails if it is stale.

mod client;
pub mod client_api;
mod log;
mod peers;

use std::error::Error;
use std::path::Path;

/// Generates one crate's code into the first directory from the `.proto` files in the second.
pub type Generator = fn(&Path, &Path) -> Result<(), Box<dyn Error>>;

/// The checked-in directories, relative to the repository root, with their generators.
pub const CHECKED_IN: [(&str, Generator); 3] = [
    ("crates/client/src/generated", client::generate),
    ("network/src/generated", peers::generate),
    ("storage/src/command/generated", log::generate),
];
