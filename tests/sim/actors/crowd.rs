//! A hundred small writers on one member, which then collects their writes into batches. Each write
//! must be applied once, after its writer's previous one, and its response must be its own.

use crate::cluster::Cluster;
use crate::requests::{REQUEST_TIMEOUT, connect, request_over, until_ok};
use futures::future::join_all;
use rusd::pb::etcdserverpb::{PutRequest, RangeRequest};
use rusd_testkit::client::Client;
use std::collections::BTreeSet;
use std::time::Duration;

const WRITERS: usize = 100;
const CONNECTIONS: usize = 4;
const WRITES_PER_WRITER: usize = 3;
const DELAY_MAX: Duration = Duration::from_secs(40);
const PREFIX: &str = "other/crowd/";

pub async fn run(cluster: &Cluster) {
    tokio::select! {
        () = tokio::time::sleep(cluster.between(Duration::ZERO..DELAY_MAX)) => {}
        () = cluster.actors.faults_end() => {}
    }
    let seat = cluster.victim().await;
    let clients: Vec<Client> = (0..CONNECTIONS).map(|_| connect(seat, REQUEST_TIMEOUT)).collect();
    let writers = (0..WRITERS).map(|writer| write(cluster, &clients[writer % CONNECTIONS], writer));
    let acknowledged = join_all(writers).await;
    let distinct: BTreeSet<_> = acknowledged.iter().flatten().collect();
    println!("a crowd has made {} writes", distinct.len());
    if distinct.len() != acknowledged.iter().flatten().count() {
        cluster.violation("two writes of a crowd have the same revision");
    }
    cluster.actors.faults_end().await;
    let range = RangeRequest {
        key: PREFIX.into(),
        range_end: format!("{PREFIX}z").into(),
        ..Default::default()
    };
    let found = until_ok(cluster, async |mut client| client.kv.range(range.clone()).await)
        .await
        .into_inner()
        .kvs;
    for (writer, revisions) in acknowledged.iter().enumerate() {
        let version = found
            .iter()
            .find(|kv| kv.key == key(cluster, writer))
            .map_or(0, |kv| kv.version as usize);
        // A writer stops at its first failure, whose outcome is unknown.
        if !(revisions.len()..=WRITES_PER_WRITER.min(revisions.len() + 1)).contains(&version) {
            cluster.violation(format!(
                "{} was written {version} times, with {revisions:?} acknowledged",
                key(cluster, writer)
            ));
        }
    }
}

fn key(cluster: &Cluster, writer: usize) -> String {
    format!("{PREFIX}{}/{writer}", cluster.actors.generation())
}

/// Returns the revisions of its acknowledged writes.
async fn write(cluster: &Cluster, client: &Client, writer: usize) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.len() < WRITES_PER_WRITER {
        let put =
            PutRequest { key: key(cluster, writer).into(), prev_kv: true, ..Default::default() };
        let send = async |mut client: Client| client.kv.put(put).await;
        let Ok(response) = request_over(client.clone(), REQUEST_TIMEOUT, send).await else { break };
        let response = response.into_inner();
        let previous = response.prev_kv.map(|kv| kv.mod_revision);
        if previous != revisions.last().copied() {
            cluster.violation(format!(
                "{} was written at {previous:?}, with {revisions:?} acknowledged",
                key(cluster, writer)
            ));
        }
        revisions.push(response.header.unwrap_or_default().revision);
    }
    revisions
}
