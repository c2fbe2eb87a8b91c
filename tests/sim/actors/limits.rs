//! Writers that run into a size limit and a rate limit. A refused write has no effect, the size is
//! never exceeded, and the refusals end with the limits. That the members agree on each refusal
//! follows from their equal hashes.

use super::ledger::{Ledger, Outcome};
use super::{Actor, Phase};
use crate::checks::{REQUEST_TIMEOUT, RETRY_DELAY};
use crate::cluster::{Cluster, Connections, client_url, name, until_ok};
use crate::membership::Change;
use futures::future::join_all;
use rusd::pb::limits::limits_client::LimitsClient;
use rusd::pb::limits::{Kind, Limit, RemoveRequest, SetRequest};
use rusd_testkit::client::channel;
use std::time::Duration;
use tokio::time::sleep;

pub const ACTOR: Actor = Actor {
    name: "limits",
    phase: Phase::DuringFaults,
    share: 0.25,
    prepare: |world| {
        // A snapshot file holds no limits.
        world.changes.retain(|change| !matches!(change, Change::Restore));
        true
    },
    run: |cluster| Box::pin(run(cluster)),
};

const WRITERS: usize = 2;
const SIZE_LIMIT: usize = 6000;
const WRITES_PER_SEC: u64 = 2;

async fn run(cluster: &Cluster) {
    let ledger = Ledger::new("other/limited/");
    let limits =
        [(Kind::Size, SIZE_LIMIT as u64), (Kind::Writes, WRITES_PER_SEC)].map(|(kind, most)| {
            Limit { kind: kind.into(), prefix: ledger.prefix.into(), most, ..Limit::default() }
        });
    let service = || {
        LimitsClient::new(channel(&client_url(cluster.pick(&cluster.members())), REQUEST_TIMEOUT))
    };
    until_ok(cluster, async |_| service().set(SetRequest { limits: limits.to_vec() }).await).await;
    let connections = Connections::new(cluster);
    let write = async |_| {
        let mut refusals = 0;
        while !cluster.are_faults_over.get() {
            let outcome = ledger.put(connections.any(cluster), cluster.between(1..400)).await;
            refusals += usize::from(outcome == Outcome::Refused);
            sleep(cluster.between(Duration::ZERO..RETRY_DELAY * 4)).await;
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
    for seat in cluster.members() {
        // The read waits until this member knows of the removal.
        let client = crate::cluster::connect(seat, REQUEST_TIMEOUT);
        if client.get("other/alive").await.is_ok()
            && client
                .put("other/limited/large", vec![0; SIZE_LIMIT * 2])
                .await
                .is_err_and(|status| status.code() == tonic::Code::ResourceExhausted)
        {
            cluster
                .violation(format!("{} refuses a write after the limits were removed", name(seat)));
        }
    }
}
