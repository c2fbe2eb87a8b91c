//! Multi-member clusters, and the official clients against them.

mod backup;
mod clients_page;
mod cluster;
mod go_client;
mod pods;
mod rust_client;
