//! Runs seeds, and reports on them. The variables choose what it does:
//!
//! | variables | what runs |
//! |---|---|
//! | none | the fixed seeds, each twice, and the traces must be equal |
//! | `SEED` | that seed, and its timeline is printed |
//! | `SIM_SEEDS` or `SIM_MINUTES` | a batch on all cores, from `SEED` or a random seed on |
//! | `SIM_REPLAY=1` | each seed twice, and the traces must be equal |
//! | `SIM_ACTOR` | only that actor, or `none`, in every world that suits it |
//! | `SIM_FORMER` | this binary of the previous release as some members, in some seeds |
//! | `SIM_STOP=1` | a batch that ends at its first failure |

use crate::scenario::HISTORY_FILE;
use crate::{SCENARIO_FLAG, commands};
use rusd_sim::protocol::SECOND;
use rusd_sim::{Setup, Trace};
use rusd_testkit::env_number;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

/// The seeds of `cargo test`. Their worlds are small.
const FIXED_SEEDS: [u64; 4] = [13, 1003, 1010, 1015];
/// A batch of at least this many seeds fails if it misses one of the rare paths.
const COVERAGE_SEEDS_MIN: usize = 300;
/// The same for the kinds of log commands.
const COMMAND_SEEDS_MIN: usize = 150;

/// The flags that are left out for a server that lacks them.
const OPTIONAL_FLAGS: [&str; 3] = ["--rusd-repair", "--rusd-compression", "--rusd-storage-format"];

/// The rare paths, each with a phrase of the timeline that shows it.
const RARE_PATHS: &[(&str, &str)] = &[
    ("access ended under a writing user", "a user has written until its access ended"),
    ("certificates renewed", "the certificates were renewed in time"),
    ("certificates expired", "the certificates have expired"),
    ("watch across a client's outage", "the watch has survived"),
    ("waiter behind a cut link", "the waiter has left at its deadline"),
    ("refusal by a limit", "limits have refused"),
    ("quota reached", "the quota is reached"),
    ("revision raised", "the revision is raised"),
    ("copy over a narrow link", "the copier's link is narrow"),
    ("copy ended", "a copy has ended"),
    ("copy stopped by a lost history", "has noticed a lost history"),
    ("crowd of writers", "a crowd has made 500 writes"),
    ("majority accepted", "has accepted the majority's state"),
    ("damage during a change", "a member is damaged during a change"),
    ("scheduled backup restored", "a scheduled backup was restored"),
    ("previous release as a member", "runs the previous release"),
    ("TLS and users", "tokens: Some("),
    ("peer port reported", "peer_port_unreachable"),
    ("write during a fault", "progress during the fault"),
    ("membership change", "the change is complete"),
    ("new cluster forced", "CHANGE ForceNewCluster"),
    ("new voter needed for the quorum", "fails before"),
    ("transfer on slow disks", "the target has won its election"),
    ("blackout after an election", "before the new leader's first sync"),
    ("lease id reused", " reused leases"),
    ("lock acquired by a retry", "acquired by a retry"),
    ("waiter without a lease refused", "refused a waiter without a lease"),
    ("restore", "CHANGE Restore"),
    ("continuous backup restored", "backup restored"),
    ("upload retried", "continuous backup failed, and is retried"),
    ("proposal resubmitted", "resubmitting a proposal"),
    ("peer cannot be dialed", "using its open connections instead"),
    ("leader fails pings", "sends heartbeats but does not respond to pings"),
    ("snapshot installed", "snapshot installed"),
    ("leader without a quorum", "stepped down to follower since quorum is not active"),
    ("read retried", "waiting for ReadIndex response took too long"),
    ("state repaired", "repaired the state"),
    ("member rejoined", "rejoining the cluster under a new ID"),
    ("storage failure", "storage failed"),
    ("journal failure", "journal write failed"),
    ("NOSPACE alarm", "no space for further writes"),
    ("storage format converted", "storage format converted"),
    ("delta logged", "the Raft log holds compare-and-swap deltas"),
    ("deltas purged", "purged all deltas from the Raft log"),
    ("defragmentation", "] defragmented"),
    ("journal replayed", "replaying the journal"),
    ("snapshot transfer failed", "failed to send database snapshot"),
    ("snapshot transfer resumed", "snapshot transfer resumed"),
    ("fast failover", "leader is down (peer port closed)"),
    ("leader leaves a slow disk", "this leader's disk is sick"),
    ("pending voter promoted", "promoted a pending voter"),
    ("lease checkpoint of unknown outcome", "lease checkpoint failed"),
    ("wrong member reached", "the call was meant for another member"),
    ("slow DNS lookup", "slow DNS lookup"),
    ("client turned away", "has turned a client away"),
    ("election waits for all voters", "waits by design"),
    ("link reported down", "link_down"),
    ("overload before recovery", "overloaded: refusing"),
    ("an hour of full service", "is due for an hour"),
    ("wiped member fenced", "has already been bootstrapped"),
    ("rolled-back member fenced", "has lost entries that it had acknowledged"),
];

