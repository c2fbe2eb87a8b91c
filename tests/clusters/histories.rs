//! Fencing of stale members. A restore or a second bootstrap creates another cluster incarnation
//! with the same ids; then a member returns with its old data.

use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{
    QUICK, add_with_retry, ctl, id_of, leadership, members, remove_with_retry, retry,
    start_joining, wait_equal, wait_votes,
};
use rusd_testkit::process::run;
use rusd_testkit::writer::Writer;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, tool};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// What both sides log when two incarnations meet.
const OTHER_INCARNATION: &str = "another history of this cluster";
/// The exit message of a member whose disk was rolled back.
const ROLLED_BACK: &str = "has lost entries that it had acknowledged";

/// Election timeout short enough for quick tests, and long enough that a busy machine causes no
/// election.
pub const STEADY: [&str; 3] =
    ["--heartbeat-interval=50", "--election-timeout=2000", "--strict-reconfig-check=false"];

pub async fn put(cluster: &Cluster, member: usize, key: &str) {
    retry(key, || async { cluster.client(member).put(key, "here").await }).await;
}

pub async fn must_have(cluster: &Cluster, which: &[usize], keys: &[&str]) {
    for (member, key) in which.iter().flat_map(|member| keys.iter().map(move |key| (*member, *key)))
    {
        let value = retry(key, || async { cluster.client(member).get(key).await }).await;
        assert_eq!(value.as_deref(), Some(&b"here"[..]), "{key} at m{member}");
    }
}

async fn must_lack(cluster: &Cluster, which: &[usize], key: &str) {
    for member in which {
        let value = retry(key, || async { cluster.client(*member).get(key).await }).await;
        assert_eq!(value, None, "{key} at m{member}");
    }
}

pub fn save(cluster: &Cluster, name: &str) -> PathBuf {
    let file = cluster.root().join(name);
    let ended = ctl(cluster, &[0], &["snapshot", "save", &file.display().to_string()]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    file
}

/// Backs up the key `kept`, writes `lost`, and kills all members. Only the old data dirs have
/// `lost`.
pub async fn disaster(cluster: &mut Cluster) -> PathBuf {
    let all: Vec<usize> = (0..cluster.len()).collect();
    put(cluster, 0, "kept").await;
    let backup = save(cluster, "backup.db");
    // The old members reach a later term and a longer log than the backup's, so they could win an
    // election against restored ones.
    move_leader(cluster).await;
    for _ in 0..50 {
        put(cluster, 0, "lost").await;
    }
    wait_equal(cluster, &all).await;
    all.iter().for_each(|member| cluster.kill(*member));
    backup
}

pub async fn move_leader(cluster: &Cluster) {
    let (before, term) = leadership(cluster).await;
    eventually("another leader", || async {
        for member in (0..cluster.len()).filter(|member| *member != before) {
            // If it is down, try the next one.
            if let Ok(status) = cluster.client(member).status().await {
                ctl(
                    cluster,
                    &[before],
                    &["move-leader", &format!("{:x}", status.header?.member_id)],
                );
                return (leadership(cluster).await.1 > term).then_some(());
            }
        }
        None
    })
    .await;
}

/// Copies a data dir over `to`.
pub fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    let mut copy = Command::new("cp");
    copy.arg("-r").args([from, to]);
    assert_eq!(run(copy, TEST_TIMEOUT).code, Some(0));
}

/// Gives a member an empty data dir. Its old one stays as it is.
fn empty(cluster: &mut Cluster, member: usize) {
    cluster.members[member].data_dir = cluster.root().join(format!("m{member}-anew"));
    let _ = fs::remove_dir_all(&cluster.members[member].data_dir);
}

