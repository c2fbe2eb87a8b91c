//! rusd's call that raises the revision. `storage/testscripts/kv/raise` covers restarts and
//! snapshot transfers, and `tests/clusters/backup` the continuous backup.

use super::*;
use crate::etcd_files::round::{restored, run_tool, save};
use rusd_testkit::client::compact_key;
use rusd_testkit::tool;

/// Far too many revisions for a watcher to step through.
const RAISED: i64 = 1 << 50;

async fn hash(cluster: &Cluster) -> (u32, i64) {
    let response = client(cluster).maintenance.hash_kv(HashKvRequest { revision: 0 }).await;
    let response = response.expect("a hash").into_inner();
    (response.hash, response.hash_revision)
}

#[tokio::test]
async fn history_and_the_revision_survive_a_snapshot_and_the_way_back_to_etcd() {
    let mut cluster = start(Kind::Rusd, 1, &[]).await;
    write(&cluster, vec![put("/blue/before", "", 0)]).await;
    raise(&cluster, 1000).await;
    raise(&cluster, RAISED).await;
    assert_eq!(write(&cluster, vec![put("/blue/after", "", 0)]).await, RAISED + 1);
    raise(&cluster, 2 * RAISED).await;
    raise(&cluster, 5).await;
    assert_eq!(try_raise(&cluster, 1 << 62).await.0, 400);
    assert!(cluster.log(0).contains("raised the revision"), "it is audited");
    let expected = hash(&cluster).await;
    let check = async |cluster: &Cluster| {
        assert_eq!((revision(cluster).await, hash(cluster).await), (2 * RAISED, expected));
        let events = Events::from(cluster, 1).await.until("/blue/after").await;
        assert_eq!(Vec::from_iter(events.iter().map(|kv| kv.mod_revision)), [2, RAISED + 1]);
    };
    // After a restart the watcher must read the history from disk.
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_all().await;
    check(&cluster).await;

    let file = cluster.root().join("raised.db");
    save(&cluster, &file);
    for kind in [Kind::Rusd, Kind::Etcd] {
        check(&restored(kind, &file, &[]).await).await;
    }
    cluster.terminate(0).await;
    let data_dir = format!("--data-dir={}", cluster.members[0].data_dir.display());
    run_tool(rusd(), &["to-etcd", &data_dir, "--version=3.7"]);
    cluster.members[0].binary = tool("etcd");
    cluster.start(0);
    cluster.wait_all().await;
    check(&cluster).await;
}

#[tokio::test]
async fn it_waits_until_all_members_support_it() {
    let mut cluster = Cluster::prepare(2, &[]);
    cluster.members[1].environment.push(("RUSD_TEST_PROTOCOL".into(), "1-5".into()));
    cluster.start_all();
    cluster.wait_all().await;
    let (_, body) = try_raise(&cluster, 1000).await;
    assert!(body.contains("a member runs an older release"), "{body}");
    assert_eq!(revision(&cluster).await, 1);
    cluster.terminate(1).await;
    cluster.members[1].environment.clear();
    cluster.start(1);
    eventually("a raise", || async { (try_raise(&cluster, 1000).await.0 == 200).then_some(()) })
        .await;
    assert_eq!(cluster.client(1).put("key", "").await.expect("a put"), 1001);
}

#[tokio::test]
async fn a_compacted_range_survives_a_snapshot_and_stands_in_the_way_to_etcd() {
    let (source, mut target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 3).await;
    expect(&[&from(&source), &to(&target), PREFIX], 0, "Compared 3 keys");
    let file = target.root().join("moved.db");
    save(&target, &file);
    let restored_rusd = restored(Kind::Rusd, &file, &[]).await;
    assert!(is_compacted(&restored_rusd, "/blue/", 2).await);
    assert!(!is_compacted(&restored_rusd, "/green/", 2).await);
    assert_eq!(contents(&restored(Kind::Etcd, &file, &[]).await).await, contents(&source).await);

    target.terminate(0).await;
    let data_dir = format!("--data-dir={}", target.members[0].data_dir.display());
    let arguments = ["to-etcd", &data_dir, "--version=3.7"];
    let mut converting = Command::new(rusd());
    converting.args(arguments);
    let refused = run(converting, TEST_TIMEOUT);
    assert!(refused.stderr.contains("Run `etcdctl compact 1000"), "{refused:?}");
    target.start(0);
    target.wait_all().await;
    compact(&target).await;
    target.terminate(0).await;
    run_tool(rusd(), &arguments);
}

#[tokio::test]
async fn a_range_is_compacted_only_once_all_members_support_that() {
    let mut target = Cluster::prepare(2, &[]);
    target.members[1].environment.push(("RUSD_TEST_PROTOCOL".into(), "1-6".into()));
    target.start_all();
    let source = start(Kind::Rusd, 1, &[]).await;
    target.wait_all().await;
    tokio::join!(fill(&source, "/blue/", 3), fill(&target, "/green/", 3));
    drop(follow(&source, &target, &[]).await);
    let flags = [&to(&target), PREFIX, "--promote"];
    expect(&flags, 1, "cannot compact these keys alone");
    assert!(!is_compacted(&target, "/blue/", 2).await);

    target.terminate(1).await;
    target.members[1].environment.clear();
    target.start(1);
    let is_promoted =
        || async { (run(command(&flags), TEST_TIMEOUT).code == Some(0)).then_some(()) };
    eventually("a promotion without a question", is_promoted).await;
    assert_copied(&source, &target, 2).await;
}

#[tokio::test]
async fn compacted_ranges_are_limited_until_the_store_is_compacted() {
    let cluster = start(Kind::Rusd, 1, &["--unsafe-no-fsync"]).await;
    let url = cluster.members[0].client_url();
    for number in 0..1000 {
        assert_eq!(compact_key(&url, &number.to_string(), 1).await.0, 200);
    }
    let (_, body) = compact_key(&url, "more", 1).await;
    assert!(body.contains("compact the whole store first"), "{body}");
    compact(&cluster).await;
    let revision = write(&cluster, vec![put("more", "", 0)]).await;
    assert_eq!(compact_key(&url, "more", revision).await.0, 200);
    assert!(is_compacted(&cluster, "more", revision - 1).await);
}
