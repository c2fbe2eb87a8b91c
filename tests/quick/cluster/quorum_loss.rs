//! Quorum loss logging: leaders and followers report the loss, the missing members, and the
//! recovery.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{QUICK, retry};

const LOST: &str =
    "quorum lost, no majority: 1 of 3 voters reachable, 2 needed to write or elect a leader";

/// How often a member has logged that the quorum is restored.
fn returned(cluster: &Cluster, member: usize) -> usize {
    cluster.log(member).matches("quorum restored after ").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_survivor_logs_missing_members_and_recovery() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    for survivor_is_leader in [true, false] {
        let leader = cluster.wait_leader().await;
        let survivor = if survivor_is_leader { leader } else { (leader + 1) % 3 };
        let (others, before): (Vec<usize>, _) =
            ((0..3).filter(|member| *member != survivor).collect(), returned(&cluster, survivor));
        let log_offset = cluster.log(survivor).len();
        others.iter().for_each(|member| cluster.kill(*member));
        let line = eventually("quorum loss is logged", || async {
            let log = cluster.log(survivor);
            log[log_offset..].lines().find(|line| line.contains(LOST)).map(str::to_owned)
        })
        .await;
        for member in &others {
            let it = &cluster.members[*member];
            let named = format!("{} at {} for ", it.name, it.peer_url());
            assert!(
                line.contains(&named) && line.contains("connection refused"),
                "{named:?} in {line}"
            );
        }
        others.iter().for_each(|member| cluster.start(*member));
        eventually("recovery is logged", || async {
            (returned(&cluster, survivor) > before).then_some(())
        })
        .await;
        retry("a put", || async { cluster.client(survivor).put("k", "v").await }).await;
        for member in others {
            cluster.wait_ready(member).await;
        }
    }
}

/// Paused members don't refuse connections; only timeouts reveal them.
#[tokio::test(flavor = "multi_thread")]
async fn members_that_hang_are_missed_too() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let leader = cluster.wait_leader().await;
    let others: Vec<usize> = (0..3).filter(|member| *member != leader).collect();
    others.iter().for_each(|member| cluster.stop(*member));
    eventually("quorum loss is logged", || async {
        cluster.log(leader).contains(LOST).then_some(())
    })
    .await;
    others.iter().for_each(|member| cluster.resume(*member));
    eventually("recovery is logged", || async { (returned(&cluster, leader) > 0).then_some(()) })
        .await;
}

/// Losing one of three members keeps the quorum.
#[tokio::test(flavor = "multi_thread")]
async fn losing_a_minority_is_not_quorum_loss() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let leader = cluster.wait_leader().await;
    cluster.kill((leader + 1) % 3);
    eventually("the dead peer is logged", || async {
        cluster.log(leader).contains("prober detected unhealthy status").then_some(())
    })
    .await;
    for member in [leader, (leader + 2) % 3] {
        assert!(
            !cluster.log(member).contains("no majority"),
            "{}",
            rusd_testkit::process::tail(&cluster.log(member))
        );
    }
}
