//! Multi-member clusters, and the official clients against them.
//!
//! Each module's head comment describes it; `cargo test --test clusters cluster::` runs a single
//! module.

mod backup;
mod cluster;
mod go_client;
mod rust_client;
