//! The integration tests of `make test`: every service, and a failover of real processes.
//!
//! A test belongs here if it takes seconds and needs nothing but the `rusd` binary: no other tool,
//! no root, and nothing that only Linux has.

mod cluster;
mod portable;
mod services;

mod first_steps;

mod embedded;
mod proxy;
