//! Restores from a URL: whole clusters, snapshot files, and prefixes of a running cluster.

use super::store::Store;
use super::{assert_has, compact, etcdctl, put};
use rusd_testkit::client::compact_key;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, tool};
use std::process::Command;

/// The word in `text` that begins with `start`.
fn word<'a>(text: &'a str, start: &str) -> &'a str {
    let found = text.split([' ', '\n', ',']).find(|word| word.starts_with(start));
    found.unwrap_or_else(|| panic!("no {start} in {text}"))
}

async fn destroy_and_restore(store: &Store, cluster: &mut Cluster, target: &[&str]) -> String {
    for member in 0..cluster.len() {
        cluster.kill(member);
        std::fs::remove_dir_all(&cluster.members[member].data_dir).expect("removed");
    }
    let first = store.restore(cluster, 0, target);
    assert_eq!(first.code, Some(0), "{first:?}");
    let point = word(&first.stdout, "--to-point=");
    assert_eq!(store.restore(cluster, 1, &[point]).code, Some(0));
    (0..2).for_each(|member| cluster.start(member));
    cluster.wait_all().await;
    first.stdout
}

#[tokio::test]
async fn a_destroyed_cluster_returns_to_the_moment_before_a_deletion() {
    let Some(store) = Store::minio("restore from S3").await else { return };
    let mut cluster = store.cluster(3, &[]).await;
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    let lease = etcdctl(&cluster, &["lease", "grant", "3600"]);
    let lease = lease.split(' ').nth(1).expect("an id");
    etcdctl(&cluster, &["put", "/app/leased", "1", "--lease", lease]);
    etcdctl(&cluster, &["user", "add", "early", "--no-password"]);
    store.output(&["limit", "set", "/app/", "--size=1MiB", &endpoints]);
    let revision = put(&cluster, "/app/key", "wanted").await;
    store.wait_uploaded(1, revision).await;
    let time = format!("--to-time={}", chrono::Utc::now().format("%F %T%.3f UTC"));
    etcdctl(&cluster, &["del", "--prefix", "/app/"]);
    etcdctl(&cluster, &["user", "add", "late", "--no-password"]);
    store.wait_uploaded(1, put(&cluster, "later", "").await).await;

    let printed = destroy_and_restore(&store, &mut cluster, &[&time]).await;
    assert_has(&printed, &[&format!("Chose revision {revision} "), ": delete \"/app/key\""]);
    let first = put(&cluster, "new", "").await;
    assert!(first > 1_000_000_000, "{first}");
    store.wait_uploaded(2, first).await;
    // A host that comes after the new timeline has begun gets the same state.
    let late = store.restore(&cluster, 2, &[word(&printed, "--to-point=")]);
    assert_eq!(late.code, Some(0), "{late:?}");
    assert_has(&late.stderr, &["Unless this host is to join that cluster"]);
    cluster.start(2);
    cluster.wait_ready(2).await;
    assert_eq!(cluster.client(2).get("/app/key").await.expect("read"), Some(b"wanted".into()));
    assert_eq!(etcdctl(&cluster, &["user", "list"]), "early\n");
    assert_has(&etcdctl(&cluster, &["lease", "timetolive", lease, "--keys"]), &["/app/leased"]);
    assert_has(&store.output(&["limit", "list", &endpoints]), &["/app/"]);

    // The same point again, on hosts without any data, must not repeat a revision.
    destroy_and_restore(&store, &mut cluster, &[&format!("--to-revision={revision}")]).await;
    let second = put(&cluster, "new", "").await;
    assert!(second > first + 1_000_000_000, "{first}, then {second}");
    store.wait_uploaded(3, second).await;
    let latest = store.output(&["restore", "URL", "--dry-run"]);
    assert_has(&latest, &[&format!("Chose revision {second} ")]);
    assert_has(&store.rusd(&["history", "new", "--backup=URL"]).stderr, &["is only timeline"]);
}

#[tokio::test]
async fn the_other_hosts_add_no_clock_to_a_bump_that_the_first_was_given() {
    let store = Store::local();
    let mut cluster = store.cluster(3, &[]).await;
    store.wait_uploaded(1, put(&cluster, "key", "").await).await;
    destroy_and_restore(&store, &mut cluster, &["--bump-revision=2000000000"]).await;
    let second = cluster.client(1).put("new", "").await.expect("a put");
    assert_eq!(second, 4_000_000_001);
}

