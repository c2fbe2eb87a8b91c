//! Multi-member clusters, and the official clients against them.

mod backup;
mod cluster;
mod go_client;
mod rust_client;