/// Restores a member from a backup, with rusd or etcdutl. Its old data dir stays as it is.
pub fn restore(cluster: &mut Cluster, member: usize, backup: &Path, program: PathBuf) {
    empty(cluster, member);
    let it = &cluster.members[member];
    let mut command = Command::new(program);
    command.args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(&it.data_dir);
    command.args(["--name", &it.name, "--initial-cluster", &cluster.initial_cluster]);
    command.args(["--initial-advertise-peer-urls", &it.peer_url()]);
    let ended = run(command, TEST_TIMEOUT);
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

/// Restores some members, and waits until they serve.
pub async fn restored(cluster: &mut Cluster, which: &[usize], backup: &Path) {
    which.iter().for_each(|member| restore(cluster, *member, backup, rusd()));
    which.iter().for_each(|member| cluster.start(*member));
    cluster.wait_all().await;
    must_have(cluster, which, &["kept"]).await;
    must_lack(cluster, which, "lost").await;
}

/// Removes a member, and adds it again with an empty data dir.
async fn replace(cluster: &mut Cluster, member: usize) {
    let others: Vec<usize> = (0..cluster.len()).filter(|other| *other != member).collect();
    let old = id_of(cluster, others[0], member).await;
    remove_with_retry(cluster, others[0], old).await;
    cluster.kill(member);
    fs::remove_dir_all(&cluster.members[member].data_dir).expect("it was there");
    let new = add_with_retry(cluster, others[0], member, false).await;
    cluster.members[member].flags.push("--initial-cluster-state=existing".into());
    start_joining(cluster, member, &others);
    cluster.wait_ready(member).await;
    wait_votes(cluster, others[0], new).await;
}

pub async fn must_exit(cluster: &mut Cluster, member: usize, why: &str) {
    let status = cluster.members[member].process().wait().await;
    let log = cluster.log(member);
    assert!(
        status.code() == Some(1) && log.contains(why),
        "m{member} ended with {status}, and not with {why:?}:\n{log}"
    );
    cluster.kill(member);
}

/// The member must report the conflict and wait, without serving. Returns its log, and kills it.
pub async fn must_wait(cluster: &mut Cluster, member: usize) -> String {
    for line in [OTHER_INCARNATION, "history conflict", "waiting for a quorum"] {
        eventually(line, || async { cluster.log(member).contains(line).then_some(()) }).await;
    }
    let log = cluster.log(member);
    assert_eq!(cluster.members[member].process().exit_status(), None, "{log}");
    assert!(!log.contains("ready to serve client requests"), "{log}");
    cluster.kill(member);
    log
}

/// A serving member must report a conflict in its metric and in `rusd status`.
pub async fn must_report_conflict(cluster: &Cluster, member: usize) {
    eventually("a reported conflict", || async {
        cluster.metric(member, "rusd_history_conflicts").await.filter(|peers| *peers > 0.0)?;
        let mut status = Command::new(rusd());
        status.args(["status", "--endpoints", &cluster.members[member].client_url()]);
        let ended = run(status, TEST_TIMEOUT);
        (ended.code != Some(0) && ended.stdout.contains("History conflict")).then_some(())
    })
    .await;
}

/// Starts members that must stay out. Meanwhile the others keep serving, without an election.
async fn must_stay_out(cluster: &mut Cluster, which: &[usize], why: &str) {
    let others = (0..cluster.len()).filter(|member| !which.contains(member));
    let clients: Vec<Client> = others.map(|member| cluster.client(member)).collect();
    let before = leadership(cluster).await;
    let writer = Writer::start(cluster);
    which.iter().for_each(|member| cluster.start(*member));
    let end = async {
        for member in which {
            match why {
                OTHER_INCARNATION => drop(must_wait(cluster, *member).await),
                _ => must_exit(cluster, *member, why).await,
            }
        }
    };
    let reads = async {
        loop {
            for client in &clients {
                assert_eq!(
                    client.get("kept").await.expect("a read").as_deref(),
                    Some(&b"here"[..])
                );
            }
        }
    };
    tokio::select! { () = end => {} () = reads => {} }
    let written = writer.stop().await;
    assert_eq!(written.failed, []);
    assert!(written.gap < Duration::from_secs(2), "nothing was written for {:?}", written.gap);
    assert_eq!(leadership(cluster).await, before, "there was an election");
    written.must_be_at(&clients[0]).await;
}

/// Old members wait and leave their data untouched: it may be the only copy of the last writes.
async fn old_one_returns(cluster: &mut Cluster, which: &[usize]) {
    must_stay_out(cluster, which, OTHER_INCARNATION).await;
    for member in which {
        let mark = cluster.members[*member].data_dir.join("member/REMOVED");
        assert!(!mark.exists(), "{mark:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_old_data_waits_and_restored_ones_keep_serving() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    let old: Vec<PathBuf> = cluster.members.iter().map(|member| member.data_dir.clone()).collect();
    let backup = disaster(&mut cluster).await;
    restored(&mut cluster, &[0, 1], &backup).await;
    old_one_returns(&mut cluster, &[2]).await;
    // If the other old disks are found after all, nothing is lost.
    for (member, data_dir) in old.into_iter().enumerate() {
        cluster.kill(member);
        cluster.members[member].data_dir = data_dir;
    }
    cluster.start_all();
    cluster.wait_all().await;
    must_have(&cluster, &[0, 1, 2], &["kept", "lost"]).await;
}

/// A restored member has the id of an initial member, which the old member has recorded as removed.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_member_cannot_remove_a_restored_one() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    let initial_id = id_of(&cluster, 1, 0).await;
    replace(&mut cluster, 0).await;
    let backup = disaster(&mut cluster).await;
    restored(&mut cluster, &[0, 1], &backup).await;
    assert_eq!(id_of(&cluster, 1, 0).await, initial_id);
    old_one_returns(&mut cluster, &[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_member_of_a_rebootstrapped_cluster_waits() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    disaster(&mut cluster).await;
    for member in [0, 1] {
        empty(&mut cluster, member);
        cluster.start(member);
    }
    cluster.wait_all().await;
    must_lack(&cluster, &[0, 1], "kept").await;
    put(&cluster, 0, "kept").await;
    old_one_returns(&mut cluster, &[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_old_members_of_five_wait_too() {
    let mut cluster = Cluster::running(5, &STEADY).await;
    let backup = disaster(&mut cluster).await;
    restored(&mut cluster, &[0, 1, 2], &backup).await;
    old_one_returns(&mut cluster, &[3, 4]).await;
}

/// With one old and one restored member, it is undecided which incarnation survives.
#[tokio::test(flavor = "multi_thread")]
async fn no_member_serves_before_a_quorum_is_restored() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let backup = disaster(&mut cluster).await;
    cluster.start(2);
    restore(&mut cluster, 0, &backup, rusd());
    cluster.start(0);
    // The clients time out after many election timeouts without a quorum.
    let (restored, old) = (cluster.client(0), cluster.client(2));
    let answers = tokio::join!(restored.get("kept"), old.get("kept"));
    assert!(answers.0.is_err() && answers.1.is_err(), "one of them serves alone: {answers:?}");
    restore(&mut cluster, 1, &backup, rusd());
    for member in [0, 2] {
        assert_eq!(cluster.members[member].process().exit_status(), None, "m{member}");
    }
    cluster.start(1);
    must_wait(&mut cluster, 2).await;
    cluster.wait_all().await;
    must_have(&cluster, &[0, 1], &["kept"]).await;
    must_lack(&cluster, &[0, 1], "lost").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_ones_that_start_together_with_an_old_one_find_each_other() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let backup = disaster(&mut cluster).await;
    restored(&mut cluster, &[0, 1], &backup).await;
    put(&cluster, 0, "new").await;
    for order in [[2, 0, 1], [0, 2, 1], [0, 1, 2]] {
        cluster.kill(0);
        cluster.kill(1);
        order.into_iter().for_each(|member| cluster.start(member));
        must_wait(&mut cluster, 2).await;
        cluster.wait_all().await;
        must_have(&cluster, &[0, 1], &["kept", "new"]).await;
    }
}

/// Starts one restored member and two empty ones, the members of `first` before the others.
async fn half_restored(member: usize, first: &[usize]) {
    // The empty members could bootstrap a cluster before the restored one campaigns.
    let mut cluster = Cluster::running(3, &STEADY).await;
    let backup = disaster(&mut cluster).await;
    (0..3).for_each(|other| empty(&mut cluster, other));
    restore(&mut cluster, member, &backup, rusd());
    for early in first {
        cluster.start(*early);
    }
    for early in first {
        let port = cluster.members[*early].peer_port;
        eventually("an open port", || async {
            tokio::net::TcpStream::connect(("127.0.0.1", port)).await.ok()
        })
        .await;
    }
    for late in (0..3).filter(|late| !first.contains(late)) {
        cluster.start(late);
    }
    cluster.wait_all().await;
    must_have(&cluster, &[0, 1, 2], &["kept"]).await;
    put(&cluster, (member + 1) % 3, "new").await;
    (0..3).for_each(|member| cluster.kill(member));
    cluster.start_all();
    cluster.wait_all().await;
    must_have(&cluster, &[0, 1, 2], &["kept", "new"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_members_take_the_backup_from_one_that_starts_with_them() {
    half_restored(0, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_members_take_the_backup_from_one_that_starts_before_them() {
    half_restored(1, &[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_members_take_the_backup_from_one_that_starts_after_them() {
    half_restored(2, &[0, 1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_restored_from_another_backup_waits() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    put(&cluster, 0, "deleted").await;
    let older = save(&cluster, "older.db");
    assert_eq!(ctl(&cluster, &[0], &["del", "deleted"]).stdout, "1\n");
    let newer = disaster(&mut cluster).await;
    for (member, backup) in [(0, &newer), (1, &newer), (2, &older)] {
        restore(&mut cluster, member, backup, rusd());
    }
    cluster.start_all();
    must_wait(&mut cluster, 2).await;
    cluster.wait_all().await;
    must_have(&cluster, &[0, 1], &["kept"]).await;
    must_lack(&cluster, &[0, 1], "deleted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rusd_and_etcdutl_restores_can_be_mixed() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let backup = disaster(&mut cluster).await;
    for third in [rusd(), tool("etcdutl")] {
        for (member, program) in [rusd(), tool("etcdutl"), third].into_iter().enumerate() {
            cluster.kill(member);
            restore(&mut cluster, member, &backup, program);
        }
        cluster.start_all();
        cluster.wait_all().await;
        put(&cluster, 0, "new").await;
        must_have(&cluster, &[0, 1, 2], &["kept", "new"]).await;
        wait_equal(&cluster, &[0, 1, 2]).await;
    }
}

/// Starts one member with `--force-new-cluster` while the others are merely paused.
async fn forced_by_mistake(which: impl FnOnce(usize) -> usize) {
    let mut cluster = Cluster::running(3, &QUICK).await;
    put(&cluster, 0, "kept").await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    let forced = which(cluster.wait_leader().await);
    let others = [(forced + 1) % 3, (forced + 2) % 3];
    others.iter().for_each(|member| cluster.stop(*member));
    cluster.kill(forced);
    cluster.members[forced].flags.push("--force-new-cluster".into());
    cluster.start(forced);
    cluster.wait_ready(forced).await;
    put(&cluster, forced, "alone").await;

    others.iter().for_each(|member| cluster.resume(*member));
    put(&cluster, others[0], "together").await;
    for member in others {
        let marker = cluster.members[member].data_dir.join("member/FORKED");
        eventually("a record of the fork", || async { marker.exists().then_some(()) }).await;
    }
    must_report_conflict(&cluster, forced).await;
    must_report_conflict(&cluster, others[0]).await;
    // The forced member's membership gets a higher index than any entry of the others.
    let theirs = retry("a status", || async { cluster.client(others[0]).status().await }).await;
    loop {
        let own = retry("a status", || async { cluster.client(forced).status().await }).await;
        if own.raft_index > theirs.raft_index + 20 {
            break;
        }
        put(&cluster, forced, "alone").await;
    }
    let learner = cluster.add(&[]);
    let learner = add_with_retry(&cluster, forced, learner, true).await;
    remove_with_retry(&cluster, forced, learner).await;
    // A restarting member probes all peers, including the forced one, before it has a leader.
    for member in others {
        cluster.kill(member);
        cluster.start(member);
        cluster.wait_ready(member).await;
        put(&cluster, member, "together").await;
        must_have(&cluster, &others, &["kept", "together"]).await;
    }
    must_lack(&cluster, &others, "alone").await;
    must_have(&cluster, &[forced], &["kept", "alone"]).await;
    must_lack(&cluster, &[forced], "together").await;
    for (member, count) in [(forced, 1), (others[0], 3), (others[1], 3)] {
        assert_eq!(
            members(&cluster.client(member)).await.expect("it lists").len(),
            count,
            "m{member}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_forced_by_mistake_does_not_fence_the_others() {
    forced_by_mistake(|leader| (leader + 1) % 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_forced_by_mistake_does_not_fence_the_others() {
    forced_by_mistake(|leader| leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_member_exits_until_it_is_replaced() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    put(&cluster, 0, "kept").await;
    let follower = if cluster.wait_leader().await == 1 { 2 } else { 1 };
    let (data_dir, image) =
        (cluster.members[follower].data_dir.clone(), cluster.root().join("image"));
    cluster.kill(follower);
    copy(&data_dir, &image);
    cluster.start(follower);
    cluster.wait_ready(follower).await;
    for _ in 0..100 {
        put(&cluster, 0, "forgotten").await;
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster.kill(follower);
    fs::remove_dir_all(&data_dir).expect("it was there");
    fs::rename(&image, &data_dir).expect("it was copied");

    must_stay_out(&mut cluster, &[follower], ROLLED_BACK).await;
    must_stay_out(&mut cluster, &[follower], ROLLED_BACK).await;
    // The new leader doesn't know what this member had acknowledged.
    move_leader(&cluster).await;
    must_stay_out(&mut cluster, &[follower], ROLLED_BACK).await;
    replace(&mut cluster, follower).await;
    must_have(&cluster, &[0, 1, 2], &["kept", "forgotten"]).await;
}
