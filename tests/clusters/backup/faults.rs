//! Failovers, restarts, compactions and outages of the store leave no gap, up to the cap.

use super::store::{Store, wait_metric};
use super::{assert_has, compact, etcdctl, put};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd::pb::authpb::Permission;
use rusd::pb::etcdserverpb::{
    AuthRoleGrantPermissionRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
    MoveLeaderRequest, PutRequest,
};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{id_of, wait_equal};
use rusd_testkit::witness::Witness;
use rusd_testkit::{POLL_INTERVAL, eventually};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::Value;

fn windows(timeline: &Value) -> usize {
    timeline["windows"].as_array().map_or(0, Vec::len)
}

/// Puts, range deletes, and keys whose lease expires.
async fn write(urls: &[String], seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let clients: Vec<Client> = urls.iter().map(|url| Client::new(url)).collect();
    for (number, client) in (0_u64..).zip(clients.iter().cycle()) {
        let (mut client, key) = (client.clone(), format!("k{}", random.random_range(100..200)));
        let value = number.to_string().repeat(random.random_range(0..100)).into();
        let mut put = PutRequest { key: key.clone().into(), value, ..Default::default() };
        if random.random_bool(0.05) {
            let range_end = format!("k{}", random.random_range(100..200)).into();
            let delete = DeleteRangeRequest { key: key.into(), range_end, prev_kv: false };
            let _ = client.kv.delete_range(delete).await;
        } else if random.random_bool(0.1) {
            let lease = client.lease.lease_grant(LeaseGrantRequest { id: 0, ttl: 2 }).await;
            put.lease = lease.map_or(0, |lease| lease.get_ref().id);
        }
        if client.kv.put(put).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn wait_for_writes(witness: &Witness, count: i64) {
    let revision = witness.revision() + count;
    eventually("more writes", || async { (witness.revision() >= revision).then_some(()) }).await;
}

#[tokio::test]
async fn every_revision_is_restorable_after_leader_kills_under_load() {
    let Some(store) = Store::minio("continuous backup under leader kills").await else { return };
    let seed = rusd_testkit::seed();
    let mut cluster = store.cluster(3, &["--rusd-backup-base-interval=4s"]).await;
    let (witness, urls) = (Witness::default(), cluster.endpoints());
    let faults = async {
        for _ in 0..4 {
            wait_for_writes(&witness, 150).await;
            // The successor needs history that is compacted and not uploaded.
            let (leader, revision) = (cluster.wait_leader().await, witness.revision());
            let compaction = CompactionRequest { revision, physical: false };
            let _ = cluster.client(leader).kv.compact(compaction).await;
            cluster.kill(leader);
            wait_for_writes(&witness, 50).await;
            store.wait_uploaded(1, revision).await;
            cluster.start(leader);
            cluster.wait_ready(leader).await;
        }
    };
    tokio::select! {
        () = faults => {}
        _ = async { tokio::join!(witness.run(&urls), write(&urls, seed), write(&urls, !seed)) } => {}
    }
    let timeline = store.wait_uploaded(1, put(&cluster, "last", "").await).await;
    assert_eq!(windows(&timeline), 1, "{timeline}");
    drop(cluster);
    let compared = store.with_archive(|archive, scratch| {
        let windows = archive.catalogs().expect("listed")[0].windows();
        assert!(windows[0].end().revision - windows[0].start().revision > 100);
        witness.compare(archive, &windows, (100, seed), scratch)
    });
    assert!(compared.expect("all are equal") > 100);
    assert_has(&store.output(&["backup", "verify", "URL"]), &["equal to the next base"]);
}

#[tokio::test]
async fn an_outage_leaves_a_gap_only_beyond_the_cap() {
    let Some(mut store) = Store::minio("continuous backup in an outage").await else { return };
    let mut cluster = store.cluster(3, &["--rusd-backup-hold-bytes=1000000"]).await;
    store.stop();
    let held = put(&cluster, "key", "only during the outage").await;
    compact(&cluster, put(&cluster, "key", "newer").await).await;
    let leader = cluster.wait_leader().await;
    wait_metric(&cluster, leader, "rusd_backup_upload_failing", |failing| failing == 1.0).await;
    let status = store.rusd(&["status", &format!("--endpoints={}", cluster.endpoints()[leader])]);
    assert_has(&status.stdout, &["The continuous backup is not being uploaded"]);
    cluster.kill(leader);
    let revision = put(&cluster, "key", "after the failover").await;
    store.start().await;
    assert_eq!(windows(&store.wait_uploaded(1, revision).await), 1);
    let history = store.output(&["history", "key", "--backup=URL"]);
    assert_has(&history, &[&format!("revision {held},"), "+ only during the outage"]);

    // Enough incompressible data for the cap, and for a base of several parts.
    store.stop();
    let lost = put(&cluster, "key", "lost").await;
    put(&cluster, "key", "kept").await;
    let mut last = 0;
    for number in 0..9 {
        let value: Vec<u8> = (0..1 << 17).flat_map(|_| rand::random::<[u8; 8]>()).collect();
        last = put(&cluster, &format!("large{number}"), value).await;
    }
    compact(&cluster, last).await;
    let leader = cluster.wait_leader().await;
    wait_metric(&cluster, leader, "rusd_backup_hold_exceeded", |exceeded| exceeded == 1.0).await;
    wait_metric(&cluster, leader, "rusd_backup_gaps_total", |gaps| gaps == 1.0).await;
    store.start().await;
    assert_eq!(windows(&store.wait_uploaded(1, last).await), 2);
    let refused = store.rusd(&["restore", "URL", &format!("--to-revision={lost}"), "--dry-run"]);
    assert_has(&refused.stderr, &["is in no restorable window. These can be restored"]);
    assert_has(&store.output(&["backup", "verify", "URL"]), &["10 keys, the newest state"]);
    wait_metric(&cluster, leader, "rusd_backup_hold_exceeded", |exceeded| exceeded == 0.0).await;
}

/// Makes a local store fail, or work again.
pub fn toggle(store: &Store) {
    let (path, aside) = (store.path("store"), store.path("aside"));
    if !aside.exists() {
        std::fs::write(&aside, "").expect("written");
    }
    // In one step, or a running upload could create the directory again.
    renameat_with(CWD, path, CWD, aside, RenameFlags::EXCHANGE).expect("swapped");
}

/// With `--snapshot-count=1` the changes are in the state's frames, and are not applied again.
#[tokio::test]
async fn a_restart_keeps_what_was_compacted_and_not_uploaded() {
    let store = Store::local();
    let mut cluster: Cluster = store.cluster(1, &["--snapshot-count=1"]).await;
    let mut revisions = Vec::new();
    for (round, is_killed) in [true, false].into_iter().enumerate() {
        toggle(&store);
        etcdctl(&cluster, &["lease", "grant", "3600"]);
        revisions.push(put(&cluster, "key", "between").await);
        etcdctl(&cluster, &["user", "add", &format!("user{round}"), "--no-password"]);
        let revision = put(&cluster, "key", "after").await;
        revisions.push(revision);
        let time = format!("--to-time={}", chrono::Utc::now().to_rfc3339());
        compact(&cluster, revision).await;
        let snapshots = cluster.log(0).matches("saved snapshot").count();
        eventually("a snapshot", || async {
            etcdctl(&cluster, &["role", "add", &rand::random::<u64>().to_string()]);
            (cluster.log(0).matches("saved snapshot").count() > snapshots + 1).then_some(())
        })
        .await;
        if is_killed {
            cluster.kill(0);
        } else {
            cluster.terminate(0).await;
        }
        toggle(&store);
        cluster.start(0);
        assert_eq!(windows(&store.wait_uploaded(1, revision).await), 1);
        let chosen = store.rusd(&["restore", "URL", &time, "--dry-run"]);
        assert_has(&chosen.stderr, &[&format!(" to {revision} may also be from before")]);
        cluster.wait_ready(0).await;
        assert_has(&cluster.etcdctl(&["get", "key", "--rev=2"]).stderr, &["has been compacted"]);
        cluster.members[0].process().wait_line("finished scheduled compaction").await;
    }
    let counts = store.with_archive(|archive, scratch| {
        let count = |revision: &i64| {
            let target = rusd::backup::continuous::target::Target::Revision(revision - 1);
            let found = archive.resolve(None, target).expect("resolved");
            let base = found.window.base_for(found.point);
            let image =
                archive.recover(&found.window, base, found.point, scratch).expect("read").image;
            (image.leases.len(), image.auth.map_or(0, |auth| auth.users.len()))
        };
        revisions.iter().map(count).collect::<Vec<_>>()
    });
    assert_eq!(counts, [(1, 0), (1, 1), (2, 1), (2, 2)]);
}

#[tokio::test]
async fn the_usual_commands_end_a_nospace_alarm_during_an_outage() {
    let store = Store::local();
    let cluster = store.cluster(1, &["--quota-backend-bytes=4000000"]).await;
    toggle(&store);
    let (client, mut revision) = (cluster.client(0), 0);
    let refusal = loop {
        match client.put("key", vec![7; 200_000]).await {
            Ok(written) => revision = written,
            Err(status) => break status,
        }
    };
    assert_has(refusal.message(), &["database space exceeded"]);
    wait_metric(&cluster, 0, "rusd_backup_upload_failing", |failing| failing == 1.0).await;
    etcdctl(&cluster, &["compact", &revision.to_string()]);
    etcdctl(&cluster, &["defrag", "--command-timeout=60s"]);
    etcdctl(&cluster, &["alarm", "disarm"]);
    client.put("key", vec![7; 200_000]).await.expect("there is space again");
}

#[tokio::test]
async fn a_restart_does_not_replace_an_unmounted_directory() {
    let store = Store::local();
    let mut cluster = store.cluster(1, &[]).await;
    cluster.terminate(0).await;
    std::fs::rename(store.path("store"), store.path("aside")).expect("moved");
    cluster.start(0);
    let revision = put(&cluster, "key", "").await;
    assert!(!store.path("store").exists());
    wait_metric(&cluster, 0, "rusd_backup_upload_failing", |failing| failing == 1.0).await;
    std::fs::rename(store.path("aside"), store.path("store")).expect("moved");
    assert_eq!(windows(&store.wait_uploaded(1, revision).await), 1);
}

#[tokio::test]
async fn a_member_that_caught_up_by_snapshot_uploads_the_held_history() {
    let store = Store::local();
    let flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1"];
    let mut cluster = store.cluster(3, &flags).await;
    let leader = cluster.wait_leader().await;
    let late = (leader + 1) % 3;
    let target_id = id_of(&cluster, leader, late).await;
    toggle(&store);
    cluster.kill(late);
    put(&cluster, "key", "only during the outage").await;
    etcdctl(&cluster, &["del", "key"]);
    compact(&cluster, put(&cluster, "other", "").await).await;
    cluster.wait_purged(leader).await;
    cluster.start(late);
    cluster.members[late].process().wait_line("snapshot installed").await;
    eventually("its leadership", || async {
        let mut client = cluster.client(cluster.leader().await?);
        client.maintenance.move_leader(MoveLeaderRequest { target_id }).await.ok()
    })
    .await;
    let revision = put(&cluster, "other", "").await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster.kill(leader);
    toggle(&store);
    assert_eq!(windows(&store.wait_uploaded(1, revision).await), 1);
    assert_has(&store.output(&["history", "key", "--backup=URL"]), &["+ only during the outage"]);
    assert_eq!(cluster.client(late).get("key").await.expect("read"), None);
}

#[tokio::test]
async fn a_follower_uploads_the_history_that_the_leader_has_given_up() {
    let store = Store::local();
    let mut cluster = store.prepare(2, &[]);
    cluster.members[0].flags.push("--rusd-backup-hold-bytes=1".into());
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(0).await;
    store.wait_uploaded(1, put(&cluster, "key", "before").await).await;
    toggle(&store);
    put(&cluster, "key", "only during the outage").await;
    compact(&cluster, put(&cluster, "key", "newer").await).await;
    cluster.members[0].process().wait_line("finished scheduled compaction").await;
    cluster.make_leader(0).await;
    toggle(&store);
    for value in ["by the follower", "by the leader again"] {
        assert_eq!(windows(&store.wait_uploaded(1, put(&cluster, "key", value).await).await), 1);
    }
    assert_has(&store.output(&["history", "key", "--backup=URL"]), &["+ only during the outage"]);
    wait_metric(&cluster, 0, "rusd_backup_gaps_total", |gaps| gaps == 0.0).await;
}

/// Each grant changes the whole role, which makes 24 MB of changes.
#[tokio::test]
async fn every_version_of_a_large_role_outlasts_an_outage() {
    let store = Store::local();
    let cluster = store.cluster(1, &[]).await;
    toggle(&store);
    etcdctl(&cluster, &["role", "add", "reader"]);
    let mut client = Client::long_timeout(&cluster.endpoints()[0]);
    let mut revisions = Vec::new();
    for number in 1..=40 {
        revisions.push(put(&cluster, "key", "").await);
        let perm = Some(Permission { key: vec![number; 30_000].into(), ..Default::default() });
        let grant = AuthRoleGrantPermissionRequest { name: "reader".into(), perm };
        client.auth.role_grant_permission(grant).await.expect("granted");
    }
    toggle(&store);
    assert_eq!(windows(&store.wait_uploaded(1, put(&cluster, "key", "").await).await), 1);
    store.with_archive(|archive, scratch| {
        for count in [1, 24, 40] {
            let target = rusd::backup::continuous::target::Target::Revision(revisions[count - 1]);
            let found = archive.resolve(None, target).expect("resolved");
            let base = found.window.base_for(found.point);
            let state = archive.recover(&found.window, base, found.point, scratch).expect("read");
            assert_eq!(state.image.auth.expect("a role").roles[0].permissions.len(), count);
        }
    });
}

#[tokio::test]
async fn history_that_waits_for_its_upload_stops_no_write() {
    let store = Store::local();
    let cluster = store.cluster(1, &["--quota-backend-bytes=4000000"]).await;
    toggle(&store);
    let mut client = Client::long_timeout(&cluster.endpoints()[0]);
    for number in 1..=32 {
        let revision = client.put("key", vec![7; 200_000]).await.expect("it fits the quota");
        if number % 16 == 0 {
            let compaction = CompactionRequest { revision, physical: false };
            client.kv.compact(compaction).await.expect("compacted");
        }
    }
    eventually("the end of the hold", || async {
        (client.status().await.ok()?.db_size < 4_000_000).then_some(())
    })
    .await;
    assert_eq!(etcdctl(&cluster, &["alarm", "list"]), "");
}
