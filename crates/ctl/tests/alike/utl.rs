//! Differential test against upstream etcdutl. Each binary has its own copy of the same files,
//! written by etcd, and sees the effects of its earlier lines.
//!
//! Logs are not compared: upstream's contain source locations.

use super::normalize::without_descriptions;
use rusd_testkit::{find_tool, ports, rusd, skipped};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The script that populates `data`, etcd's data dir, and saves its snapshot `snap.db`.
const FILES: &str = "
for i in 1 2 3 4 5 6; do etcdctl put k$i v$i; etcdctl put k$i w$i; done
etcdctl del k3
etcdctl compaction 7
etcdctl put k1 z
etcdctl lease grant 1000
etcdctl snapshot save snap.db
";

#[test]
fn output_matches_upstream_etcdutl() {
    let (Some(real), Some(etcd), Some(etcdctl), rusd) =
        (find_tool("etcdutl"), find_tool("etcd"), find_tool("etcdctl"), rusd())
    else {
        return skipped("etcdutl beside the real one", "the tools in tools/bin aren't built");
    };
    let files = files(&etcd, &etcdctl);
    let (real, ours) = (Side::new(&real, files.path()), Side::new(&rusd, files.path()));
    let lines =
        include_str!("../utl.sh").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (mut count, mut different, mut report) = (0, 0, String::new());
    for line in lines {
        let (expected, found) = (real.run(line), ours.run(line));
        count += 1;
        if expected != found {
            different += 1;
            let _ = writeln!(report, "\n==== {line}\n---- etcdutl\n{expected}\n---- ours\n{found}");
        }
    }
    assert!(count > 60, "only {count} lines");
    assert!(different == 0, "{different} of {count} lines differ:\n{report}");
}

/// Runs an etcd to create the files.
fn files(etcd: &Path, etcdctl: &Path) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let url = || format!("http://127.0.0.1:{}", ports::free());
    let (clients, peers) = (url(), url());
    let mut server = Command::new(etcd);
    server.args([
        "--data-dir",
        "data",
        "--listen-client-urls",
        &clients,
        "--advertise-client-urls",
        &clients,
    ]);
    server.args([
        "--listen-peer-urls",
        &peers,
        "--initial-advertise-peer-urls",
        &peers,
        "--initial-cluster",
        &format!("default={peers}"),
    ]);
    server
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut server = server.spawn().expect("it starts");
    let deadline = Instant::now() + TIMEOUT;
    let path = format!(
        "{}:{}",
        etcdctl.parent().expect("a directory").display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let shell = |script: &str| {
        let mut command = Command::new("bash");
        command
            .args(["-ec", script])
            .current_dir(directory.path())
            .env("PATH", &path)
            .env("ETCDCTL_ENDPOINTS", &clients);
        command.output().expect("there is a shell")
    };
    let mut is_up = false;
    while !is_up && Instant::now() < deadline {
        is_up = shell("etcdctl endpoint health").status.success();
    }
    let made = shell(FILES);
    let _ = Command::new("kill").arg(server.id().to_string()).status();
    let _ = server.wait();
    assert!(is_up && made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    directory
}

struct Side {
    directory: TempDir,
    path: PathBuf,
}

impl Side {
    fn new(program: &Path, files: &Path) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("bin");
        std::fs::create_dir(&path).expect("it is new");
        std::os::unix::fs::symlink(program, path.join("etcdutl")).expect("it is new");
        let copied = Command::new("cp")
            .arg("-r")
            .arg(files.join("data"))
            .arg(files.join("snap.db"))
            .arg(directory.path())
            .status();
        assert!(copied.expect("there is cp").success());
        Self { directory, path }
    }

    fn run(&self, line: &str) -> String {
        let path = format!("{}:{}", self.path.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new("timeout");
        command
            .arg(TIMEOUT.as_secs().to_string())
            .args(["bash", "-c", line])
            .stdin(Stdio::null())
            .env("PATH", path);
        let Output { status, stdout, stderr } =
            command.current_dir(self.directory.path()).output().expect("there is a shell");
        let stdout = String::from_utf8_lossy(&stdout);
        let stdout = if stdout.contains("Usage:") {
            without_descriptions(&stdout)
        } else {
            stdout.into_owned()
        };
        let stderr = String::from_utf8_lossy(&stderr);
        let errors: String = match stderr.split_once("Usage:") {
            Some(_) => without_descriptions(&stderr),
            None => stderr
                .lines()
                .filter(|line| line.starts_with("Error:") || line.starts_with("Run "))
                .collect::<Vec<_>>()
                .join("\n"),
        };
        format!("{status}\n{stdout}\nstderr:\n{errors}")
    }
}
