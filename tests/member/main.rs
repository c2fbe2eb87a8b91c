//! Single-member tests: startup and shutdown, flags, ports, input validation and disk usage.

#![recursion_limit = "256"]

mod boot;
mod flags;
mod fuzz;
mod gateway;
mod limits;
mod robustness;
mod security;
mod space;
