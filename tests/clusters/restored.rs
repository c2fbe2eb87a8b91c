//! Disaster recovery with `rusd restore`: one command on each host restores a lost cluster.

use crate::histories::{STEADY, disaster, must_have, put, save};
use rusd::pb::etcdserverpb::{LeaseGrantRequest, ResponseHeader};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{QUICK, grow, id_of, remove_with_retry, retry, wait_equal};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, rusd};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs the member's start command with `restore BACKUP` inserted.
fn restore(cluster: &Cluster, member: usize, backup: &Path, more: &[&str]) -> RunOutput {
    restore_with(cluster, member, &["--bump-revision=1000"], backup, more)
}

/// The same, with flags for `restore` itself.
pub fn restore_with(
    cluster: &Cluster,
    member: usize,
    own: &[&str],
    backup: &Path,
    more: &[&str],
) -> RunOutput {
    let start = cluster.command(member);
    let mut command = Command::new(rusd());
    command.arg("restore").args(own).arg(backup).args(start.get_args()).args(more);
    run(command, TEST_TIMEOUT)
}

/// The output by which operators check that all members were restored from the same file into the
/// same cluster.
fn incarnation(ended: &RunOutput) -> String {
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended
        .stdout
        .split("history ")
        .nth(1)
        .and_then(|rest| rest.split('.').next())
        .unwrap_or_else(|| panic!("{ended:?}"))
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_cluster_comes_back_and_stays() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    let backup = disaster(&mut cluster).await;
    // One member has lost its disk; the others have obsolete data.
    fs::remove_dir_all(&cluster.members[2].data_dir).expect("it was there");
    let incarnations: Vec<String> =
        (0..3).map(|member| incarnation(&restore(&cluster, member, &backup, &[]))).collect();
    assert!(incarnations.windows(2).all(|pair| pair[0] == pair[1]), "{incarnations:?}");
    for member in [0, 1] {
        let aside = cluster.members[member].data_dir.join("member.before-restore/identity.json");
        assert!(aside.exists(), "the former data are kept");
    }
    cluster.start_all();
    cluster.wait_all().await;
    must_have(&cluster, &[0, 1, 2], &["kept"]).await;
    let lost = retry("a read", || async { cluster.client(0).get("lost").await }).await;
    assert_eq!(lost, None, "it was written after the backup");
    // New writes survive restarts, since the restore isn't repeated.
    put(&cluster, 0, "since").await;
    (0..3).for_each(|member| cluster.kill(member));
    cluster.start_all();
    cluster.wait_all().await;
    must_have(&cluster, &[0, 1, 2], &["kept", "since"]).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
}

/// Restarts ignore `--initial-cluster`, so a host's copy may be stale.
#[tokio::test(flavor = "multi_thread")]
async fn stale_member_lists_create_no_second_cluster() {
    let mut cluster = Cluster::running(1, &[]).await;
    put(&cluster, 0, "kept").await;
    let backup = save(&cluster, "backup.db");
    cluster.kill(0);
    let list = |url: &str| format!("--initial-cluster={},x={url}", cluster.peers());
    let (old, other) = (list("http://127.0.0.1:1"), list("http://127.0.0.1:2"));
    let forced =
        restore_with(&cluster, 0, &["--other-members"], &backup, &[&old, "--force-new-cluster"]);
    assert!(
        forced.code == Some(2) && forced.stderr.contains("would remove the others"),
        "{forced:?}"
    );
    assert!(
        !cluster.members[0].data_dir.join("member.before-restore").exists(),
        "nothing was changed"
    );
    let ignored = restore(&cluster, 0, &backup, &[&old]);
    assert!(ignored.stdout.contains("in a cluster of m0.\n--initial-cluster was"), "{ignored:?}");
    let meant = incarnation(&restore_with(&cluster, 0, &["--other-members"], &backup, &[&old]));
    let differs = incarnation(&restore_with(&cluster, 0, &["--other-members"], &backup, &[&other]));
    let parts = |output: &str| {
        output
            .split_once(", cluster ")
            .map(|(history, id)| (history.to_owned(), id.to_owned()))
            .expect("both are said")
    };
    let (meant, differs) = (parts(&meant), parts(&differs));
    assert!(meant.0 == differs.0 && meant.1 != differs.1, "{meant:?} {differs:?}");
}

