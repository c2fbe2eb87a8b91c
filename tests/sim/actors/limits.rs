//! Writers that run into a size limit and a rate limit. A refused write has no effect, the size is
//! never exceeded, and the refusals end with the limits. That the members agree on each refusal
//! follows from their equal hashes.

use crate::cluster::{Cluster, name};
use crate::ledger::{Ledger, Outcome};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, any_voter, channel_to, connect, until_ok};
use futures::future::join_all;
use rusd::pb::limits::limits_client::LimitsClient;
use rusd::pb::limits::{Kind, Limit, RemoveRequest, SetRequest};
use std::time::Duration;
use tokio::time::sleep;

const WRITERS: usize = 2;
const SIZE_LIMIT: usize = 6000;
const WRITES_PER_SEC: u64 = 2;

pub async fn run(cluster: &Cluster) {
    let ledger = Ledger::new(format!("other/limited/{}/", cluster.actors.generation()));
    let limits =
        [(Kind::Size, SIZE_LIMIT as u64), (Kind::Writes, WRITES_PER_SEC)].map(|(kind, most)| {
            Limit {
                kind: kind.into(),
                prefix: ledger.prefix.clone().into(),
                most,
                ..Limit::default()
            }
        });
    let service = || LimitsClient::new(channel_to(cluster.pick(&cluster.voters())));
    until_ok(cluster, async |_| service().set(SetRequest { limits: limits.to_vec() }).await).await;
    let write = async |_| {
        let mut refusals = 0;
        while !cluster.actors.are_faults_over() {
            let outcome = ledger.put(any_voter(cluster), cluster.between(1..400)).await;
            refusals += usize::from(outcome == Outcome::Refused);
            sleep(cluster.between(Duration::ZERO..RETRY_DELAY * 8)).await;
        }
        refusals
    };
    let refusals: usize = join_all((0..WRITERS).map(write)).await.iter().sum();
    if refusals > 0 {
        println!("limits have refused {refusals} writes");
    }
    let bytes = ledger.settle(cluster).await;
    if bytes > SIZE_LIMIT {
        cluster.violation(format!("a prefix has {bytes} bytes, and its limit is {SIZE_LIMIT}"));
    }
    until_ok(cluster, async |_| {
        match service().remove(RemoveRequest { limits: limits.to_vec() }).await {
            // An earlier attempt has succeeded.
            Err(status) if status.code() != tonic::Code::NotFound => Err(status),
            _ => Ok(()),
        }
    })
    .await;
    for seat in cluster.voters() {
        // The read waits until this member knows of the removal.
        let client = connect(seat, REQUEST_TIMEOUT);
        if client.get("other/alive").await.is_ok()
            && client
                .put(format!("{}large", ledger.prefix), vec![0; SIZE_LIMIT * 2])
                .await
                .is_err_and(|status| status.code() == tonic::Code::ResourceExhausted)
        {
            cluster
                .violation(format!("{} refuses a write after the limits were removed", name(seat)));
        }
    }
}
