//! Tests that compare rusd with a real etcd, or use data written by one.
//!
//! Each module's head comment describes it; `cargo test --test beside_etcd conformance::` runs a
//! single module.

mod conformance;
mod etcd_files;
