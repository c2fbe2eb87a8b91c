//! Log compatibility: lines that alerts, support scripts and etcd's docs search for have etcd's
//! message, fields and level. Each table row names the fault that triggers its line, and the test
//! injects that fault into real members.
//!
//! OpenShift's support scripts count most of these lines. Ids and times differ, and fields may be
//! added.

use rusd::pb::etcdserverpb::{AlarmRequest, PutRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{QUICK, add, http, newcomer, start_joining};
use rusd_testkit::shim::Shim;
use rusd_testkit::{TEST_TIMEOUT, eventually, skipped};
use serde_json::Value;
use std::time::{Duration, Instant};

/// How long the leader is paused: more than two heartbeats, less than an election timeout.
const LEADER_PAUSE: Duration = Duration::from_millis(400);

/// An injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The leader is killed, and another member is elected.
    LeaderDies,
    /// Two of three members die, while clients and probes keep querying the third.
    QuorumLost,
    /// The leader's process is paused briefly.
    LeaderPauses,
    /// Syncs take more than a second.
    SlowDisk,
    /// A member's clock is wrong by an hour.
    WrongClock,
    /// Each request counts as slow.
    SlowRequests,
    /// A client writes with an expired lease.
    LostLease,
    /// An alarm is active.
    Alarm,
    /// A member joins after the log was purged.
    Joins,
}

/// A log line that tools search for.
struct Line {
    /// Part of the message.
    fragment: &'static str,
    level: &'static str,
    fields: &'static [&'static str],
    fault: Fault,
}

const fn line(
    fault: Fault,
    level: &'static str,
    fragment: &'static str,
    fields: &'static [&'static str],
) -> Line {
    Line { fragment, level, fields, fault }
}

const LINES: &[Line] = &[
    line(Fault::LeaderDies, "info", "lost leader", &[]),
    line(Fault::LeaderDies, "info", "elected leader", &[]),
    line(Fault::LeaderDies, "info", "leader changed", &["leader", "term"]),
    line(
        Fault::LeaderDies,
        "warn",
        "peer became inactive (message send to peer failed)",
        &["peer-id", "error"],
    ),
    line(Fault::LeaderDies, "info", "peer became active", &["peer-id"]),
    line(
        Fault::QuorumLost,
        "warn",
        "prober detected unhealthy status",
        &["round-tripper-name", "remote-peer-id", "rtt", "error"],
    ),
    line(Fault::QuorumLost, "warn", "stepped down to follower since quorum is not active", &[]),
    line(
        Fault::QuorumLost,
        "warn",
        "quorum lost, no majority: 1 of 3 voters reachable, 2 needed",
        &["missing"],
    ),
    line(
        Fault::QuorumLost,
        "warn",
        "waiting for ReadIndex response took too long, retrying",
        &["retry-timeout"],
    ),
    line(
        Fault::QuorumLost,
        "warn",
        "timed out waiting for read index response (local node might have slow network)",
        &["timeout", "error"],
    ),
    line(Fault::QuorumLost, "warn", "serving /health false; no leader", &[]),
    line(Fault::QuorumLost, "warn", "/health error", &["output", "status-code"]),
    line(Fault::QuorumLost, "error", "Health check error", &["path", "reason", "status-code"]),
    line(
        Fault::LeaderPauses,
        "warn",
        "leader failed to send out heartbeat on time; took too long, leader is overloaded \
         likely from slow disk",
        &["to", "heartbeat-interval", "expected-duration", "exceeded-duration"],
    ),
    line(Fault::SlowDisk, "warn", "slow fdatasync", &["took", "expected-duration"]),
    line(
        Fault::WrongClock,
        "warn",
        "prober found high clock drift",
        &["round-tripper-name", "remote-peer-id", "clock-drift", "rtt"],
    ),
    line(
        Fault::SlowRequests,
        "warn",
        "apply request took too long",
        &["took", "expected-duration", "prefix", "request"],
    ),
    line(Fault::LostLease, "warn", "failed to apply request", &["took", "request", "error"]),
    line(Fault::LostLease, "warn", "failed to apply request", &["error=requested lease not found"]),
    line(Fault::Alarm, "warn", "serving /health false due to an alarm", &["alarm"]),
    line(
        Fault::Joins,
        "info",
        "sending database snapshot",
        &["snapshot-index", "remote-peer-id", "bytes"],
    ),
    line(Fault::Joins, "info", "sent database snapshot", &["remote-peer-id"]),
    line(
        Fault::Joins,
        "info",
        "receiving database snapshot",
        &["remote-snapshot-sender-id", "incoming-snapshot-index"],
    ),
    line(
        Fault::Joins,
        "info",
        "received and saved database snapshot",
        &["remote-snapshot-sender-id", "download-took"],
    ),
];

impl Line {
    fn is(&self, line: &Value) -> bool {
        let has = |field: &&str| match field.split_once('=') {
            Some((name, value)) => line[name] == value,
            None => !line[*field].is_null(),
        };
        line["level"] == self.level
            && line["msg"].as_str().is_some_and(|text| text.contains(self.fragment))
            && self.fields.iter().all(has)
    }

    /// Whether any member has written it.
    fn is_in(&self, cluster: &Cluster) -> bool {
        let has = |log: &str| {
            log.lines()
                .filter_map(|line| serde_json::from_str(line).ok())
                .any(|found| self.is(&found))
        };
        (0..cluster.len()).any(|member| has(&cluster.log(member)))
    }
}

fn has_logged(cluster: &Cluster, fault: Fault) -> bool {
    LINES.iter().filter(|line| line.fault == fault).all(|line| line.is_in(cluster))
}

