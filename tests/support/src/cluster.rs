//! A test cluster of real server processes.

use super::client::{Client, etcdctl, http_request};
use super::process::{Process, RunOutput, line};
use super::{eventually, ports, rusd};
use rusd_api::etcdserverpb::MoveLeaderRequest;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use tempfile::TempDir;

/// The log message after which a member serves.
pub const READY: &str = "ready to serve client requests";

/// The type of [`Member::setup`].
pub type Setup = Arc<dyn Fn(&mut Command) + Send + Sync>;

/// A member: what it is started with, and its process while it runs.
pub struct Member {
    /// The server binary: rusd, unless a test sets another before the start.
    pub binary: PathBuf,
    /// `--name`.
    pub name: String,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// The address where it listens: 127.0.0.1, unless it is in a separate network.
    pub host: String,
    /// The client port.
    pub client_port: u16,
    /// The peer port.
    pub peer_port: u16,
    /// The scheme of the peer URL.
    pub peer_scheme: &'static str,
    /// Flags that come after all others, so that they take precedence.
    pub flags: Vec<String>,
    /// Environment variables.
    pub environment: Vec<(String, String)>,
    /// A prefix for the server's command line, such as `ip netns exec x`.
    pub prefix: Vec<String>,
    /// Changes the command further before it starts.
    pub setup: Option<Setup>,
    /// The child process; `None` if it was never started, or was killed.
    pub process: Option<Process>,
    log: PathBuf,
}

impl Member {
    /// The binary, or the one that can load the library that the environment preloads.
    pub fn program(&self) -> PathBuf {
        let preloads = self.environment.iter().any(|(name, _)| name == "LD_PRELOAD");
        if preloads && self.binary == rusd() {
            crate::preloadable_rusd()
        } else {
            self.binary.clone()
        }
    }

    /// `http://HOST:CLIENT_PORT`.
    pub fn client_url(&self) -> String {
        format!("http://{}:{}", self.host, self.client_port)
    }

    /// `SCHEME://HOST:PEER_PORT`.
    pub fn peer_url(&self) -> String {
        format!("{}://{}:{}", self.peer_scheme, self.host, self.peer_port)
    }

    /// The child process. Panics if there is none.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap_or_else(|| panic!("{} isn't running", self.name))
    }
}

/// Members on 127.0.0.1. Each has its own ports and data dir, below one temporary directory.
pub struct Cluster {
    /// The members. All functions name a member by its index here.
    pub members: Vec<Member>,
    /// The `--initial-cluster` of members that are started.
    pub initial_cluster: String,
    directory: Option<TempDir>,
}

impl Cluster {
    /// Prepares `count` members m0, m1, ... without starting them.
    pub fn prepare(count: usize, flags: &[&str]) -> Self {
        let directory =
            tempfile::Builder::new().prefix("rusd-test-").tempdir().expect("a temporary directory");
        let mut cluster = Self {
            members: Vec::new(),
            initial_cluster: String::new(),
            directory: Some(directory),
        };
        for _ in 0..count {
            cluster.add(flags);
        }
        cluster.initial_cluster = cluster.peers();
        cluster
    }

    /// Runs a client test against three clusters: a real etcd, one rusd member, and three. A
    /// failure against etcd means that the test expects something that etcd doesn't do.
    pub async fn for_clients(drive: impl Fn(&Self)) {
        let mut etcd = Self::prepare(1, &[]);
        etcd.members[0].binary = super::tool("etcd");
        etcd.start_all();
        etcd.wait_all().await;
        drive(&etcd);
        drop(etcd);
        for count in [1, 3] {
            drive(&Self::running(count, &[]).await);
        }
    }

    /// Starts `count` members, and waits until all of them serve.
    pub async fn running(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::prepare(count, flags);
        cluster.start_all();
        cluster.wait_all().await;
        cluster
    }

