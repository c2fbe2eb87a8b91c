//! Three pods start as under Bitnami's chart, with TLS, root's password and `disasterRecovery`.
//! They lose power during the install. Later a pod loses its volume while the others are down.
//!
//! No pod serves a client before authentication is on. A pod whose peers are silent neither starts
//! a cluster nor restores a snapshot, so every acknowledged write stays. Once all volumes are
//! lost, all pods restore the snapshot, also if that is interrupted.
//!
//! It runs alone, because it has a cluster of its own.

use super::Loner;
use crate::checks;
use crate::cluster::{Cluster, POD_SEATS, directory, host, name};
use crate::names::{EDNS_HABITS, host_name};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, disconnect, request, until_ok_at};
use crate::security;
use crate::world::Feature;
use futures::future::join_all;
use rusd::pb::etcdserverpb::AuthStatusRequest;
use rusd_sim::protocol::{Command, Disk, MILLISECOND, Machine, Names, address};
use std::fs;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const LONER: Loner = Loner {
    name: "Pods",
    share: 0.15,
    // It needs only the world's CA.
    prepare: |world| world.has(Feature::Users),
    run: |cluster| Box::pin(run(cluster)),
};

const SNAPSHOTS: &str = "../snapshots";
/// From the start of the last pod to the first write.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than any timeout after which a pod could give up on its peers.
const SILENCE: Duration = Duration::from_secs(70);

fn start(cluster: &Cluster, seat: usize) {
    let url = |seat, port| format!("https://{}:{port}", host_name(seat));
    let peers = POD_SEATS.map(|seat| format!("{}={}", name(seat), url(seat, 2380)));
    let own = [
        format!("--name={}", name(seat)),
        format!("--initial-cluster={}", peers.join(",")),
        format!("--listen-client-urls=https://{}:2379", address(host(seat))),
        format!("--listen-peer-urls=https://{}:2380", address(host(seat))),
        format!("--advertise-client-urls={}", url(seat, 2379)),
        format!("--initial-advertise-peer-urls={}", url(seat, 2380)),
        format!("--snapshots-dir={SNAPSHOTS}"),
    ];
    let shared = "--data-dir=data --log-format=console --rusd-drop-in=true --on-k8s=yes \
        --root-password=secret --disaster-recovery=yes";
    let flags = [own.into(), security::member_flags(seat), security::trust_flags()].concat();
    let variables = flags.iter().map(String::as_str).chain(shared.split(' ')).map(|flag| {
        let (name, value) = flag[2..].split_once('=').expect("each flag has a value");
        format!("ETCD_{}={value}", name.to_uppercase().replace('-', "_"))
    });
    disconnect(seat);
    cluster.execute(Command::Start(host(seat), Machine::default(), variables.collect()));
}

fn cut_power(cluster: &Cluster, seat: usize) {
    println!("FAULT PowerCut of the pod {}", name(seat));
    cluster.execute(Command::PowerCut(host(seat)));
    cluster.exited_pods.borrow_mut().remove(&seat);
}

/// Restarts a pod that exits. It also keeps a request waiting, which is the first to be served.
async fn supervise(cluster: &Cluster, seat: usize) {
    loop {
        if cluster.exited_pods.borrow_mut().remove(&seat) {
            start(cluster, seat);
        }
        let status = request(seat, REQUEST_TIMEOUT, async |mut client| {
            client.auth.auth_status(AuthStatusRequest {}).await
        });
        if status.await.is_ok_and(|status| !status.get_ref().enabled) {
            cluster.violation(format!("{} serves without authentication", name(seat)));
        }
        sleep(RETRY_DELAY * 2).await;
    }
}

/// Starts all pods, and may interrupt them. Returns how often it has.
async fn start_all(cluster: &Cluster) -> usize {
    for seat in POD_SEATS {
        sleep(cluster.between(Duration::ZERO..Duration::from_secs(3))).await;
        start(cluster, seat);
    }
    let cuts = cluster.pick(&[0, 1, 6]);
    for _ in 0..cuts {
        sleep(cluster.between(Duration::ZERO..Duration::from_millis(1500))).await;
        let seat = cluster.pick(&POD_SEATS);
        cut_power(cluster, seat);
        start(cluster, seat);
    }
    cuts
}

async fn operate(cluster: &Cluster) {
    let cuts = start_all(cluster).await;
    let put =
        |seat, key: &'static str| until_ok_at(seat, async move |client| client.put(key, "").await);
    if cuts == 0 && timeout(INSTALL_TIMEOUT, put(POD_SEATS[0], "old")).await.is_err() {
        cluster.violation("the pods of a new cluster wait for each other");
    }
    join_all(POD_SEATS.map(|seat| put(seat, "old"))).await;
    let snapshot = checks::snapshot(POD_SEATS[0]).await.expect("the pod serves");
    let save = || {
        fs::write(format!("{SNAPSHOTS}/db-2027-01-01_00-00"), &snapshot)
            .expect("the real disk works")
    };
    if cluster.chance(0.5) {
        save();
    }
    put(cluster.pick(&POD_SEATS), "new").await;

    let lost = cluster.pick(&POD_SEATS);
    POD_SEATS.into_iter().for_each(|seat| cut_power(cluster, seat));
    println!("FAULT {} loses its volume", name(lost));
    fs::remove_dir_all(directory(lost)).expect("the real disk works");
    start(cluster, lost);
    for seat in POD_SEATS.into_iter().filter(|seat| *seat != lost) {
        sleep(cluster.pick(&[Duration::ZERO, SILENCE])).await;
        start(cluster, seat);
    }
    expect_key(cluster, "new").await;

    save();
    println!("FAULT all volumes are lost");
    for seat in POD_SEATS {
        cut_power(cluster, seat);
        fs::remove_dir_all(directory(seat)).expect("the real disk works");
    }
    start_all(cluster).await;
    let has_restored = |seat: &usize| directory(*seat).join("data/member").exists();
    while !POD_SEATS.iter().any(has_restored) {
        sleep(Duration::from_millis(10)).await;
    }
    for seat in POD_SEATS.into_iter().filter(|_| cluster.chance(0.7)) {
        cut_power(cluster, seat);
        start(cluster, seat);
    }
    expect_key(cluster, "old").await;
}

async fn expect_key(cluster: &Cluster, key: &str) {
    for seat in POD_SEATS {
        if until_ok_at(seat, async |client| client.get(key).await).await.is_none() {
            cluster.violation(format!("{} lacks the {key} write", name(seat)));
        }
    }
}

async fn run(cluster: &Cluster) {
    (0..cluster.seats.len()).for_each(|seat| cluster.retire(seat, Command::Kill));
    fs::create_dir(SNAPSHOTS).expect("the real disk works");
    let records = POD_SEATS.map(|seat| (host_name(seat), vec![host(seat)])).into();
    let edns = cluster.pick(&EDNS_HABITS);
    cluster.execute(Command::Names(Names { records, edns, silent_servers: 0 }));
    for seat in POD_SEATS {
        security::issue_for(seat, security::LONG_VALIDITY).install();
        cluster
            .execute(Command::Disk(host(seat), Disk { sync_time: 2 * MILLISECOND, fault: None }));
    }
    tokio::select! {
        () = operate(cluster) => {}
        _ = join_all(POD_SEATS.map(|seat| supervise(cluster, seat))) => {}
    }
}
