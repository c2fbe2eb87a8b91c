//! `--follow` and `--promote`.

use super::*;
use crate::etcd_files::round::{run_tool, save};
use rusd_testkit::client::http_request;
use rusd_testkit::tool;
use std::path::Path;

async fn metric(port: u16, name: &str) -> Option<f64> {
    let (_, page) =
        http_request(&format!("http://127.0.0.1:{port}"), "GET", "/metrics", "").await?;
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

#[tokio::test]
async fn transactions_arrive_whole_and_nothing_is_copied_twice() {
    let (source, target) = tokio::join!(start(Kind::Etcd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/many/", 1000).await;
    fill(&source, "/blue/kept/", 10).await;
    let follower = follow(&source, &target, &[]).await;
    let mut events = Events::from(&target, revision(&target).await + 1).await;
    let full = (0..128).map(|number| put(&format!("/blue/full/{number}"), [1; 10_000], 0));
    write(&source, full.collect()).await;
    write(&source, vec![delete_prefix("/blue/many/"), put("/blue/zzz", "", 0)]).await;
    let changed = events.until("/blue/zzz").await;
    for (prefix, count) in [("/blue/full/", 128), ("/blue/many/", 1000)] {
        let part =
            Vec::from_iter(changed.iter().filter(|kv| kv.key.starts_with(prefix.as_bytes())));
        assert_eq!(part.len(), count);
        assert!(part.iter().all(|kv| kv.mod_revision == part[0].mod_revision), "{prefix} is split");
    }

    drop(follower);
    write(&source, vec![delete_prefix("/blue/kept/00001"), put("/blue/kept/00002", "new", 0)])
        .await;
    write(&source, vec![put("/blue/kept/00003", "3", 0), put("/blue/zzzz", "", 0)]).await;
    compact(&source).await;
    let _follower = follow(&source, &target, &[]).await;
    let changed = Vec::from_iter(events.until("/blue/zzzz").await.into_iter().map(|kv| kv.key));
    assert_eq!(changed, ["/blue/kept/00001", "/blue/kept/00002", "/blue/zzzz"]);
    wait_equal(&source, &target).await;
}

#[tokio::test]
async fn a_backlog_in_the_watch_does_not_block_the_copiers_other_calls() {
    let (source, target) = tokio::join!(start(Kind::Etcd, 1, &[]), start(Kind::Rusd, 1, &[]));
    let follower = follow(&source, &target, &["--rate=8MB", "--command-timeout=30s"]).await;
    for number in 0..24 {
        write(&source, vec![put(&format!("/blue/{number}"), vec![7; 1_000_000], 0)]).await;
    }
    write(&source, vec![put("/blue/last", "", 0)]).await;
    eventually("the last key", || async { client(&target).get("/blue/last").await.ok()? }).await;
    assert!(!follower.log().contains("Interrupted"), "{}", follower.log());
}

#[tokio::test]
async fn leased_keys_outlast_the_copier_and_expire_after_a_promotion() {
    for kind in [Kind::Rusd, Kind::Etcd] {
        let (mut source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(kind, 1, &[]));
        grant(&source, 6, 600).await;
        write(&source, vec![put("/blue/kept", "", 0), put("/blue/revoked", "", 6)]).await;
        let port = rusd_testkit::ports::free();
        let mut follower =
            follow(&source, &target, &[&format!("--listen-metrics=127.0.0.1:{port}")]).await;
        client(&source).lease.lease_revoke(LeaseRevokeRequest { id: 6 }).await.expect("revoked");
        let is_swept = || async {
            let ids = lease_ids(&target).await;
            let ttls = futures::future::join_all(ids.iter().map(|id| granted_ttl(&target, *id)));
            ttls.await.iter().all(|ttl| *ttl < 3600).then_some(())
        };
        eventually("the end of the stand-in", is_swept).await;

        grant(&source, 7, 5).await;
        let issued = write(&source, vec![put("/blue/leased", "", 7)]).await;
        let has_it = || async {
            (metric(port, "rusd_copy_source_revision").await? >= issued as f64).then_some(())
        };
        eventually("the leased key", has_it).await;
        source.kill(0);
        let lags =
            || async { metric(port, "rusd_copy_lag_seconds").await.filter(|lag| *lag > 6.0) };
        eventually("a lag beyond the TTL", lags).await;
        assert_eq!(keys(&target, "/blue/").await.len(), 2);

        let flags = [&to(&target), PREFIX, "--promote"];
        expect(&flags, 0, &format!("has the source's revision {issued}, as of 20"));
        let expired = || async { Some(keys(&target, "/blue/").await).filter(|kvs| kvs.len() == 1) };
        assert!(eventually("the expiry", expired).await[0].mod_revision > issued + 1000);
        expect(&flags, 1, "not a mirror");
        // The old source returns, and must not take the keys back.
        source.start(0);
        assert_refuses(&mut follower, "has taken over").await;
        assert_refuses(&mut spawn_follower(&source, &target, &[]), "is not a mirror").await;
        assert_eq!(keys(&target, "rusd.copy/").await, []);
    }
}

#[tokio::test]
async fn a_copier_gives_way_to_another_and_to_a_client() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 3).await;
    let mut first = follow(&source, &target, &[]).await;
    expect(&[&from(&source), &to(&target), "--prefix=/"], REFUSED, "overlaps this one");
    first.signal(libc::SIGSTOP);
    write(&source, vec![put("/blue/key", "old", 0)]).await;
    let mut second = follow(&source, &target, &[]).await;
    write(&source, vec![put("/blue/key", "new", 0)]).await;
    wait_equal(&source, &target).await;
    let before = keys(&target, "/blue/").await;
    first.signal(libc::SIGCONT);
    assert_refuses(&mut first, "has taken over").await;
    assert_eq!(keys(&target, "/blue/").await, before);

    write(&target, vec![put("/blue/foreign", "", 0)]).await;
    assert_refuses(&mut second, "\"/blue/foreign\" was changed on the target").await;
    assert_refuses(&mut spawn_follower(&source, &target, &[]), "\"/blue/foreign\"").await;
    drop(follow(&source, &target, &["--replace", "--yes"]).await);
    wait_equal(&source, &target).await;

    // A write while the copier is down, whose history is gone.
    write(&target, vec![put("/blue/unseen", "", 0)]).await;
    compact(&target).await;
    assert_refuses(&mut spawn_follower(&source, &target, &[]), "\"/blue/unseen\"").await;
}

#[tokio::test]
async fn two_sites_are_mirrors_for_each_other() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 3).await;
    fill(&target, "/green/", 3).await;
    let port = rusd_testkit::ports::free();
    let _there = follow(&source, &target, &[&format!("--listen-metrics=127.0.0.1:{port}")]).await;
    let back = command(&[&from(&target), &to(&source), "--prefix=/green/", "--follow"]);
    let back = Process::spawn(back, &source.root().join("back.log"));
    wait_for_text(&back, "Following.").await;
    let issued = write(&source, vec![put("/blue/later", "", 0)]).await;
    let has_it = || async {
        (metric(port, "rusd_copy_source_revision").await? >= issued as f64).then_some(())
    };
    eventually("the last write", has_it).await;
    assert!(revision(&target).await < issued, "neither raises the other again");
    // The source has passed the copied keys, so the promotion rewrites them.
    expect(&[&to(&target), PREFIX, "--promote"], 0, "Promoted");
    assert!(keys(&target, "/blue/").await.iter().all(|kv| kv.mod_revision > issued));
}

