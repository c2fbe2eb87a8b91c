//! Protobuf code generation, without `protoc`.
//!
//! The code is checked in, so that each crate builds without this one, also when it is vendored.
//! `RUSD_REWRITE=1 cargo test -p rusd-proto` regenerates it; without the variable the same test
//! fails if it is stale.

mod client;
mod client_api;
mod log;
mod peers;

use std::error::Error;
use std::path::Path;

/// Generates one crate's code into the first directory from the `.proto` files in the second.
pub type Generator = fn(&Path, &Path) -> Result<(), Box<dyn Error>>;

/// The checked-in directories, relative to the repository root, with their generators.
pub const CHECKED_IN: [(&str, Generator); 4] = [
    ("crates/api/src/generated", client_api::generate),
    ("crates/client/src/generated", client::generate),
    ("network/src/generated", peers::generate),
    ("storage/src/command/generated", log::generate),
];
