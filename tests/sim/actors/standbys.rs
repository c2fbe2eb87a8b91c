//! A second site: standbys follow through faults, take the votes in a switch, and are lost. The
//! first site is then promoted, and the second returns as its standbys. Commands are interrupted.
//!
//! A switch loses no write and no lease. A promotion keeps what any standby had, makes one cluster,
//! and issues no revision again. A watcher that has seen a lost write is told to list again.

use super::ledger::Ledger;
use super::{Actor, Phase};
use crate::checks::{self, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::cluster::{
    Cluster, Seats, client_url, connect, directory, name, names, request, until_ok, until_ok_at,
};
use crate::scenario::episode;
use crate::security;
use crate::world::World;
use rusd::pb::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest, RangeRequest};
use rusd_sim::protocol::Command;
use rusd_testkit::linearizability::wire::{Range, WatchRequests};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const ACTOR: Actor = Actor {
    name: "standbys",
    phase: Phase::Last,
    share: 0.4,
    prepare,
    run: |cluster| Box::pin(run(cluster)),
};

const KEY: &str = "other/last-write";
const SILENCE_MAX: Duration = Duration::from_secs(30);
const WATCHED: &str = "other/after-promotion";

fn prepare(world: &mut World) -> bool {
    let suits = world.members <= 3 && world.formats == [3] && !world.has_former_members;
    if suits {
        world.add_seats(3);
    }
    suits
}

/// Repeats a command until it succeeds. The first runs may be killed, together with a member.
async fn operate(cluster: &Cluster, line: &str, seats: &Seats, interruptions: usize) {
    let endpoints = Vec::from_iter(seats.iter().map(|seat| client_url(*seat))).join(",");
    let line = format!("{line} --endpoints={endpoints}");
    for attempt in 0.. {
        let words = line.split(' ').map(String::from).chain(security::command_flags());
        tokio::select! {
            (code, output) = cluster.run_tool(words.collect()) => {
                println!("{line} has ended with {code:?}: {output}");
                if code == Some(0) {
                    return;
                }
                cluster.pause(4).await;
            }
            () = cluster.pause(2), if attempt < interruptions => {
                let seat = cluster.pick(&Vec::from_iter(seats.iter().copied()));
                println!("FAULT {line} is interrupted, and {} loses power", name(seat));
                cluster.stop(seat, Command::PowerCut);
                cluster.restart(seat);
                until_ok_at(seat, async |client| client.status().await).await;
            }
        }
    }
}

/// Writes a new value, and waits until this member has it. Returns its revision.
async fn replicate_to(cluster: &Cluster, seat: usize) -> (i64, Vec<u8>) {
    let value = cluster.between(0..u64::MAX).to_string().into_bytes();
    let revision = until_ok(cluster, async |client| client.put(KEY, value.clone()).await).await;
    if until_ok_at(seat, async |client| client.get(KEY).await).await != Some(value.clone()) {
        cluster.violation(format!("the standby {} has served a stale read", name(seat)));
    }
    (revision, value)
}

async fn check_standbys(cluster: &Cluster, standbys: &Seats) {
    for &seat in standbys {
        replicate_to(cluster, seat).await;
        if checks::write(seat).await.is_ok() {
            cluster.violation(format!("the standby {} has accepted a write", name(seat)));
        }
        while checks::snapshot(seat).await.ok()
            != Some(checks::snapshot(cluster.members()[0]).await.unwrap_or_default())
        {
            sleep(RETRY_DELAY * 5).await;
        }
    }
}

