//! Learner promotion, in a new cluster and in a restored one. The latter's log indexes start at
//! 2^32, so every member has over 99 % of the leader's index.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{QUICK, add, members, newcomer, promote, start_joining, wait_votes};
use rusd_testkit::process::run;
use rusd_testkit::writer::Writer;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::process::Command;

/// How many entries a dead learner lags behind: nearly the whole log of a new cluster.
const LACKING: usize = 200;

/// Two clusters of one member with the same keys: the second is restored from a snapshot.
async fn new_and_restored() -> [Cluster; 2] {
    let new = Cluster::running(1, &QUICK).await;
    new.client(0).put("k", "v").await.expect("a put");
    let snapshot = new.root().join("snapshot.db").display().to_string();
    let saved = new.etcdctl(&["snapshot", "save", &snapshot]);
    assert_eq!(saved.code, Some(0), "{saved:?}");

    let mut restored = Cluster::prepare(1, &QUICK);
    let member = &restored.members[0];
    let mut command = Command::new(rusd());
    command
        .args(["snapshot", "restore", &snapshot, &format!("--name={}", member.name)])
        .arg(format!("--data-dir={}", member.data_dir.display()))
        .arg(format!("--initial-cluster={}", restored.initial_cluster))
        .arg(format!("--initial-advertise-peer-urls={}", member.peer_url()));
    let ended = run(command, TEST_TIMEOUT);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    restored.start_all();
    restored.wait_all().await;
    let status = restored.client(0).status().await.expect("a status");
    assert!(status.raft_index > 1 << 32, "{status:?}");
    [new, restored]
}

/// Adds a learner and waits until it has caught up. Returns its index and id.
async fn learner(cluster: &mut Cluster) -> (usize, u64) {
    let learner = newcomer(cluster, &QUICK);
    let id = add(cluster, 0, learner, true).await.expect("added");
    start_joining(cluster, learner, &[0]);
    cluster.wait_ready(learner).await;
    let client = cluster.client(learner);
    eventually("the learner has the key", || async { client.read("k", true).await.ok().flatten() })
        .await;
    (learner, id)
}

/// Requests the promotion, which must be rejected without effect.
async fn gets_no_vote(cluster: &Cluster, id: u64) {
    let refused = promote(cluster, 0, id).await.expect_err("promoting it would lose the quorum");
    assert_eq!(
        refused.message(),
        "etcdserver: can only promote a learner member which is in sync with leader"
    );
    cluster.client(0).put("after", "it").await.expect("the single voter is a quorum");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_learner_gets_no_vote() {
    for mut cluster in new_and_restored().await {
        let (learner, id) = learner(&mut cluster).await;
        cluster.stop(learner);
        gets_no_vote(&cluster, id).await;
        cluster.kill(learner);
        gets_no_vote(&cluster, id).await;
        let client = cluster.client(0);
        for number in 0..LACKING {
            client.put(format!("k{number}"), "v").await.expect("a put");
        }
        gets_no_vote(&cluster, id).await;
        assert!(
            members(&client)
                .await
                .expect("it lists")
                .iter()
                .any(|member| member.id == id && member.is_learner)
        );
    }
}

/// Concurrent writes must not prevent the promotion.
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_keeps_up_gets_its_vote_at_once() {
    for mut cluster in new_and_restored().await {
        let (_, id) = learner(&mut cluster).await;
        let writer = Writer::start(&cluster);
        promote(&cluster, 0, id).await.expect("it is up and has the log");
        wait_votes(&cluster, 0, id).await;
        assert_eq!(writer.stop().await.failed, []);
    }
}
