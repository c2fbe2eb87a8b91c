//! Single-member tests: startup and shutdown, flags, ports, input validation and disk usage.
//!
//! Each module's head comment describes it; `cargo test --test member boot::` runs a single module.

mod boot;
mod flags;
mod fuzz;
mod gateway;
mod limits;
mod robustness;
mod security;
mod space;
