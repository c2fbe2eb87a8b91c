//! `rusd ctl` resolves member names, URLs and the revision `now`, which saves operators a lookup.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{CALM, members};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::process::Command;

fn ctl(cluster: &Cluster, args: &[&str]) -> RunOutput {
    let mut command = Command::new(rusd());
    command.arg("ctl").arg(format!("--endpoints={}", cluster.endpoints().join(","))).args(args);
    run(command, TEST_TIMEOUT)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_can_be_given_by_name_or_url() {
    let cluster = &Cluster::running(3, &CALM).await;
    let leader = cluster.wait_leader().await;
    let (next, last) = ((leader + 1) % 3, (leader + 2) % 3);
    let moved = ctl(cluster, &["move-leader", &cluster.members[next].name]);
    assert_eq!(moved.code, Some(0), "{}", moved.stderr);
    eventually("the new leader", || async { (cluster.leader().await == Some(next)).then_some(()) })
        .await;

    let unknown = ctl(cluster, &["member", "remove", "nobody"]);
    assert!(
        unknown.code == Some(128) && unknown.stderr.contains("expecting ID in Hex"),
        "{}",
        unknown.stderr
    );
    // One is given by name; one that has never started has only its URL.
    let never = "http://127.0.0.1:9";
    let added = ctl(cluster, &["member", "add", "never", "--peer-urls", never]);
    assert_eq!(added.code, Some(0), "{}", added.stderr);
    for (member, left) in [(never, 3), (&cluster.members[last].name[..], 2)] {
        let removed = ctl(cluster, &["member", "remove", member]);
        assert_eq!(removed.code, Some(0), "{member}: {}", removed.stderr);
        let client = cluster.client(next);
        eventually("one less", || async {
            (members(&client).await.ok()?.len() == left).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn now_is_the_newest_revision() {
    let cluster = &Cluster::running(1, &[]).await;
    let revision = cluster.client(0).put("k", "v").await.expect("it is written");
    let compacted = ctl(cluster, &["compact", "now"]);
    assert_eq!(
        (compacted.code, &compacted.stdout[..]),
        (Some(0), &format!("compacted revision {revision}\n")[..]),
        "{}",
        compacted.stderr
    );
}