/// m1 is replaced by m2 at another address. m0 keeps the list that it was bootstrapped with.
#[tokio::test(flavor = "multi_thread")]
async fn backups_from_before_and_after_a_replacement_are_restored() {
    let mut cluster = Cluster::running(2, &QUICK).await;
    let stale = format!("--initial-cluster={}", cluster.peers());
    cluster.members[0].flags.push(stale);
    put(&cluster, 0, "kept").await;
    let before = save(&cluster, "before.db");
    remove_with_retry(&cluster, 0, id_of(&cluster, 0, 1).await).await;
    cluster.kill(1);
    put(&cluster, 0, "removed").await;
    let hosts = [0, grow(&mut cluster, 0, &QUICK, &[0]).await];
    let after = save(&cluster, "after.db");
    let current = format!("--members={}", cluster.initial_cluster);
    for (backup, own) in [(&after, "--bump-revision=1000"), (&before, &current)] {
        let ids = hosts.map(|host| {
            cluster.kill(host);
            if backup == &before {
                let refused = restore_with(&cluster, host, &[], backup, &[]);
                assert_eq!(refused.code, Some(1), "{refused:?}");
                assert!(refused.stderr.replace('\'', "").contains(&current), "{refused:?}");
            }
            incarnation(&restore_with(&cluster, host, &[own], backup, &[]))
        });
        assert_eq!(ids[0], ids[1]);
        for host in hosts {
            cluster.start(host);
        }
        cluster.wait_all().await;
        put(&cluster, 0, "since").await;
        must_have(&cluster, &hosts, &["kept", "since"]).await;
        assert!(!cluster.log(0).contains("--initial-cluster is ignored"), "{}", cluster.log(0));
    }
}