async fn run(cluster: &Cluster) {
    let first = Seats::from_iter(cluster.members());
    let unused = (0..cluster.seats.len())
        .filter(|it| cluster.seats[*it].bootstrap_flags.borrow().is_empty());
    let second = Seats::from_iter(unused.take(cluster.between(1..=3)));
    if second.is_empty() {
        return;
    }
    let grant = LeaseGrantRequest { id: 0, ttl: 1_000_000 };
    let lease = until_ok(cluster, async |mut client| client.lease.lease_grant(grant).await).await;
    let mut all = first.clone();
    for &seat in &second {
        let line = format!(
            "add {} --standby --wait=false --peer-urls={}",
            name(seat),
            cluster.peer_url(seat)
        );
        operate(cluster, &line, &first, 0).await;
        checks::recovery(cluster).await;
        all.insert(seat);
        cluster.start_new_member(seat, &all, "existing");
        replicate_to(cluster, seat).await;
    }
    episode(cluster, false).await;
    checks::recovery(cluster).await;
    check_standbys(cluster, &second).await;

    switch(cluster, &all, &second).await;
    check_standbys(cluster, &first).await;
    promote(cluster, &second, &first).await;
    let question = LeaseTimeToLiveRequest { id: lease.get_ref().id, keys: false };
    let left =
        until_ok(cluster, async |mut client| client.lease.lease_time_to_live(question).await);
    if left.await.get_ref().ttl <= 0 {
        cluster.violation("a lease has not survived the switch and the promotion");
    }

    for &seat in &second {
        cluster.seats[seat].is_in_transition.set(true);
        cluster.restart(seat);
    }
    cluster.pause(15).await;
    checks::recovery(cluster).await;
    for &seat in &second {
        cluster.stop(seat, Command::Kill);
        let line = format!("rejoin --standby --data-dir={}/data", directory(seat).display());
        operate(cluster, &line, &first, 1).await;
        cluster.seats[seat].is_in_transition.set(false);
        cluster.restart(seat);
    }
    check_standbys(cluster, &second).await;
    second.iter().for_each(|seat| cluster.stop(*seat, Command::Kill));
}

async fn switch(cluster: &Cluster, all: &Seats, voters: &Seats) {
    let ledger = Ledger::new("other/switch/");
    let clients = Vec::from_iter(all.iter().map(|seat| connect(*seat, REQUEST_TIMEOUT)));
    let writing = async {
        for client in clients.iter().cycle() {
            ledger.put(client.clone(), 10).await;
            sleep(RETRY_DELAY / 4).await;
        }
    };
    let line = format!("switch {} --allow-fewer-voters", names(voters));
    tokio::select! {
        () = operate(cluster, &line, all, 2) => {}
        () = writing => {}
    }
    cluster.configurations.replace(vec![voters.clone()]);
    ledger.settle(cluster).await;
}

/// Resumes a watch at a revision that only the lost site had, after each error, as clients do.
async fn watch_until_compacted(cluster: &Cluster, seat: usize, start: i64) {
    let range = Range { from: WATCHED.into(), to: format!("{WATCHED}\0") };
    loop {
        let (_requests, sent) = WatchRequests::new(&range, start, false);
        if let Ok(mut responses) = connect(seat, REQUEST_TIMEOUT).watch.watch(sent).await {
            // A power cut sends no reset.
            while let Ok(Ok(Some(response))) =
                timeout(SILENCE_MAX, responses.get_mut().message()).await
            {
                if !response.events.is_empty() {
                    return cluster
                        .violation(format!("a watch on {} has outlived its history", name(seat)));
                }
                if response.compact_revision > start {
                    return;
                }
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn promote(cluster: &Cluster, lost: &Seats, standbys: &Seats) {
    let newest = cluster.pick(&Vec::from_iter(standbys.iter().copied()));
    standbys
        .iter()
        .filter(|seat| **seat != newest)
        .for_each(|seat| cluster.stop(*seat, Command::PowerCut));
    let (revision, value) = replicate_to(cluster, newest).await;
    println!(
        "FAULT the site {} is lost, and only {} has its last write",
        names(lost),
        name(newest)
    );
    lost.iter().for_each(|seat| cluster.stop(*seat, Command::PowerCut));
    standbys.iter().for_each(|seat| cluster.restart(*seat));
    for &seat in standbys {
        until_ok_at(seat, async |client| client.read(KEY, true).await).await;
    }
    // A standby applies an entry before it is durable.
    sleep(RETRY_DELAY * 15).await;
    let watchers =
        standbys.iter().map(|seat| watch_until_compacted(cluster, *seat, revision + 1_000_000));
    let promotion = async {
        operate(cluster, "promote --yes", standbys, cluster.pick(&[0, 4, 4])).await;
        cluster.configurations.replace(vec![standbys.clone()]);
        until_ok(cluster, async |client| client.put(WATCHED, "new").await).await;
    };
    tokio::join!(futures::future::join_all(watchers), promotion);
    checks::recovery(cluster).await;
    checks::equal_state(cluster).await;
    if until_ok(cluster, async |client| client.get(KEY).await).await != Some(value) {
        cluster.violation("the promotion has lost a write that a standby had");
    }
    let range =
        RangeRequest { key: KEY.into(), revision: revision + 1_000_000, ..Default::default() };
    let read =
        request(newest, REQUEST_TIMEOUT, async |mut client| client.kv.range(range).await).await;
    if !read.as_ref().is_err_and(|error| error.contains("compacted")) {
        cluster.violation(format!("a revision of the lost site is not compacted: {read:?}"));
    }
}
