//! Failover and membership changes, with real processes and `kill -9`.

mod crashes;
mod dead_leaders;
mod failover;
mod named;
mod overview;
mod quorum_loss;
mod removal;