#[tokio::test]
async fn a_write_during_the_first_copy_stops_it() {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Etcd, 1, &[]));
    for number in 0..40 {
        write(&source, vec![put(&format!("/blue/{number:02}"), [7; 100_000], 0)]).await;
    }
    let mut copier = spawn_follower(&source, &target, &["--rate=1MB"]);
    eventually("the first key", || async { client(&target).get("/blue/00").await.ok()? }).await;
    write(&target, vec![put("/blue/00", "foreign", 0)]).await;
    assert_refuses(&mut copier, "\"/blue/00\" was changed on the target").await;
}

/// Gives the only member other data under the same flags, and so the same cluster ID.
async fn replace(cluster: &mut Cluster, kind: Kind, restore: Option<(&Path, &[&str])>) {
    cluster.kill(0);
    let member = &cluster.members[0];
    std::fs::remove_dir_all(&member.data_dir).expect("removed");
    if let Some((snapshot, more)) = restore {
        let flags = [
            format!("--data-dir={}", member.data_dir.display()),
            format!("--initial-cluster={}", cluster.initial_cluster),
            format!("--initial-advertise-peer-urls={}", member.peer_url()),
        ];
        let first = ["snapshot", "restore", snapshot.to_str().expect("UTF-8"), "--name=m0"];
        let arguments = [&first[..], &flags.each_ref().map(String::as_str), more].concat();
        run_tool(if kind == Kind::Rusd { rusd() } else { tool("etcdutl") }, &arguments);
    }
    cluster.start(0);
    cluster.wait_all().await;
}