#[tokio::test]
async fn etcd_starts_from_the_snapshot_of_a_revision() {
    let store = Store::local();
    let cluster = store.cluster(1, &[]).await;
    put(&cluster, "key", "compacted").await;
    put(&cluster, "other", "kept").await;
    compact(&cluster, put(&cluster, "key", "older").await).await;
    etcdctl(&cluster, &["user", "add", "reader", "--no-password"]);
    let revision = put(&cluster, "key", "wanted").await;
    let expected = etcdctl(&cluster, &["get", "--from-key", "", "-w", "fields"]);
    store.wait_uploaded(1, put(&cluster, "key", "too late").await).await;
    let file = store.path("snapshot.db").display().to_string();
    store.output(&["restore", "URL", &format!("--to-revision={revision}"), "--output", &file]);

    let mut etcd = Cluster::prepare(1, &[]);
    let mut restore = Command::new(tool("etcdutl"));
    restore.args(["snapshot", "restore", &file, "--name=m0", "--initial-cluster", &etcd.peers()]);
    restore.args(["--initial-advertise-peer-urls", &etcd.members[0].peer_url()]);
    restore.arg("--data-dir").arg(&etcd.members[0].data_dir);
    let restored = run(restore, TEST_TIMEOUT);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    etcd.members[0].binary = tool("etcd");
    etcd.start_all();
    etcd.wait_all().await;
    let fields = |text: &str| -> Vec<String> {
        let is_of_cluster = |line: &&str| line.contains("ID\"") || line.contains("Term");
        text.lines().filter(|line| !is_of_cluster(line)).map(String::from).collect()
    };
    assert_eq!(
        fields(&etcdctl(&etcd, &["get", "--from-key", "", "-w", "fields"])),
        fields(&expected)
    );
    assert_eq!(etcdctl(&etcd, &["user", "list"]), "reader\n");
    assert_has(&etcd.etcdctl(&["get", "key", "--rev=2"]).stderr, &["has been compacted"]);
}

#[tokio::test]
async fn one_prefix_is_brought_back_long_after_compaction() {
    let store = Store::local();
    let cluster = store.cluster(1, &[]).await;
    let endpoints = format!("--endpoints={}", cluster.endpoints()[0]);
    put(&cluster, "/app/gone", "1").await;
    let revision = put(&cluster, "/app/limit", "5").await;
    put(&cluster, "/app/limit", "6").await;
    etcdctl(&cluster, &["del", "/app/gone"]);
    put(&cluster, "/app/new", "1").await;
    let last = put(&cluster, "/other", "stays").await;
    compact(&cluster, last).await;
    store.wait_uploaded(1, last).await;
    let to = format!("--to-revision={revision}");
    assert_has(&store.rusd(&["undo", "--prefix=/app/", &to, &endpoints]).stderr, &["--backup=URL"]);
    let history = store.output(&["history", "/app/gone", "--backup=URL"]);
    assert_has(&history, &["revision 2, about ", "  + 1\n", ": deleted\n"]);
    let last = store.output(&["history", "/app/limit", "--backup=URL", "--limit=1"]);
    assert_has(&last, &["omitted.\nrevision 4, ", "  - 5\n  + 6\n"]);
    let diff = store.output(&["diff", "/app/", "--backup=URL", &format!("--from={revision}")]);
    assert_has(&diff, &["  - 5\n  + 6\n", "1 created, 1 changed, 1 deleted."]);
    store.output(&["undo", "--prefix=/app/", "--backup=URL", &to, "--yes", &endpoints]);
    let values = etcdctl(&cluster, &["get", "--prefix", "/", "--print-value-only"]);
    assert_eq!(values, "1\n5\n1\nstays\n");
    for (arguments, message) in [
        (&["undo", "/a", "--to-time=10m ago"][..], "--to-time needs --backup=URL"),
        (&["undo", "/a", "--backup=URL", "--to-time=03/04/2026 10:00"], "order of day and month"),
        (&["undo", "/a", "--backup=URL", "--before=-5m"], "must be a positive duration"),
        (
            &["diff", "/a", "--backup=URL", "--from-time=2025-07-01 14:05 UTC +02:00"],
            "The requested time is 2025-07-01T12:05:00.000Z",
        ),
        (&["undo", "/a", "--before=9h", &endpoints], "The requested time is 2"),
        (&["restore", "backup.db", "--to-revision=3"], "needs the URL of a continuous backup"),
        (&["restore", "URL", "--to-time=2h ago", "--dry-run"], "is in no restorable window"),
    ] {
        let refused = store.rusd(arguments);
        assert_ne!(refused.code, Some(0), "{refused:?}");
        assert_has(&refused.stderr, &[message]);
    }
}

/// As after `--to-time="10m ago"` on each host. Both start at the same revision, with other keys.
#[tokio::test]
async fn hosts_that_restore_different_points_are_different_incarnations() {
    let store = Store::local();
    let mut source = store.cluster(3, &[]).await;
    let (first, second) = (put(&source, "key", "1").await, put(&source, "key", "2").await);
    store.wait_uploaded(1, second).await;
    (0..3).for_each(|member| source.kill(member));
    let histories = [(0, first), (1, first), (2, second)].map(|(member, revision)| {
        let done = store.restore(&source, member, &[&format!("--to-revision={revision}")]);
        let (_, rest) = done.stdout.split_once("history ").unwrap_or_else(|| panic!("{done:?}"));
        rest.lines().next().expect("an id").to_owned()
    });
    assert_eq!(histories[0], histories[1]);
    assert_ne!(histories[0], histories[2]);
    for revision in [first, second] {
        let file = format!("--output={}", store.path(&format!("{revision}.db")).display());
        let printed =
            store.output(&["restore", "URL", &format!("--to-revision={revision}"), &file]);
        assert_has(&printed, &["--bump-revision=2000000000,"]);
    }
}

