//! Data dirs copied with ordinary tools, which leave stale files beside the copied ones.

use crate::store_faults::store::copy;
use rusd::pb::etcdserverpb::DefragmentRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::values::incompressible;
use std::path::Path;
use std::process::Command;

fn copy_into(options: &str, from: &Path, to: &Path) {
    let output =
        Command::new("cp").arg(options).arg(from.join(".")).arg(to).output().expect("cp starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn start(cluster: &mut Cluster) -> Client {
    cluster.start(0);
    assert!(cluster.wait_ready_or_exit(0).await, "{}", cluster.log(0));
    Client::long_timeout(&cluster.members[0].client_url())
}

/// The second pass takes only the files that are newer than their copies.
#[tokio::test]
async fn a_copy_in_two_passes_has_the_last_write() {
    let mut cluster = Cluster::prepare(1, &[]);
    let (from, to) = (cluster.members[0].data_dir.clone(), cluster.root().join("moved"));
    let client = start(&mut cluster).await;
    client.put("k", "first").await.expect("a put");
    copy(&from, &to);
    client.put("k", "last").await.expect("a put");
    assert!(cluster.terminate(0).await.success());
    copy_into("-au", &from, &to);
    cluster.members[0].data_dir = to;
    assert_eq!(start(&mut cluster).await.get("k").await.expect("a read"), Some(b"last".to_vec()));
}

/// Backups of a first run, a later run, a killed member and a defragmented database are each copied
/// over the previous one's data dir.
#[tokio::test]
async fn a_cold_backup_may_be_copied_over_the_directory() {
    let mut cluster = Cluster::prepare(1, &[]);
    let (directory, root) = (cluster.members[0].data_dir.clone(), cluster.root().to_owned());
    for run in 0..4 {
        let mut client = start(&mut cluster).await;
        client.put("k", format!("run {run}")).await.expect("a put");
        if run == 3 {
            client.maintenance.defragment(DefragmentRequest {}).await.expect("it is defragmented");
        }
        match run {
            2 => cluster.kill(0),
            _ => assert!(cluster.terminate(0).await.success()),
        }
        copy(&directory, &root.join(format!("backup-{run}")));
    }
    for run in [2, 1, 0, 2, 0, 3] {
        copy_into("-a", &root.join(format!("backup-{run}")), &directory);
        let client = start(&mut cluster).await;
        assert_eq!(client.get("k").await.expect("a read"), Some(format!("run {run}").into_bytes()));
        client.put("k", incompressible(run, 10_000)).await.expect("a put");
        assert!(cluster.terminate(0).await.success());
        // This start leaves a list of pages that no backup has.
        start(&mut cluster).await;
        cluster.kill(0);
    }
}
