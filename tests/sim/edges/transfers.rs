//! An episode that interrupts a snapshot transfer. Random faults hardly ever do: the store fits in
//! one chunk, and its transfer takes milliseconds.

use crate::checks;
use crate::cluster::{Cluster, name};
use crate::faults::{self, Fault, break_links};
use crate::requests::{REQUEST_TIMEOUT, request};
use rand::distr::{Alphanumeric, SampleString};
use rusd_sim::protocol::{Command, Link};
use std::time::Duration;

/// Enough entries to purge most members' logs, and enough bytes for several chunks.
const VALUES: usize = 64;
const VALUE_BYTES: usize = 20_000;
/// The transfer takes about four seconds.
const BYTES_PER_SEC: u64 = 300_000;

/// Lets a member fall behind, and disturbs it while it catches up over a narrow link.
pub async fn interrupt(cluster: &Cluster) {
    let (mut others, seat) = (cluster.voters(), cluster.pick(&cluster.members()));
    others.retain(|other| *other != seat);
    println!("FAULT InterruptedTransfer at {}", name(seat));
    // Only a member that has kept running serves requests during the transfer.
    if cluster.chance(0.5) {
        cluster.stop(seat, Command::Kill);
    } else {
        faults::inject_at(cluster, Fault::Isolate, seat).await;
        tokio::time::sleep(cluster.world.detection_time()).await;
    }
    checks::progress(cluster).await;
    let written = request(cluster.pick(&others), REQUEST_TIMEOUT, async |client| {
        let puts = (0..VALUES).map(async |number| {
            let value = Alphanumeric.sample_string(&mut *cluster.random.borrow_mut(), VALUE_BYTES);
            client.put(format!("other/bulk/{number}"), value).await
        });
        futures::future::try_join_all(puts).await.map(drop)
    });
    println!("bulk: {:?}", written.await);
    cluster.pause(4).await;
    faults::heal(cluster);
    break_links(cluster, |_, to| to == seat, |link| Link { bytes_per_sec: BYTES_PER_SEC, ..link });
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_millis(cluster.between(1000..3000))).await;
        match cluster.between(0..3) {
            0 => faults::inject_at(cluster, Fault::ResetConnections, seat).await,
            1 => faults::inject_at(cluster, Fault::Defragment, seat).await,
            _ => faults::inject(cluster, cluster.pick(&cluster.world.faults)).await,
        }
    }
    faults::heal(cluster);
    // A start shows whether the installed files are complete.
    checks::recovery(cluster).await;
    cluster.stop(seat, Command::Kill);
    cluster.restart(seat);
}
