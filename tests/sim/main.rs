//! Deterministic simulation of whole clusters: see docs/testing.md. The members are the real
//! binary, on the simulated operating system of `crates/sim/`.
//!
//! ```text
//! runner       outside the simulation: runs seeds, compares replays, counts rare paths
//! scenario     inside: clients, episodes of faults, the final checks
//! world        what a seed chooses: members, links, disks, flags, load, kinds of faults
//! cluster      the members' processes, and which of them may exit
//! second_cluster  one more member, to copy from and to
//! security     certificates and users
//! actors/      one file for each workload that only some seeds have. A new feature begins here.
//! commands     which kinds of log commands a run has applied
//! faults       injecting and healing
//! names        DNS: stale and swapped records, silent name servers, addresses that drop packets
//! damage       damaged files, reads and messages; reported health
//! membership   an operator who adds, removes and replaces members
//! leases       long leases with reused ids, across faults and leader transfers
//! transfers    a snapshot transfer that is interrupted
//! elections    before the first fault: no election without cause, and one for a transfer
//! checks       progress, recovery, one leader in a term, equal hashes
//! service      after the last fault: full service, no alarm, and the loss of a member
//! balancer     a client like etcd's, which must leave a member that cannot serve
//! status       what `rusd status` says, against what is true
//! backup       continuous backup to `object_store`, a faulty S3, and restores from it
//! ```

mod actors;
mod backup;
mod balancer;
mod checks;
mod cluster;
mod commands;
mod damage;
mod elections;
mod faults;
mod leases;
mod membership;
mod names;
mod runner;
mod scenario;
mod second_cluster;
mod security;
mod service;
mod status;
mod transfers;
mod world;

use std::process::ExitCode;

/// The argument with which the runner starts this program inside a simulation.
const SCENARIO_FLAG: &str = "--scenario";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let has_passed = match arguments.as_slice() {
        [flag, seed, unknown_flags, actor, former] if flag == SCENARIO_FLAG => {
            scenario::run(seed.parse().expect("a seed"), unknown_flags, actor, !former.is_empty())
        }
        _ => runner::run(&arguments),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
