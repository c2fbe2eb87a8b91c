//! `rusd undo`, and raises of the revision.

use super::releases::convert_to_format_3;
use crate::cluster::Cluster;
use crate::episodes::{Demand, beside};
use crate::operator::Task;
use crate::requests::{RETRY_DELAY, channel_to, until_ok};
use rusd::pb::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use rusd::pb::revisions::RaiseRequest;
use rusd::pb::revisions::revisions_client::RevisionsClient;
use tokio::time::sleep;

const KEYS: usize = 4;

/// Some keys are deleted or overwritten, and must all get their values back.
pub async fn undo(cluster: &Cluster) {
    let prefix = format!("other/undo/{}/", cluster.memory.number.get());
    let key = |number: usize| format!("{prefix}{number}");
    let put = async |number, value: &str| {
        until_ok(cluster, async |client| client.put(key(number), value).await).await
    };
    let mut revision = 0;
    for number in 0..KEYS {
        revision = put(number, "right").await;
    }
    put(0, "wrong").await;
    let delete =
        DeleteRangeRequest { key: key(1).into(), range_end: key(3).into(), prev_kv: false };
    until_ok(cluster, async |mut client| client.kv.delete_range(delete.clone()).await).await;
    let source = match cluster.backup.as_ref().filter(|_| cluster.chance(0.5)) {
        Some(backup) => backup.undo_flags(cluster, revision).await,
        None => None,
    };
    let source = source.unwrap_or_default();
    let line = format!("undo --prefix={prefix} --to-revision={revision} --yes {source}");
    let is_done = beside(cluster, Demand::Progress, async {
        let mut task = Task::new(cluster, &line, &cluster.members());
        loop {
            match task.attempt().await {
                Some(outcome) if outcome.is_success() => return true,
                // The recorded clients compact at any time.
                Some(_) if source.is_empty() && is_compacted(cluster, revision).await => {
                    return false;
                }
                _ => cluster.pause(3).await,
            }
        }
    });
    if !is_done.await {
        return;
    }
    for number in 0..KEYS {
        let value = until_ok(cluster, async |client| client.get(key(number)).await).await;
        if value.as_deref() != Some(b"right") {
            cluster.violation(format!("after an undo, {} is {value:?}", key(number)));
        }
    }
}

async fn is_compacted(cluster: &Cluster, revision: i64) -> bool {
    let range = RangeRequest { key: "any".into(), revision, ..Default::default() };
    until_ok(cluster, async |mut client| match client.kv.range(range.clone()).await {
        Err(status) if status.message().contains("compacted") => Ok(true),
        read => read.map(|_| false),
    })
    .await
}

/// Each later write has a higher revision. The recorded clients check that all keep theirs.
pub async fn raise(cluster: &Cluster) {
    convert_to_format_3(cluster).await;
    let put =
        async || until_ok(cluster, async |client| client.put("other/alive", "yes").await).await;
    beside(cluster, Demand::Progress, async {
        for _ in 0..cluster.between(1..4) {
            let before = put().await;
            let revision = before + cluster.pick(&[1, 2, 1000, 1 << 33]);
            drop(cluster.history.allow_gap(before + 1..=revision));
            until_ok(cluster, async |_| {
                let mut service = RevisionsClient::new(channel_to(cluster.pick(&cluster.voters())));
                service.raise(RaiseRequest { revision }).await
            })
            .await;
            println!("the revision is raised to {revision}");
            let after = put().await;
            if after <= revision {
                cluster.violation(format!(
                    "a write has revision {after}, after a raise to {revision}"
                ));
            }
            sleep(RETRY_DELAY).await;
        }
    })
    .await;
}