/// Waits until every line of this fault is logged. Calls `between_polls` on each attempt.
async fn wait_logged<F: Future<Output = ()>>(
    cluster: &Cluster,
    fault: Fault,
    mut between_polls: impl FnMut() -> F,
) {
    let wanted: Vec<&Line> = LINES.iter().filter(|line| line.fault == fault).collect();
    assert!(!wanted.is_empty(), "{fault:?} has no row");
    for line in wanted {
        eventually(
            &format!(
                "{fault:?}: {:?} at level {} with {:?}",
                line.fragment, line.level, line.fields
            ),
            || {
                let step = between_polls();
                async move {
                    step.await;
                    line.is_in(cluster).then_some(())
                }
            },
        )
        .await;
    }
}

async fn nothing() {}

#[tokio::test]
async fn leader_failure_is_logged() {
    let mut cluster = Cluster::running(3, &[]).await;
    let leader = cluster.wait_leader().await;
    cluster.kill(leader);
    wait_logged(&cluster, Fault::LeaderDies, nothing).await;
}

#[tokio::test]
async fn quorum_loss_is_logged_for_reads_and_probes() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let leader = cluster.wait_leader().await;
    (0..3).filter(|member| *member != leader).for_each(|member| cluster.kill(member));
    let (url, client) = (
        cluster.members[leader].client_url(),
        Client::long_timeout(&cluster.members[leader].client_url()),
    );
    // A read takes seconds to fail, so it runs concurrently with the probes.
    let reads = tokio::spawn(async move {
        loop {
            let _ = client.get("k").await;
        }
    });
    wait_logged(&cluster, Fault::QuorumLost, || async {
        let _ = tokio::join!(http(&url, "/health"), http(&url, "/readyz/linearizable_read"));
    })
    .await;
    reads.abort();
}

/// The pause must be longer than two heartbeats. If it costs the member its leadership, the next
/// leader is paused.
#[tokio::test]
async fn late_heartbeats_are_logged() {
    let mut cluster = Cluster::running(3, &[]).await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !has_logged(&cluster, Fault::LeaderPauses) {
        assert!(Instant::now() < deadline, "no late heartbeat was logged");
        let leader = cluster.wait_leader().await;
        cluster.stop(leader);
        tokio::time::sleep(LEADER_PAUSE).await;
        cluster.resume(leader);
        cluster.wait_leader().await;
    }
}

/// Enables disk and clock fault injection for a member; `None` without a C compiler.
pub fn faulty(cluster: &mut Cluster, member: usize) -> Option<Shim> {
    let control = cluster.root().join(format!("faults{member}"));
    match Shim::new(&control) {
        Ok(shim) => {
            let environment = shim.environment(&cluster.members[member].data_dir);
            cluster.members[member].environment.extend(environment);
            Some(shim)
        }
        Err(error) => {
            skipped(
                "lines about slow disks and clock drift",
                &format!("they need a C compiler: {error}"),
            );
            None
        }
    }
}

#[tokio::test]
async fn a_slow_disk_is_logged() {
    let mut cluster = Cluster::prepare(1, &[]);
    let Some(shim) = faulty(&mut cluster, 0) else { return };
    cluster.start_all();
    cluster.wait_all().await;
    shim.slow(Duration::from_millis(1100));
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put("k", "v").await.expect("it takes its time");
    wait_logged(&cluster, Fault::SlowDisk, nothing).await;
}

#[tokio::test]
async fn clock_drift_is_logged() {
    let mut cluster = Cluster::prepare(3, &[]);
    let Some(shim) = faulty(&mut cluster, 0) else { return };
    cluster.start_all();
    cluster.wait_all().await;
    shim.set_clock(3600);
    wait_logged(&cluster, Fault::WrongClock, nothing).await;
}

#[tokio::test]
async fn slow_requests_lost_leases_and_alarms_are_logged() {
    let cluster = Cluster::running(1, &["--warning-apply-duration=1ns"]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put("k", "v").await.expect("a put");
    wait_logged(&cluster, Fault::SlowRequests, nothing).await;
    let log = cluster.log(0);
    assert!(
        log.contains(r#"put:<key:\"k\" value_size:1>"#),
        "{}",
        rusd_testkit::process::tail(&log)
    );

    let leased = PutRequest { key: "k".into(), lease: 77, ..PutRequest::default() };
    client.kv.clone().put(leased).await.expect_err("there is no such lease");
    wait_logged(&cluster, Fault::LostLease, nothing).await;

    let member_id = client.status().await.expect("a status").header.expect("a header").member_id;
    // The first alarm is NOSPACE, and 1 is the action that raises it.
    let raise = AlarmRequest { action: 1, member_id, alarm: 1 };
    client.maintenance.clone().alarm(raise).await.expect("an alarm");
    let url = cluster.members[0].client_url();
    wait_logged(&cluster, Fault::Alarm, || async { drop(http(&url, "/health").await) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_transfer_is_logged() {
    let flags = [&QUICK[..], &["--snapshot-count=10", "--snapshot-catchup-entries=1"]].concat();
    let mut cluster = Cluster::running(1, &flags).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    // Trigger a log purge, so that the new member needs a snapshot.
    for number in 0..500 {
        client.put(format!("k{number}"), "v").await.expect("a put");
    }
    let member = newcomer(&mut cluster, &flags);
    add(&cluster, 0, member, false).await.expect("added");
    start_joining(&mut cluster, member, &[0]);
    cluster.wait_ready(member).await;
    wait_logged(&cluster, Fault::Joins, nothing).await;
}
