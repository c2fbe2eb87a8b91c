//! Switches that an operator uses once: a downgrade and its cancellation, and turning
//! authentication off and on. Every member must show the new setting, also after faults.

use crate::checks;
use crate::cluster::{Cluster, name};
use crate::episodes::{Demand, beside};
use crate::requests::{until_ok, until_ok_at};
use crate::world::Feature;
use rusd::pb::etcdserverpb::downgrade_request::DowngradeAction;
use rusd::pb::etcdserverpb::{self as pb, DowngradeRequest};

pub async fn run(cluster: &Cluster) {
    // The actor `users` expects that every request needs a permission.
    let _suspended = cluster.actors.suspend();
    for is_switched in [true, false] {
        let action = if is_switched { DowngradeAction::Enable } else { DowngradeAction::Cancel };
        let has_users = cluster.world.has(Feature::Users) && !is_switched;
        // An attempt that has timed out could undo the next switch, so the faults come afterwards.
        until_ok(cluster, async |mut client| {
            // The read makes this member's status current, so an earlier attempt shows there.
            client.get("other/alive").await?;
            if client.status().await?.downgrade_info.unwrap_or_default().enabled != is_switched {
                let request = DowngradeRequest { action: action.into(), version: "3.6".into() };
                client.maintenance.downgrade(request).await?;
            }
            match has_users {
                true => client.auth.auth_enable(pb::AuthEnableRequest {}).await.map(drop),
                false => client.auth.auth_disable(pb::AuthDisableRequest {}).await.map(drop),
            }
        })
        .await;
        beside(cluster, Demand::Progress, cluster.pause(2)).await;
        checks::recovery(cluster).await;
        for seat in cluster.voters() {
            let shown = until_ok_at(seat, async |mut client| {
                let downgrade = client.status().await?.downgrade_info.unwrap_or_default();
                let users = client.auth.auth_status(pb::AuthStatusRequest {}).await?;
                Ok((downgrade.enabled, users.get_ref().enabled))
            });
            let shown = shown.await;
            if shown != (is_switched, has_users) {
                cluster.violation(format!(
                    "{} shows {shown:?} for the downgrade and the users",
                    name(seat)
                ));
            }
        }
    }
}
