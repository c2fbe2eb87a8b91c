//! File compatibility with the real etcd, in both directions: snapshots and data dirs.
//!
//! | file | covers |
//! |---|---|
//! | `dataset` | fills a server with realistic data, and reads what two servers must agree on |
//! | `round` | etcd -> rusd -> etcd -> rusd by snapshot files |
//! | `bumped` | restores with a revision bump |
//! | `takeover` | rusd starts on the data dir of a stopped, killed or restored etcd |
//! | `tail` | the entries of its log that a takeover translates |
//! | `rolling` | three members are replaced one at a time, as under kubeadm, and rolled back |
//! | `rollout` | the same, driven by readiness probes, as in a StatefulSet |
//! | `markers` | what start scripts and a real etcd find in a rusd data dir |
//! | `platforms` | the habits of platforms, on etcd and on rusd with `--rusd-drop-in` |
//! | `load` | clients that write, watch and keep leases alive while servers are replaced |
//! | `live` | live migration from etcd to rusd under that load |
//! | `preflight` | the checks before etcd is stopped, and their dry run |
//! | `upgrade` | rolling upgrades from the last release, and migration to an older etcd |
//! | `kept` | stores written by earlier releases |
//! | `damaged` | truncated, corrupt and non-snapshot files |
//! | `backup_settings` | their flags, and rusd's other flags, in a configuration file |
//! | `backups` | periodic backups |
//! | `keys` | output of `rusd snapshot get` and `status --prefixes` for all these files |

mod backup_settings;
mod backups;
mod bitnami;
mod bumped;
mod damaged;
pub mod dataset;
mod kept;
mod keys;
mod live;
pub mod load;
mod markers;
mod platforms;
mod preflight;
mod rolling;
mod rollout;
pub mod round;
mod tail;
mod takeover;
mod upgrade;
