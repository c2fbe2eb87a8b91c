//! Space reclamation: the data file shrinks after compaction and `defrag`.

use super::{compact, defragment};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rusd::pb::etcdserverpb as pb;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::shim::Shim;
use rusd_testkit::values::incompressible;
use rusd_testkit::{TEST_TIMEOUT, eventually, skipped};
use std::path::Path;
use std::time::Duration;

const KEYS: usize = 20_000;
const VALUE_BYTES: usize = 512;
const ROUNDS: u8 = 12;
const PUTS_PER_TXN: usize = 100;
const MIB: u64 = 1 << 20;

fn value_of(round: u8, key: usize) -> Vec<u8> {
    incompressible((round, key), VALUE_BYTES).into_bytes()
}

/// Overwrites all keys in random order.
async fn overwrite(client: &Client, round: u8, random: &mut StdRng) {
    let mut keys: Vec<usize> = (0..KEYS).collect();
    keys.shuffle(random);
    for keys in keys.chunks(PUTS_PER_TXN) {
        let put = |key: &usize| {
            let put = pb::PutRequest {
                key: format!("{key:050}").into(),
                value: value_of(round, *key).into(),
                ..Default::default()
            };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        let txn = pb::TxnRequest { success: keys.iter().map(put).collect(), ..Default::default() };
        client.kv.clone().txn(txn).await.expect("a txn");
    }
}

/// Bytes that the files of a member take on the disk.
fn on_disk(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => on_disk(&entry.path()),
            Ok(metadata) => metadata.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

/// The file may be three times the live data, plus fixed overhead: log, headroom, sled's segments.
#[tokio::test]
async fn what_is_overwritten_and_compacted_leaves_the_disk() {
    let cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let mut random = StdRng::seed_from_u64(16);
    for round in 0..ROUNDS {
        overwrite(&client, round, &mut random).await;
        compact(&client).await;
    }
    let alive = (KEYS * (50 + VALUE_BYTES)) as u64;
    let directory = cluster.members[0].data_dir.clone();
    println!("alive {} MiB, on disk {} MiB", alive / MIB, on_disk(&directory) / MIB);
    // Reclamation is gradual, and slower on a busy machine.
    let smaller = async {
        while on_disk(&directory) >= 3 * alive + 128 * MIB {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(3 * TEST_TIMEOUT, smaller).await.expect("a smaller file");
    defragment(&client).await;
    let status = client.status().await.expect("a status");
    println!(
        "after defrag: on disk {} MiB, {} MiB of {} MiB in use",
        on_disk(&directory) / MIB,
        status.db_size_in_use as u64 / MIB,
        status.db_size as u64 / MIB
    );
    assert!(
        on_disk(&directory) < 3 * alive / 2 + 72 * MIB,
        "{} MiB on disk",
        on_disk(&directory) / MIB
    );
    let size = u64::try_from(status.db_size).expect("a size");
    assert!((alive..alive * 3 / 2).contains(&size), "{size} bytes, alive are {alive}");
    assert!(status.db_size_in_use <= status.db_size);
    let value = client.get(format!("{:050}", KEYS - 1)).await.expect("a read").expect("a value");
    assert_eq!(value, value_of(ROUNDS - 1, KEYS - 1));
}

/// Writes continue during `defrag`, and all of them survive a kill right after it.
#[tokio::test]
async fn writes_continue_during_defragmentation() {
    let mut cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let mut random = StdRng::seed_from_u64(17);
    for round in 0..3 {
        overwrite(&client, round, &mut random).await;
    }
    compact(&client).await;
    let defragments = tokio::spawn({
        let client = client.clone();
        async move {
            for _ in 0..3 {
                defragment(&client).await;
            }
        }
    });
    let mut written = 0;
    while !defragments.is_finished() {
        client.put(format!("during/{written:06}"), "v").await.expect("a put");
        written += 1;
    }
    defragments.await.expect("three times");
    println!("{written} puts meanwhile");
    assert!(written > 0);
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_ready(0).await;
    let all = pb::RangeRequest {
        key: "during/".into(),
        range_end: "during0".into(),
        count_only: true,
        ..Default::default()
    };
    assert_eq!(client.kv.clone().range(all).await.expect("a count").into_inner().count, written);
    let value = client.get(format!("{:050}", 0)).await.expect("a read").expect("a value");
    assert_eq!(value, value_of(2, 0));
}

/// It also waits for the purge of the log. A later purge would leave its journal behind as a spare.
#[tokio::test]
async fn a_defragmentation_is_finished_after_its_caller_has_left() {
    let mut cluster = Cluster::prepare(1, &[]);
    let shim = match Shim::new(&cluster.root().join("faults")) {
        Ok(shim) => shim,
        Err(error) => return skipped("a defragmentation on a stalled disk", &error),
    };
    let member = &mut cluster.members[0];
    member.environment.extend(shim.environment(&member.data_dir));
    cluster.start_all();
    cluster.wait_all().await;
    let mut client = cluster.client(0);
    for number in 0..6 {
        client.put("key", incompressible(number, 500_000)).await.expect("a put");
    }
    let journal_bytes = || -> u64 {
        let files = std::fs::read_dir(cluster.members[0].data_dir.join("member")).expect("a list");
        let is_journal = |path: &Path| path.extension().is_some_and(|it| it == "journal");
        let journals = files.flatten().filter(|file| is_journal(&file.path()));
        journals.map(|file| file.metadata().expect("a file").len()).sum()
    };
    assert!(journal_bytes() > 3 * MIB, "{}", journal_bytes());
    shim.stall();
    let mut request = tonic::Request::new(pb::DefragmentRequest {});
    request.set_timeout(Duration::from_secs(4));
    client.maintenance.defragment(request).await.expect_err("the disk stalls");
    shim.resume();
    eventually("its end", || async { cluster.log(0).contains("defragmented").then_some(()) }).await;
    assert_eq!(journal_bytes(), MIB);
}
