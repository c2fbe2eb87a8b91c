//! An episode injects a few faults, keeps them for a while, and heals them.

use crate::cluster::Cluster;
use crate::{checks, faults, status};
use futures::future::maybe_done;
use std::pin::pin;

/// What an episode demands while its faults last.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Demand {
    /// The cluster has no quorum until an operation is complete.
    Nothing,
    /// Mostly a write, if the faults leave a healthy quorum.
    Progress,
    /// Also a true report from `rusd status`.
    Status,
}

pub async fn episode(cluster: &Cluster, demand: Demand) {
    for _ in 0..cluster.pick(&[1, 2, 3, 3, 4, 5, 6, 8]) {
        let fault = cluster.pick(&cluster.world.faults);
        cluster.reused_leases.around(cluster, faults::inject(cluster, fault)).await;
        // Faults that begin together reach states that the first one alone would prevent.
        cluster.pause(cluster.pick(&[0, 1])).await;
    }
    cluster.pause(5).await;
    if demand >= Demand::Progress && cluster.chance(0.5) {
        checks::progress(cluster).await;
    }
    if demand == Demand::Status {
        status::check_during_faults(cluster).await;
    }
    faults::heal(cluster);
}

/// Runs a part of an operation, mostly beside an episode. It must be complete soon after that.
pub async fn beside<T>(cluster: &Cluster, demand: Demand, part: impl Future<Output = T>) -> T {
    let first = cluster.memory.first_fault.take();
    // The part may take only milliseconds, so a later fault would often miss it.
    if let Some(fault) = first.or(cluster.chance(0.5).then(|| cluster.pick(&cluster.world.faults)))
    {
        faults::inject(cluster, fault).await;
    }
    let mut part = pin!(maybe_done(async {
        cluster.pairs.expose(cluster, true);
        let result = part.await;
        cluster.pairs.expose(cluster, false);
        result
    }));
    if cluster.pairs.has_faults() || cluster.chance(0.7) {
        let mut faults = pin!(async {
            cluster.pause(1).await;
            episode(cluster, demand).await;
        });
        tokio::select! {
            () = &mut faults => {}
            () = &mut part => faults.await,
        }
    }
    cluster.within(3, "after the faults, the operation", &mut part).await;
    part.take_output().expect("it is done")
}
