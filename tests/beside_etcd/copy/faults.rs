//! Kills the copier and the members of both sides at random, and compacts both, under writes.
//! `COPY_FAULTS=200` runs more of them.

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_testkit::env_number;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

const DEFAULT_FAULTS: u64 = 16;
const QUICK: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];
/// The acknowledged writes between two faults, at most.
const WRITES_PER_FAULT: usize = 150;

/// Writes until it is stopped. A write may fail, because only the state of both sides is checked.
async fn write_randomly(
    urls: Vec<String>,
    seed: u64,
    count: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
) {
    let mut random = StdRng::seed_from_u64(seed);
    let clients = Vec::from_iter(urls.iter().map(|url| Client::new(url)));
    while !stop.load(SeqCst) {
        let mut client = clients[random.random_range(0..clients.len())].clone();
        let key = format!("/blue/{}/{:03}", random.random_range(0..8), random.random_range(0..100));
        let value = random.random::<u64>().to_string().repeat(random.random_range(0..50));
        let id = random.random_range(1..6);
        let success = match random.random_range(0..100) {
            0..2 => vec![delete_prefix(&key[..8])],
            2..15 => vec![delete_prefix(&key)],
            15..20 => {
                let _ = client.lease.lease_revoke(LeaseRevokeRequest { id }).await;
                continue;
            }
            20..40 => {
                let _ = client.lease.lease_grant(LeaseGrantRequest { id, ttl: 3600 }).await;
                vec![put(&key, value, id)]
            }
            40..50 => vec![put("/green/key", value, 0)],
            50..60 => Vec::from_iter((0..20).map(|n| put(&format!("{key}/{n}"), value.clone(), 0))),
            _ => vec![put(&key, value, 0)],
        };
        match client.kv.txn(TxnRequest { success, ..Default::default() }).await {
            Ok(_) => drop(count.fetch_add(1, SeqCst)),
            Err(_) => tokio::time::sleep(rusd_testkit::POLL_INTERVAL).await,
        }
    }
}

async fn try_compact(cluster: &Cluster) {
    let request = CompactionRequest { revision: revision(cluster).await, physical: false };
    let _ = cluster.client(0).kv.compact(request).await;
}

async fn survives_faults(source_kind: Kind, target_kind: Kind) {
    let seed = rusd_testkit::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let (source, target) =
        tokio::join!(start(source_kind, 3, &QUICK), start(target_kind, 3, &QUICK));
    let mut sides = [source, target];
    // Enough keys that the first copy is interrupted, too.
    fill(&sides[0], "/blue/old/", 3000).await;
    let (count, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let writer =
        tokio::spawn(write_randomly(sides[0].endpoints(), seed, count.clone(), stop.clone()));
    let mut copier = spawn_follower(&sides[0], &sides[1], &["--rate=200kB"]);
    for _ in 0..env_number("COPY_FAULTS").unwrap_or(DEFAULT_FAULTS) {
        let wanted = count.load(SeqCst) + random.random_range(1..WRITES_PER_FAULT);
        eventually("writes", || async { (count.load(SeqCst) >= wanted).then_some(()) }).await;
        assert_eq!(copier.exit_status(), None, "the copier has given up:\n{}", copier.log());
        let side = random.random_range(0..2);
        match random.random_range(0..10) {
            0..3 => copier = spawn_follower(&sides[0], &sides[1], &[]),
            3..5 => {
                copier.kill();
                let wanted = count.load(SeqCst) + 20;
                eventually("writes", || async { (count.load(SeqCst) >= wanted).then_some(()) })
                    .await;
                try_compact(&sides[0]).await;
                copier = spawn_follower(&sides[0], &sides[1], &[]);
            }
            5 => try_compact(&sides[side]).await,
            fault => {
                let one = random.random_range(0..3);
                let members = if fault == 9 { 0..3 } else { one..one + 1 };
                members.clone().for_each(|member| sides[side].kill(member));
                members.for_each(|member| sides[side].start(member));
                sides[side].wait_all().await;
            }
        }
    }
    stop.store(true, SeqCst);
    writer.await.expect("it does not panic");
    let [source, target] = &sides;
    wait_equal(source, target).await;
    expect(&[&from(source), &to(target), PREFIX, "--cut-over"], 0, "The target equals the source");
    assert_copied(source, target, revision(source).await).await;
    assert_eq!(keys(target, "/green/").await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn from_rusd_to_etcd() {
    survives_faults(Kind::Rusd, Kind::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_etcd_to_rusd() {
    survives_faults(Kind::Etcd, Kind::Rusd).await;
}
