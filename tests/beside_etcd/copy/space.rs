//! A copy stays within the target's quota and limits.

use super::*;
use crate::etcd_files::round::run_tool;

const QUOTA: [&str; 1] = ["--quota-backend-bytes=8000000"];

/// Writes `count` values of 100 kB.
async fn load(cluster: &Cluster, prefix: &str, count: usize, byte: u8) {
    for number in 0..count {
        write(cluster, vec![put(&format!("{prefix}{number:03}"), [byte; 100_000], 0)]).await;
    }
}

#[tokio::test]
async fn it_stops_short_of_the_quota_beside_another_tenant() {
    for kind in [Kind::Rusd, Kind::Etcd] {
        let (source, target) = tokio::join!(start(kind, 1, &[]), start(kind, 1, &QUOTA));
        let green = write(&target, vec![put("/green/key", "", 0)]).await;
        load(&source, "/blue/large/", 90, 1).await;
        expect(&[&from(&source), &to(&target), PREFIX, "--dry-run"], REFUSED, "has no room");

        write(&source, vec![delete_prefix("/blue/large/"), put("/blue/small", "", 0)]).await;
        let follower = follow(&source, &target, &[]).await;
        load(&source, "/blue/large/", 90, 1).await;
        wait_for_text(&follower, "has no room").await;
        write(&target, vec![put("/green/key", "more", 0)]).await;
        assert!(!is_compacted(&target, "/green/key", green).await);
        // It goes on once its cause has gone.
        write(&source, vec![delete_prefix("/blue/large/")]).await;
        wait_equal(&source, &target).await;
    }
}

#[tokio::test]
async fn two_nearly_full_sites_follow_and_swap_roles() {
    let (a, b) = tokio::join!(start(Kind::Rusd, 1, &QUOTA), start(Kind::Rusd, 1, &QUOTA));
    load(&a, "/blue/", 50, 0).await;
    let follower = follow(&a, &b, &[]).await;
    for round in 1..8 {
        load(&a, "/blue/", 20, round).await;
        wait_equal(&a, &b).await;
        let request = CompactionRequest { revision: revision(&a).await, physical: true };
        client(&a).kv.compact(request).await.expect("compacted");
    }
    let back = ["--replace", "--yes"];
    assert_refuses(&mut spawn_follower(&b, &a, &back), "is a mirror of the target").await;
    drop(follower);
    expect(&[&to(&b), PREFIX, "--promote"], 0, "Promoted");

    let before = keys(&a, "/blue/").await;
    drop(follow(&b, &a, &back).await);
    assert!(keys(&a, "/blue/").await == before, "equal keys are not written again");
    expect(&[&to(&a), PREFIX, "--promote"], 0, "Promoted");
    assert_copied(&b, &a, revision(&b).await).await;
}

#[tokio::test]
async fn a_restore_frees_space_before_it_needs_some() {
    let cluster = start(Kind::Rusd, 1, &[]).await;
    load(&cluster, "/blue/a/", 8, 1).await;
    write(&cluster, Vec::from_iter((0..4).map(|n| put(&format!("/blue/y/00{n}"), "", 0)))).await;
    let (saved, file) = (contents(&cluster).await, cluster.root().join("blue.db"));
    expect(&[&from(&cluster), &format!("--to={}", file.display()), PREFIX], 0, "Wrote");
    write(&cluster, vec![delete_prefix("/blue/a/")]).await;
    load(&cluster, "/blue/y/", 8, 2).await;
    let endpoints = format!("--endpoints={}", cluster.endpoints()[0]);
    let flags =
        [&format!("--from={}", file.display()), &to(&cluster), PREFIX, "--replace", "--yes"];
    run_tool(rusd(), &["limit", "set", "/blue/a/", "--size=500kB", &endpoints]);
    expect(&flags, REFUSED, "its size limit is");
    for prefix in ["/blue/a/", "/blue/"] {
        run_tool(rusd(), &["limit", "set", prefix, "--size=850kB", &endpoints]);
    }
    expect(&flags, 0, "The target equals the source");
    assert!(contents(&cluster).await == saved);
}

#[tokio::test]
async fn the_largest_value_of_the_source_fits() {
    let limit = ["--max-request-bytes=20000"];
    let (source, target) = tokio::join!(start(Kind::Etcd, 1, &limit), start(Kind::Rusd, 1, &limit));
    let mut size = 20_000;
    while client(&source).put("/blue/large", vec![7; size]).await.is_err() {
        size -= 1;
    }
    expect(&[&from(&source), &to(&target), PREFIX], 0, "Compared 1 key");
    assert!(client(&target).put("/blue/large", vec![7; 20_000]).await.is_err());
}

#[tokio::test]
async fn a_restore_counts_the_history_that_it_leaves() {
    let cluster = start(Kind::Rusd, 1, &QUOTA).await;
    load(&cluster, "/blue/", 30, 1).await;
    let file = cluster.root().join("blue.db").display().to_string();
    expect(&[&from(&cluster), &format!("--to={file}"), PREFIX], 0, "Wrote");
    load(&cluster, "/blue/", 30, 2).await;
    let flags = [&format!("--from={file}"), &to(&cluster), PREFIX, "--replace", "--yes"];
    expect(&flags, REFUSED, "has no room");
    compact(&cluster).await;
    expect(&flags, 0, "The target equals the source");
}

#[tokio::test]
async fn a_mirror_that_waits_for_room_can_be_promoted() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &QUOTA));
    grant(&source, 7, 600).await;
    write(&source, vec![put("/blue/leased", "", 7)]).await;
    drop(follow(&source, &target, &[]).await);
    load(&target, "/green/", 75, 1).await;
    expect(&[&to(&target), PREFIX, "--promote"], 0, "Promoted");
}

#[tokio::test]
async fn a_full_mirror_still_gets_deletions() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &QUOTA));
    load(&source, "/blue/", 2, 1).await;
    drop(follow(&source, &target, &[]).await);
    load(&target, "/green/", 73, 1).await;
    write(&source, vec![put("/blue/000", [2; 90_000], 0), delete_prefix("/blue/001")]).await;
    compact(&source).await;
    wait_for_text(&spawn_follower(&source, &target, &[]), "has no room").await;
    assert_eq!(keys(&target, "/blue/").await.len(), 1);
}

#[tokio::test]
async fn the_writes_that_raise_etcd_need_room_too() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Etcd, 1, &QUOTA));
    raise(&source, 500_000).await;
    fill(&source, "/blue/", 1).await;
    expect(&[&from(&source), &to(&target), PREFIX, "--yes"], 1, "has no room");
    assert!(revision(&target).await < 100);
}
