//! Fault injection for clusters, clients and disks, and linearizability checks of the responses.

mod fault;
mod mixture;
mod store_faults;
mod trial;