/// Phrases that fail a run, the most important first.
const FAILURES: [&str; 6] = [
    "SIMULATOR FAILURE",
    "VIOLATION",
    "panicked at",
    "the defragmentation thread exited",
    "differs from the live state",
    // No history is as old as the retention, whatever a clock says.
    "auto compaction",
];
/// Where sled panics if the sync at its close fails. The engine catches that.
const CAUGHT_PANIC: &str = "src/pagecache/logger.rs:467";

#[derive(Default)]
struct Totals {
    seeds: usize,
    simulated_secs: u64,
    failed: Vec<u64>,
    /// In how many seeds each rare path was reached.
    reached: BTreeMap<&'static str, usize>,
    /// In how many seeds each kind of log command was seen to be applied.
    applied: BTreeMap<&'static str, usize>,
}

/// Returns whether all seeds have passed. `arguments` are those of `cargo test`.
pub fn run(arguments: &[String]) -> bool {
    let mut filters = arguments.iter().filter(|argument| !argument.starts_with('-')).peekable();
    let is_filtered_out = filters.peek().is_some() && !filters.any(|filter| filter == "sim");
    if is_filtered_out || arguments.iter().any(|flag| flag == "--list" || flag == "--ignored") {
        return true;
    }
    let is_repeatable = rusd_sim::is_repeatable();
    if !is_repeatable {
        rusd_testkit::skipped("replays of simulations", "they need personality(ADDR_NO_RANDOMIZE)");
    }
    let (seed, replays) = (env_number("SEED"), is_repeatable && env_number("SIM_REPLAY").is_some());
    match (seed, env_number("SIM_SEEDS"), env_number("SIM_MINUTES")) {
        (None, None, None) => batch(FIXED_SEEDS.into_iter(), Duration::MAX, is_repeatable),
        (Some(seed), None, None) => {
            pin_to(cores()[0]);
            let (trace, _, failure) = run_seed(seed, replays, true);
            eprintln!("{}", summary(seed, &trace, failure.as_deref()));
            failure.is_none()
        }
        (first, count, minutes) => {
            let first = first.unwrap_or_else(|| rand::random::<u32>().into());
            let time = minutes.map_or(Duration::MAX, Duration::from_mins);
            batch(first..count.map_or(u64::MAX, |count| first + count), time, replays)
        }
    }
}

fn batch(seeds: impl Iterator<Item = u64> + Send, time: Duration, replays: bool) -> bool {
    println!("simulating {}", rusd_testkit::preloadable_rusd().display());
    let (seeds, totals, started) =
        (Mutex::new(seeds), Mutex::new(Totals::default()), Instant::now());
    let stops = env_number("SIM_STOP").is_some();
    let is_over = || {
        started.elapsed() >= time || (stops && !totals.lock().expect("no panic").failed.is_empty())
    };
    let next = || seeds.lock().expect("no panic").next().filter(|_| !is_over());
    let work = |core| {
        pin_to(core);
        while let Some(seed) = next() {
            let (trace, applied, failure) = run_seed(seed, replays, false);
            println!("{}", summary(seed, &trace, failure.as_deref()));
            let mut totals = totals.lock().expect("no panic");
            totals.seeds += 1;
            totals.simulated_secs += trace.duration / SECOND;
            totals.failed.extend(failure.map(|_| seed));
            for command in commands::all() {
                *totals.applied.entry(command).or_default() +=
                    usize::from(applied.contains(command));
            }
            for (path, phrase) in RARE_PATHS {
                *totals.reached.entry(path).or_default() +=
                    usize::from(trace.timeline.contains(phrase));
            }
        }
    };
    std::thread::scope(|scope| {
        for core in cores() {
            scope.spawn(move || work(core));
        }
    });
    let Totals { seeds, simulated_secs, failed, reached, applied } =
        totals.into_inner().expect("no panic");
    println!("\nseeds that reached each rare path:");
    reached.iter().for_each(|(path, count)| println!("{count:>7} {path}"));
    println!("\nseeds whose logs show each command:");
    applied.iter().for_each(|(command, count)| println!("{count:>7} {command}"));
    let mut is_covered = true;
    let is_whole = std::env::var("SIM_ACTOR").unwrap_or_default().is_empty();
    for (counts, seeds_min) in [(&reached, COVERAGE_SEEDS_MIN), (&applied, COMMAND_SEEDS_MIN)] {
        for (name, _) in
            counts.iter().filter(|(_, count)| is_whole && seeds >= seeds_min && **count == 0)
        {
            println!("FAILED: no seed has reached {name:?}");
            is_covered = false;
        }
    }
    let cpu_secs = cpu_secs();
    println!(
        "{seeds} seeds{}, {simulated_secs} simulated seconds in {cpu_secs:.0} CPU seconds; \
         failed: {failed:?}",
        if replays { ", each run twice" } else { "" }
    );
    failed.is_empty() && is_covered
}

fn summary(seed: u64, trace: &Trace, failure: Option<&str>) -> String {
    let Trace { duration, turns, checksum, .. } = trace;
    let outcome = failure.map_or("passed".into(), |failure| format!("FAILED\n  {failure}"));
    format!(
        "seed {seed}: {} s, {turns} turns, checksum {checksum:08x}, {outcome}",
        duration / SECOND
    )
}

