//! Episodes that compact the history at a bad moment.

use crate::cluster::{Cluster, name};
use crate::requests::{REQUEST_TIMEOUT, connect, until_ok, until_ok_at};
use crate::world::MISSED_WRITES;
use crate::{checks, faults};
use futures::future::join_all;
use rusd::pb::etcdserverpb::{DeleteRangeRequest, WatchResponse};
use rusd_sim::protocol::Command;
use rusd_testkit::linearizability::wire::{Range, WatchRequests};
use std::time::Duration;
use tonic::Streaming;

const KEY: &str = "other/compacted";
/// These fill the window of a client, and then its queue in the member.
const STARVING_PUTS: usize = 12;
const STARVING_BYTES: usize = 600_000;
/// Longer than a member keeps the history for a slow client.
const STARVING_TIME: Duration = Duration::from_secs(5);

/// The client reads nothing meanwhile. It must then get each event, or be told of the compaction.
pub async fn under_a_starved_watch(cluster: &Cluster) {
    let seat = cluster.pick(&cluster.voters());
    println!("FAULT StarvedWatch at {}", name(seat));
    let put =
        async |bytes| until_ok_at(seat, async |it| it.put(KEY, vec![b'v'; bytes]).await).await;
    let Some((_requests, mut responses)) = watch(seat, put(1).await).await else { return };
    for _ in 0..STARVING_PUTS {
        put(STARVING_BYTES).await;
    }
    cluster.history.compact_at(seat, put(1).await).await;
    tokio::time::sleep(STARVING_TIME).await;
    let (last, mut version) = (put(1).await, None);
    while let Ok(Some(WatchResponse { canceled: false, events, .. })) = responses.message().await {
        for kv in events.into_iter().filter_map(|event| event.kv) {
            if version.replace(kv.version).is_some_and(|before| kv.version != before + 1) {
                cluster.violation(format!("a watch has skipped to revision {}", kv.mod_revision));
            }
            if kv.mod_revision >= last {
                return;
            }
        }
    }
}

/// The deletion is also the newest revision, so nothing but its tombstone shows that revision. It
/// must survive a restart and a snapshot.
pub async fn at_a_deletion(cluster: &Cluster) {
    let seat = cluster.pick(&cluster.members());
    let others = Vec::from_iter(cluster.voters().into_iter().filter(|other| *other != seat));
    let needs_snapshot = others.len() >= 2 && cluster.chance(0.5);
    let writer = if needs_snapshot { others[0] } else { cluster.pick(&cluster.voters()) };
    println!("FAULT CompactedDeletion at {}, with a snapshot: {needs_snapshot}", name(seat));
    if first_response(writer, -1, |_| true).await.is_some_and(|response| !response.canceled) {
        cluster.violation("a watch from a negative revision is accepted");
    }
    if needs_snapshot {
        cluster.stop(seat, Command::Kill);
        // The leader keeps its log for a follower until it takes it for gone.
        tokio::time::sleep(cluster.world.detection_time()).await;
        let client = connect(writer, REQUEST_TIMEOUT);
        join_all((0..MISSED_WRITES).map(|_| client.put("other/alive", "yes"))).await;
    }
    let quiet = cluster.history.hold_clients().await;
    until_ok_at(writer, async |client| client.put(KEY, "").await).await;
    let delete = DeleteRangeRequest { key: KEY.into(), ..Default::default() };
    let deleted =
        until_ok_at(writer, async |mut it| it.kv.delete_range(delete.clone()).await).await;
    let revision = deleted.get_ref().header.map_or(0, |header| header.revision);
    cluster.history.compact_at(writer, revision).await;
    if !needs_snapshot {
        cluster.pause(1).await;
        cluster.stop(seat, cluster.pick(&[Command::Kill, Command::PowerCut]));
    }
    faults::heal(cluster);
    checks::recovery(cluster).await;
    // After a retry, the revision is not that of the deletion.
    if deleted.get_ref().deleted == 1 {
        until_ok(cluster, async |client| client.put(KEY, "").await).await;
        join_all(cluster.members().into_iter().map(|it| check_watch(cluster, it, revision))).await;
    }
    drop(quiet);
}

/// The first event of a watch from the revision of the deletion must be that deletion.
async fn check_watch(cluster: &Cluster, seat: usize, revision: i64) {
    let is_final = |response: &WatchResponse| response.canceled || !response.events.is_empty();
    let Some(response) = first_response(seat, revision, is_final).await else { return };
    let first = response.events.first().and_then(|event| event.kv.as_ref());
    if first.map(|kv| kv.mod_revision) != Some(revision) && response.compact_revision <= revision {
        let name = name(seat);
        cluster.violation(format!("{name} has lost the deletion at {revision}: {response:?}"));
    }
}

/// The first such response to a watch of the key; `None` after an error or a timeout.
async fn first_response(
    seat: usize,
    start: i64,
    is_wanted: impl Fn(&WatchResponse) -> bool,
) -> Option<WatchResponse> {
    let reading = async {
        let (_requests, mut responses) = watch(seat, start).await?;
        loop {
            if let Some(response) = Some(responses.message().await.ok()??).filter(&is_wanted) {
                return Some(response);
            }
        }
    };
    tokio::time::timeout(REQUEST_TIMEOUT, reading).await.ok()?
}

async fn watch(seat: usize, start: i64) -> Option<(WatchRequests, Streaming<WatchResponse>)> {
    let range = Range { from: KEY.into(), to: format!("{KEY}\0") };
    let (requests, incoming) = WatchRequests::new(&range, start, false);
    let opened = connect(seat, REQUEST_TIMEOUT).watch.watch(incoming).await;
    Some((requests, opened.ok()?.into_inner()))
}
