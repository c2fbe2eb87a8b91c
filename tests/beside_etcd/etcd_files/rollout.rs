//! A rolling update as a StatefulSet makes it: from the last member to the first, each once the one
//! before reports ready. Only the program changes.

use crate::etcd_files::dataset::etcd_cluster;
use crate::etcd_files::platforms::{DROP_IN, names_in, start_as};
use crate::etcd_files::round::run_tool;
use rusd_testkit::client::{Client, http_request};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{retry, wait_equal};
use rusd_testkit::writer::Writer;
use rusd_testkit::{eventually, rusd, tool};
use std::fs;

pub async fn running(count: usize) -> Cluster {
    let mut cluster = etcd_cluster(count, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    let client = cluster.client(0);
    retry("a put", || client.put("key", "the-original-value")).await;
    wait_equal(&cluster, &Vec::from_iter(0..count)).await;
    cluster
}

/// Waits until `/readyz` has this status, and a text in its body.
pub async fn probe(cluster: &Cluster, member: usize, status: u16, text: &str) {
    let url = cluster.members[member].client_url();
    eventually(&format!("{status} {text} on m{member}"), || async {
        let (found, body) = http_request(&url, "GET", "/readyz", "").await?;
        (found == status && body.contains(text)).then_some(())
    })
    .await;
}

async fn replace(cluster: &mut Cluster, member: usize) {
    cluster.terminate(member).await;
    start_as(cluster, member, &rusd());
}

async fn rolls_there_and_back(count: usize) {
    let mut cluster = running(count).await;
    let writer = Writer::start(&cluster);
    for member in (0..count).rev() {
        replace(&mut cluster, member).await;
        probe(&cluster, member, 200, "ok").await;
        // A pod may die at any step.
        cluster.kill(member);
        cluster.start(member);
        probe(&cluster, member, 200, "ok").await;
    }
    cluster.wait_all().await;
    // Without a quorum etcd is never ready, so the way back waits only for each conversion.
    for member in (0..count).rev() {
        cluster.terminate(member).await;
        let data_dir = format!("--data-dir={}", cluster.members[member].data_dir.display());
        run_tool(rusd(), &["to-etcd", "--version=3.7", &data_dir]);
        start_as(&mut cluster, member, &tool("etcd"));
    }
    cluster.wait_all().await;
    let written = writer.stop().await;
    assert!(!written.acknowledged.is_empty());
    for member in 0..count {
        let client = cluster.client(member);
        retry("a write", || client.put("last", "")).await;
        written.must_be_at(&client).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_two_and_three_members_roll_there_and_back() {
    for count in 1..=3 {
        rolls_there_and_back(count).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn five_members_roll_there_and_back() {
    rolls_there_and_back(5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_member_is_ready_only_while_etcd_is_healthy() {
    let mut cluster = running(3).await;
    replace(&mut cluster, 2).await;
    probe(&cluster, 2, 200, "ok").await;
    let url = cluster.members[2].client_url();
    assert_eq!(http_request(&url, "GET", "/health", "").await.map(|it| it.0), Some(200));
    assert_eq!(http_request(&url, "GET", "/version", "").await.map(|it| it.0), Some(503));
    let refused = Client::long_timeout(&url).get("key").await.expect_err("it cannot serve");
    assert!(!refused.message().contains("imeout"), "it must not hang: {refused}");

    eventually("the command probe", || async { is_healthy(&url).then_some(()) }).await;
    cluster.stop(0);
    probe(&cluster, 2, 503, "the rollout must not go on").await;
    assert!(!is_healthy(&url));
    cluster.resume(0);
    probe(&cluster, 2, 200, "ok").await;

    // The rollout is undone.
    cluster.terminate(2).await;
    assert_eq!(names_in(&cluster.members[2].data_dir), ["member"]);
    start_as(&mut cluster, 2, &tool("etcd"));
    cluster.wait_ready(2).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_stops_if_any_member_has_other_data() {
    for damaged in [0, 2] {
        let mut cluster = running(3).await;
        stop_and_damage(&mut cluster, damaged).await;
        cluster.start(damaged);
        cluster.wait_ready(damaged).await;
        replace(&mut cluster, 2).await;
        probe(&cluster, 2, 503, "have different data").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_setting_a_waiting_member_is_not_ready() {
    let mut cluster = running(3).await;
    cluster.terminate(2).await;
    cluster.members[2].binary = rusd();
    cluster.start(2);
    probe(&cluster, 2, 503, "waiting until 2 of the 3").await;
}

async fn stop_and_damage(cluster: &mut Cluster, damaged: usize) {
    cluster.terminate(damaged).await;
    let path = cluster.members[damaged].data_dir.join("member/snap/db");
    let mut bytes = fs::read(&path).expect("a database");
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(b"the-original-value") {
            bytes[at] = b'T';
        }
    }
    fs::write(&path, bytes).expect("written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_other_data_never_counts_in_any_order_of_the_pods() {
    for is_etcd_left in [true, false] {
        let mut cluster = running(3).await;
        stop_and_damage(&mut cluster, 2).await;
        cluster.terminate(0).await;
        if !is_etcd_left {
            cluster.terminate(1).await;
        }
        for member in [2, 0] {
            start_as(&mut cluster, member, &rusd());
        }
        probe(&cluster, 2, 503, "different data").await;
        probe(
            &cluster,
            0,
            503,
            if is_etcd_left { "m2 runs rusd, but has not passed" } else { "different data" },
        )
        .await;
        if is_etcd_left {
            cluster.terminate(1).await;
        }
        start_as(&mut cluster, 1, &rusd());
        let client = cluster.client(0);
        assert_eq!(
            retry("a read", || client.get("key")).await.expect("a value"),
            b"the-original-value"
        );
        // No hash is left to compare with.
        replace(&mut cluster, 2).await;
        probe(&cluster, 2, 503, "had different data").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_is_converted_only_after_its_checks() {
    let mut cluster = running(1).await;
    cluster.members[0]
        .flags
        .push("--auth-token=jwt,sign-method=RS256,priv-key=/no/such/file".into());
    replace(&mut cluster, 0).await;
    probe(&cluster, 0, 503, "etcd can still start").await;
    cluster.terminate(0).await;
    cluster.members[0].flags.pop();
    start_as(&mut cluster, 0, &tool("etcd"));
    cluster.wait_ready(0).await;
}

/// The usual command probe, as it runs in the image with a shell.
fn is_healthy(url: &str) -> bool {
    let mut command = std::process::Command::new(rusd());
    command.args(["ctl", "endpoint", "health", "--endpoints", url]).env(DROP_IN.0, DROP_IN.1);
    rusd_testkit::process::run(command, rusd_testkit::TEST_TIMEOUT).code == Some(0)
}
