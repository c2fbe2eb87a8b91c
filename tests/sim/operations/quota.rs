//! A store that reaches its quota during a fault. Every member then refuses writes, a refused write
//! has no effect, and the documented remedy ends the refusals.

use crate::checks::connected_members;
use crate::cluster::{Cluster, name};
use crate::episodes::{Demand, beside};
use crate::ledger::{Ledger, Outcome};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, any_voter, channel_to, until_ok, until_ok_at};
use rusd::pb::etcdserverpb::alarm_request::AlarmAction;
use rusd::pb::etcdserverpb::{AlarmRequest, AlarmType};
use rusd_sim::protocol::Command;
use rusd_testkit::client::Client;
use tokio::time::{sleep, timeout};
use tonic::Status;

const ROOM_BYTES: i64 = 400_000;
const VALUE_BYTES: usize = 40_000;

pub async fn run(cluster: &Cluster) {
    let status = until_ok(cluster, async |client| client.status().await).await;
    let quota = format!("--quota-backend-bytes={}", status.db_size + ROOM_BYTES);
    cluster.backup.iter().for_each(|backup| backup.is_space_short.set(true));
    restart_all(cluster, vec![quota]);
    let reads = async {
        for seat in connected_members(cluster) {
            until_ok_at(seat, async |client| client.get("other/alive").await).await;
        }
    };
    cluster.within(1, "the restart with a quota", reads).await;
    let ledger = Ledger::new(format!("other/quota/{}/", cluster.memory.number.get()));
    let has_alarm = async || {
        let found = timeout(REQUEST_TIMEOUT, alarms(any_voter(cluster))).await;
        found.is_ok_and(|found| found.is_ok_and(|alarms| !alarms.is_empty()))
    };
    let fill = async || {
        while ledger.put(any_voter(cluster), VALUE_BYTES).await == Outcome::Acknowledged
            || !has_alarm().await
            || !is_refused(cluster, &ledger).await
        {
            sleep(RETRY_DELAY / 4).await;
        }
    };
    beside(cluster, Demand::Nothing, fill()).await;
    // A full disk raises an alarm of its own, which ends by itself.
    sleep(cluster.world.election_timeout).await;
    fill().await;
    println!("the quota is reached");
    ledger.settle(cluster).await;
    let seat = cluster.pick(&cluster.voters());
    until_ok_at(seat, async |client| client.get("other/alive").await).await;
    cluster.history.compact(seat).await;
    // A member may raise the alarm again for a write that it had refused before.
    for seat in cluster.voters() {
        until_ok_at(seat, async |client| {
            disarm(client.clone()).await?;
            client.put("other/alive", "yes").await
        })
        .await;
    }
    // The clients go on writing, so an alarm may return until the quota is gone.
    restart_all(cluster, Vec::new());
    until_ok(cluster, async |client| disarm(client).await).await;
    cluster.backup.iter().for_each(|backup| backup.is_space_short.set(false));
}

/// Unlike other restarts, this one demands no write. The clients may have filled the store already.
fn restart_all(cluster: &Cluster, flags: Vec<String>) {
    cluster.members().into_iter().for_each(|seat| cluster.stop(seat, Command::Kill));
    cluster.extra_flags.replace(flags);
    cluster.members().into_iter().for_each(|seat| cluster.restart(seat));
}

/// Whether every voter refuses even a small write.
async fn is_refused(cluster: &Cluster, ledger: &Ledger) -> bool {
    for seat in cluster.voters() {
        if ledger.put(Client::over(channel_to(seat)), 1).await != Outcome::Refused {
            println!("{} has not refused a write", name(seat));
            return false;
        }
    }
    true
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

async fn disarm(mut client: Client) -> Result<(), Status> {
    for member_id in alarms(client.clone()).await? {
        let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
        client.maintenance.alarm(AlarmRequest { action, member_id, alarm }).await?;
    }
    Ok(())
}
