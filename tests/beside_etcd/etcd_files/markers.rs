//! The `member/wal` marker: start scripts and k3s use it to detect existing data, and delete or
//! restore if it is missing. Every rusd data dir has it, however it was created.

use crate::etcd_files::dataset::etcd_cluster;
use crate::etcd_files::round::{Kind, restored, run_tool, save};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{rusd, tool};
use std::fs;

fn has_wal(cluster: &Cluster) -> bool {
    let entries = fs::read_dir(cluster.members[0].data_dir.join("member/wal"));
    entries
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| entry.path().extension().is_some_and(|extension| extension == "wal"))
}

/// Starts the member as a rusd, which must have the key and `member/wal`.
async fn must_serve(cluster: &mut Cluster) {
    cluster.members[0].binary = rusd();
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(
        Client::long_timeout(&cluster.members[0].client_url()).get("key").await.expect("a read"),
        Some(b"value".to_vec())
    );
    assert!(has_wal(cluster));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_an_older_and_a_restored_data_dir_have_a_wal() {
    let mut cluster = Cluster::running(1, &[]).await;
    assert!(has_wal(&cluster));
    Client::long_timeout(&cluster.members[0].client_url())
        .put("key", "value")
        .await
        .expect("a put");
    cluster.kill(0);
    // Older releases didn't make it.
    fs::remove_dir_all(cluster.members[0].data_dir.join("member/wal")).expect("it was there");
    must_serve(&mut cluster).await;
    let backup = cluster.root().join("backup.db");
    save(&cluster, &backup);
    assert!(has_wal(&restored(Kind::Rusd, &backup, &[]).await));
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_takeover_there_is_a_wal_on_which_no_etcd_starts() {
    let mut cluster = etcd_cluster(1, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    Client::long_timeout(&cluster.members[0].client_url())
        .put("key", "value")
        .await
        .expect("a put");
    cluster.terminate(0).await;
    must_serve(&mut cluster).await;
    cluster.kill(0);
    cluster.members[0].binary = tool("etcd");
    cluster.start(0);
    assert!(!cluster.members[0].process().wait().await.success());
    must_serve(&mut cluster).await;
    assert!(!cluster.members[0].data_dir.join("member.etcd.2").exists(), "it was taken over once");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_path_of_etcds_database_stands_for_a_stopped_member() {
    let mut cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put("key", "value").await.expect("a put");
    cluster.terminate(0).await;
    let path = cluster.members[0].data_dir.join("member/snap/db");
    let status =
        run_tool(rusd(), &["utl", "snapshot", "status", &path.to_string_lossy(), "-w=json"]);
    assert!(status.stdout.contains(r#""totalKey":1,"#), "{status:?}");
    let copy = restored(Kind::Rusd, &path, &["--skip-hash-check"]).await;
    let client = Client::long_timeout(&copy.members[0].client_url());
    assert_eq!(client.get("key").await.expect("a read"), Some(b"value".to_vec()));
}
