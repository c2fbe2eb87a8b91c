//! One tenant's backup and restore.

use super::*;
use crate::etcd_files::round::{restored, run_tool, save};

fn object(name: &str) -> RequestOp {
    let value =
        format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}}}}"#);
    put(&format!("/blue/configmaps/shop/{name}"), value, 0)
}

#[tokio::test]
async fn both_servers_start_from_a_tenants_snapshot() {
    let source = start(Kind::Etcd, 1, &[]).await;
    fill(&source, "/blue/", 300).await;
    grant(&source, 7, 600).await;
    write(&source, vec![put("/blue/00007", "changed", 7)]).await;
    fill(&source, "/green/", 3).await;
    let file = source.root().join("blue.db");
    let flags = [&from(&source), &format!("--to={}", file.display()), PREFIX];
    expect(&flags, 0, "with 300 keys and 1 lease");
    expect(&[flags[0], flags[1], "--prefix=/bleu/"], REFUSED, "no file was written");
    for kind in [Kind::Etcd, Kind::Rusd] {
        let cluster = restored(kind, &file, &[]).await;
        assert_eq!(keys(&cluster, "/").await, keys(&source, "/blue/").await, "{kind:?}");
        assert_eq!(revision(&cluster).await, revision(&source).await, "{kind:?}");
        assert_eq!(granted_ttl(&cluster, 7).await, 600, "{kind:?}");
    }
}

#[tokio::test]
async fn a_restore_writes_only_the_difference() {
    let cluster = start(Kind::Rusd, 1, &[]).await;
    fill(&cluster, "/blue/same/", 20).await;
    for id in [7, 8, 9] {
        grant(&cluster, id, 600).await;
        write(&cluster, vec![put(&format!("/blue/lease/{id}"), "", id)]).await;
    }
    write(&cluster, vec![object("a"), object("b"), object("c"), put("/green/key", "old", 0)]).await;
    let saved = contents(&cluster).await;
    let file = cluster.root().join("all.db");
    save(&cluster, &file);
    client(&cluster).lease.lease_revoke(LeaseRevokeRequest { id: 9 }).await.expect("revoked");
    let accident = vec![
        delete_prefix("/blue/configmaps/"),
        delete_prefix("/blue/lease/8"),
        put("/blue/extra", "", 0),
        put("/green/key", "new", 0),
    ];
    let before = write(&cluster, accident).await;

    let flags =
        [&format!("--from={}", file.display()), &to(&cluster), PREFIX, "--replace", "--yes"];
    expect(
        &[&flags[..4], &["--dry-run"]].concat(),
        0,
        "Keys to create: 5, to overwrite: 0, to delete: 1. Equal: 21.",
    );
    expect(&flags, 0, "writing or deleting 6");
    assert_eq!(contents(&cluster).await, saved);
    assert_eq!(keys(&cluster, "/green/").await[0].value, "new");
    assert!(keys(&cluster, "/blue/same/").await.iter().all(|kv| kv.mod_revision < before));
    let leases = Vec::from_iter(keys(&cluster, "/blue/lease/").await.iter().map(|kv| kv.lease));
    assert_eq!((leases, lease_ids(&cluster).await), (vec![7, 8, 9], vec![7, 8, 9]));
    // A running API server would miss objects that share a revision.
    let objects = keys(&cluster, "/blue/configmaps/").await;
    assert!(objects.windows(2).all(|pair| pair[0].mod_revision != pair[1].mod_revision));
    assert!(revision(&cluster).await < before + 100, "its own backup needs no raise");
}

#[tokio::test]
async fn keys_from_a_snapshot_get_higher_revisions_in_a_younger_cluster() {
    let source = start(Kind::Rusd, 1, &[]).await;
    raise(&source, 500).await;
    fill(&source, "/blue/", 3).await;
    let file = source.root().join("all.db");
    save(&source, &file);
    let path = file.display().to_string();
    for kind in [Kind::Rusd, Kind::Etcd] {
        let (first, second) = tokio::join!(start(kind, 1, &[]), start(kind, 1, &[]));
        let endpoints = format!("--endpoints={}", first.endpoints()[0]);
        run_tool(rusd(), &["snapshot", "get", &path, PREFIX, "--put", "--yes", &endpoints]);
        assert_copied(&source, &first, 501).await;
        expect(&[&format!("--from={path}"), &to(&second), PREFIX], 0, "Compared 3 keys");
        assert_copied(&source, &second, 501).await;
    }
}

#[tokio::test]
async fn another_clusters_backup_is_recognized_by_a_target_that_is_ahead() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 3).await;
    fill(&target, "/green/", 500).await;
    let file = source.root().join("all.db");
    save(&source, &file);
    expect(&[&format!("--from={}", file.display()), &to(&target), PREFIX], 0, "Compared 3 keys");
    assert_copied(&source, &target, 100).await;
    assert!(!is_compacted(&target, "/green/", 2).await);
}

#[tokio::test]
async fn a_killed_etcds_directory_is_refused() {
    let lazy = ["--backend-batch-interval=1h"];
    let (mut source, target) = tokio::join!(start(Kind::Etcd, 1, &lazy), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 3).await;
    source.kill(0);
    let flags = [&format!("--from={}", source.members[0].data_dir.display()), &to(&target), PREFIX];
    expect(&flags, 1, "was not stopped cleanly");
    source.start(0);
    source.wait_all().await;
    source.terminate(0).await;
    expect(&flags, 0, "Compared 3 keys");
}

#[tokio::test]
async fn a_mirrors_own_backup_ends_above_the_source() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 3).await;
    let follower = follow(&source, &target, &[]).await;
    raise(&source, 1 << 40).await;
    let issued = write(&source, vec![put("/blue/late", "", 0)]).await;
    wait_equal(&source, &target).await;
    drop(follower);
    let file = target.root().join("mirror.db");
    save(&target, &file);
    let backup = format!("--from={}", file.display());
    expect(&[&backup, &to(&target), PREFIX, "--replace", "--yes"], 0, "Compared 4 keys");
    assert_copied(&source, &target, issued).await;
}
