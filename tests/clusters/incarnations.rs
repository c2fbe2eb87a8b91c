//! Split-brain prevention: a cluster is bootstrapped again with the same ids. The two incarnations
//! never merge, and only a lone voter yields.

use crate::histories::{
    STEADY, copy, disaster, must_exit, must_have, must_report_conflict, must_wait, put, restore,
    restored, save,
};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{QUICK, grow, id_of, remove_with_retry, retry, wait_equal};
use rusd_testkit::{eventually, rusd};
use std::fs;

const SPLIT_BRAIN: &str = "split brain";

/// A cluster grown from one member to three, as with kubeadm. The first member keeps its original
/// flags.
async fn grown() -> Cluster {
    let mut cluster = Cluster::running(1, &QUICK).await;
    let alone = cluster.initial_cluster.clone();
    grow(&mut cluster, 0, &QUICK, &[0]).await;
    grow(&mut cluster, 0, &QUICK, &[0, 1]).await;
    put(&cluster, 0, "kept").await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster.initial_cluster = alone;
    cluster
}

fn wipe(cluster: &mut Cluster, member: usize) {
    cluster.kill(member);
    fs::remove_dir_all(&cluster.members[member].data_dir).expect("it was there");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_first_member_causes_no_split_brain() {
    let mut cluster = grown().await;
    wipe(&mut cluster, 0);
    put(&cluster, 1, "without").await;
    for _ in 0..2 {
        cluster.start(0);
        // On a busy machine it may bootstrap before the first ping arrives.
        must_exit(&mut cluster, 0, "rusd replace").await;
    }
    must_have(&cluster, &[1, 2], &["kept", "without"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_member_that_has_founded_an_empty_cluster_yields_when_the_others_return() {
    let mut cluster = grown().await;
    (1..3).for_each(|member| cluster.kill(member));
    wipe(&mut cluster, 0);
    cluster.start(0);
    put(&cluster, 0, "alone").await;
    (1..3).for_each(|member| cluster.start(member));
    must_exit(&mut cluster, 0, SPLIT_BRAIN).await;
    must_have(&cluster, &[1, 2], &["kept"]).await;
    // It stays fenced even when no peer is up.
    (1..3).for_each(|member| cluster.kill(member));
    cluster.start(0);
    must_exit(&mut cluster, 0, SPLIT_BRAIN).await;
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.start(0);
    must_have(&cluster, &[0], &["alone"]).await;
}

/// The restored member serves alone before the others reach it.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_restored_alone_yields_to_the_majority() {
    let mut cluster = grown().await;
    let backup = save(&cluster, "backup.db");
    put(&cluster, 0, "newer").await;
    (0..3).for_each(|member| cluster.kill(member));
    restore(&mut cluster, 0, &backup, rusd());
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.start(0);
    put(&cluster, 0, "restored").await;
    (1..3).for_each(|member| cluster.start(member));
    must_exit(&mut cluster, 0, SPLIT_BRAIN).await;
    put(&cluster, 1, "since").await;
    must_have(&cluster, &[1, 2], &["kept", "newer", "since"]).await;
    // With all members it gets another cluster id, but must not be forced beside them either.
    let fenced = cluster.root().join("fenced");
    fs::rename(&cluster.members[0].data_dir, &fenced).expect("it was there");
    cluster.initial_cluster = cluster.peers();
    restore(&mut cluster, 0, &backup, rusd());
    cluster.start(0);
    must_exit(&mut cluster, 0, "quorum is not lost").await;
    // A flag that was left in place does not lift the fence.
    (1..3).for_each(|member| cluster.kill(member));
    cluster.members[0].data_dir = fenced;
    cluster.start(0);
    must_exit(&mut cluster, 0, SPLIT_BRAIN).await;
}

/// A member that has just started still names its former leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_lone_old_follower_stops_no_cluster() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    let backup = disaster(&mut cluster).await;
    restored(&mut cluster, &[0, 1, 2], &backup).await;
    let old = (cluster.wait_leader().await + 1) % 3;
    let others = [(old + 1) % 3, (old + 2) % 3];
    cluster.kill(old);
    others.into_iter().for_each(|member| wipe(&mut cluster, member));
    others.into_iter().for_each(|member| cluster.start(member));
    put(&cluster, others[0], "new").await;
    must_have(&cluster, &others, &["new"]).await;
    cluster.start(old);
    must_wait(&mut cluster, old).await;
    must_have(&cluster, &others, &["new"]).await;
}

/// m0 and m1 bootstrap the cluster; then m1, wiped, bootstraps again with m2. Neither m0 nor m2
/// knows the other's data dir.
#[tokio::test(flavor = "multi_thread")]
async fn two_bootstraps_do_not_merge() {
    let mut cluster = Cluster::prepare(3, &STEADY);
    for (initial_members, key) in [([0, 1], "first"), ([2, 1], "second")] {
        initial_members.into_iter().for_each(|member| cluster.start(member));
        put(&cluster, initial_members[0], key).await;
        wait_equal(&cluster, &initial_members).await;
        cluster.kill(initial_members[0]);
        wipe(&mut cluster, 1);
    }
    [0, 2].into_iter().for_each(|member| cluster.start(member));
    for member in [0, 2] {
        eventually("a rejection", || async {
            cluster.log(member).contains("different incarnations of this cluster").then_some(())
        })
        .await;
    }
    for (member, key) in [(0, "first"), (2, "second")] {
        [0, 2].into_iter().for_each(|member| cluster.kill(member));
        cluster.members[member].flags.push("--force-new-cluster".into());
        cluster.start(member);
        must_have(&cluster, &[member], &[key]).await;
    }
}

/// The retired hosts are a majority of the initial members, and more than the real cluster has.
#[tokio::test(flavor = "multi_thread")]
async fn removed_members_that_bootstrap_again_stop_nobody() {
    let mut cluster = Cluster::running(5, &QUICK).await;
    for member in 2..5 {
        let id = id_of(&cluster, 0, member).await;
        wipe(&mut cluster, member);
        remove_with_retry(&cluster, 0, id).await;
    }
    put(&cluster, 0, "kept").await;
    (0..2).for_each(|member| cluster.kill(member));
    (2..5).for_each(|member| cluster.start(member));
    cluster.wait_all().await;
    (0..2).for_each(|member| cluster.start(member));
    for member in [0, 2] {
        must_report_conflict(&cluster, member).await;
    }
    put(&cluster, 2, "theirs").await;
    put(&cluster, 0, "since").await;
    must_have(&cluster, &[0, 1], &["kept", "since"]).await;
    (2..5).for_each(|member| cluster.kill(member));
    eventually("the end of the conflict", || async {
        cluster.metric(0, "rusd_history_conflicts").await.filter(|peers| *peers == 0.0)
    })
    .await;
}

/// They have a leader, a later term and a longer log than the member that has removed them.
#[tokio::test(flavor = "multi_thread")]
async fn removed_members_that_return_from_a_backup_stop_at_first_contact() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let ids = [id_of(&cluster, 0, 1).await, id_of(&cluster, 0, 2).await];
    let backup = cluster.root().join("backup");
    (1..3).for_each(|member| cluster.kill(member));
    copy(&cluster.members[1].data_dir, &backup);
    cluster.start(1);
    remove_with_retry(&cluster, 0, ids[1]).await;
    remove_with_retry(&cluster, 0, ids[0]).await;
    put(&cluster, 0, "kept").await;
    (0..2).for_each(|member| cluster.kill(member));
    cluster.members[1].data_dir = backup;
    for _ in 0..2 {
        for member in 1..3 {
            cluster.kill(member);
            cluster.start(member);
        }
        for _ in 0..10 {
            put(&cluster, 1, "stale").await;
        }
    }
    cluster.start(0);
    for member in &mut cluster.members[1..3] {
        assert_eq!(member.process().wait().await.code(), Some(0));
    }
    must_have(&cluster, &[0], &["kept"]).await;
}

/// As on hosts where the Debian package has started a member before it was configured.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_warns_of_bootstrap_flags_that_it_ignores() {
    let mut cluster = Cluster::running(1, &QUICK).await;
    assert!(!cluster.log(0).contains(" is ignored: the "), "{}", cluster.log(0));
    cluster.kill(0);
    cluster.add(&QUICK);
    cluster.members[0].peer_port = rusd_testkit::ports::free();
    cluster.initial_cluster = cluster.peers();
    cluster.start(0);
    cluster.wait_ready(0).await;
    let log = cluster.log(0);
    assert!(log.contains(r#""not-members":"m1""#), "{log}");
    assert!(log.contains("--initial-advertise-peer-urls is ignored"), "{log}");
}

/// Starts a member like a Helm chart pod before the chart knows that the cluster has run. It looks
/// for its cluster at the client URL of `asks`; at its own URL that fails immediately.
fn as_pod(cluster: &mut Cluster, member: usize, asks: usize) {
    let endpoint = cluster.members[asks].client_url();
    cluster.members[member].prefix =
        ["sh", "-c", r#"exec "$0" join "$@""#].map(String::from).into();
    cluster.members[member].environment =
        vec![("RUSD_JOIN_REPLACES".into(), "true".into()), ("ETCDCTL_ENDPOINTS".into(), endpoint)];
}

/// A cluster of one is scaled up, and the new pod finds no cluster at first.
#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_wrongly_bootstrapped_joins_at_its_next_start() {
    let mut cluster = Cluster::running(1, &QUICK).await;
    put(&cluster, 0, "kept").await;
    let new = cluster.add(&QUICK);
    cluster.initial_cluster = cluster.peers();
    as_pod(&mut cluster, new, new);
    cluster.kill(0);
    cluster.start(new);
    eventually("a wait", || async {
        cluster.log(new).contains("waiting for a quorum").then_some(())
    })
    .await;
    cluster.start(0);
    must_exit(&mut cluster, new, "already belongs to a cluster").await;
    as_pod(&mut cluster, new, 0);
    cluster.start(new);
    must_have(&cluster, &[0, new], &["kept"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_pods_do_not_bootstrap_while_an_initial_member_is_down() {
    let mut cluster = Cluster::prepare(3, &QUICK);
    (0..3).for_each(|member| as_pod(&mut cluster, member, member));
    cluster.start_all();
    cluster.wait_all().await;
    put(&cluster, 0, "kept").await;
    // A quiet member records the commit position in the background.
    let (synced, index) = (
        cluster.members[0].data_dir.join("member/db-1/SYNCED"),
        cluster.client(0).status().await.expect("a status").raft_index,
    );
    let recorded =
        || Some(u64::from_le_bytes(fs::read(&synced).ok()?.get(72..80)?.try_into().ok()?));
    eventually("a recorded commit", || async {
        recorded().filter(|recorded| recorded + 1 >= index)
    })
    .await;
    cluster.kill(0);
    (1..3).for_each(|member| wipe(&mut cluster, member));
    (1..3).for_each(|member| cluster.start(member));
    for member in 1..3 {
        eventually("a wait", || async {
            cluster.log(member).contains("waiting for all initial members").then_some(())
        })
        .await;
    }
    cluster.start(0);
    let survivor = cluster.client(0);
    assert_eq!(
        retry("a serializable read", || survivor.read("kept", true)).await.as_deref(),
        Some(&b"here"[..])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_pod_waits_for_a_restore_after_losing_its_volume() {
    let mut cluster = Cluster::running(1, &QUICK).await;
    put(&cluster, 0, "kept").await;
    let backup = fs::File::open(save(&cluster, "backup.db")).expect("it was saved");
    wipe(&mut cluster, 0);
    as_pod(&mut cluster, 0, 0);
    cluster.members[0].environment.push(("RUSD_FOUNDED".into(), "true".into()));
    cluster.start(0);
    eventually("a wait", || async { cluster.log(0).contains("waits for a restore").then_some(()) })
        .await;
    let mut stage = std::process::Command::new(rusd());
    stage.args(["stage-restore", "--data-dir"]).arg(&cluster.members[0].data_dir).stdin(backup);
    stage.env("ETCDCTL_ENDPOINTS", cluster.members[0].client_url());
    stage.envs([("ETCDCTL_DIAL_TIMEOUT", "100ms"), ("ETCDCTL_COMMAND_TIMEOUT", "100ms")]);
    let staged = stage.output().expect("it runs");
    assert!(staged.status.success(), "{staged:?}");
    cluster.kill(0);
    cluster.start(0);
    must_have(&cluster, &[0], &["kept"]).await;
}