    /// Prepares one more member without starting it, and returns its index. If it is to join a
    /// running cluster, set `initial_cluster` to [`Self::peers`] and add the flag
    /// `--initial-cluster-state=existing`.
    pub fn add(&mut self, flags: &[&str]) -> usize {
        let name = format!("m{}", self.members.len());
        let flags = flags.iter().map(ToString::to_string).collect();
        let (data_dir, log) = (self.root().join(&name), self.root().join(format!("{name}.log")));
        let (client_port, peer_port) = (ports::free(), ports::free());
        let (host, setup) = ("127.0.0.1".to_string(), None);
        let (environment, prefix, process) = (Vec::new(), Vec::new(), None);
        let binary = rusd();
        let member = Member {
            binary,
            name,
            data_dir,
            host,
            client_port,
            peer_port,
            peer_scheme: "http",
            flags,
            environment,
            prefix,
            setup,
            process,
            log,
        };
        self.members.push(member);
        self.members.len() - 1
    }

    /// `m0=URL,m1=URL,...` with all members.
    pub fn peers(&self) -> String {
        self.members
            .iter()
            .map(|member| format!("{}={}", member.name, member.peer_url()))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// The directory of all data dirs and logs.
    pub fn root(&self) -> &Path {
        self.directory.as_ref().expect("present until dropped").path()
    }

    /// Number of members.
    #[expect(clippy::len_without_is_empty, reason = "no test asks")]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// The client URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::client_url).collect()
    }

