//! A member's host sleeps at the worst moment, and wakes in another term. Its clock has stood
//! still, so no timeout has told it anything. A leader must then serve no stale read. A follower
//! must not send a write again whose outcome is hidden in a snapshot.

use super::{Actor, Phase};
use crate::checks::{self, RETRY_DELAY};
use crate::cluster::{Cluster, connect, host, name, until_ok, until_ok_at};
use crate::faults;
use crate::world::MISSED_WRITES;
use rusd::pb::etcdserverpb::RangeRequest;
use rusd_sim::protocol::{Command, Link};
use rusd_testkit::client::Client;
use std::time::Duration;
use tokio::time::sleep;

pub const ACTOR: Actor = Actor {
    name: "sleepers",
    phase: Phase::Afterwards,
    share: 0.3,
    prepare: |world| world.members >= 3,
    run: |cluster| Box::pin(run(cluster)),
};

const KEY: &str = "other/sleeper";

async fn run(cluster: &Cluster) {
    let members = cluster.members();
    let Some(leader) = cluster.leader().await.filter(|_| members.len() >= 3) else { return };
    let without = |seat| members.iter().copied().filter(|other| *other != seat).collect::<Vec<_>>();
    let seat = if cluster.chance(0.5) { leader } else { cluster.pick(&without(leader)) };
    let client = connect(seat, Duration::from_secs(3600));
    if client.put("other/alive", "yes").await.is_err() {
        return;
    }
    println!("FAULT Sleep at {}, while {} leads", name(seat), name(leader));
    if seat == leader {
        read_from_deposed_leader(cluster, leader, &without(seat), client).await;
    } else {
        write_through_follower(cluster, seat, leader, &without(seat), client).await;
    }
    checks::recovery(cluster).await;
}

fn cut(link: Link) -> Link {
    Link { is_cut: true, ..link }
}

fn fall_asleep(cluster: &Cluster, seat: usize) {
    faults::pause(cluster, seat);
    cluster.seats[seat].is_asleep.set(true);
}

/// The leader wakes without its peers, and still believes that it leads.
async fn read_from_deposed_leader(
    cluster: &Cluster,
    seat: usize,
    others: &[usize],
    client: Client,
) {
    faults::break_links(cluster, |from, to| from == seat || to == seat, cut);
    fall_asleep(cluster, seat);
    until_ok_at(others[0], async |client| client.put(KEY, "new").await).await;
    cluster.seats[seat].is_asleep.set(false);
    cluster.execute(Command::Wake(host(seat)));
    if client.get(KEY).await.is_ok_and(|value| value.is_none()) {
        cluster.violation(format!("{} has served a stale read after it was deposed", name(seat)));
    }
    faults::heal(cluster);
}

/// The follower hears nothing, so its write commits and then returns only in a snapshot.
async fn write_through_follower(
    cluster: &Cluster,
    seat: usize,
    leader: usize,
    others: &[usize],
    client: Client,
) {
    faults::break_links(cluster, |_, to| to == seat, cut);
    let call = tokio::spawn(async move { client.put(KEY, "once").await });
    sleep(RETRY_DELAY / 2).await;
    fall_asleep(cluster, seat);
    // The leader keeps its log for a follower until it takes it for gone.
    sleep(cluster.world.detection_time()).await;
    let writer = connect(leader, checks::REQUEST_TIMEOUT);
    futures::future::join_all((0..MISSED_WRITES).map(|_| writer.put("other/alive", "yes"))).await;
    sleep(Duration::from_secs(3)).await;
    cluster.stop(leader, Command::PowerCut);
    cluster.restart(leader);
    checks::writes_through(cluster, others).await;
    faults::heal(cluster);
    cluster.execute(Command::ResetConnections(host(leader)));
    let outcome = call.await.expect("it does not panic");
    let range = RangeRequest { key: KEY.into(), ..Default::default() };
    let found = until_ok(cluster, async |mut client| client.kv.range(range.clone()).await).await;
    let version = found.get_ref().kvs.first().map_or(0, |kv| kv.version);
    if version > 1 || (outcome.is_ok() && version == 0) {
        cluster.violation(format!("one write with {outcome:?} was applied {version} times"));
    }
}
