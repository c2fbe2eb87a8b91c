//! Test harness: a three-member cluster, and helpers that run `rusd status` against it.

use rusd_testkit::{cluster, rusd};
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long to wait for an expected state.
const TIMEOUT: Duration = Duration::from_secs(90);
const NAMES: [&str; 3] = ["a", "b", "c"];
/// Runs one cluster at a time: an overloaded machine makes members lag, which `status` would
/// report.
static SERIAL: Mutex<()> = Mutex::new(());

/// Runs `rusd status`. Returns its exit code and combined output.
pub fn run(program: &Path, args: &[&str]) -> (i32, String) {
    let output = Command::new(program)
        .arg("status")
        .args(args)
        .stdin(Stdio::null())
        .output()
        .expect("it runs");
    let combined = [output.stdout, output.stderr].concat();
    (output.status.code().expect("no signal"), String::from_utf8(combined).expect("valid UTF-8"))
}

pub struct Cluster {
    pub members: cluster::Cluster,
    endpoints: String,
    _serial: MutexGuard<'static, ()>,
}

impl Cluster {
    pub fn start(server: &Path) -> Self {
        let serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
        let mut members = cluster::Cluster::prepare(NAMES.len(), &[]);
        for (member, name) in members.members.iter_mut().zip(NAMES) {
            member.name = name.into();
            member.binary = server.into();
        }
        members.initial_cluster = members.peers();
        members.start_all();
        Self { endpoints: members.endpoints().join(","), members, _serial: serial }
    }

    /// Returns the exit code and combined output of `rusd status`.
    pub fn text(&self, args: &[&str]) -> (i32, String) {
        run(&rusd(), &[&["--endpoints", &self.endpoints][..], args].concat())
    }

    /// Polls `rusd status` until `predicate` holds.
    pub fn until(&self, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (code, text) = self.text(&["-w", "json"]);
            let report: Value =
                serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
            assert_eq!(report["is_well"] == true, code == 0, "{text}");
            if predicate(&report) {
                return report;
            }
            assert!(
                Instant::now() < deadline,
                "timed out waiting for {what}, logs are in {:?}: {report:#}",
                self.members.root()
            );
        }
    }

    /// Polls `rusd status` until it exits with `code` and prints `expected`, ignoring line breaks.
    pub fn expect_output(&self, args: &[&str], code: i32, expected: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (found, text) = self.text(args);
            if found == code && text.replace('\n', " ").contains(expected) {
                return text;
            }
            assert!(
                Instant::now() < deadline,
                "{args:?}: expected {expected:?} and exit code {code}, got {found}: {text}"
            );
        }
    }

    /// Retries an etcdctl command until it succeeds: a new cluster rejects membership changes at
    /// first.
    pub fn ctl(&self, args: &[&str]) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = Command::new(rusd())
                .args(["ctl", "--endpoints", &self.endpoints])
                .args(args)
                .output()
                .expect("it runs");
            if output.status.success() {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "{args:?}: {}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
    }

    /// Runs a suggested command verbatim in a shell.
    pub fn run_suggested(&self, command: &str) {
        let bin = self.members.root().join("bin");
        std::fs::create_dir_all(&bin).expect("it is ours");
        std::os::unix::fs::symlink(rusd(), bin.join("rusd")).expect("it is new");
        let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
        let output = Command::new("sh")
            .args(["-c", command])
            .env("PATH", path)
            .output()
            .expect("there is a shell");
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