#[tokio::test]
async fn a_restored_source_is_noticed_while_the_target_is_a_mixture() {
    let (mut source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/old/", 5).await;
    let snapshot = source.root().join("old.db");
    save(&source, &snapshot);
    drop(follow(&source, &target, &[]).await);
    for number in 0..40 {
        write(&source, vec![put(&format!("/blue/new/{number:02}"), [7; 100_000], 0)]).await;
    }
    compact(&source).await;
    let copier = spawn_follower(&source, &target, &["--rate=100kB"]);
    eventually("a new key", || async { client(&target).get("/blue/new/00").await.ok()? }).await;
    drop(copier);
    replace(&mut source, Kind::Rusd, Some((&snapshot, &[]))).await;
    for _ in 0..60 {
        write(&source, vec![put("/other", "", 0)]).await;
    }
    assert_refuses(&mut spawn_follower(&source, &target, &[]), "restored or replaced").await;
    assert!(!keys(&target, "/blue/new/").await.is_empty());
}

#[tokio::test]
async fn a_restored_or_replaced_source_is_not_mirrored() {
    for kind in [Kind::Rusd, Kind::Etcd] {
        let (mut source, target) = tokio::join!(start(kind, 1, &[]), start(Kind::Rusd, 1, &[]));
        fill(&source, "/blue/old/", 5).await;
        let snapshot = source.root().join("old.db");
        save(&source, &snapshot);
        fill(&source, "/blue/new/", 5).await;
        let mut follower = follow(&source, &target, &[]).await;
        let copied = keys(&target, "/blue/").await;
        replace(&mut source, kind, None).await;
        assert_refuses(&mut follower, "restored or replaced").await;

        // From here on the copier is down until the source has passed its old revision and index.
        let bump = ["--bump-revision=1000000", "--mark-compacted"];
        for (restore, is_compacted) in [
            (None, false),
            (None, true),
            (Some((&*snapshot, &[][..])), false),
            (Some((&*snapshot, &bump[..])), true),
        ] {
            replace(&mut source, kind, restore).await;
            for number in 0..30 {
                write(&source, vec![put("/other", number.to_string(), 0)]).await;
            }
            if is_compacted {
                compact(&source).await;
            }
            assert_refuses(&mut spawn_follower(&source, &target, &[]), "restored or replaced")
                .await;
            assert_eq!(keys(&target, "/blue/").await, copied, "{kind:?} {restore:?}");
        }
        let _follower = follow(&source, &target, &["--replace", "--yes"]).await;
        wait_equal(&source, &target).await;
    }
}

#[tokio::test]
async fn after_a_compaction_the_values_decide() {
    let (mut source, target) = tokio::join!(start(Kind::Etcd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/old/", 3).await;
    drop(follow(&source, &target, &[]).await);
    write(&source, vec![delete_prefix("/blue/old/"), put("/blue/new", "1", 0)]).await;
    compact(&source).await;
    let follower = follow(&source, &target, &[]).await;
    let snapshot = source.root().join("old.db");
    save(&source, &snapshot);
    write(&source, vec![put("/blue/new", "2", 0), put("/blue/newest", "", 0)]).await;
    wait_equal(&source, &target).await;
    drop(follower);

    replace(&mut source, Kind::Etcd, Some((&snapshot, &[]))).await;
    for _ in 0..30 {
        compact(&source).await;
    }
    assert_refuses(&mut spawn_follower(&source, &target, &[]), "\"/blue/new\" is not what").await;
}

#[tokio::test]
async fn a_promotion_stays_above_a_restored_source() {
    let (mut source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/", 3).await;
    let mut follower = follow(&source, &target, &[]).await;
    let snapshot = source.root().join("old.db");
    save(&source, &snapshot);
    let bump = ["--bump-revision=70000000000", "--mark-compacted"];
    replace(&mut source, Kind::Rusd, Some((&snapshot, &bump))).await;
    assert_refuses(&mut follower, "restored or replaced").await;
    expect(&[&to(&target), PREFIX, "--promote"], 0, "now needs --bump-revision=");
    assert_copied(&source, &target, revision(&source).await).await;
}

#[tokio::test]
async fn a_chain_keeps_lease_ids_and_its_middle_can_be_abandoned() {
    let rusd_cluster = || start(Kind::Rusd, 1, &[]);
    let (a, b, c) = tokio::join!(rusd_cluster(), rusd_cluster(), rusd_cluster());
    let mut first = follow(&a, &b, &[]).await;
    assert!(revision(&b).await < 1000, "the prefix may be mistyped, so nothing is raised yet");
    grant(&a, 7, 600).await;
    write(&a, vec![put("/blue/leased", "", 7)]).await;
    wait_equal(&a, &b).await;
    drop(follow(&b, &c, &[]).await);
    expect(&[&to(&c), PREFIX, "--promote"], 0, "Promoted");
    assert_copied(&a, &c, revision(&b).await).await;

    let said = |cluster: &Cluster, word: &str| {
        let mut command = Command::new(rusd());
        command.args([word, "--endpoints", &cluster.endpoints()[0]]);
        run(command, TEST_TIMEOUT).stdout
    };
    assert!(said(&c, "undo").starts_with("No deletions"));
    assert!(said(&b, "status").contains("is the target of `rusd copy`"));
    expect(&[&to(&b), PREFIX, "--abandon"], 1, "Its 1 key will be deleted");
    expect(&[&to(&b), PREFIX, "--abandon", "--yes"], 0, "Abandoned");
    assert_refuses(&mut first, "has taken over").await;
    assert_eq!(
        (keys(&b, "/").await, keys(&b, "rusd").await, lease_ids(&b).await),
        (vec![], vec![], vec![])
    );
}

#[tokio::test]
async fn a_replayed_job_does_not_pass_for_the_same_history() {
    let (mut source, target) = tokio::join!(start(Kind::Etcd, 1, &[]), start(Kind::Rusd, 1, &[]));
    let job = async |source: &Cluster, result: &str| {
        write(source, vec![put("/blue/result", result, 0)]).await;
        write(source, vec![put("/blue/status", "done", 0)]).await;
    };
    job(&source, "first").await;
    drop(follow(&source, &target, &[]).await);
    replace(&mut source, Kind::Etcd, None).await;
    job(&source, "second").await;
    assert_refuses(&mut spawn_follower(&source, &target, &[]), "\"/blue/result\" is not").await;
}

#[tokio::test]
async fn a_source_may_delete_all_keys_and_more_than_a_response_holds() {
    let (source, target) = tokio::join!(start(Kind::Etcd, 1, &[]), start(Kind::Rusd, 1, &[]));
    fill(&source, "/blue/a/", 1).await;
    fill(&source, "/blue/b/", 4000).await;
    let follower = follow(&source, &target, &["--max-recv-bytes=50000"]).await;
    write(&source, vec![delete_prefix("/blue/b/")]).await;
    wait_equal(&source, &target).await;
    assert!(follower.log().contains("too large to receive"), "{}", follower.log());
    drop(follower);
    write(&source, vec![delete_prefix("/blue/")]).await;
    let _follower = follow(&source, &target, &[]).await;
    wait_equal(&source, &target).await;
}
