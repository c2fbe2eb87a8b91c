//! Jepsen-style linearizability tests. Concurrent clients and watchers use all members of real
//! clusters under random faults. Their history is recorded and verified by checkers, which have
//! their own tests.
//!
//! ```text
//! workload, clients              which requests go to which member
//! perform, json                  how they go there: as gRPC, or through the JSON gateway
//! bulk                           an additional workload of tens of thousands of keys
//! watchers                       recorded watch events, which give the log
//! history, model                 what was observed, and what a correct store does
//! checker, owners, order         check by revisions: everything must be explained
//! search                         checks by values alone, without trusting revisions
//! watch_checker                  etcd's watch guarantees
//! lease_clients, lease_checker   leases neither expire early nor live forever
//! lineage                        what a new incarnation of a cluster must keep of an old one
//! settle, recording              convergence after a run; all clients and checkers together
//! ```
//!
//! `tests/faults` runs them on real processes, and `tests/sim` on simulated ones.

pub mod bulk;
pub mod checker;
#[cfg(test)]
mod checker_tests;
pub mod clients;
pub mod history;
pub mod json;
pub mod lease_checker;
#[cfg(test)]
mod lease_checker_tests;
pub mod lease_clients;
pub mod lineage;
#[cfg(test)]
mod lineage_tests;
pub mod model;
pub mod order;
pub mod owners;
pub mod perform;
pub mod recording;
pub mod search;
pub mod settle;
pub mod watch_checker;
#[cfg(test)]
mod watch_checker_tests;
pub mod watchers;
pub mod wire;
pub mod workload;
