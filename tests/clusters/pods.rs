//! `rusd join` and `rusd keep`, which change the membership for the pods of a StatefulSet.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, rusd};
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

    for expected in ["removed m2\n", ""] {
        let mut keep = Command::new(rusd());
        keep.args(["keep", "m0", "m1"]).envs(environment.clone());
        let ended = run(keep, TEST_TIMEOUT);
        assert_eq!((ended.code, &ended.stdout[..], &ended.stderr[..]), (Some(0), expected, ""));
    }
}