/// The kinds of log commands that a run has applied.
type Applied = BTreeSet<&'static str>;

/// Returns the trace of a seed, its commands, and why it has failed. The files of a failure are
/// kept.
fn run_seed(seed: u64, replays: bool, prints_timeline: bool) -> (Trace, Applied, Option<String>) {
    let (trace, applied, history) = simulate(seed, prints_timeline);
    let first_line = |phrase| {
        trace.timeline.lines().find(|line| line.contains(phrase) && !line.contains(CAUGHT_PANIC))
    };
    let mut failure = FAILURES.into_iter().find_map(first_line).map(|line| line.trim().to_string());
    if !trace.has_passed {
        failure.get_or_insert_with(|| "the scenario has crashed".into());
    }
    let mut files = vec![("timeline.txt", trace.timeline.clone())];
    files.extend(history.map(|history| (HISTORY_FILE, history)));
    if let Some((replay, ..)) =
        replays.then(|| simulate(seed, false)).filter(|(replay, ..)| *replay != trace)
    {
        failure = Some(format!("the replay differs{}", trace.first_difference(&replay)));
        files.push(("replay.txt", replay.timeline));
    }
    let Some(failure) = failure else { return (trace, applied, None) };
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("target/sim/{seed}"));
    std::fs::create_dir_all(&kept).expect("the target directory is writable");
    for (name, text) in files {
        std::fs::write(kept.join(name), text).expect("the target directory is writable");
    }
    (
        trace,
        applied,
        Some(format!("{failure}\n  see {}, or `make sim SEED={seed}`", kept.display())),
    )
}

/// Returns the trace, the commands, and the clients' history if the scenario has left one.
fn simulate(seed: u64, prints_timeline: bool) -> (Trace, Applied, Option<String>) {
    let mut directory = tempfile::Builder::new();
    directory.prefix("rusd-sim-");
    let directory = directory.tempdir_in("/dev/shm").or_else(|_| directory.tempdir());
    let directory = directory.expect("a temporary directory");
    let this = std::env::current_exe().expect("this program has a path");
    let preload = this.with_file_name("librusd_sim_preload.so");
    assert!(preload.exists(), "cargo has not built {}", preload.display());
    let variable = |name| std::env::var(name).unwrap_or_default();
    let former = Some(PathBuf::from(variable("SIM_FORMER"))).filter(|path| path != Path::new(""));
    let has_former = if former.is_some() { "former" } else { "" };
    let arguments = [
        SCENARIO_FLAG.into(),
        seed.to_string(),
        unknown_flags(),
        variable("SIM_ACTOR"),
        has_former.into(),
    ];
    let trace = rusd_sim::run(&Setup {
        seed,
        preload: &preload,
        scenario: (&this, &arguments),
        former: former.as_deref(),
        program: &rusd_testkit::preloadable_rusd(),
        directory: directory.path(),
        prints_timeline,
    });
    let history = std::fs::read_to_string(directory.path().join("0").join(HISTORY_FILE)).ok();
    (trace, commands::applied(directory.path()), history)
}

/// The optional flags that the server lacks, as an earlier release does, separated by commas.
fn unknown_flags() -> String {
    static HELP: LazyLock<String> = LazyLock::new(|| {
        let output = Command::new(rusd_testkit::preloadable_rusd()).arg("--help").output();
        String::from_utf8_lossy(&output.expect("the server is built").stdout).into_owned()
    });
    OPTIONAL_FLAGS
        .into_iter()
        .chain([crate::backup::FLAG])
        .filter(|flag| !HELP.contains(flag))
        .collect::<Vec<_>>()
        .join(",")
}

/// The cores that this process may use.
#[allow(unsafe_code)]
fn cores() -> Vec<usize> {
    // SAFETY: an empty set is all zeros, and its size is passed with it.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        assert_eq!(libc::sched_getaffinity(0, size_of_val(&set), &raw mut set), 0);
        (0..libc::CPU_SETSIZE as usize).filter(|core| libc::CPU_ISSET(*core, &set)).collect()
    }
}

/// Keeps this thread and its children on one core. Only one of them runs at a time, and waking a
/// thread on another core is much slower.
#[allow(unsafe_code)]
fn pin_to(core: usize) {
    // SAFETY: as in `cores`.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(core, &mut set);
        libc::sched_setaffinity(0, size_of_val(&set), &raw const set);
        // A woken thread must not preempt its waker, which is about to wait anyway.
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
    }
}

/// The CPU time of this process and of all its children that have exited.
#[allow(unsafe_code)]
fn cpu_secs() -> f64 {
    let used = |who| {
        // SAFETY: the structure holds only numbers, and the pointer is valid.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            libc::getrusage(who, &raw mut usage);
            usage
        };
        [usage.ru_utime, usage.ru_stime].map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6)
    };
    [libc::RUSAGE_SELF, libc::RUSAGE_CHILDREN].into_iter().flat_map(used).sum()
}
