//! Data dirs on network and VM shares, which lack hard links, permissions, preallocation and
//! directory fsync. The server needs none of these, but does need file locks.

use crate::store_faults::store::refusal;
use rusd::pb::etcdserverpb::DefragmentRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, skipped};
use std::path::Path;
use std::process::Command;

/// A member whose file system is such a share.
fn on_a_share(what: &str) -> Option<Cluster> {
    let mut cluster = Cluster::prepare(1, &[]);
    let (source, library) = (
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/faults/store_faults/share.c"),
        cluster.root().join("share.so"),
    );
    let made = Command::new("cc")
        .args(["-std=gnu2x", "-shared", "-fPIC", "-w", "-o"])
        .args([&library, &source])
        .output();
    match made {
        Ok(made) if made.status.success() => {}
        Ok(made) => panic!("{}", String::from_utf8_lossy(&made.stderr)),
        Err(error) => {
            skipped(what, &format!("cc: {error}"));
            return None;
        }
    }
    cluster.members[0].environment.push(("LD_PRELOAD".into(), library.display().to_string()));
    Some(cluster)
}

#[tokio::test]
async fn a_share_is_enough_for_a_member() {
    let Some(mut cluster) = on_a_share("a share for a data dir") else { return };
    for round in 0..3 {
        cluster.start(0);
        cluster.wait_ready(0).await;
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for before in 0..round {
            assert_eq!(
                client.get(format!("{before}")).await.expect("a read"),
                Some(b"v".to_vec()),
                "{before}"
            );
        }
        client.put(format!("{round}"), "v").await.expect("a put");
        client
            .maintenance
            .clone()
            .defragment(DefragmentRequest {})
            .await
            .expect("it is defragmented");
        match round {
            0 => cluster.kill(0),
            _ => assert!(cluster.terminate(0).await.success()),
        }
    }
}

#[tokio::test]
async fn a_share_without_locks_is_refused() {
    let Some(mut cluster) = on_a_share("a share without locks") else { return };
    cluster.members[0].environment.push(("WITHOUT_LOCKS".into(), "1".into()));
    let data_dir = cluster.members[0].data_dir.display().to_string();
    refusal(
        "without locks",
        &run(cluster.command(0), TEST_TIMEOUT),
        &[&data_dir, "lock", "two servers", "--data-dir"],
    );
    // It is mounted with locks, as the advice says.
    cluster.members[0].environment.retain(|(name, _)| name != "WITHOUT_LOCKS");
    cluster.start(0);
    cluster.wait_ready(0).await;
    Client::long_timeout(&cluster.members[0].client_url()).put("k", "v").await.expect("a put");
}
