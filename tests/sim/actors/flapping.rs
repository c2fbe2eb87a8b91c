//! One voter has a higher leader priority. It gets the leadership after faults, the others serve
//! without it, and it does not lead while it keeps failing.
//!
//! It runs alone, because each failure doubles the time that it must wait. All other properties
//! hold with priorities too, which are a feature of many worlds.

use super::Loner;
use crate::checks;
use crate::cluster::{Cluster, name};
use crate::episodes::{Demand, episode};
use crate::requests::RETRY_DELAY;
use rusd_sim::protocol::Command;
use std::time::Duration;
use tokio::time::sleep;

/// How long all members need to see that a running voter is fit. They ping it at least once a
/// second, and look at the result once a second.
const OBSERVATION_TIME: Duration = Duration::from_secs(4);

pub const LONER: Loner = Loner {
    name: "Flapping",
    share: 0.15,
    prepare: |world| world.longest_sync() <= Duration::from_millis(5),
    run: |cluster| Box::pin(run(cluster)),
};

async fn run(cluster: &Cluster) {
    let mut others = cluster.voters();
    let preferred = others.swap_remove(cluster.between(0..others.len()));
    if others.len() < 2 || !cluster.world.is_fast(&cluster.voters()) {
        return;
    }
    let flags = &cluster.seats[preferred].bootstrap_flags;
    flags.borrow_mut().push("--rusd-leader-priority=2".into());
    // The members forget its earlier failures.
    cluster.restart_all_with(Vec::new()).await;
    episode(cluster, Demand::Progress).await;
    while cluster.leader().await != Some(preferred) {
        sleep(RETRY_DELAY * 5).await;
    }
    // It may have just won an ordinary election among restarted members. They count a failure only
    // for a voter that they have seen fit.
    checks::recovery(cluster).await;
    sleep(OBSERVATION_TIME).await;
    for round in 0..4 {
        cluster.stop(preferred, Command::Kill);
        checks::served_by(cluster, &others).await;
        sleep(cluster.world.election_timeout * 3).await;
        let leader = loop {
            match cluster.leader().await {
                Some(leader) => break leader,
                None => sleep(RETRY_DELAY).await,
            }
        };
        cluster.restart(preferred);
        // The leader counts in its own election timeouts. It waits for 10 of them after the first
        // failure, and for 40 after the third.
        sleep(cluster.seats[leader].election_timeout.get() * 15 + RETRY_DELAY * 10).await;
        if round >= 2 && cluster.leader().await == Some(preferred) {
            cluster.violation(format!("{} keeps failing, and leads", name(preferred)));
        }
    }
    flags.borrow_mut().pop();
    cluster.restart_all_with(Vec::new()).await;
}
