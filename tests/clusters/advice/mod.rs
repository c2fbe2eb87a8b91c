//! Tests the remedies in rusd's messages, since operators follow them literally. Each test runs the
//! commands from the log and must end with a healthy cluster and no data loss.

mod obey;

use crate::corruption::altered_cluster;
use crate::histories::{
    STEADY, copy, disaster, move_leader, must_have, must_wait, put, restored, save,
};
use obey::obey;
use rusd_testkit::client::{Client, etcdctl};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{
    QUICK, add, id_of, newcomer, remove_with_retry, start_joining, wait_equal,
};
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, find_tool, ports, rusd, skipped};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const FORCE: &str = "--force-new-cluster";

/// Starts a member that is expected to exit. Returns its log.
async fn log_of_failed_start(cluster: &mut Cluster, member: usize) -> String {
    cluster.start(member);
    let status = cluster.members[member].process().wait().await;
    let log = cluster.log(member);
    // Removal isn't a failure, so the exit code is 0.
    let expected = if log.contains("\"server error\"") { 0 } else { 1 };
    assert_eq!(status.code(), Some(expected), "{log}");
    cluster.kill(member);
    log
}

/// Asserts that these members have the earlier key and the same history, and accept writes.
async fn healthy(cluster: &Cluster, which: &[usize]) {
    wait_equal(cluster, which).await;
    must_have(cluster, which, &["kept"]).await;
    for member in which {
        put(cluster, *member, "after").await;
    }
}

async fn three() -> Cluster {
    let cluster = Cluster::running(3, &QUICK).await;
    put(&cluster, 0, "kept").await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster
}

/// The data dir is empty because the disk isn't mounted. The message must suggest checking that
/// before replacing the member.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_disk_is_not_mounted_finds_its_data_again() {
    let mut cluster = three().await;
    cluster.kill(2);
    let (data_dir, disk) = (cluster.members[2].data_dir.clone(), cluster.root().join("disk"));
    fs::rename(&data_dir, &disk).expect("unmounted");
    let logged = log_of_failed_start(&mut cluster, 2).await;
    let (asked, removed) = (logged.find("is mounted"), logged.find("replace it"));
    assert!(asked.is_some() && asked < removed, "{logged}");
    let _ = fs::remove_dir_all(&data_dir);
    fs::rename(&disk, &data_dir).expect("mounted");
    cluster.start(2);
    cluster.wait_ready(2).await;
    healthy(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_lost_its_data_is_replaced() {
    let mut cluster = three().await;
    cluster.kill(2);
    fs::remove_dir_all(&cluster.members[2].data_dir).expect("it was there");
    let logged = log_of_failed_start(&mut cluster, 2).await;
    obey(&mut cluster, 2, &[0, 1], &logged).await;
    healthy(&cluster, &[0, 1, 2]).await;
}

/// Two of three members have lost their data. They can't be removed until the third forces a new
/// cluster.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_the_one_with_data_goes_on_first() {
    let mut cluster = three().await;
    for member in [1, 2] {
        cluster.kill(member);
        fs::remove_dir_all(&cluster.members[member].data_dir).expect("it was there");
    }
    let logged = log_of_failed_start(&mut cluster, 1).await;
    assert!(
        logged.contains("first start a member that has its data with --force-new-cluster"),
        "{logged}"
    );
    cluster.kill(0);
    cluster.members[0].flags.push(FORCE.into());
    cluster.start(0);
    cluster.wait_ready(0).await;
    let listed = cluster.initial_cluster.clone();
    obey(&mut cluster, 1, &[0], &logged).await;
    // The third member keeps its original flags.
    cluster.initial_cluster = listed;
    let logged = log_of_failed_start(&mut cluster, 2).await;
    obey(&mut cluster, 2, &[0, 1], &logged).await;
    healthy(&cluster, &[0, 1, 2]).await;
    // The leftover flag is reported as already applied.
    cluster.members[0].flags.retain(|flag| flag != FORCE);
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flag_that_is_no_longer_needed_is_taken_out() {
    let mut cluster = Cluster::running(1, &[]).await;
    put(&cluster, 0, "kept").await;
    cluster.kill(0);
    cluster.members[0].flags.push(FORCE.into());
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert!(cluster.log(0).contains("remove the flag"), "{}", cluster.log(0));
    cluster.kill(0);
    cluster.members[0].flags.clear();
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0]).await;
}

