//! Continuous backup, with real members and a real S3 server.
//!
//! ```text
//! azure      a round trip through Azure's emulator
//! faults     leader kills under load, restarts, and outages of the store
//! health     what members report and repair
//! restore    a cluster, a snapshot file or a prefix, from a time or a revision
//! timelines  copied, forced and refounded clusters at one URL; retention
//! integrity  damaged objects, keys, and refused settings
//! ```

mod azure;
mod faults;
mod health;
mod integrity;
mod local;
mod restore;
pub mod store;
mod timelines;

use rusd::pb::etcdserverpb::CompactionRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;

/// Puts a key through any member that takes it, and returns the revision.
async fn put(cluster: &Cluster, key: &str, value: impl Into<Vec<u8>> + Clone) -> i64 {
    eventually("a put", || async {
        cluster.client(cluster.leader().await?).put(key, value.clone()).await.ok()
    })
    .await
}

async fn compact(cluster: &Cluster, revision: i64) {
    // It may wait several seconds for an upload.
    let mut client = Client::long_timeout(&cluster.endpoints()[cluster.wait_leader().await]);
    client.kv.compact(CompactionRequest { revision, physical: true }).await.expect("compacted");
}

fn etcdctl(cluster: &Cluster, arguments: &[&str]) -> String {
    let done = cluster.etcdctl(arguments);
    assert_eq!(done.code, Some(0), "{arguments:?}: {done:?}");
    done.stdout
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}