/// A lease grant creates no revision, but a put with that lease fails on members that lack it and
/// succeeds on the others.
#[tokio::test(flavor = "multi_thread")]
async fn backups_of_one_revision_differ_by_their_leases() {
    let mut cluster = Cluster::running(1, &[]).await;
    put(&cluster, 0, "kept").await;
    let first = save(&cluster, "first.db");
    cluster
        .client(0)
        .lease
        .clone()
        .lease_grant(LeaseGrantRequest { id: 77, ttl: 50_000 })
        .await
        .expect("a lease");
    let second = save(&cluster, "second.db");
    cluster.kill(0);
    let more = ["--other-members"];
    let list = format!("--initial-cluster={},x=http://127.0.0.1:1", cluster.peers());
    let incarnation_of =
        |backup: &Path| incarnation(&restore_with(&cluster, 0, &more, backup, &[&list]));
    let (one, other) = (incarnation_of(&first), incarnation_of(&second));
    assert_ne!(one, other);
    assert_eq!(incarnation_of(&first), one);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_changed_that_should_stay() {
    let mut cluster = Cluster::running(1, &[]).await;
    put(&cluster, 0, "kept").await;
    let backup = save(&cluster, "backup.db");
    put(&cluster, 0, "since").await;
    let names = |cluster: &Cluster| {
        let entries = fs::read_dir(&cluster.members[0].data_dir).expect("it lists").flatten();
        entries.map(|entry| entry.file_name().into_string().expect("text")).collect::<Vec<_>>()
    };
    // The member is running.
    let refused = restore(&cluster, 0, &backup, &[]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("in use by another process"),
        "{refused:?}"
    );
    must_have(&cluster, &[0], &["kept", "since"]).await;
    cluster.kill(0);
    // The flags are another member's, or the file is no backup.
    let url = cluster.members[0].peer_url();
    let refused =
        restore(&cluster, 0, &backup, &["--name=x", &format!("--initial-cluster=x={url}")]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("belongs to the member \"m0\""),
        "{refused:?}"
    );
    let broken = cluster.root().join("broken.db");
    fs::write(&broken, &fs::read(&backup).expect("it reads")[..9000]).expect("it writes");
    let refused = restore(&cluster, 0, &broken, &[]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("Nothing was changed"),
        "{refused:?}"
    );
    assert_eq!(names(&cluster), ["member"]);
    cluster.start(0);
    cluster.wait_ready(0).await;
    must_have(&cluster, &[0], &["kept", "since"]).await;
    // Even a repeated restore deletes nothing.
    cluster.kill(0);
    for _ in 0..2 {
        assert_eq!(restore(&cluster, 0, &backup, &[]).code, Some(0));
    }
    let mut found = names(&cluster);
    found.sort();
    assert_eq!(found, ["member", "member.before-restore", "member.before-restore.2"]);
    cluster.start(0);
    cluster.wait_ready(0).await;
    must_have(&cluster, &[0], &["kept"]).await;
}

/// Starts the only member, writes, and kills it. Returns the last header that a client has seen.
async fn serve(cluster: &mut Cluster) -> ResponseHeader {
    cluster.start(0);
    cluster.wait_ready(0).await;
    put(cluster, 0, "since").await;
    let status = retry("a status", || async { cluster.client(0).status().await }).await;
    cluster.kill(0);
    status.header.expect("a header")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_host_does_not_compact_a_cluster_that_serves_without_the_clock() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    let backup = disaster(&mut cluster).await;
    for member in 0..3 {
        assert_eq!(restore_with(&cluster, member, &[], &backup, &[]).code, Some(0));
    }
    for member in [0, 1] {
        cluster.members[member].flags.push("--rusd-storage-format=2".into());
        cluster.start(member);
    }
    cluster.wait_ready(0).await;
    let before = retry("a put", || async { cluster.client(0).put("k", "").await }).await;
    cluster.start(2);
    cluster.wait_ready(2).await;
    let after = retry("a put", || async { cluster.client(2).put("k", "").await }).await;
    assert!(after < before + 1000, "{before}, then {after}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_restore_reuses_neither_revisions_nor_terms() {
    let mut cluster = Cluster::running(1, &[]).await;
    let backup = save(&cluster, "backup.db");
    cluster.kill(0);
    let member = cluster.members[0].data_dir.join("member");
    let restore = |cluster: &Cluster, own: &[&str]| restore_with(cluster, 0, own, &backup, &[]);
    let advice = |ended: RunOutput| {
        assert!(ended.code == Some(1) && ended.stderr.contains("Nothing was changed"), "{ended:?}");
        ended
            .stderr
            .split(' ')
            .find(|word| word.starts_with("--bump-revision="))
            .expect("advice")
            .to_owned()
    };
    let mut seen = serve(&mut cluster).await;
    let mut must_advance = |now: ResponseHeader| {
        assert!(
            now.cluster_id == seen.cluster_id
                && now.revision > seen.revision + 1
                && now.raft_term > seen.raft_term,
            "{seen:?} {now:?}"
        );
        seen = now;
    };
    assert_eq!(restore(&cluster, &[]).code, Some(0));
    must_advance(serve(&mut cluster).await);

    // A host without data knows nothing of that restore, but the clock has moved on. Terms follow
    // its seconds.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    fs::remove_dir_all(&cluster.members[0].data_dir).expect("it was there");
    assert_eq!(restore(&cluster, &[]).code, Some(0));
    must_advance(serve(&mut cluster).await);
    assert_eq!(restore(&cluster, &[]).code, Some(0));
    must_advance(serve(&mut cluster).await);

    let usual = ["--bump-revision=1000000000"];
    let advised = advice(restore(&cluster, &usual));
    // A restore that was never started doesn't make the host forget what came before it.
    assert_eq!(restore(&cluster, &[&advised]).code, Some(0));
    assert_eq!(advice(restore(&cluster, &usual)), advised);
    must_advance(serve(&mut cluster).await);

    // Nor does a damaged store.
    fs::write(member.join("CURRENT"), "damaged").expect("it writes");
    let higher = advice(restore(&cluster, &usual));
    assert!(higher > advised, "{higher} after {advised}");
    assert_eq!(restore(&cluster, &[&higher]).code, Some(0));
    must_advance(serve(&mut cluster).await);

    // Without a bump the operator accepts reused revisions. The term still rises.
    assert_eq!(restore(&cluster, &["--bump-revision=0"]).code, Some(0));
    let last = serve(&mut cluster).await;
    assert!(last.revision == 2 && last.raft_term > seen.raft_term, "{seen:?} {last:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_into_an_older_format_does_not_count_on_the_clock() {
    for flag in ["--rusd-storage-format=2", "--rusd-compression=none"] {
        let mut cluster = Cluster::running(1, &[flag]).await;
        let backup = save(&cluster, "backup.db");
        cluster.kill(0);
        let first = restore_with(&cluster, 0, &[], &backup, &[]);
        assert!(first.code == Some(0) && !first.stdout.contains("clock"), "{first:?}");
        serve(&mut cluster).await;
        let second = restore_with(&cluster, 0, &[], &backup, &[]);
        assert!(second.code == Some(1) && second.stderr.contains("--bump-revision="), "{second:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_restored_member_serves_a_revision_of_an_earlier_restore() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    let backup = save(&cluster, "backup.db");
    let mut seen = 0;
    for _ in 0..2 {
        for member in 0..3 {
            cluster.kill(member);
            fs::remove_dir_all(&cluster.members[member].data_dir).expect("it was there");
            assert_eq!(restore_with(&cluster, member, &[], &backup, &[]).code, Some(0));
        }
        cluster.start_all();
        for member in 0..3 {
            let status =
                retry("a status", || async { cluster.client(member).status().await }).await;
            let revision = status.header.expect("a header").revision;
            assert!(revision > seen, "{revision} after {seen}");
        }
        seen = retry("a put", || async { cluster.client(0).put("k", "v").await }).await;
    }
}

/// Some operators use a timestamp in microseconds as the revision bump.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_was_restored_with_a_huge_jump_can_grow() {
    let mut cluster = Cluster::running(1, &[]).await;
    let backup = save(&cluster, "backup.db");
    cluster.kill(0);
    assert_eq!(
        restore_with(&cluster, 0, &["--bump-revision=1800000000000000"], &backup, &[]).code,
        Some(0)
    );
    cluster.start(0);
    cluster.wait_ready(0).await;
    rusd_testkit::operator::grow(&mut cluster, 0, &[], &[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_data_dir_only_an_existing_member_is_restored() {
    let mut cluster = Cluster::running(1, &[]).await;
    let backup = save(&cluster, "backup.db");
    cluster.kill(0);
    let restore = || {
        let start = cluster.command(0);
        let mut command = Command::new(rusd());
        command.current_dir(cluster.root()).arg("restore").arg(&backup);
        command.args(
            start.get_args().filter(|flag| !flag.to_string_lossy().starts_with("--data-dir")),
        );
        run(command, TEST_TIMEOUT)
    };
    let (refused, default) = (restore(), cluster.root().join("m0.etcd"));
    assert!(
        refused.code == Some(2) && refused.stderr.contains("neither --data-dir nor ETCD_DATA_DIR"),
        "{refused:?}"
    );
    assert!(!default.exists());
    fs::rename(&cluster.members[0].data_dir, &default).expect("it was there");
    let done = restore();
    assert!(
        done.code == Some(0)
            && done.stdout.contains("Restored m0 in /")
            && done.stdout.contains("/m0.etcd at revision"),
        "{done:?}"
    );
}

/// Otherwise only the pods without data would restore it.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_would_reuse_revisions_is_not_staged() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    let (url, file) = (cluster.members[0].client_url(), cluster.root().join("backup.db"));
    let run = |arguments: &[&str], input: std::process::Stdio| {
        let mut command = std::process::Command::new(rusd_testkit::rusd());
        command.args(arguments).arg("--data-dir").arg(cluster.root()).stdin(input);
        // The pod's own member is never reached through a proxy.
        command.envs([("ETCDCTL_ENDPOINTS", &*url), ("HTTPS_PROXY", "http://127.0.0.1:9")]);
        command.envs([("ETCDCTL_DIAL_TIMEOUT", "30s"), ("ETCDCTL_COMMAND_TIMEOUT", "30s")]);
        command.output().expect("it runs")
    };
    let client = rusd_testkit::client::Client::long_timeout(&url);
    client.put("k", "1").await.expect("a write");
    // No process has the first ID, and this one stands for a sender that still runs.
    let left = [u32::MAX, std::process::id()].map(|id| format!("snapshot.{id}.part"));
    let left = left.map(|name| cluster.root().join(name));
    left.iter().for_each(|path| std::fs::write(path, "").expect("a file"));
    std::fs::write(&file, run(&["send-snapshot"], std::process::Stdio::null()).stdout)
        .expect("saved");
    assert_eq!(left.map(|path| path.exists()), [false, true]);
    client.put("k", "2").await.expect("a write");
    let stage =
        |bump| run(&["stage-restore", bump], std::fs::File::open(&file).expect("saved").into());
    let refused = String::from_utf8_lossy(&stage("--bump-revision=1").stderr).into_owned();
    assert!(refused.contains("already reached revision 3"), "{refused}");
    assert!(!cluster.root().join("restore.staged").exists());
    assert!(stage("--bump-revision=2").status.success());
}
