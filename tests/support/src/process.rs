//! A child process and its log.

use super::{POLL_INTERVAL, TEST_TIMEOUT};
use serde_json::Value;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A child process, running or exited. Its stdout and stderr go to the log file. On drop it is
/// killed and reaped.
pub struct Process {
    child: Child,
    log: PathBuf,
    /// The offset in the log file at which the output of this process begins.
    log_start: u64,
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts `command`, and appends its output to `log`.
    pub fn spawn(mut command: Command, log: &Path) -> Self {
        let file = OpenOptions::new().create(true).append(true).open(log).expect("a log file");
        let log_start = file.metadata().expect("it is open").len();
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a second handle"))
            .stderr(file);
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{:?} doesn't start: {error}", command.get_program()));
        Self { child, log: log.into(), log_start, status: None }
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal, such as `libc::SIGSTOP`. Does nothing if the process has exited.
    pub fn signal(&mut self, signal: i32) {
        if self.exit_status().is_none() {
            let pid = i32::try_from(self.pid()).expect("a pid");
            // SAFETY: the arguments are plain numbers. The child hasn't been reaped, so the pid
            // is still its own.
            #[allow(unsafe_code)]
            let sent = unsafe { libc::kill(pid, signal) };
            assert_eq!(sent, 0, "signal {signal} to {pid}");
        }
    }

    /// Sends `kill -9`, and waits for the exit.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        self.status = self.child.wait().ok();
    }

    /// The exit status, if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.status = self.status.or_else(|| self.child.try_wait().expect("it is our child"));
        self.status
    }

    /// Waits until the process exits. Panics after [`TEST_TIMEOUT`].
    pub async fn wait(&mut self) -> ExitStatus {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            if let Some(status) = self.exit_status() {
                return status;
            }
            assert!(
                Instant::now() < deadline,
                "process {} didn't exit:\n{}",
                self.pid(),
                tail(&self.log())
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a log line with this message. Panics if the process exits without it, or after
    /// [`TEST_TIMEOUT`].
    pub async fn wait_line(&mut self, message: &str) -> Value {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            if let Some(line) = self.line(message) {
                return line;
            }
            let exit_status = self.exit_status();
            // The process may have written the line just before it exited.
            if let Some(line) = self.line(message) {
                return line;
            }
            assert!(
                exit_status.is_none() && Instant::now() < deadline,
                "no line {message:?} ({exit_status:?}):\n{}",
                tail(&self.log())
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Everything that the process has written.
    pub fn log(&self) -> String {
        let mut bytes = Vec::new();
        if let Ok(mut file) = File::open(&self.log) {
            let _ = file
                .seek(SeekFrom::Start(self.log_start))
                .and_then(|_| file.read_to_end(&mut bytes));
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The first log line with this message.
    pub fn line(&self, message: &str) -> Option<Value> {
        line(&self.log(), message)
    }

    /// The resident memory in bytes.
    pub fn resident_bytes(&self) -> u64 {
        let text = std::fs::read_to_string(format!("/proc/{}/statm", self.pid())).expect("it runs");
        let pages: u64 =
            text.split(' ').nth(1).expect("the second field").parse().expect("a number");
        pages * 4096
    }

    /// The highest resident memory so far, in bytes.
    pub fn peak_bytes(&self) -> u64 {
        let text =
            std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("it runs");
        let peak = text.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the peak");
        peak.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
    }

    /// Whether all threads are stopped by a signal.
    pub fn is_paused(&self) -> bool {
        let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", self.pid())) else {
            // macOS has no /proc.
            let ps =
                Command::new("ps").args(["-o", "state=", "-p", &self.pid().to_string()]).output();
            return ps.is_ok_and(|ps| ps.stdout.trim_ascii().starts_with(b"T"));
        };
        // The state follows the name, which is in brackets.
        let state = |stat: String| stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
        threads.flatten().all(|thread| {
            std::fs::read_to_string(thread.path().join("stat")).ok().and_then(state) == Some('T')
        })
    }

    /// Number of open files.
    pub fn open_files(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.pid())).expect("it runs").count()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("---- the end of {} ----\n{}", self.log.display(), tail(&self.log()));
        }
    }
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct RunOutput {
    /// The exit code; `None` if a signal killed it.
    pub code: Option<i32>,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl RunOutput {
    /// The log line with this message. Panics if there is none, or if a line before it isn't JSON.
    pub fn line(&self, message: &str) -> Value {
        line(&self.stderr, message)
            .unwrap_or_else(|| panic!("no line {message:?} in {}", self.stderr))
    }
}

/// Runs a command to completion, without this process's `ETCD_*` variables. Kills it and panics
/// after `timeout`.
pub fn run(mut command: Command, timeout: Duration) -> RunOutput {
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD"))
    {
        if command.get_envs().all(|(given, _)| given != name) {
            command.env_remove(name);
        }
    }
    let (out, err) = (
        tempfile::NamedTempFile::new().expect("a file"),
        tempfile::NamedTempFile::new().expect("a file"),
    );
    command
        .stdin(Stdio::null())
        .stdout(out.reopen().expect("a second handle"))
        .stderr(err.reopen().expect("a second handle"));
    let mut child = command
        .spawn()
        .unwrap_or_else(|error| panic!("{:?} doesn't start: {error}", command.get_program()));
    let deadline = Instant::now() + timeout;
    let text = |file: &tempfile::NamedTempFile| {
        String::from_utf8_lossy(&std::fs::read(file.path()).expect("it reads")).into_owned()
    };
    loop {
        if let Some(status) = child.try_wait().expect("it is our child") {
            return RunOutput { code: status.code(), stdout: text(&out), stderr: text(&err) };
        }
        if Instant::now() > deadline {
            let _ = child.kill();
            let _ = child.wait();
            panic!(
                "{command:?} didn't exit within {timeout:?}:\n{}{}",
                tail(&text(&out)),
                tail(&text(&err))
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The first JSON line of a log with this message.
pub fn line(log: &str, message: &str) -> Option<Value> {
    let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.find(|line| line["msg"] == message)
}

/// The last lines of a log.
pub fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(30)..].join("\n")
}
