//! Crash tests for the engine: SIGKILL and power cuts. A child process writes and reports what was
//! acknowledged; the test kills it at a random time, opens the store, and compares.
//!
//! The child is this same binary running the ignored test `child`. `RUSD_ROUNDS=200` runs more
//! rounds, and `SEED=7` sets the seed.

mod descriptors;
mod power;
mod workload;

use rusd_testkit::rng::Rng;
use rusd_testkit::seed;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use workload::Survivors;

/// What the child has reported so far.
#[derive(Default)]
pub struct Reported {
    /// The term of each acknowledged entry, by its index.
    acked: BTreeMap<u64, u64>,
    vote: u64,
    /// The last requested purge floor.
    floor: u64,
    acks: u64,
    /// How often it has reached the step at which it kills itself.
    kills: u64,
}

impl Reported {
    fn record(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        match (words[0], words.len()) {
            ("A", 4) => self.acked.extend((number(2)..=number(3)).map(|index| (index, number(1)))),
            ("T", 2) => drop(self.acked.split_off(&number(1))),
            ("V", 2) => self.vote = number(1),
            ("P", 2) => self.floor = self.floor.max(number(1)),
            ("K", 1) => self.kills += 1,
            _ => return,
        }
        self.acks += 1;
    }

    /// Checks that nothing acknowledged is missing. The next round starts from what survived.
    fn compare(&mut self, survivors: &Survivors, round: u64) {
        let from = survivors.first;
        assert!(
            from <= self.floor + 1,
            "round {round}: purged before {from}, asked for {}",
            self.floor
        );
        for (index, term) in self.acked.range(from..) {
            assert_eq!(
                survivors.terms.get(index),
                Some(term),
                "round {round}: acknowledged entry {index} of term {term}"
            );
        }
        assert!(
            survivors.vote >= self.vote,
            "round {round}: vote {} was acknowledged, {} is there",
            self.vote,
            survivors.vote
        );
        self.acked = survivors.terms.clone();
        self.vote = survivors.vote;
        self.floor = self.floor.max(from.saturating_sub(1));
    }
}

/// A running child process and the lines that it prints.
pub struct ChildProcess {
    child: Child,
    lines: Receiver<String>,
}

impl ChildProcess {
    fn start(directory: &Path, seed: u64, format: u64, die_at: &str) -> Self {
        let mut child = Command::new(std::env::current_exe().expect("this binary"))
            .args(["--exact", "child", "--ignored", "--nocapture", "--test-threads=1"])
            .env("RUSD_CHILD_DIRECTORY", directory)
            .env("RUSD_CHILD_SEED", seed.to_string())
            .env("RUSD_CHILD_FORMAT", format.to_string())
            .env("RUSD_CHILD_DIE_AT", die_at)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("a child");
        let out = BufReader::new(child.stdout.take().expect("piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let work = Self { child, lines };
        while work.lines.recv().is_ok_and(|line| !line.ends_with("opening")) {}
        work
    }

    /// Reads up to `lines` lines, until the timeout expires or the child exits.
    #[allow(clippy::disallowed_methods)] // The clock only chooses when to kill.
    fn read_reports(&self, reported: &mut Reported, lines: u64, time: Duration) {
        let end = Instant::now() + time;
        for _ in 0..lines {
            match self.lines.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok(line) => reported.record(&line),
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Kills the child and reads its remaining lines. Unless `quiet`, the child must not have
    /// failed by itself.
    fn kill(mut self, reported: &mut Reported, quiet: bool) {
        let _ = self.child.kill();
        let output = self.child.wait_with_output().expect("the child's end");
        self.lines.iter().for_each(|line| reported.record(&line));
        let words = String::from_utf8_lossy(&output.stderr);
        assert!(quiet || !words.contains("panicked"), "the child failed:\n{words}");
    }
}

/// Only one test may run at a time: a child that another test forks would inherit the lock of this
/// test's directory for a moment.
static SERIAL: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// The storage format that the child converts to, or stays at.
fn format_of(round: u64) -> u64 {
    [3, 3, 2, 2, 3, 3, 1, 3][round as usize % 8]
}

/// When to kill the child: mostly while it works, and often while it opens the store.
fn kill_point(rng: &mut Rng) -> (u64, Duration) {
    if rng.below(3) == 0 {
        (u64::MAX, Duration::from_micros(rng.below(30_000)))
    } else {
        (rng.below(150), Duration::from_secs(5))
    }
}

#[test]
fn a_killed_member_keeps_what_it_acknowledged() {
    let _alone = SERIAL.lock();
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("member");
    let mut rng = Rng::new(seed());
    let mut reported = Reported::default();
    for round in 0..number("RUSD_ROUNDS", 8) {
        let work = ChildProcess::start(&path, rng.next(), format_of(round), "");
        let (lines, time) = kill_point(&mut rng);
        work.read_reports(&mut reported, lines, time);
        work.kill(&mut reported, false);
        reported.compare(&workload::survivors(&path), round);
    }
    println!("{} acknowledged steps, all there", reported.acks);
    assert!(reported.acks > 0, "the child did nothing");
}

#[test]
fn a_kill_at_any_step_of_an_install_leaves_the_old_or_the_new_store() {
    let _alone = SERIAL.lock();
    for format in [2, 3] {
        for step in ["keys copied", "log copied", "synced", "pointed", "done"] {
            let directory = tempfile::tempdir().expect("a directory");
            let path = directory.path().join("member");
            let mut reported = Reported::default();
            let work = ChildProcess::start(&path, 11, format, &format!("switch: {step}"));
            work.read_reports(&mut reported, u64::MAX, Duration::from_secs(60));
            work.kill(&mut reported, false);
            assert_eq!(reported.kills, 1, "{step:?} was not reached");
            let survivors = workload::survivors(&path);
            reported.compare(&survivors, 0);
            assert_eq!(
                survivors.installed,
                ["pointed", "done"].contains(&step),
                "killed after {step:?}"
            );
            assert_eq!(workload::databases(&path), 1, "the other one is removed");
        }
    }
}

#[test]
fn a_kill_at_any_step_of_a_move_leaves_the_same_store() {
    let _alone = SERIAL.lock();
    for format in [2, 3] {
        for step in ["begun", "synced", "pointed", "done"] {
            let directory = tempfile::tempdir().expect("a directory");
            let path = directory.path().join("member");
            let mut reported = Reported::default();
            // The first move comes at once, when there is little to move; a later round has more.
            for round in 0..3 {
                let work = ChildProcess::start(&path, 11 + round, format, &format!("move: {step}"));
                work.read_reports(&mut reported, u64::MAX, Duration::from_secs(60));
                work.kill(&mut reported, false);
                assert_eq!(reported.kills, round + 1, "{step:?} was not reached");
                reported.compare(&workload::survivors(&path), round);
                assert_eq!(workload::databases(&path), 1, "the other one is removed");
            }
        }
    }
}

/// Not a test: the entry point of the child processes.
#[test]
#[ignore = "run by the other tests"]
fn child() {
    let Some(directory) = std::env::var_os("RUSD_CHILD_DIRECTORY") else { return };
    workload::work(
        Path::new(&directory),
        number("RUSD_CHILD_SEED", 1),
        number("RUSD_CHILD_FORMAT", 0) as u32,
        &std::env::var("RUSD_CHILD_DIE_AT").unwrap_or_default(),
    );
}
