//! Fencing of wiped members: a member that lost its data dir has lost its votes and log, so it must
//! not rejoin under its old id.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{
    QUICK, add_with_retry, id_of, remove_with_retry, retry, start_joining, wait_equal,
};
use rusd_testkit::values::incompressible;
use std::fs;

const ADVICE: &str = "replace it (rusd replace ";
const WIPE_DETECTED: &str = "has been started with another data dir before";

fn wipe(cluster: &mut Cluster, member: usize) {
    cluster.kill(member);
    fs::remove_dir_all(&cluster.members[member].data_dir).expect("it was there");
}

/// The member must exit with code 1, for one of these reasons.
async fn must_be_refused(cluster: &mut Cluster, member: usize, reasons: &[&str]) {
    let status = cluster.members[member].process().wait().await;
    let log = cluster.log(member);
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(
        reasons.iter().any(|why| log.contains(why)) && log.contains(ADVICE),
        "none of {reasons:?} in {log}"
    );
    cluster.kill(member);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_member_is_rejected_with_a_remedy() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    cluster.client(0).put("k", "v").await.expect("a put");
    let id = id_of(&cluster, 0, 2).await;
    wipe(&mut cluster, 2);
    for state in ["new", "existing"] {
        cluster.members[2].flags.push(format!("--initial-cluster-state={state}"));
        let bootstrapped = format!("member {id:x} has already been bootstrapped");
        let rejections = |cluster: &Cluster| cluster.log(2).matches(&bootstrapped).count();
        let before = rejections(&cluster);
        cluster.start(2);
        must_be_refused(&mut cluster, 2, &[&bootstrapped, WIPE_DETECTED]).await;
        while rejections(&cluster) == before {
            // A bootstrapping member probes its peers for only a second. If none responds, the wipe
            // is detected at its first peer RPC, by when it has a data dir.
            assert!(state == "new" && cluster.log(2).contains(WIPE_DETECTED), "{}", cluster.log(2));
            fs::remove_dir_all(&cluster.members[2].data_dir).expect("it was there");
            cluster.start(2);
            must_be_refused(&mut cluster, 2, &[&bootstrapped, WIPE_DETECTED]).await;
        }
    }
    // The two documented commands repair it.
    remove_with_retry(&cluster, 0, id).await;
    add_with_retry(&cluster, 0, 2, false).await;
    start_joining(&mut cluster, 2, &[0, 1]);
    cluster.wait_ready(2).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
}

/// Its peers don't respond when the wiped member starts, so it bootstraps. The wipe is detected at
/// the first RPC in either direction.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_member_is_detected_once_its_peers_respond() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    cluster.client(0).put("k", "v").await.expect("a put");
    wipe(&mut cluster, 2);
    cluster.stop(0);
    cluster.stop(1);
    cluster.start(2);
    // The member opens its peer port once the probe has timed out.
    let url = cluster.members[2].peer_url();
    eventually("a bootstrapped member", || async {
        rusd_testkit::operator::http(&url, "/members").await
    })
    .await;
    cluster.resume(0);
    cluster.resume(1);
    must_be_refused(&mut cluster, 2, &[WIPE_DETECTED]).await;
    retry("a write of the other two", || async { cluster.client(0).put("k", "w").await }).await;
}

/// A unit file or StatefulSet keeps `--initial-cluster-state=new` forever. A replaced member joins
/// anyway.
#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_member_joins_with_the_flags_that_it_always_had() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    cluster.client(0).put("k", "v").await.expect("a put");
    let id = id_of(&cluster, 0, 2).await;
    wipe(&mut cluster, 2);
    remove_with_retry(&cluster, 0, id).await;
    // It starts before being re-added. The cluster doesn't expect it yet, and it must not be marked
    // as permanently removed.
    cluster.start(2);
    assert_eq!(cluster.members[2].process().wait().await.code(), Some(0), "{}", cluster.log(2));
    cluster.kill(2);
    let new = add_with_retry(&cluster, 0, 2, false).await;
    cluster.start(2);
    cluster.wait_ready(2).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    assert_eq!(id_of(&cluster, 2, 2).await, new);
    assert!(
        new != id
            && cluster
                .log(2)
                .contains("a running cluster has an unstarted member with these peer URLs"),
        "{}",
        cluster.log(2)
    );
}

/// All members start at once, the replaced one first. It reaches no peer, and must not bootstrap a
/// cluster with another empty member.
#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_member_that_reached_no_peer_joins_later() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    cluster.client(0).put("k", "v").await.expect("a put");
    let id = id_of(&cluster, 0, 2).await;
    wipe(&mut cluster, 2);
    remove_with_retry(&cluster, 0, id).await;
    let new = add_with_retry(&cluster, 0, 2, false).await;
    [0, 1].iter().for_each(|member| cluster.kill(*member));
    cluster.start(2);
    eventually("it waits", || async {
        cluster.log(2).contains("waiting for a quorum").then_some(())
    })
    .await;
    [0, 1].iter().for_each(|member| cluster.start(*member));
    cluster.wait_all().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    assert_eq!(id_of(&cluster, 2, 2).await, new);
}

/// A member with a damaged store gives the same advice.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_member_gets_the_same_remedy() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    for number in 0..200 {
        cluster
            .client(0)
            .put(format!("k{number}"), incompressible(number, 1000))
            .await
            .expect("a put");
    }
    let id = id_of(&cluster, 0, 2).await;
    // Stop cleanly, so that all data is in the database and none in the journal.
    assert!(cluster.terminate(2).await.success());
    let db = fs::read_dir(cluster.members[2].data_dir.join("member")).expect("it lists");
    let db = db.flatten().map(|entry| entry.path()).find(|path| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("db-"))
    });
    let file = db.expect("a Db").join("db");
    let mut bytes = fs::read(&file).expect("it reads");
    let middle = bytes.len() / 3;
    bytes[middle..middle + 4096].iter_mut().for_each(|byte| *byte ^= 0x55);
    fs::write(&file, bytes).expect("it writes");
    cluster.start(2);
    let status = cluster.members[2].process().wait().await;
    let log = cluster.log(2);
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(
        log.contains("replace this member (rusd replace NAME) and start it with an empty data dir"),
        "{log}"
    );
    wipe(&mut cluster, 2);
    remove_with_retry(&cluster, 0, id).await;
    add_with_retry(&cluster, 0, 2, false).await;
    cluster.members[2].flags.push("--initial-cluster-state=existing".into());
    start_joining(&mut cluster, 2, &[0, 1]);
    cluster.wait_ready(2).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
}
