//! Episodes that steer into a situation which random faults hardly ever reach, because it needs
//! several steps in one order.

mod compactions;
mod sleepers;
mod transfers;

use crate::checks;
use crate::cluster::{Cluster, name};
use crate::faults::{self, break_links};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, request};
use futures::future::join_all;
use rand::distr::{Alphanumeric, SampleString};
use rusd::pb::etcdserverpb::request_op::Request;
use rusd::pb::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use rusd_sim::protocol::{Command, Link, MILLISECOND};

/// Three of these fill most of a frame, so the next entry overflows it.
const BURST_VALUE_BYTES: usize = 14_000;
/// Longer than a member waits before it asks for a read index again.
const SLOW_LATENCY_MILLIS: u64 = 700;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Edge {
    Sleeper,
    Transfer,
    CompactedDeletion,
    StarvedWatch,
    Burst,
    SlowFollower,
}

/// Each edge, with the share of the episodes that it gets.
pub const ALL: &[(Edge, f64)] = &[
    (Edge::Sleeper, 0.05),
    (Edge::Transfer, 0.02),
    (Edge::CompactedDeletion, 0.02),
    (Edge::StarvedWatch, 0.02),
    (Edge::Burst, 0.02),
    (Edge::SlowFollower, 0.02),
];

/// Returns the edge of the next episode, if it has one.
pub fn draw(cluster: &Cluster) -> Option<Edge> {
    let is_possible = |edge| match edge {
        Edge::Sleeper | Edge::Transfer | Edge::SlowFollower => cluster.voters().len() >= 3,
        Edge::StarvedWatch => cluster.world.is_fast(&cluster.members()),
        Edge::CompactedDeletion | Edge::Burst => true,
    };
    let mut edges = cluster.world.edges.iter();
    edges.find(|(edge, share)| is_possible(*edge) && cluster.chance(*share)).map(|(edge, _)| *edge)
}

pub async fn episode(cluster: &Cluster, edge: Edge) {
    checks::recovery(cluster).await;
    let steps = async {
        match edge {
            Edge::Sleeper => sleepers::episode(cluster).await,
            Edge::Transfer => transfers::interrupt(cluster).await,
            Edge::CompactedDeletion => compactions::at_a_deletion(cluster).await,
            Edge::StarvedWatch => compactions::under_a_starved_watch(cluster).await,
            Edge::Burst => crash_in_a_burst(cluster).await,
            Edge::SlowFollower => read_behind_a_slow_link(cluster).await,
        }
    };
    cluster.within(5, &format!("the episode {edge:?}"), steps).await;
}

/// A member crashes while it applies large transactions. The hashes show what it has skipped.
async fn crash_in_a_burst(cluster: &Cluster) {
    let (writer, seat) = (cluster.pick(&cluster.voters()), cluster.pick(&cluster.members()));
    println!("FAULT Burst at {}", name(seat));
    let put = |number| {
        let value =
            Alphanumeric.sample_string(&mut *cluster.random.borrow_mut(), BURST_VALUE_BYTES);
        let key = format!("other/bulk/{number}").into();
        let put = PutRequest { key, value: value.into(), ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    for _ in 0..cluster.between(2..5) {
        let txn = TxnRequest { success: (0..3).map(put).collect(), ..Default::default() };
        let written =
            request(writer, REQUEST_TIMEOUT, async |mut it| it.kv.txn(txn).await.map(drop));
        println!("burst: {:?}", written.await);
    }
    cluster.pause(2).await;
    cluster.stop(seat, cluster.pick(&[Command::Kill, Command::PowerCut]));
    faults::heal(cluster);
}

/// Reads overlap at a follower that gets each read index late. None may use that of an earlier one.
async fn read_behind_a_slow_link(cluster: &Cluster) {
    let Some(leader) = cluster.leader().await else { return };
    let followers = Vec::from_iter(cluster.members().into_iter().filter(|seat| *seat != leader));
    let seat = cluster.pick(&followers);
    println!("FAULT SlowFollower at {}", name(seat));
    // With jitter, a read index can also overtake the entries, which have another connection.
    let latency = SLOW_LATENCY_MILLIS * MILLISECOND;
    let slow = |link| Link { latency, jitter: latency / 2, ..link };
    break_links(cluster, |from, to| (from, to) == (leader, seat), slow);
    let round = async |number: u32| {
        tokio::time::sleep(RETRY_DELAY * number).await;
        let put = request(leader, REQUEST_TIMEOUT, async |it| it.put("other/alive", "yes").await);
        let Ok(written) = put.await else { return };
        let range = RangeRequest { key: "other/alive".into(), ..Default::default() };
        let read = request(seat, REQUEST_TIMEOUT, async |mut it| it.kv.range(range).await);
        let Ok(read) = read.await else { return };
        let seen = read.get_ref().kvs.first().map_or(0, |kv| kv.mod_revision);
        if seen < written {
            cluster.violation(format!("{} reads revision {seen} after {written}", name(seat)));
        }
    };
    join_all((0..12).map(round)).await;
    faults::heal(cluster);
}