    /// The command that starts a member.
    pub fn command(&self, member: usize) -> Command {
        let it = &self.members[member];
        let mut command = match it.prefix.split_first() {
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(it.program());
                command
            }
            None => Command::new(it.program()),
        };
        command
            .args([format!("--name={}", it.name), format!("--data-dir={}", it.data_dir.display())])
            .args([
                format!("--listen-client-urls={}", it.client_url()),
                format!("--advertise-client-urls={}", it.client_url()),
            ])
            .args([
                format!("--listen-peer-urls={}", it.peer_url()),
                format!("--initial-advertise-peer-urls={}", it.peer_url()),
            ])
            .arg(format!("--initial-cluster={}", self.initial_cluster))
            .args(&it.flags)
            .envs(it.environment.iter().cloned());
        if let Some(setup) = &it.setup {
            setup(&mut command);
        }
        command
    }

    /// Starts a member that is down, without waiting for it.
    pub fn start(&mut self, member: usize) {
        let command = self.command(member);
        let it = &mut self.members[member];
        let running = it.process.as_mut().is_some_and(|process| process.exit_status().is_none());
        assert!(!running, "{} is already running", it.name);
        it.process = Some(Process::spawn(command, &it.log));
    }

    /// Starts all members, without waiting for them.
    pub fn start_all(&mut self) {
        (0..self.len()).for_each(|member| self.start(member));
    }

    /// Waits until a member has logged [`READY`]. Panics if its process exits.
    pub async fn wait_ready(&mut self, member: usize) {
        self.members[member].process().wait_line(READY).await;
    }

    /// Returns true once a member has logged [`READY`], or false once it has exited.
    pub async fn wait_ready_or_exit(&mut self, member: usize) -> bool {
        let process = self.members[member].process();
        let deadline = std::time::Instant::now() + super::TEST_TIMEOUT;
        loop {
            if process.line(READY).is_some() {
                return true;
            }
            if process.exit_status().is_some() {
                return false;
            }
            assert!(
                std::time::Instant::now() < deadline,
                "neither ready nor exited:\n{}",
                super::process::tail(&process.log())
            );
            tokio::time::sleep(super::POLL_INTERVAL).await;
        }
    }

    /// Waits until all running members are ready.
    pub async fn wait_all(&mut self) {
        for member in 0..self.len() {
            if self.members[member].process.is_some() {
                self.wait_ready(member).await;
            }
        }
    }

    /// Sends `kill -9`, and waits for the exit.
    pub fn kill(&mut self, member: usize) {
        self.members[member].process = None;
    }

    /// Sends SIGSTOP, and waits until it has taken effect. On a busy machine some threads keep
    /// running briefly.
    pub fn stop(&mut self, member: usize) {
        self.signal(member, libc::SIGSTOP);
        if let Some(process) = &mut self.members[member].process {
            while !process.is_paused() && process.exit_status().is_none() {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        }
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self, member: usize) {
        self.signal(member, libc::SIGCONT);
    }

    fn signal(&mut self, member: usize, signal: i32) {
        if let Some(process) = &mut self.members[member].process {
            process.signal(signal);
        }
    }

    /// Sends SIGTERM, and waits for the exit.
    pub async fn terminate(&mut self, member: usize) -> ExitStatus {
        let process = self.members[member].process();
        process.signal(libc::SIGTERM);
        let status = process.wait().await;
        self.members[member].process = None;
        status
    }

    /// What a member has logged since its last start, or everything it ever logged if it is down.
    pub fn log(&self, member: usize) -> String {
        let it = &self.members[member];
        it.process
            .as_ref()
            .map_or_else(|| std::fs::read_to_string(&it.log).unwrap_or_default(), Process::log)
    }

    /// The value of one series of a member's metrics; `None` if there is no such series.
    pub async fn metric(&self, member: usize, series: &str) -> Option<f64> {
        let url = format!("http://127.0.0.1:{}", self.members[member].client_port);
        let (_, text) = http_request(&url, "GET", "/metrics", "").await?;
        text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    /// A client of this member only.
    pub fn client(&self, member: usize) -> Client {
        Client::new(&self.members[member].client_url())
    }

    /// Runs the real `etcdctl`, with all members as endpoints.
    pub fn etcdctl(&self, arguments: &[&str]) -> RunOutput {
        etcdctl(&self.endpoints(), arguments)
    }

    /// The member that reports itself as the leader, if any.
    pub async fn leader(&self) -> Option<usize> {
        for member in 0..self.len() {
            let status = self.client(member).status().await;
            if status.is_ok_and(|status| {
                status.header.is_some_and(|header| header.member_id == status.leader)
            }) {
                return Some(member);
            }
        }
        None
    }

    /// Waits until there is a leader.
    pub async fn wait_leader(&self) -> usize {
        eventually("a leader", || self.leader()).await
    }

    /// Writes until a member has purged log that it does not have yet, so that a member that is
    /// down needs a snapshot. A leader purges only after its next attempt to reach that member.
    pub async fn wait_purged(&self, member: usize) {
        let client = Client::long_timeout(&self.members[member].client_url());
        let last = eventually("a status", || async { client.status().await.ok() }).await.raft_index;
        eventually("a purged log", || async {
            client.put("filler", "").await.ok()?;
            let log = self.log(member);
            let purge = log.lines().rev().find_map(|text| line(text, "compacted Raft logs"))?;
            (purge["compact-index"].as_u64()? > last).then_some(())
        })
        .await;
    }

    /// Transfers leadership to `member`, unless it leads already.
    pub async fn make_leader(&self, member: usize) {
        eventually("the new leader", || async {
            let leader = self.leader().await?;
            let target_id = self.client(member).status().await.ok()?.header?.member_id;
            if leader != member {
                let mut maintenance = self.client(leader).maintenance.clone();
                let _ = maintenance.move_leader(MoveLeaderRequest { target_id }).await;
            }
            (leader == member).then_some(())
        })
        .await;
    }

    /// Keeps the directory with data and logs for inspection, and returns its path.
    pub fn keep(&mut self) -> PathBuf {
        let directory = self.directory.as_mut().expect("present until dropped");
        directory.disable_cleanup(true);
        directory.path().into()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Kill the processes first, or their writes would recreate the directory.
        self.members.iter_mut().for_each(|member| member.process = None);
        if std::thread::panicking() && self.directory.is_some() {
            eprintln!("data and logs are kept in {}", self.keep().display());
        } else if self.directory.is_some() {
            #[cfg(target_os = "linux")]
            crate::disk::unmount_all(self.root());
        }
    }
}
