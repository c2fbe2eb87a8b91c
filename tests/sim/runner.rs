//! Runs seeds, and reports on them. The variables choose what it does:
//!
//! | variables | what runs |
//! |---|---|
//! | none | the fixed seeds, each twice, and the traces must be equal |
//! | `SEED` | that seed, and its timeline is printed |
//! | `SIM_SEEDS` or `SIM_MINUTES` | a batch on all cores, from `SEED` or a random seed on |
//! | `SIM_REPLAY=1` | each seed twice, and the traces must be equal |
//! | `SIM_FOCUS` | what `World::focus_on` keeps or makes frequent, or `none` |
//! | `SIM_FORMER` | this binary of the previous release as some members, in some seeds |
//! | `SIM_STOP=1` | a batch that ends at its first failure |

use crate::coverage::Coverage;
use crate::history::HISTORY_FILE;
use crate::world::FEATURES;
use crate::{SCENARIO_FLAG, actors, commands, edges, faults, operations};
use rusd_sim::protocol::SECOND;
use rusd_sim::{Setup, Trace};
use rusd_testkit::env_number;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The seeds of `cargo test`. They are few, because an unoptimized run is slow.
const FIXED_SEEDS: [u64; 4] = [13, 1003, 1010, 1015];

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
/// A start survives this loss, so only its log shows a journal that was freed too early.
const JOURNAL_LOSS: &str = "a journal with applied entries is damaged or missing";
/// The faults that excuse it.
const FILE_DAMAGES: [&str; 4] =
    ["FAULT FlippedBit at", "FAULT ShortFile", "FAULT MissingFile", "FAULT Disk(ReadErrors)"];
/// Where sled panics if the sync at its close fails. The engine catches that.
const CAUGHT_PANIC: &str = "src/pagecache/logger.rs:467";

#[derive(Default)]
struct Totals {
    seeds: usize,
    simulated_secs: u64,
    failed: Vec<u64>,
    coverage: Coverage,
}

/// Returns whether all seeds have passed. `arguments` are those of `cargo test`.
pub fn run(arguments: &[String]) -> bool {
    let mut filters = arguments.iter().filter(|argument| !argument.starts_with('-')).peekable();
    let is_filtered_out = filters.peek().is_some() && !filters.any(|filter| filter == "sim");
    if is_filtered_out || arguments.iter().any(|flag| flag == "--list" || flag == "--ignored") {
        return true;
    }
    check_focus();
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
            totals.coverage.add(&trace.timeline, &applied);
            totals.coverage.print_progress(former().is_some());
        }
    };
    std::thread::scope(|scope| {
        for core in cores() {
            scope.spawn(move || work(core));
        }
    });
    let Totals { seeds, simulated_secs, failed, coverage } = totals.into_inner().expect("no panic");
    let is_covered = coverage.report(!variable("SIM_FOCUS").is_empty(), former().is_some());
    let (cpu_secs, injections) = (cpu_secs(), coverage.injections);
    println!(
        "\n{seeds} seeds{}, {simulated_secs} simulated seconds, {injections} faults and operations \
         in {cpu_secs:.0} CPU seconds; failed: {failed:?}",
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
    let (trace, applied, history) = simulate(seed, replays, prints_timeline);
    let first_line = |phrase| {
        trace.timeline.lines().find(|line| line.contains(phrase) && !line.contains(CAUGHT_PANIC))
    };
    let has_damage = FILE_DAMAGES.iter().any(|fault| trace.timeline.contains(fault));
    let mut phrases = FAILURES.into_iter().chain((!has_damage).then_some(JOURNAL_LOSS));
    let mut failure = phrases.find_map(first_line).map(|line| line.trim().to_string());
    if !trace.has_passed {
        failure.get_or_insert_with(|| "the scenario has crashed".into());
    }
    let mut files = vec![("timeline.txt", trace.timeline.clone())];
    files.extend(history.map(|history| (HISTORY_FILE, history)));
    if let Some((replay, ..)) =
        replays.then(|| simulate(seed, true, false)).filter(|(replay, ..)| *replay != trace)
    {
        failure = Some(format!("the replay differs{}", trace.first_difference(&replay)));
        files.push(("replay.txt", replay.timeline));
    }
    let Some(failure) = failure else { return (trace, applied, None) };
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("target/seeds/{seed}"));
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

/// Finds the library that cargo has built for this test. Cargo names only binaries to a test, and
/// keeps each build in `build/PACKAGE/HASH/out`. So this takes the newest build.
fn preload(test: &Path) -> PathBuf {
    let builds = test.ancestors().nth(4).expect("cargo's directories").join("rusd-sim-preload");
    let libraries = std::fs::read_dir(&builds).into_iter().flatten().filter_map(|build| {
        let library = build.ok()?.path().join("out/librusd_sim_preload.so");
        Some((library.metadata().ok()?.modified().ok()?, library))
    });
    let newest = libraries.max().map(|(_, library)| library);
    newest.unwrap_or_else(|| panic!("cargo has not built the library in {}", builds.display()))
}

/// Returns the trace, the commands, and the clients' history if the scenario has left one.
fn simulate(
    seed: u64,
    keeps_steps: bool,
    prints_timeline: bool,
) -> (Trace, Applied, Option<String>) {
    let mut directory = tempfile::Builder::new();
    directory.prefix("rusd-sim-");
    let directory = directory.tempdir_in("/dev/shm").or_else(|_| directory.tempdir());
    let directory = directory.expect("a temporary directory");
    let this = std::env::current_exe().expect("this program has a path");
    let preload = preload(&this);
    let former = former();
    let has_former = if former.is_some() { "former" } else { "" };
    let arguments =
        [SCENARIO_FLAG.into(), seed.to_string(), variable("SIM_FOCUS"), has_former.into()];
    let trace = rusd_sim::run(&Setup {
        seed,
        preload: &preload,
        scenario: (&this, &arguments),
        former: former.as_deref(),
        program: &rusd_testkit::preloadable_rusd(),
        directory: directory.path(),
        keeps_steps,
        prints_timeline,
    });
    let history = std::fs::read_to_string(directory.path().join("0").join(HISTORY_FILE)).ok();
    (trace, commands::applied(directory.path()), history)
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// The binary of the previous release.
fn former() -> Option<PathBuf> {
    Some(variable("SIM_FORMER")).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Panics if the focus has a name that means nothing.
fn check_focus() {
    let features = FEATURES.iter().map(|(feature, _)| format!("{feature:?}"));
    let operations = operations::ALL.iter().map(|(operation, _)| format!("{operation:?}"));
    let edges = edges::ALL.iter().map(|(edge, _)| format!("{edge:?}"));
    let faults = faults::ALL.iter().map(|fault| format!("{fault:?}"));
    let others = actors::loner_names().chain(["none"]).map(String::from);
    let known = Vec::from_iter(features.chain(operations).chain(edges).chain(faults).chain(others));
    for name in variable("SIM_FOCUS").split_terminator(',') {
        assert!(known.iter().any(|it| it == name), "FOCUS has {name}, which is none of {known:?}");
    }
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
