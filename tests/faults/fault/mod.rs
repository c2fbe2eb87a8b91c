//! Fault injection into real processes, networks, disks and clocks.
//!
//! ```text
//! World      a cluster whose network, disks and clocks the test controls         (world)
//!   Network  namespaces, with packets relayed by the test           (network, namespace)
//!   Shim     an LD_PRELOAD library: disk faults, clock skew, crashes              (shim)
//!   Disk     a loop device: power loss, full disk                                 (disk)
//! Nemesis    draws faults from a seed, heals them, measures recovery    (nemesis, kinds)
//!   families kinds of faults: processes, partitions, disks, membership, restores
//! ```
//!
//! Each test here injects one fault into a real cluster: the members must recover, and the checkers
//! in `tests/support/src/linearizability` must find no violation. `each_kind` injects every kind
//! once, in isolation; the other files have one scenario per fault. Slow tests are ignored by
//! default, and run by `make check ONLY=faults LONG=1`.
#![allow(dead_code)] // The clients and checkers have more than these tests need.

pub mod disks;
pub mod kinds;
pub mod membership;
pub mod namespace;
pub mod nemesis;
pub mod network;
pub mod partitions;
pub mod processes;
pub mod restores;
pub mod world;

mod disk_failures;
mod each_kind;
mod full_disks;
mod interrupted;
mod leaders;
mod leases;