#[tokio::test]
async fn a_restore_leaves_out_compacted_history_and_its_point_is_used_once() {
    const VALUE_BYTES: usize = 200_000;
    let store = Store::local();
    let mut cluster = store.cluster(1, &[]).await;
    let overwrite = async || {
        let mut revision = 0;
        for byte in 0..20 {
            revision = put(&cluster, "key", vec![byte; VALUE_BYTES]).await;
        }
        revision
    };
    let compacted = overwrite().await;
    compact(&cluster, compacted).await;
    store.wait_uploaded(1, overwrite().await).await;
    cluster.kill(0);
    let file = store.path("snapshot.db").display().to_string();
    let wrote =
        store.output(&["restore", "URL", &format!("--to-revision={compacted}"), "--output", &file]);
    assert!(wrote.contains("etcd needs --quota-backend-bytes="), "{wrote}");
    let bytes = std::fs::metadata(file).expect("written").len();
    assert!(bytes < 2 * VALUE_BYTES as u64, "{bytes}");

    // The bump compacts the second half of the history, which alone would exceed this quota.
    cluster.members[0].flags.push(format!("--quota-backend-bytes={}", 10 * VALUE_BYTES));
    let printed = store.output(&["restore", "URL", "--dry-run"]);
    let point = word(&printed, "--to-point=");
    assert_eq!(store.restore(&cluster, 0, &[point]).code, Some(0));
    cluster.start(0);
    cluster.wait_ready(0).await;
    store.wait_uploaded(2, put(&cluster, "new", "").await).await;
    assert_eq!(etcdctl(&cluster, &["alarm", "list"]), "");
    assert!(cluster.client(0).get("key").await.expect("read") == Some(vec![19; VALUE_BYTES]));

    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.members[0].data_dir).expect("removed");
    let again = store.restore(&cluster, 0, &[point]);
    assert_eq!(again.code, Some(1), "{again:?}");
    assert_has(&again.stderr, &["revisions will repeat"]);
}

#[tokio::test]
async fn a_raised_revision_leaves_no_gap_in_the_backup() {
    let store = Store::local();
    let cluster = store.cluster(1, &[]).await;
    let url = cluster.members[0].client_url();
    let lease = etcdctl(&cluster, &["lease", "grant", "3600"]);
    let lease = lease.split(' ').nth(1).expect("an id");
    etcdctl(&cluster, &["put", "/blue/leased", "", "--lease", lease]);
    store.wait_uploaded(1, put(&cluster, "/blue/key", "before").await).await;
    let time = format!("--at-time={}", chrono::Utc::now().format("%F %T%.3f UTC"));
    let body = r#"{"revision": "5000000000"}"#;
    let raised = rusd_testkit::client::http_request(&url, "POST", "/v3/rusd/revisions/raise", body);
    assert_eq!(raised.await.expect("a response").0, 200);
    let last = put(&cluster, "/blue/key", "after").await;
    compact(&cluster, last).await;
    let timeline = store.wait_uploaded(1, last).await;
    assert_eq!(timeline["windows"].as_array().expect("a list").len(), 1, "{timeline}");
    store.output(&["backup", "verify", "URL"]);

    let file = store.path("snapshot.db").display().to_string();
    for (revision, value) in [(3, "before"), (777, "before"), (last - 1, "before"), (last, "after")]
    {
        let _ = std::fs::remove_file(&file);
        store.output(&["restore", "URL", &format!("--to-revision={revision}"), "--output", &file]);
        assert_has(
            &store.output(&["snapshot", "check", &file]),
            &[&format!("revision {revision},")],
        );
        assert_has(&store.output(&["snapshot", "get", &file, "/blue/key"]), &[value]);
    }

    etcdctl(&cluster, &["lease", "revoke", lease]);
    let to = format!("--to={url}");
    store.output(&["copy", "--from=URL", &time, &to, "--prefix=/blue/", "--replace", "--yes"]);
    assert_has(&etcdctl(&cluster, &["get", "/blue/key"]), &["before"]);
    let restored = etcdctl(&cluster, &["lease", "timetolive", lease, "--keys"]);
    assert_has(&restored, &["TTL(3600s)", "/blue/leased"]);
}

#[tokio::test]
async fn a_compacted_range_is_restored() {
    let store = Store::local();
    let mut cluster = store.cluster(2, &[]).await;
    store.wait_uploaded(1, put(&cluster, "green", "kept").await).await;
    let revision = put(&cluster, "blue", "").await;
    assert_eq!(compact_key(&cluster.members[0].client_url(), "blue", revision).await.0, 200);
    store.wait_uploaded(1, put(&cluster, "later", "").await).await;
    destroy_and_restore(&store, &mut cluster, &["--bump-revision=0"]).await;
    assert_has(&etcdctl(&cluster, &["get", "green", "--rev=2"]), &["kept"]);
    assert_has(&cluster.etcdctl(&["get", "blue", "--rev=2"]).stderr, &["has been compacted"]);
}
