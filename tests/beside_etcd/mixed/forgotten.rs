//! A canary that is still a member when etcd is migrated.

use super::harness::{Etcd, Trial};
use rusd_testkit::operator::{remove_with_retry, retry};

for_each_version!(long: a_migration_ends_the_canary);

async fn a_migration_ends_the_canary(etcd: Etcd) {
    let mut trial = Trial::running(etcd, 3, &[]).await;
    trial.client(0).put("before", "").await.expect("a write");
    trial.caught_up().await;
    for member in 0..trial.canary {
        trial.cluster.terminate(member).await;
        trial.cluster.members[member].binary = rusd_testkit::rusd();
        trial.cluster.start(member);
    }
    let status = trial.cluster.members[trial.canary].process().wait().await;
    assert_eq!(status.code(), Some(1));
    trial.wait_log("runs rusd").await;
    for member in 0..trial.canary {
        let client = trial.client(member);
        retry("a write", || client.put("after", "")).await;
        assert!(client.get("before").await.expect("a read").is_some());
    }
    remove_with_retry(&trial.cluster, 0, trial.id).await;
}