/// Wiping the data dir alone would give the same error again.
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_comes_back() {
    let mut cluster = three().await;
    let id = id_of(&cluster, 0, 2).await;
    remove_with_retry(&cluster, 0, id).await;
    assert_eq!(cluster.members[2].process().wait().await.code(), Some(0));
    assert!(cluster.log(2).contains("To rejoin"), "{}", cluster.log(2));
    cluster.kill(2);
    let logged = log_of_failed_start(&mut cluster, 2).await;
    assert!(logged.contains("move it aside"), "{logged}");
    obey(&mut cluster, 2, &[0, 1], &logged).await;
    healthy(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_differs_is_replaced() {
    let (mut cluster, _) =
        altered_cluster(&["--rusd-repair=off", "--feature-gates=InitialCorruptCheck=true"]).await;
    let logged = log_of_failed_start(&mut cluster, 1).await;
    obey(&mut cluster, 1, &[0, 2], &logged).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    put(&cluster, 1, "after").await;
}

/// Restores the single member from a backup, after moving its data dir aside.
fn restore(cluster: &mut Cluster, backup: &Path) {
    let kept = cluster.root().join("kept");
    fs::rename(&cluster.members[0].data_dir, &kept).expect("a copy is kept");
    let it = &cluster.members[0];
    let mut command = Command::new(rusd());
    command
        .args(["snapshot", "restore"])
        .arg(backup)
        .arg("--data-dir")
        .arg(&it.data_dir)
        .args(["--name", &it.name]);
    command.args([
        "--initial-cluster",
        &cluster.initial_cluster,
        "--initial-advertise-peer-urls",
        &it.peer_url(),
    ]);
    let ended = run(command, TEST_TIMEOUT);
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

/// A single member can't be removed and re-added, so only a restore helps.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_member_that_is_damaged_is_restored() {
    let mut cluster = Cluster::running(1, &[]).await;
    put(&cluster, 0, "kept").await;
    let backup = save(&cluster, "backup.db");
    cluster.kill(0);
    fs::write(cluster.members[0].data_dir.join("member/identity.json"), "{}").expect("it writes");
    let logged = log_of_failed_start(&mut cluster, 0).await;
    assert!(
        logged.contains("keep it, and run `rusd salvage` or restore from a backup"),
        "{logged}"
    );
    restore(&mut cluster, &backup);
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0]).await;
}

/// etcd's database is on a separate disk that is unmounted or lost.
#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_without_its_database_is_restored() {
    let Some(etcd) = find_tool("etcd") else {
        return skipped("an etcd's data dir", "tools/bin/etcd is missing");
    };
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.members[0].binary = etcd;
    cluster.start(0);
    cluster.wait_ready(0).await;
    let url = [cluster.members[0].client_url()];
    assert_eq!(etcdctl(&url, &["put", "kept", "here"]).code, Some(0));
    let backup = save(&cluster, "backup.db");
    cluster.terminate(0).await;
    cluster.members[0].binary = rusd();
    let (database, disk) =
        (cluster.members[0].data_dir.join("member/snap/db"), cluster.root().join("disk"));
    fs::rename(&database, &disk).expect("unmounted");
    let logged = log_of_failed_start(&mut cluster, 0).await;
    assert!(
        logged.contains("Check that its disk is mounted")
            && logged.contains("restore a snapshot to an empty --data-dir"),
        "{logged}"
    );
    restore(&mut cluster, &backup);
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0]).await;
    // With the disk mounted, the old directory works too.
    cluster.kill(0);
    cluster.members[0].data_dir = cluster.root().join("kept");
    fs::rename(&disk, cluster.members[0].data_dir.join("member/snap/db")).expect("mounted");
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_needlessly_forced_member_starts_without_the_flag() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    put(&cluster, 0, "kept").await;
    // The other two still have a quorum.
    cluster.kill(0);
    cluster.members[0].flags.push(FORCE.into());
    let logged = log_of_failed_start(&mut cluster, 0).await;
    assert!(
        logged.contains("start without the flag. To remove them anyway, stop them first"),
        "{logged}"
    );
    cluster.members[0].flags.retain(|flag| flag != FORCE);
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0, 1, 2]).await;
    // The operator abandons the other members.
    (0..3).for_each(|member| cluster.kill(member));
    cluster.members[0].flags.push(FORCE.into());
    // At first its data dir is misspelled.
    let right = cluster.members[0].data_dir.clone();
    cluster.members[0].data_dir.set_extension("wrong");
    let logged = log_of_failed_start(&mut cluster, 0).await;
    assert!(
        logged.contains("holds none. Check that its disk is mounted and that --data-dir is right"),
        "{logged}"
    );
    cluster.members[0].data_dir = right;
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_the_place_of_a_learner_a_voter_goes_on() {
    let mut cluster = Cluster::running(1, &QUICK).await;
    put(&cluster, 0, "kept").await;
    let learner = newcomer(&mut cluster, &QUICK);
    add(&cluster, 0, learner, true).await.expect("added");
    start_joining(&mut cluster, learner, &[0]);
    cluster.wait_ready(learner).await;
    (0..2).for_each(|member| cluster.kill(member));
    cluster.members[learner].flags.push(FORCE.into());
    let logged = log_of_failed_start(&mut cluster, learner).await;
    assert!(logged.contains("use the data dir of a voter"), "{logged}");
    cluster.members[0].flags.push(FORCE.into());
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0]).await;
}

