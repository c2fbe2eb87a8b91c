//! Fault injection for clusters, clients and disks, and linearizability checks of the responses.
//!
//! Each module's head comment describes it; `cargo test --test faults fault::` runs a single
//! module.

mod fault;
mod mixture;
mod store_faults;
mod trial;
