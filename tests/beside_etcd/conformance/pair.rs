//! An etcd and a rusd cluster with the same flags.

use crate::conformance::call::{Call, Outcome};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, rusd, tool};
use std::time::{Duration, Instant};
use tonic::Code;

/// The remaining times of a lease may differ by this much, also on a slow machine.
const MAX_TTL_DIFF_SECS: i64 = 30;
/// A server that has restarted gives each lease an election timeout more than was granted. The
/// longest one in these tests is 3 seconds.
const EXTENSION_MAX_SECS: i64 = 4;
/// The same after a restart. etcd then starts with the full TTL, and rusd goes on from the
/// remaining time that it has stored.
pub const MAX_RESTARTED_TTL_DIFF_SECS: i64 = 50_000;

/// How many seeds a random comparison tries. Few of them make etcd fail.
const MAX_ATTEMPTS: u64 = 10;

/// Repeats a random comparison with the following seeds until it returns true, which says that etcd
/// took part to the end. Panics if it never does.
pub async fn until_etcd_survives(compare: impl AsyncFn(u64) -> bool) {
    let first = rusd_testkit::seed();
    for seed in (0..MAX_ATTEMPTS).map(|attempt| first.wrapping_add(attempt)) {
        if compare(seed).await {
            return;
        }
        eprintln!("etcd has failed with the seed {seed}, so the comparison is incomplete");
    }
    panic!("etcd has failed in all {MAX_ATTEMPTS} attempts");
}

/// Both clusters, which get the same requests.
pub struct Pair {
    pub etcd: Cluster,
    pub rusd: Cluster,
    clients: [Client; 2],
}

impl Pair {
    /// Starts one member each, and waits until they serve.
    pub async fn start(flags: &[&str]) -> Self {
        Self::with_members(1, flags).await
    }

    /// Starts this many members each, and waits until they serve.
    pub async fn with_members(count: usize, flags: &[&str]) -> Self {
        Self::with_flags_each(count, [flags, flags]).await
    }

    /// Does the same with different flags for each, etcd's first.
    pub async fn with_flags_each(count: usize, [etcd, ours]: [&[&str]; 2]) -> Self {
        let cluster = |program: std::path::PathBuf, flags: &[&str]| {
            let mut cluster = Cluster::prepare(count, flags);
            cluster.members.iter_mut().for_each(|member| member.binary = program.clone());
            cluster.start_all();
            cluster
        };
        let (mut etcd, mut rusd) = (cluster(tool("etcd"), etcd), cluster(rusd(), ours));
        tokio::join!(etcd.wait_all(), rusd.wait_all());
        let clients =
            [&etcd, &rusd].map(|cluster| Client::long_timeout(&cluster.members[0].client_url()));
        Self { etcd, rusd, clients }
    }

    /// Clients of the first members, etcd's first.
    pub fn clients(&self) -> &[Client; 2] {
        &self.clients
    }

    /// Sends a call to both, and returns the outcomes, etcd's first.
    pub async fn send(&self, call: &Call) -> [Outcome; 2] {
        let [etcd, rusd] = self.clients();
        let (etcd, rusd) = tokio::join!(call.send(etcd), call.send(rusd));
        let rusd = if matches!(call, Call::TimeToLive(_)) {
            with_time_of(&etcd, rusd, MAX_TTL_DIFF_SECS)
        } else {
            rusd
        };
        [etcd, rusd]
    }

    /// Sends a call to both, panics if the outcomes differ, and returns the common one.
    pub async fn same(&self, call: impl Into<Call>) -> Outcome {
        let call = call.into();
        let [etcd, rusd] = self.send(&call).await;
        assert!(etcd == rusd, "{call:?}\n  etcd: {etcd:?}\n  rusd: {rusd:?}");
        rusd
    }

    /// Whether this transaction crashed etcd. Some nested transactions that rusd rejects make etcd
    /// panic when it applies them.
    pub async fn crashed_by(&self, call: &Call, answer: &Outcome) -> bool {
        let broken = matches!(answer, Outcome::Refusal(Code::Unknown | Code::Unavailable, text) if text.contains("transport error"));
        let deadline = Instant::now() + TEST_TIMEOUT;
        // A process's connections close shortly before its last log lines are written.
        while broken && matches!(call, Call::Txn(_)) && Instant::now() < deadline {
            if self.etcd.log(0).contains("\"job\":\"server_applyAll\",\"panic\"") {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        false
    }

    /// Sends a call that both must accept.
    pub async fn accepted(&self, call: impl Into<Call>) {
        let outcome = self.same(call).await;
        assert!(matches!(outcome, Outcome::Answer(_)), "both refuse: {outcome:?}");
    }

    /// Sends a call that both must refuse with this text.
    pub async fn refused(&self, call: impl Into<Call>, text: &str) {
        match self.same(call).await {
            Outcome::Refusal(_, message) => assert_eq!(message, text),
            Outcome::Answer(answer) => panic!("both accept: {answer}"),
        }
    }
}

/// Time passes between the two calls and between the two grants, so a remaining time close to
/// etcd's counts as the same.
pub fn with_time_of(etcd: &Outcome, rusd: Outcome, apart_max_secs: i64) -> Outcome {
    let (Outcome::Answer(theirs), Outcome::Answer(ours)) = (etcd, &rusd) else { return rusd };
    let times = (
        number_after(theirs, " ttl: "),
        number_after(ours, " ttl: "),
        number_after(ours, " granted_ttl: "),
    );
    let (Some(their_time), Some(our_time), Some(granted)) = times else { return rusd };
    let near = their_time > 0
        && (1..=granted + EXTENSION_MAX_SECS).contains(&our_time)
        && (their_time - our_time).abs() <= apart_max_secs;
    if near {
        Outcome::Answer(ours.replacen(
            &format!(" ttl: {our_time},"),
            &format!(" ttl: {their_time},"),
            1,
        ))
    } else {
        rusd
    }
}

fn number_after(text: &str, name: &str) -> Option<i64> {
    text.split_once(name)?.1.split(',').next()?.parse().ok()
}

#[tokio::test]
#[should_panic(expected = "etcd has failed in all")]
async fn a_comparison_that_never_completes_fails() {
    until_etcd_survives(async |_| false).await;
}