/// Some members were restored, and one returns with the old data. Either incarnation can be chosen.
async fn two_incarnations(theirs: bool) {
    let mut cluster = Cluster::running(3, &STEADY).await;
    let backup = disaster(&mut cluster).await;
    restored(&mut cluster, &[0, 1], &backup).await;
    cluster.start(2);
    let logged = must_wait(&mut cluster, 2).await;
    if theirs {
        assert!(logged.contains("If theirs are, stop this member, replace it"), "{logged}");
        obey(&mut cluster, 2, &[0, 1], &logged).await;
        return healthy(&cluster, &[0, 1, 2]).await;
    }
    assert!(
        logged.contains(
            "stop the others; only if no quorum is left, start this member with --force-new-cluster"
        ),
        "{logged}"
    );
    (0..2).for_each(|member| cluster.kill(member));
    cluster.members[2].flags.push(FORCE.into());
    cluster.start(2);
    cluster.wait_ready(2).await;
    must_have(&cluster, &[2], &["lost"]).await;
    healthy(&cluster, &[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_histories_the_restored_one_goes_on() {
    two_incarnations(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_histories_the_old_one_goes_on() {
    two_incarnations(false).await;
}

/// The last surviving member has a rolled-back disk. The marker file that blocks its start explains
/// the override.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_single_member_continues() {
    let mut cluster = three().await;
    let (data_dir, image) = (cluster.members[2].data_dir.clone(), cluster.root().join("image"));
    cluster.kill(2);
    copy(&data_dir, &image);
    cluster.start(2);
    cluster.wait_ready(2).await;
    for _ in 0..20 {
        put(&cluster, 0, "forgotten").await;
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster.kill(2);
    copy(&image, &data_dir);
    log_of_failed_start(&mut cluster, 2).await;
    let file = fs::read_to_string(data_dir.join("member/SET-BACK")).expect("it is marked");
    assert!(file.contains("With --force-new-cluster this member still starts"), "{file}");
    (0..2).for_each(|member| cluster.kill(member));
    cluster.members[2].flags.push(FORCE.into());
    cluster.start(2);
    cluster.wait_ready(2).await;
    healthy(&cluster, &[2]).await;
}

/// A quorum was rolled back and kept serving, so only one member has the writes acknowledged
/// earlier.
async fn only_one_remembers(it_counts: bool) {
    let mut cluster = Cluster::running(3, &STEADY).await;
    put(&cluster, 0, "kept").await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    let image = |cluster: &Cluster, member: usize| -> (PathBuf, PathBuf) {
        (cluster.members[member].data_dir.clone(), cluster.root().join(format!("image{member}")))
    };
    (0..3).for_each(|member| cluster.kill(member));
    for member in [0, 1] {
        let (data_dir, image) = image(&cluster, member);
        copy(&data_dir, &image);
    }
    cluster.start_all();
    cluster.wait_all().await;
    for _ in 0..20 {
        put(&cluster, 0, "forgotten").await;
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
    (0..3).for_each(|member| cluster.kill(member));
    for member in [0, 1] {
        let (data_dir, image) = image(&cluster, member);
        copy(&image, &data_dir);
        cluster.start(member);
    }
    cluster.wait_ready(0).await;
    // A new term and more entries than were lost, so that every lost entry conflicts with a new
    // one.
    move_leader(&cluster).await;
    for _ in 0..60 {
        put(&cluster, 0, "instead").await;
    }
    let logged = log_of_failed_start(&mut cluster, 2).await;
    assert!(
        logged.contains("has committed entries up to") && logged.contains("keep this data dir"),
        "{logged}"
    );
    if it_counts {
        (0..2).for_each(|member| cluster.kill(member));
        cluster.members[2].flags.push(FORCE.into());
        cluster.start(2);
        cluster.wait_ready(2).await;
        must_have(&cluster, &[2], &["forgotten"]).await;
        return healthy(&cluster, &[2]).await;
    }
    obey(&mut cluster, 2, &[0, 1], &logged).await;
    must_have(&cluster, &[0, 1, 2], &["instead"]).await;
    healthy(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_only_one_remembers_goes_on() {
    only_one_remembers(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_only_one_remembers_is_given_up() {
    only_one_remembers(false).await;
}

/// The port is in use. The flag in the message selects a free one.
#[tokio::test(flavor = "multi_thread")]
async fn a_taken_port_is_replaced() {
    let mut cluster = Cluster::prepare(1, &[]);
    let taken =
        std::net::TcpListener::bind(("127.0.0.1", cluster.members[0].client_port)).expect("a port");
    let logged = log_of_failed_start(&mut cluster, 0).await;
    assert!(logged.contains("--listen-client-urls selects another port"), "{logged}");
    let port = ports::free();
    cluster.members[0].flags.push(format!("--listen-client-urls=http://127.0.0.1:{port}"));
    cluster.start(0);
    cluster.wait_ready(0).await;
    Client::long_timeout(&format!("http://127.0.0.1:{port}")).put("k", "v").await.expect("a put");
    drop(taken);
}

/// An index inconsistency can't be injected from outside, but its remedy must still work.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_rebuilds_its_index_and_compares() {
    let mut cluster = three().await;
    cluster.kill(1);
    cluster.start(1);
    cluster.wait_ready(1).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    let compared = cluster.etcdctl(&["endpoint", "hashkv"]);
    let hashes: Vec<&str> =
        compared.stdout.lines().filter_map(|line| line.split(", ").nth(1)).collect();
    assert!(hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0]), "{compared:?}");
    healthy(&cluster, &[0, 1, 2]).await;
}

/// One backup is compressed, another truncated. The printed commands are run verbatim.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_unpacked_or_copied_once_more() {
    let mut cluster = Cluster::running(1, &[]).await;
    put(&cluster, 0, "kept").await;
    let backup = save(&cluster, "whole.db");
    cluster.kill(0);
    let packed = cluster.root().join("packed");
    let shell = |line: &str| {
        let mut command = Command::new("sh");
        command.current_dir(cluster.root()).args(["-c", line]);
        run(command, TEST_TIMEOUT)
    };
    assert_eq!(
        shell(&format!("gzip -c <{} >{}", backup.display(), packed.display())).code,
        Some(0)
    );
    let bytes = fs::read(&backup).expect("it reads");
    let short = cluster.root().join("short.db");
    fs::write(&short, &bytes[..bytes.len() / 2]).expect("it writes");
    let restoring = |file: &Path| {
        shell(&format!("{} snapshot restore {} --data-dir new", rusd().display(), file.display()))
    };
    let refused = restoring(&short);
    assert!(
        refused.code == Some(1)
            && refused.stderr.contains("is truncated")
            && refused.stderr.contains("Copy it once more"),
        "{refused:?}"
    );
    let refused = restoring(&packed);
    let command =
        refused.stderr.split('`').nth(1).unwrap_or_else(|| panic!("no command: {refused:?}"));
    assert_eq!(shell(command).code, Some(0), "{command}");
    let unpacked = cluster.root().join("backup.db");
    assert_eq!(fs::read(&unpacked).expect("it was unpacked"), bytes);
    restore(&mut cluster, &unpacked);
    cluster.start(0);
    cluster.wait_ready(0).await;
    healthy(&cluster, &[0]).await;
}
