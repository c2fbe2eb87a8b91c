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
mod corruption;
mod ctl_failover;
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
mod partial;
mod peers;
mod replaced;
mod restored;
mod resumed;
mod top;
mod undo;
mod undo_kubernetes;
mod versions;
mod voters;
mod wiped;
