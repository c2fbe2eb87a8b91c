//! A phase in which writers that retry offer far more than the slow disks can take. Most of what is
//! applied must be acknowledged, small writes must get through, and the leader must stay.
//!
//! It runs alone, because any other fault may rightly waste writes or end the term.

use super::Loner;
use crate::checks;
use crate::cluster::Cluster;
use crate::faults;
use crate::requests::{connect, request, request_over};
use crate::world::Feature;
use rusd_sim::protocol::{Disk, MILLISECOND};
use rusd_testkit::values::incompressible;
use std::cell::Cell;
use std::time::{Duration, Instant};

const WRITERS: usize = 60;
const VALUE_BYTES: usize = 400_000;
const DURATION: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(30);

/// It takes as long as several other runs.
pub const LONER: Loner = Loner {
    name: "Overload",
    share: 0.03,
    prepare: |world| {
        !world.has(Feature::Priorities)
            && !world.has_mixed_timeouts
            && world.election_timeout >= Duration::from_secs(1)
    },
    run: |cluster| Box::pin(run(cluster)),
};

async fn run(cluster: &Cluster) {
    let members = cluster.voters();
    // Over a narrow link, a standby would rightly need minutes for these values.
    let is_narrow = |standby: &usize| {
        members.iter().any(|voter| cluster.world.links[*voter][*standby].bytes_per_sec > 0)
    };
    if members.len() > 3 || cluster.standbys().iter().any(is_narrow) {
        return;
    }
    cluster.has_default_sizes.set(true);
    cluster.restart_all_with(Vec::new()).await;
    let progress = async || {
        let status = request(members[0], TIMEOUT, async |client| client.status().await).await;
        status.map(|it| (it.raft_term, it.header.unwrap_or_default().revision)).unwrap_or_default()
    };
    let (term, revision) = progress().await;
    for seat in &members {
        cluster.set_disk(*seat, Disk { sync_time: 300 * MILLISECOND, fault: None });
    }
    let (end, acknowledged) = (Instant::now() + DURATION, Cell::new(0));
    let writers = (0..=WRITERS).map(async |number| {
        let client = connect(members[number % members.len()], TIMEOUT);
        let is_small = number == WRITERS;
        let value = incompressible(number, if is_small { 100 } else { VALUE_BYTES });
        while Instant::now() < end {
            let put = request_over(client.clone(), TIMEOUT, async |client| {
                client.put("other/overload", value.clone()).await
            });
            match put.await {
                Ok(_) => acknowledged.set(acknowledged.get() + 1),
                Err(error) if is_small => cluster.violation(format!("a small put: {error}")),
                Err(_) => {}
            }
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
    });
    futures::future::join_all(writers).await;
    let after = progress().await;
    let (acknowledged, applied) = (acknowledged.get(), after.1 - revision);
    println!("OVERLOAD: {acknowledged} of {applied} applied writes were acknowledged");
    if after.0 != term || acknowledged * 10 < applied * 8 {
        cluster.violation(format!("overload wasted writes, or ended term {term}: {after:?}"));
    }
    faults::heal(cluster);
    checks::recovery(cluster).await;
}
