//! Switches that an operator uses once: a downgrade and its cancellation, and turning
//! authentication off and on. Every member must show the new setting, also after a power cut of
//! all.

use super::{Actor, Phase};
use crate::checks;
use crate::cluster::{Cluster, name, until_ok, until_ok_at};
use crate::faults::{self, Fault};
use rusd::pb::etcdserverpb::downgrade_request::DowngradeAction;
use rusd::pb::etcdserverpb::{self as pb, DowngradeRequest};

pub const ACTOR: Actor = Actor {
    name: "administration",
    phase: Phase::Afterwards,
    share: 0.2,
    prepare: |_| true,
    run: |cluster| Box::pin(run(cluster)),
};

async fn run(cluster: &Cluster) {
    for is_switched in [true, false] {
        let action = if is_switched { DowngradeAction::Enable } else { DowngradeAction::Cancel };
        let has_users = cluster.world.tokens.is_some() && !is_switched;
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
        if cluster.chance(0.5) {
            faults::inject(cluster, Fault::Blackout).await;
            faults::heal(cluster);
        }
        checks::recovery(cluster).await;
        for seat in cluster.members() {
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
