//! Faults of the segment files, as an operator sees them. `storage/tests/store/segments.rs` tries
//! more kinds of damage.

use crate::store_faults::offline::{INSPECTIONS, offline};
use crate::store_faults::store::{Store, alter, differences, tree};
use rusd_storage::error::REPLACE_ADVICE;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::process::tail;
use rusd_testkit::shim::Shim;
use rusd_testkit::values::incompressible;
use rusd_testkit::{eventually, skipped};
use std::fs;

const FIRST: &str = "state-1/00000001.segment";
const SECOND: &str = "state-1/00000002.segment";

#[tokio::test]
async fn a_damaged_segment_is_named_by_a_start_and_by_offline_commands() {
    let mut store = Store::filled().await;
    let path = store.file(FIRST);
    let named = format!("{} is damaged", path.display());
    let cases: [(&str, &dyn Fn()); 5] = [
        ("it is missing", &|| fs::remove_file(&path).expect("it is there")),
        ("it is missing", &|| fs::remove_dir_all(store.file("state-1")).expect("it is there")),
        ("it is truncated", &|| alter(&path, |bytes| bytes.truncate(bytes.len() - 1))),
        ("checksum", &|| alter(&path, |bytes| bytes[30_000] ^= 3)),
        (FIRST, &|| fs::rename(store.file(SECOND), &path).expect("it is there")),
    ];
    for (fault, damage) in cases {
        store.refused_untouched(fault, &[&named, fault, REPLACE_ADVICE], |_| damage());
        let before = tree(store.data_dir());
        for args in INSPECTIONS.into_iter().chain([&["utl", "defrag", "--data-dir", "DIR"][..]]) {
            let ended = offline(args, store.data_dir());
            let output = format!("{}{}", ended.stdout, ended.stderr);
            assert!(ended.code > Some(0) && output.contains(&named), "{fault}, {args:?}: {output}");
            let changed = differences(&before, &tree(store.data_dir()));
            assert!(changed.is_empty(), "{fault}, {args:?}: {changed:?}");
        }
    }
    store.restore();
    store.assert_intact("after all refusals").await;
}

/// Waits until the member has left service with an error that contains `cause`.
async fn assert_exits(store: &mut Store, cause: &str) {
    let status = store.cluster.members[0].process().wait().await;
    let log = store.cluster.log(0);
    assert_eq!(status.code(), Some(1), "{}", tail(&log));
    assert!(log.contains(cause) && !log.contains("panicked at"), "no {cause:?}:\n{}", tail(&log));
}

#[tokio::test]
async fn a_segment_that_is_truncated_in_use_fails_reads_and_is_named() {
    let mut store = Store::filled().await;
    // No value stays in memory.
    store.cluster.members[0].flags.push("--rusd-memory-budget=1".into());
    store.cluster.start(0);
    store.cluster.wait_ready(0).await;
    alter(&store.file(FIRST), Vec::clear);
    let client = Client::long_timeout(&store.cluster.members[0].client_url());
    let status = client.get("key-000").await.expect_err("its value is lost");
    eventually("the segment's name", || async {
        let output = format!("{}{}", status.message(), store.cluster.log(0));
        output.contains(&format!("{FIRST} is damaged")).then_some(())
    })
    .await;
}

/// The journal and the Db stay healthy.
#[tokio::test]
async fn a_failed_write_or_sync_of_a_segment_ends_service_and_loses_nothing() {
    let mut store = Store::filled().await;
    let shim = match Shim::new(&store.cluster.root().join("faults")) {
        Ok(shim) => shim,
        Err(error) => return skipped("a failed write of a segment", &error),
    };
    let segments = store.file("state-1/");
    store.cluster.members[0].environment.extend(shim.environment(&segments));
    let mut acknowledged: Vec<String> = Vec::new();
    let value = |key: &str| incompressible(key, 20_000).into_bytes();
    for (action, fail) in
        [("write", Shim::fail_writes as fn(&Shim, i32)), ("sync", Shim::fail_syncs)]
    {
        store.cluster.start(0);
        store.cluster.wait_ready(0).await;
        let client = Client::long_timeout(&store.cluster.members[0].client_url());
        fail(&shim, libc::EIO);
        for key in (0..100).map(|number| format!("{action}/{number}")) {
            if client.put(key.clone(), value(&key)).await.is_err() {
                break;
            }
            acknowledged.push(key);
        }
        assert_exits(&mut store, &format!("{action} {}", segments.display())).await;
        shim.heal();
    }
    store.assert_intact("after the failures").await;
    store.cluster.start(0);
    store.cluster.wait_ready(0).await;
    let client = Client::long_timeout(&store.cluster.members[0].client_url());
    assert!(!acknowledged.is_empty());
    for key in acknowledged {
        assert!(client.get(key.clone()).await.expect("a read") == Some(value(&key)), "{key}");
    }
}

/// The value is in a segment and in sled's file.
#[tokio::test]
async fn damage_below_the_page_cache_is_repaired_before_the_next_reboot() {
    let mut cluster = Cluster::prepare(1, &[]);
    let mut disk = match Disk::new(cluster.root(), "rotting", 128) {
        Ok(disk) => disk,
        Err(error) => return skipped("damage below the page cache", &error),
    };
    cluster.members[0].data_dir = disk.path().join("data");
    cluster.start(0);
    cluster.wait_ready(0).await;
    let value = incompressible("rotting", 20_000);
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put("key", value.clone()).await.expect("a put");
    cluster.terminate(0).await;
    // One of the two may span blocks that are not adjacent.
    assert!(disk.flip_on_device(&value[500..516]) + disk.flip_on_device(&value[600..616]) >= 2);
    cluster.start(0);
    eventually("a pass that rewrites both files", || async {
        cluster.metric(0, "rusd_scrub_last_pass").await.filter(|at| *at > 0.0)?;
        cluster.metric(0, "rusd_scrub_rewritten_files_total").await.filter(|files| *files >= 2.0)
    })
    .await;
    cluster.kill(0);
    disk.repower();
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert!(client.get("key").await.expect("a read") == Some(value.into_bytes()));
    drop((cluster, disk));
}
