//! A store that reaches its quota during a fault. Every member then refuses writes, a refused write
//! has no effect, and the documented remedy ends the refusals.

use super::ledger::{Ledger, Outcome};
use super::{Actor, Phase};
use crate::checks::{self, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::cluster::{Cluster, connect, name, until_ok};
use crate::faults;
use rusd::pb::etcdserverpb::alarm_request::AlarmAction;
use rusd::pb::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest, RangeRequest};
use rusd_testkit::client::Client;
use tokio::time::sleep;
use tonic::Status;

pub const ACTOR: Actor = Actor {
    name: "quota",
    phase: Phase::Afterwards,
    share: 0.15,
    prepare: |_| true,
    run: |cluster| Box::pin(run(cluster)),
};

const ROOM_BYTES: i64 = 400_000;
const VALUE_BYTES: usize = 40_000;

async fn run(cluster: &Cluster) {
    let status = until_ok(cluster, async |client| client.status().await).await;
    cluster
        .restart_all_with(vec![format!("--quota-backend-bytes={}", status.db_size + ROOM_BYTES)])
        .await;
    let ledger = Ledger::new("other/quota/");
    let any = || connect(cluster.pick(&cluster.members()), REQUEST_TIMEOUT);
    let fill = async {
        loop {
            if ledger.put(any(), VALUE_BYTES).await != Outcome::Acknowledged {
                if alarms(any()).await.is_ok_and(|alarms| !alarms.is_empty()) {
                    return;
                }
                sleep(RETRY_DELAY).await;
            }
        }
    };
    // A full disk raises an alarm of its own, which ends by itself.
    let is_full_disk =
        |fault: &_| matches!(fault, faults::Fault::Disk(rusd_sim::protocol::DiskFault::Full));
    let fault = Some(cluster.pick(&cluster.world.faults)).filter(|fault| !is_full_disk(fault));
    let disturb = async {
        if let Some(fault) = fault {
            faults::inject(cluster, fault).await;
        }
        cluster.pause(4).await;
        faults::heal(cluster);
    };
    tokio::join!(fill, disturb);
    println!("the quota is reached");
    for seat in cluster.members() {
        let mut outcome = Outcome::Unknown;
        while outcome == Outcome::Unknown {
            sleep(RETRY_DELAY).await;
            outcome = ledger.put(connect(seat, REQUEST_TIMEOUT), 1).await;
        }
        if outcome != Outcome::Refused {
            cluster.violation(format!("{} accepts a write under the NOSPACE alarm", name(seat)));
        }
    }
    ledger.settle(cluster).await;
    // A member may raise the alarm again for a write that it had refused before.
    until_ok(cluster, async |client| {
        make_room(client.clone()).await?;
        client.put("other/alive", "yes").await
    })
    .await;
    checks::recovery(cluster).await;
    cluster.restart_all_with(Vec::new()).await;
}

/// The members that have a NOSPACE alarm.
async fn alarms(mut client: Client) -> Result<Vec<u64>, Status> {
    let alarms = client.maintenance.alarm(AlarmRequest::default()).await?.into_inner().alarms;
    Ok(alarms
        .iter()
        .filter(|alarm| alarm.alarm() == AlarmType::Nospace)
        .map(|alarm| alarm.member_id)
        .collect())
}

async fn make_room(mut client: Client) -> Result<(), Status> {
    let found =
        client.kv.range(RangeRequest { key: "other/alive".into(), ..Default::default() }).await?;
    let revision = found.into_inner().header.unwrap_or_default().revision;
    // It fails if an earlier attempt has succeeded.
    let _ = client.kv.compact(CompactionRequest { revision, physical: true }).await;
    for member_id in alarms(client.clone()).await? {
        let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
        client.maintenance.alarm(AlarmRequest { action, member_id, alarm }).await?;
    }
    Ok(())
}
