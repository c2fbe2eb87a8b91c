//! Clusters of each etcd release, with or without mutual TLS and a canary.

use rusd::pb::etcdserverpb::{AlarmRequest, HashKvRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{CALM, add_with_retry, http, leadership, newcomer, retry};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd, tool};
use std::path::PathBuf;
use std::process::Command;

/// A release of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Etcd {
    V3_5,
    V3_6,
    V3_7,
}

impl Etcd {
    /// The major and minor version, such as `3.6`.
    pub fn version(self) -> &'static str {
        ["3.5", "3.6", "3.7"][self as usize]
    }

    pub fn binary(self) -> PathBuf {
        tool(["oldest-etcd", "former-etcd", "etcd"][self as usize])
    }

    /// `--NAME=VALUE`, for a flag that was experimental in 3.5.
    pub fn flag(self, setting: &str) -> String {
        format!("--{}{setting}", if self == Self::V3_5 { "experimental-" } else { "" })
    }

    /// A cluster that isn't started yet.
    pub fn cluster(self, count: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(count, flags);
        for member in &mut cluster.members {
            member.binary = self.binary();
        }
        cluster
    }
}

/// Requires mutual TLS on all advertised URLs of a prepared cluster. `client_url()` remains a
/// plaintext listener, which only the test knows.
pub fn secure(cluster: &mut Cluster) {
    let pki = cluster.root().join("pki");
    let mut certs = Command::new(rusd());
    certs.arg("certs").arg(&pki).args(["--member=all=127.0.0.1", "--client=root"]);
    let issued = run(certs, TEST_TIMEOUT);
    assert_eq!(issued.code, Some(0), "{issued:?}");
    let pki = pki.display();
    for member in &mut cluster.members {
        let plain = member.peer_url();
        member.peer_scheme = "https";
        cluster.initial_cluster = cluster.initial_cluster.replace(&plain, &member.peer_url());
        let url = format!("https://127.0.0.1:{}", ports::free());
        member.flags.push(format!("--listen-client-urls={url},{}", member.client_url()));
        member.flags.push(format!("--advertise-client-urls={url}"));
        for side in ["", "peer-"] {
            member.flags.extend([
                format!("--{side}trusted-ca-file={pki}/ca.crt"),
                format!("--{side}cert-file={pki}/member-all.crt"),
                format!("--{side}key-file={pki}/member-all.key"),
                format!("--{side}client-cert-auth"),
            ]);
        }
    }
}

/// Runs a client command of rusd against a member's advertised URL, with root's certificate after
/// [`secure`].
pub fn rusd_at(cluster: &Cluster, member: usize, arguments: &[&str]) -> RunOutput {
    let member = &cluster.members[member];
    let mut command = Command::new(rusd());
    command.args(arguments).env("ETCDCTL_ENDPOINTS", member.client_url());
    command.env("ETCDCTL_DIAL_TIMEOUT", "20s").env("ETCDCTL_COMMAND_TIMEOUT", "20s");
    let mut flags = member.flags.iter();
    if let Some(url) = flags.find_map(|flag| flag.strip_prefix("--advertise-client-urls=")) {
        command.env("ETCDCTL_ENDPOINTS", url);
        for (name, file) in [("CACERT", "ca.crt"), ("CERT", "root.crt"), ("KEY", "root.key")] {
            command.env(format!("ETCDCTL_{name}"), cluster.root().join("pki").join(file));
        }
    }
    run(command, TEST_TIMEOUT)
}

/// Members of etcd, followed by a canary.
pub struct Trial {
    pub cluster: Cluster,
    /// The canary's index, which is also the number of etcd members.
    pub canary: usize,
    /// The canary's member ID, once it is added.
    pub id: u64,
    /// The term that etcd must keep. A test that causes an election calls [`Self::accept_term`].
    pub term: u64,
}

impl Trial {
    /// Starts nothing. `flags` are etcd's. Neither a busy processor nor a busy disk causes an
    /// election.
    pub fn prepare(etcd: Etcd, count: usize, flags: &[&str]) -> Self {
        let mut cluster = etcd.cluster(count, &[&CALM[..], &["--unsafe-no-fsync"], flags].concat());
        if count == 1 {
            // A single member never steps down, but waits one timeout for its first election.
            cluster.members[0].flags.push("--election-timeout=1000".into());
        }
        let canary = newcomer(&mut cluster, &["--rusd-canary"]);
        Self { cluster, canary, id: 0, term: 0 }
    }

    /// Starts etcd and a canary, and waits until all serve.
    pub async fn running(etcd: Etcd, count: usize, flags: &[&str]) -> Self {
        let mut trial = Self::prepare(etcd, count, flags);
        trial.start().await;
        trial
    }

