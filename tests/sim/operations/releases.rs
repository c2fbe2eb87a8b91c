//! Rolling restarts that install the present or the previous release.

use crate::checks;
use crate::cluster::Cluster;
use crate::episodes::{Demand, beside};
use crate::requests::RETRY_DELAY;
use tokio::time::sleep;

/// Some rollouts stop halfway, so that the releases stay mixed.
pub async fn install(cluster: &Cluster, is_former: bool) {
    let seats = cluster.some_of(&cluster.members(), cluster.pick(&[1.0, 1.0, 0.6]));
    beside(cluster, Demand::Progress, roll_out(cluster, &seats, is_former)).await;
}

pub async fn upgrade_all(cluster: &Cluster) {
    let mut seats = cluster.members();
    seats.retain(|seat| cluster.seats[*seat].is_former.get());
    roll_out(cluster, &seats, false).await;
    cluster.seats.iter().for_each(|seat| seat.is_former.set(false));
}

/// No member returns to an older format afterwards.
pub async fn convert_to_format_3(cluster: &Cluster) {
    if cluster.formats.replace(&[3]) != [3] {
        cluster.restart_all_with(Vec::new()).await;
    }
}

async fn roll_out(cluster: &Cluster, seats: &[usize], is_former: bool) {
    for &seat in seats {
        let state = &cluster.seats[seat];
        // As the manual says, a member that was killed is first started and stopped once more.
        loop {
            state.is_former.set(is_former);
            let starts = state.starts.get();
            cluster.terminate(seat);
            while state.starts.get() == starts || checks::serves(cluster, seat).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
            if state.is_former.get() == is_former {
                break;
            }
            // A lone voter serves within milliseconds. `terminate` would kill so young a process,
            // and so leave its journals again.
            while state.has_just_begun() {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}
