//! One side of the differential test: an etcdctl binary and its own server.

use rusd_testkit::ports;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Timeout for the server's start and for each command line.
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Side {
    server: Child,
    /// The server's client endpoint.
    pub endpoint: String,
    /// An endpoint where nothing listens.
    pub dead: String,
    pub directory: TempDir,
    /// The member and cluster IDs, in decimal and hex. They are the same on both sides.
    pub ids: Vec<String>,
    lease: Mutex<String>,
}

impl Drop for Side {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

impl Side {
    pub fn new(program: &Path, server: &Path) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let (endpoint, peers) =
            (format!("127.0.0.1:{}", ports::free()), format!("http://127.0.0.1:{}", ports::free()));
        let bin = directory.path().join("bin");
        std::fs::create_dir(&bin).expect("it is new");
        std::os::unix::fs::symlink(program, bin.join("etcdctl")).expect("it is new");
        let short = bin.join("ctl");
        std::fs::write(&short, "#!/bin/sh\nexec etcdctl --endpoints=\"$E\" \"$@\"\n")
            .expect("it writes");
        std::fs::set_permissions(&short, std::fs::Permissions::from_mode(0o755))
            .expect("it is ours");
        // IDs derive from the advertised peer URL, so both sides use the same one. No peer ever
        // dials it.
        let advertised = "http://127.0.0.1:9999";
        let mut command = Command::new(server);
        command.args([
            "--name=a",
            "--listen-peer-urls",
            &peers,
            "--initial-advertise-peer-urls",
            advertised,
            "--initial-cluster",
            &format!("a={advertised}"),
        ]);
        command.args([
            format!("--listen-client-urls=http://{endpoint}"),
            format!("--advertise-client-urls=http://{endpoint}"),
        ]);
        command.arg("--data-dir").arg(directory.path().join("data"));
        let log = std::fs::File::create(directory.path().join("log")).expect("it is new");
        let server = command
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn()
            .expect("it starts");
        let dead = "127.0.0.1:1".to_owned();
        let mut side =
            Self { server, endpoint, dead, directory, ids: Vec::new(), lease: Mutex::default() };
        let deadline = Instant::now() + TIMEOUT;
        while !side.run("ctl endpoint health").status.success() {
            assert!(
                Instant::now() < deadline,
                "the server doesn't start: {:?}",
                side.directory.path().join("log")
            );
        }
        for format in ["", " --hex"] {
            let fields = side.run(&format!("ctl member list -w fields{format}")).stdout;
            let fields = String::from_utf8(fields).expect("valid UTF-8");
            let ids = fields
                .lines()
                .filter(|line| line.contains("ID\" : "))
                .filter_map(|line| line.split(' ').next_back());
            side.ids.extend(ids.map(str::to_owned));
        }
        side
    }

    /// Runs a line in a shell of its own, in which `$LEASE` is the lease that was granted last.
    pub fn run(&self, line: &str) -> Output {
        let here = self.directory.path().join("here");
        let _ = std::fs::remove_dir_all(&here);
        std::fs::create_dir(&here).expect("it is gone");
        let path = format!(
            "{}:{}",
            self.directory.path().join("bin").display(),
            std::env::var("PATH").unwrap_or_default()
        );
        let mut command = Command::new("timeout");
        command.arg(TIMEOUT.as_secs().to_string()).args(["bash", "-c", line]).stdin(Stdio::null());
        command
            .env("PATH", path)
            .env("E", &self.endpoint)
            .env("DEAD", &self.dead)
            .env("D", &here)
            .env("TZ", "UTC");
        command
            .env("LEASE", &*self.lease.lock().expect("not poisoned"))
            .env("MEMBER", self.ids.last().map_or("", String::as_str));
        let output = command.output().expect("there is a shell");
        let text = String::from_utf8_lossy(&output.stdout);
        if let Some((lease, _)) = text
            .strip_prefix("lease ")
            .and_then(|rest| rest.split_once(" granted with TTL(1000s)\n"))
        {
            lease.clone_into(&mut self.lease.lock().expect("not poisoned"));
        }
        output
    }
}