    /// Like [`Self::prepare`], with a log that [`Self::purge_log`] can purge.
    pub fn with_short_log(etcd: Etcd, count: usize) -> Self {
        let kept = etcd.flag("snapshot-catchup-entries=50");
        Self::prepare(etcd, count, &["--snapshot-count=50", &kept])
    }

    pub fn canary_flags(&mut self, flags: &[&str]) {
        self.cluster.members[self.canary].flags.extend(flags.iter().map(ToString::to_string));
    }

    pub async fn start(&mut self) {
        self.start_etcd().await;
        self.add_learner().await;
        self.start_canary().await;
    }

    pub async fn start_etcd(&mut self) {
        for member in 0..self.canary {
            self.cluster.start(member);
        }
        self.cluster.wait_all().await;
        // A new cluster logs its version a moment later.
        eventually("a cluster version", || async {
            let versions = http(&self.cluster.members[0].client_url(), "/version").await?;
            (!["not_decided", "3.0.0"].contains(&versions["etcdcluster"].as_str()?)).then_some(())
        })
        .await;
        self.accept_term().await;
    }

    /// `member add --learner`.
    pub async fn add_learner(&mut self) {
        self.id = add_with_retry(&self.cluster, 0, self.canary, true).await;
        self.cluster.initial_cluster = self.cluster.peers();
        // After a linearizable read, a member lists the learner.
        for member in self.running_etcds() {
            let client = self.client(member);
            retry("a read", || client.get("probe")).await;
        }
    }

    /// Starts or restarts the canary, and waits until it serves.
    pub async fn start_canary(&mut self) {
        self.cluster.start(self.canary);
        self.cluster.wait_ready(self.canary).await;
    }

    /// Waits for a leader, and expects its term from now on.
    pub async fn accept_term(&mut self) {
        self.term = leadership(&self.cluster).await.1;
    }

    /// A client with a long timeout.
    pub fn client(&self, member: usize) -> Client {
        Client::long_timeout(&self.cluster.members[member].client_url())
    }

    fn running_etcds(&self) -> impl Iterator<Item = usize> {
        let etcds = (0..self.cluster.len()).filter(|member| *member != self.canary);
        etcds.filter(|member| self.cluster.members[*member].process.is_some())
    }

    /// Writes so much that a member that lacks an earlier entry needs a snapshot.
    pub async fn purge_log(&self) {
        let client = self.client(0);
        for _ in 0..250 {
            client.put("filler", "").await.expect("a write");
        }
    }

    /// Whether an etcd has begun to send a snapshot since its last start.
    pub fn sent_a_snapshot(&self) -> bool {
        self.running_etcds().any(|etcd| self.cluster.log(etcd).contains("sending merged snapshot"))
    }

    /// Checks that the canary exits with this code and reason, and that etcd is unharmed.
    pub async fn assert_exits(&mut self, code: i32, reason: &str) {
        let status = self.cluster.members[self.canary].process().wait().await;
        assert!(self.cluster.log(self.canary).contains(reason), "the log lacks {reason:?}");
        assert_eq!(status.code(), Some(code), "{reason}");
        self.assert_unharmed().await;
    }

    /// Waits until the canary has all that etcd has now, and compares their hashes. It writes the
    /// key `probe`, and needs authentication to be off.
    pub async fn caught_up(&self) {
        let etcd = self.client(self.running_etcds().next().expect("a running etcd"));
        let revision = retry("a write", || etcd.put("probe", "")).await;
        let hash = async |mut client: Client| {
            let response = client.maintenance.hash_kv(HashKvRequest { revision }).await;
            response.map(|hash| (hash.get_ref().compact_revision, hash.get_ref().hash))
        };
        let ours = retry("the canary catches up", || hash(self.client(self.canary))).await;
        assert_eq!(ours, hash(etcd).await.expect("a hash"), "at revision {revision}");
    }

    /// Checks that each etcd that the test has not stopped accepts a write, is in the same term
    /// and has no alarm. It needs authentication to be off.
    pub async fn assert_unharmed(&self) {
        for member in self.running_etcds() {
            let mut client = self.client(member);
            retry("etcd accepts a write", || client.put("probe", "")).await;
            let status = client.status().await.expect("a status");
            assert_eq!((status.raft_term, status.errors), (self.term, vec![]), "m{member}");
            let alarms = client.maintenance.alarm(AlarmRequest::default()).await.expect("alarms");
            assert_eq!(alarms.into_inner().alarms, []);
        }
    }

    /// Waits until the canary has logged this text since its last start.
    pub async fn wait_log(&self, text: &str) {
        let logged = || self.cluster.log(self.canary).contains(text);
        eventually(text, || async { logged().then_some(()) }).await;
    }
}
