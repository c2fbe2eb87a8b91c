//! `rusd join` and `rusd keep`, which change the membership for the pods of a StatefulSet.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd};
use std::process::Command;

#[tokio::test]
async fn a_pod_without_data_is_replaced_and_a_surplus_one_removed() {
    let mut cluster = Cluster::running(3, &[]).await;
    let old = cluster.client(2).status().await.expect("a status").header.expect("a header");
    // etcdctl would warn of the second variable, and print its settings for the third.
    let environment = [
        ("RUSD_JOIN_ENDPOINTS", cluster.endpoints().join(",")),
        ("ETCDCTL_API", "3".into()),
        ("ETCDCTL_DEBUG", "true".into()),
    ]
    .map(|(name, value)| (name.to_owned(), value));
    cluster.kill(2);
    let pod = &mut cluster.members[2];
    std::fs::remove_dir_all(&pod.data_dir).expect("the volume is lost");
    pod.prefix = ["sh", "-c", r#"exec "$0" join "$@""#].map(String::from).to_vec();
    pod.environment.extend(environment.clone());

    let refused = run(cluster.command(2), TEST_TIMEOUT);
    assert_eq!(refused.code, Some(1), "{}", refused.stderr);
    let reason = format!("rusd join: m2 is member {:x} of the cluster", old.member_id);
    assert!(refused.stderr.contains(&reason), "{}", refused.stderr);

    cluster.members[2].environment.push(("RUSD_JOIN_REPLACES".into(), "true".into()));
    cluster.start(2);
    cluster.wait_ready(2).await;
    let new = cluster.client(2).status().await.expect("a status").header.expect("a header");
    assert_eq!(new.cluster_id, old.cluster_id);
    assert_ne!(new.member_id, old.member_id);

    // Before its removal, a member is unready and still serves.
    let mut draining = tokio::process::Command::new(rusd());
    draining.args(["keep", "m0", "m1"]).envs(environment.clone()).kill_on_drop(true);
    let draining = draining.env("RUSD_KEEP_DRAIN_SECONDS", "600").spawn().expect("it starts");
    eventually("an unready member", || async {
        let mut probe = Command::new("curl");
        probe.args(["-s", "--noproxy", "*", &format!("{}/readyz", cluster.endpoints()[2])]);
        run(probe, TEST_TIMEOUT).stdout.contains("about to be removed").then_some(())
    })
    .await;
    eventually("a put", || async { cluster.client(2).put("key", "value").await.ok() }).await;
    drop(draining);

    for expected in ["removed m2\n", ""] {
        let mut keep = Command::new(rusd());
        keep.args(["keep", "m0", "m1"]).envs(environment.clone());
        let ended = run(keep, TEST_TIMEOUT);
        assert_eq!((ended.code, &ended.stdout[..], &ended.stderr[..]), (Some(0), expected, ""));
    }
}

#[tokio::test]
async fn a_new_pod_waits_until_a_peer_accepts_it() {
    let elsewhere = format!("--listen-peer-urls=http://127.0.0.1:{}", ports::free());
    let mut cluster = Cluster::running(1, &[&elsewhere]).await;
    let endpoint = cluster.members[0].client_url();
    let new = cluster.add(&[]);
    cluster.initial_cluster = cluster.peers();
    let pod = &mut cluster.members[new];
    pod.prefix = ["sh", "-c", r#"exec "$0" join "$@""#].map(String::from).to_vec();
    pod.environment.push(("RUSD_JOIN_ENDPOINTS".into(), endpoint));
    cluster.start(new);
    eventually("the wait", || async {
        cluster.log(new).contains("waits for a peer").then_some(())
    })
    .await;
    cluster.terminate(0).await;
    cluster.members[0].flags.retain(|flag| *flag != elsewhere);
    cluster.start(0);
    cluster.wait_all().await;
}
