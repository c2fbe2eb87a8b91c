//! Cluster operations: membership changes, failover and recovery, with real processes, the real
//! `etcdctl` and `kill -9`.

mod advice;
mod alerts;
mod alone;
mod bridge;
mod changes;
mod command_matrix;
mod commands;
mod conditions;
mod contender;
mod corruption;
mod crashes;
mod ctl_failover;
mod dead_leaders;
mod formats;
mod histories;
mod history_diff;
mod incarnations;
mod large;
mod learners;
mod limits;
mod links;
mod locks;
mod logins;
mod metrics;
mod moving;
mod named;
pub mod operator;
mod overview;
mod partial;
mod peers;
mod quorum_loss;
mod removal;
mod replaced;
mod restored;
mod resumed;
#[allow(dead_code)] // Other tests use the rest of it.
#[path = "../fault/shim.rs"]
mod shim;
mod top;
mod undo;
mod versions;
mod voters;
mod wiped;
mod writer;
