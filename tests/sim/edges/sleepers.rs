//! An episode in which a voter's host sleeps at the worst moment, and wakes in another term. Its
//! clock has stood still, so no timeout has told it anything. A leader must then serve no stale
//! read. A follower must not send a write again whose outcome is hidden in a snapshot.

use crate::checks;
use crate::cluster::{Cluster, host, name};
use crate::faults;
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, connect, request, until_ok, until_ok_at};
use crate::world::MISSED_WRITES;
use futures::future::join_all;
use rusd::pb::etcdserverpb::RangeRequest;
use rusd_sim::protocol::{Command, Link};
use rusd_testkit::client::Client;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The cluster must have three voters.
pub async fn episode(cluster: &Cluster) {
    let key = format!("other/sleeper/{}", cluster.between(0..u64::MAX));
    let members = cluster.voters();
    let Some(leader) = cluster.leader().await else { return };
    let without = |seat| members.iter().copied().filter(|other| *other != seat).collect::<Vec<_>>();
    let seat = if cluster.chance(0.5) { leader } else { cluster.pick(&without(leader)) };
    let client = connect(seat, Duration::from_secs(3600));
    if client.put("other/alive", "yes").await.is_err() {
        return;
    }
    println!("FAULT Sleep at {}, while {} leads", name(seat), name(leader));
    if seat == leader {
        read_from_deposed_leader(cluster, leader, &without(seat), client, &key).await;
    } else {
        write_through_follower(cluster, seat, leader, &without(seat), client, &key).await;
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

/// The leader wakes without the other voters, and still believes that it leads. So do the standbys,
/// whose word must not count. As many followers sleep beside it as leave the others a quorum.
async fn read_from_deposed_leader(
    cluster: &Cluster,
    seat: usize,
    others: &[usize],
    client: Client,
    key: &str,
) {
    let (followers, others) = others.split_at(others.len().saturating_sub(2) / 2);
    faults::break_links(cluster, |from, to| others.contains(&from) != others.contains(&to), cut);
    let sleepers = [&[seat], followers].concat();
    sleepers.iter().for_each(|sleeper| fall_asleep(cluster, *sleeper));
    until_ok_at(others[0], async |client| client.put(key, "new").await).await;
    for sleeper in sleepers {
        cluster.seats[sleeper].is_asleep.set(false);
        cluster.execute(Command::Wake(host(sleeper)));
    }
    let check = |reader: usize, read: Option<Option<Vec<u8>>>| {
        if read == Some(None) {
            cluster
                .violation(format!("{} has served a stale read of a deposed leader", name(reader)));
        }
    };
    // A standby refuses reads until it has heard from its leader again.
    let from_follower = async |follower: usize| {
        let timeout = RETRY_DELAY + cluster.world.election_timeout / 2;
        let end = Instant::now() + cluster.world.election_timeout;
        while Instant::now() < end {
            let read = request(follower, timeout, async |client| client.get(key).await).await;
            check(follower, read.ok());
            sleep(RETRY_DELAY / 4).await;
        }
    };
    let from_leader = async { check(seat, client.get(key).await.ok()) };
    let readers = [&cluster.standbys(), followers].concat();
    tokio::join!(from_leader, join_all(readers.into_iter().map(from_follower)));
    faults::heal(cluster);
}

/// The follower hears nothing, so its write commits and then returns only in a snapshot.
async fn write_through_follower(
    cluster: &Cluster,
    seat: usize,
    leader: usize,
    others: &[usize],
    client: Client,
    key: &str,
) {
    faults::break_links(cluster, |_, to| to == seat, cut);
    let own_key = key.to_owned();
    let call = tokio::spawn(async move { client.put(own_key, "once").await });
    sleep(RETRY_DELAY / 2).await;
    fall_asleep(cluster, seat);
    // The leader keeps its log for a follower until it takes it for gone.
    sleep(cluster.world.detection_time()).await;
    let writer = connect(leader, REQUEST_TIMEOUT);
    join_all((0..MISSED_WRITES).map(|_| writer.put("other/alive", "yes"))).await;
    sleep(Duration::from_secs(3)).await;
    cluster.stop(leader, Command::PowerCut);
    cluster.restart(leader);
    checks::served_by(cluster, others).await;
    faults::heal(cluster);
    cluster.reset_connections(leader);
    let outcome = call.await.expect("it does not panic");
    let range = RangeRequest { key: key.to_owned().into(), ..Default::default() };
    let found = until_ok(cluster, async |mut client| client.kv.range(range.clone()).await).await;
    let version = found.get_ref().kvs.first().map_or(0, |kv| kv.version);
    if version > 1 || (outcome.is_ok() && version == 0) {
        cluster.violation(format!("one write with {outcome:?} was applied {version} times"));
    }
}
