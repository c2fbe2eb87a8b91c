//! Test harness: a three-member cluster, and helpers that run `rusd status` against it.

use rusd_testkit::{ports, rusd};
use serde_json::Value;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tempfile::TempDir;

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
    members: Vec<(&'static str, Child)>,
    endpoints: String,
    directory: TempDir,
    _serial: MutexGuard<'static, ()>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (_, member) in &mut self.members {
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

impl Cluster {
    pub fn start(server: &Path) -> Self {
        let serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
        let directory = tempfile::tempdir().expect("a directory");
        let urls = NAMES
            .map(|name| (name, [(); 2].map(|()| format!("http://127.0.0.1:{}", ports::free()))));
        let all: Vec<String> =
            urls.iter().map(|(name, [peers, _])| format!("{name}={peers}")).collect();
        let members = urls.iter().map(|(name, [peers, clients])| {
            let log = std::fs::File::create(directory.path().join(format!("{name}.log")))
                .expect("it is new");
            let mut command = Command::new(server);
            command
                .args(["--name", name, "--initial-cluster", &all.join(",")])
                .arg("--data-dir")
                .arg(directory.path().join(name));
            command.args(["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers]);
            command.args(["--listen-client-urls", clients, "--advertise-client-urls", clients]);
            command
                .stdin(Stdio::null())
                .stdout(log.try_clone().expect("a second handle"))
                .stderr(log);
            (*name, command.spawn().expect("it starts"))
        });
        let members = members.collect();
        Self {
            members,
            endpoints: urls.map(|(_, [_, clients])| clients).join(","),
            directory,
            _serial: serial,
        }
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
                self.directory.path()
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
        let bin = self.directory.path().join("bin");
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

    fn member(&mut self, name: &str) -> &mut Child {
        &mut self
            .members
            .iter_mut()
            .find(|(known, _)| *known == name)
            .expect("it is one of three")
            .1
    }

    pub fn kill(&mut self, name: &str) {
        let member = self.member(name);
        member.kill().expect("it runs");
        member.wait().expect("it has exited");
    }

    /// Freezes a member with SIGSTOP, so that it accepts connections but never responds.
    pub fn stop(&mut self, name: &str) {
        let member = self.member(name).id().to_string();
        assert!(
            Command::new("kill")
                .args(["-STOP", &member])
                .status()
                .expect("there is kill")
                .success()
        );
    }
}
