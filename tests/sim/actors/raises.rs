//! Raises of the revision during faults. No acknowledged revision is ever issued again, and every
//! member's history has each acknowledged write at its revision.

use super::{Actor, Phase};
use crate::checks::{self, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::cluster::{Cluster, client_url, name, request};
use crate::scenario::episode;
use rusd::pb::etcdserverpb::RangeRequest;
use rusd::pb::revisions::RaiseRequest;
use rusd::pb::revisions::revisions_client::RevisionsClient;
use rusd_testkit::client::channel;
use std::time::Duration;
use tokio::time::sleep;

pub const ACTOR: Actor = Actor {
    name: "raises",
    phase: Phase::Afterwards,
    share: 0.2,
    prepare: |_| true,
    run: |cluster| Box::pin(run(cluster)),
};

const KEY: &str = "other/raised";
const TIMEOUT: Duration = Duration::from_secs(2);

async fn run(cluster: &Cluster) {
    let mut written = Vec::new();
    tokio::select! {
        () = episode(cluster, false) => {}
        () = raise_and_write(cluster, &mut written) => {}
    }
    checks::recovery(cluster).await;
    for (revision, value) in written {
        let seat = cluster.pick(&cluster.members());
        let range = RangeRequest { key: KEY.into(), revision, ..Default::default() };
        let read =
            request(seat, REQUEST_TIMEOUT, async |mut client| client.kv.range(range).await).await;
        let found = read
            .map(|response| response.into_inner().kvs.pop().map(|kv| (kv.mod_revision, kv.value)));
        if found.as_ref().is_ok_and(|found| *found != Some((revision, value.into())))
            || found.as_ref().is_err_and(|error| error.contains("revision"))
        {
            cluster.violation(format!(
                "{} has {found:?} at the raised revision {revision}",
                name(seat)
            ));
        }
    }
}

/// Records the acknowledged writes. It never returns.
async fn raise_and_write(cluster: &Cluster, written: &mut Vec<(i64, String)>) {
    let mut newest = 0;
    for number in 0.. {
        let seat = || cluster.pick(&cluster.members());
        let revision = newest + cluster.pick(&[1, 2, 1000, 1 << 33]);
        let mut service = RevisionsClient::new(channel(&client_url(seat()), TIMEOUT));
        if let Ok(Ok(response)) =
            tokio::time::timeout(TIMEOUT, service.raise(RaiseRequest { revision })).await
        {
            println!("the revision is raised to {}", response.get_ref().revision);
            newest = revision.max(response.get_ref().revision);
        }
        let value = format!("{number}");
        if let Ok(revision) =
            request(seat(), TIMEOUT, async |client| client.put(KEY, value.clone()).await).await
        {
            if revision <= newest {
                cluster.violation(format!(
                    "a write has revision {revision}, after {newest} was acknowledged"
                ));
            }
            newest = revision;
            written.push((revision, value));
        }
        sleep(RETRY_DELAY * 2).await;
    }
}
