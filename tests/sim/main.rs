//! Deterministic simulation of whole clusters: see docs/testing.md. The members are the real
//! binary, on the simulated operating system of `crates/sim/`.
//!
//! ```text
//! runner       outside the simulation: runs seeds, and compares replays
//! coverage     what a batch has reached: pairs, rare paths, flags, and `commands` of the log
//! scenario     inside: the life of a deployment, and the final checks
//! world        what a seed chooses: features, members, links, disks, faults, operations
//! cluster      the members' processes and roles; `requests` to them; `proxies` before them
//! security     certificates and users
//! history      the recorded clients, across all incarnations of the cluster
//! episodes     a few `faults` at a time. Those of DNS are in `names`.
//! edges/       episodes that steer into a rare situation
//! operations/  what an operator does. A new command begins here.
//! operator     runs a command, and checks what holds for all commands
//! actors/      workloads with a property of their own. Some keep a `ledger` of their writes.
//! pairs        which features, operations and faults have met
//! leases       long leases with reused ids, across faults and leader transfers
//! elections    before the first fault: no election without cause, and one for a transfer
//! checks       progress, recovery, roles, one leader in a term, equal hashes
//! service      after the last fault: full service, no alarm, and the loss of a member
//! routes       the same for clients of both sites and of the proxies, by etcd's `balancer`
//! status       what `rusd status` says and advises, against what is true
//! backup       continuous backup to `object_store`, a faulty S3, and restores from it
//! audit        the audit log
//! ```

mod actors;
mod audit;
mod backup;
mod balancer;
mod checks;
mod cluster;
mod commands;
mod coverage;
mod edges;
mod elections;
mod episodes;
mod faults;
mod history;
mod leases;
mod ledger;
mod names;
mod operations;
mod operator;
mod pairs;
mod proxies;
mod requests;
mod routes;
mod runner;
mod scenario;
mod security;
mod service;
mod status;
mod world;

use std::process::ExitCode;

/// The argument with which the runner starts this program inside a simulation.
const SCENARIO_FLAG: &str = "--scenario";
/// Without optimization, the nested futures of an operation overflow the stack of a main thread.
const SCENARIO_STACK_BYTES: usize = 256 << 20;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let has_passed = match arguments.as_slice() {
        [flag, seed, focus, former] if flag == SCENARIO_FLAG => {
            let (seed, focus) = (seed.parse().expect("a seed"), focus.clone());
            let has_former = !former.is_empty();
            let thread = std::thread::Builder::new().stack_size(SCENARIO_STACK_BYTES);
            let running = thread.spawn(move || scenario::run(seed, &focus, has_former));
            running.expect("a thread").join().unwrap_or(false)
        }
        _ => runner::run(&arguments),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
