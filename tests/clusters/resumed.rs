//! Resumable snapshot transfer: after each broken connection the transfer continues where it
//! stopped, even from another sender.

use crate::bridge::{self, Bridge};
use crate::metrics::value as value_of;
use rusd::pb::etcdserverpb as pb;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{
    QUICK, add, add_with_retry, id_of, newcomer, retry, start_joining, wait_equal, wait_votes,
};
use rusd_testkit::values::incompressible;
use rusd_testkit::writer::Writer;

const FLAGS: [&str; 5] =
    [QUICK[0], QUICK[1], QUICK[2], "--snapshot-count=100", "--snapshot-catchup-entries=10"];
const KEYS: usize = 1600;
const VALUE_BYTES: usize = 25_000;
/// The least number of bytes that a transfer takes.
const STATE_BYTES: u64 = (KEYS * VALUE_BYTES) as u64;
const CUT_BYTES: u64 = 7 << 20;

fn value(number: usize) -> Vec<u8> {
    incompressible(number, VALUE_BYTES).into_bytes()
}

/// Writes a state so large that its transfer takes several connections, with a lease
/// and deleted keys.
async fn fill(cluster: &Cluster) {
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let grant = pb::LeaseGrantRequest { ttl: 3600, id: 7 };
    client.lease.clone().lease_grant(grant).await.expect("a lease");
    for from in (0..KEYS).step_by(16) {
        let puts =
            (from..from + 16).map(|number| {
                let client = client.clone();
                async move {
                    retry("a put", || client.put(format!("big/{number:05}"), value(number))).await
                }
            });
        futures::future::join_all(puts).await;
    }
    let leased =
        pb::PutRequest { key: "leased".into(), value: "v".into(), lease: 7, ..Default::default() };
    client.kv.clone().put(leased).await.expect("a put");
    client.put("deleted", "v").await.expect("a put");
    let deletion = pb::DeleteRangeRequest { key: "deleted".into(), ..Default::default() };
    client.kv.clone().delete_range(deletion).await.expect("a delete");
}

/// Prepares one more member, behind a bridge.
async fn bridged_newcomer(cluster: &mut Cluster) -> (usize, Bridge) {
    let member = newcomer(cluster, &FLAGS);
    bridge::disable_tunnels(cluster, member);
    (member, bridge::before(cluster, member).await)
}

/// How often a member has continued a transfer, by its log since its last start.
fn resumed(cluster: &Cluster, member: usize) -> usize {
    cluster.log(member).matches("snapshot transfer resumed").count()
}

fn installed(cluster: &Cluster, member: usize) -> usize {
    cluster.log(member).matches("snapshot installed").count()
}

/// Waits until a member has continued a transfer this many times.
async fn wait_resumed(cluster: &Cluster, member: usize, times: usize) {
    eventually("a resumed transfer", || async {
        (resumed(cluster, member) >= times).then_some(())
    })
    .await;
}

async fn has_leased_key(cluster: &Cluster, member: usize) {
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let answer = retry("the lease", || async {
        cluster.client(member).lease.lease_time_to_live(request).await
    })
    .await
    .into_inner();
    assert_eq!(answer.keys, ["leased"]);
}

/// Clients write, compact and delete between the breaks. The leader keeps the log after the
/// snapshot meanwhile, although a purge is due all the time.
#[tokio::test(flavor = "multi_thread")]
async fn a_joiner_resumes_after_broken_connections() {
    let mut cluster = Cluster::running(1, &FLAGS).await;
    fill(&cluster).await;
    let writer = Writer::start(&cluster);
    let (member, bridge) = bridged_newcomer(&mut cluster).await;
    bridge.cut_after(CUT_BYTES);
    let id = add(&cluster, 0, member, false).await.expect("added");
    start_joining(&mut cluster, member, &[0]);
    wait_resumed(&cluster, member, 1).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put("big/00001", "overwritten").await.expect("a put");
    let deletion = pb::DeleteRangeRequest { key: "big/00002".into(), ..Default::default() };
    let revision = client
        .kv
        .clone()
        .delete_range(deletion)
        .await
        .expect("a delete")
        .into_inner()
        .header
        .expect("a header")
        .revision;
    client
        .kv
        .clone()
        .compact(pb::CompactionRequest { revision, physical: false })
        .await
        .expect("compacts");
    // The hash that a compaction leaves at its own revision is a different one and remembered only
    // until a restart, so the hashes are compared at a later revision.
    client.put("after", "the compaction").await.expect("a put");
    wait_votes(&cluster, 0, id).await;
    let (cuts, bytes, times) = (bridge.cuts(), bridge.bytes(), resumed(&cluster, member));
    println!("{cuts} cuts, resumed {times} times, {bytes} bytes for a state of {STATE_BYTES}");
    assert!(cuts >= 4 && times >= 4, "{cuts} cuts, resumed {times} times");
    let leader = id_of(&cluster, 0, 0).await;
    let counted = value_of(
        &cluster,
        member,
        &format!("rusd_network_snapshot_receive_resumed_total{{From=\"{leader:x}\"}}"),
    )
    .await;
    assert_eq!(counted, Some(times as f64));
    assert_eq!(installed(&cluster, member), 1, "log that was needed next is gone");
    assert!(bytes < STATE_BYTES + STATE_BYTES / 2, "{bytes} bytes for a state of {STATE_BYTES}");
    bridge.heal();
    let written = writer.stop().await;
    println!("{} writes meanwhile", written.acknowledged.len());
    assert!(written.failed.is_empty() && written.acknowledged.len() > 100);
    wait_equal(&cluster, &[0, member]).await;
    written.must_be_at(&cluster.client(member)).await;
    has_leased_key(&cluster, member).await;
    assert_eq!(cluster.client(member).get("big/00002").await.expect("it reads"), None);
    // A restart shows that the member has the same on disk.
    cluster.kill(member);
    cluster.start(member);
    cluster.wait_ready(member).await;
    wait_equal(&cluster, &[0, member]).await;
}

/// A member killed during a resumed transfer restarts it from the beginning. If killed right after
/// the last part, it has either the old state or the new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_killed_in_a_resumed_transfer_starts_again() {
    let mut cluster = Cluster::running(2, &FLAGS).await;
    let (member, bridge) = bridged_newcomer(&mut cluster).await;
    let id = add(&cluster, 0, member, false).await.expect("added");
    start_joining(&mut cluster, member, &[0, 1]);
    cluster.wait_ready(member).await;
    wait_votes(&cluster, 0, id).await;
    cluster.kill(member);
    fill(&cluster).await;
    bridge.cut_after(CUT_BYTES);
    for round in 0..3 {
        cluster.start(member);
        wait_resumed(&cluster, member, 1 + round).await;
        cluster.kill(member);
        assert!(
            std::fs::read_dir(cluster.members[member].data_dir.join("member"))
                .expect("it was there")
                .count()
                > 0
        );
    }
    cluster.start(member);
    cluster.wait_ready(member).await;
    assert!(installed(&cluster, member) > 0 && resumed(&cluster, member) > 0);
    bridge.heal();
    wait_equal(&cluster, &[0, 1, member]).await;
    has_leased_key(&cluster, member).await;
}

/// The new leader sends the rest of a snapshot that the dead one has sent half of.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_resumes_a_dead_leaders_transfer() {
    let mut cluster = Cluster::running(3, &FLAGS).await;
    fill(&cluster).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    let (member, bridge) = bridged_newcomer(&mut cluster).await;
    bridge.shut_after(3 * CUT_BYTES);
    let leader = cluster.wait_leader().await;
    let id = add_with_retry(&cluster, leader, member, false).await;
    start_joining(&mut cluster, member, &[0, 1, 2]);
    eventually("half of a transfer", || async { (bridge.cuts() > 0).then_some(()) }).await;
    cluster.kill(leader);
    bridge.heal();
    let next = cluster.wait_leader().await;
    cluster.wait_ready(member).await;
    // On a busy machine the leadership may move once more in the middle.
    assert!(resumed(&cluster, member) >= 1 && installed(&cluster, member) >= 1);
    let bytes = bridge.bytes();
    println!("{bytes} bytes for a state of {STATE_BYTES}");
    assert!(bytes < STATE_BYTES + STATE_BYTES / 2, "{bytes} bytes for a state of {STATE_BYTES}");
    cluster.start(leader);
    cluster.wait_ready(leader).await;
    wait_votes(&cluster, next, id).await;
    wait_equal(&cluster, &[0, 1, 2, member]).await;
    has_leased_key(&cluster, member).await;
}

/// A snapshot with the history that is not uploaded cannot be resumed.
#[tokio::test(flavor = "multi_thread")]
async fn a_failing_backup_does_not_keep_a_member_from_catching_up() {
    let backup = ["--rusd-backup-to=file:///dev/null/backups", "--rusd-backup-plaintext"];
    let mut cluster = Cluster::running(1, &[&FLAGS[..], &backup].concat()).await;
    let mut client = Client::long_timeout(&cluster.members[0].client_url());
    let revision = client.put("held", "").await.expect("a put");
    let compaction = pb::CompactionRequest { revision, physical: false };
    client.kv.compact(compaction).await.expect("compacted");
    fill(&cluster).await;
    let (member, bridge) = bridged_newcomer(&mut cluster).await;
    bridge.cut_after(CUT_BYTES);
    let id = add(&cluster, 0, member, false).await.expect("added");
    start_joining(&mut cluster, member, &[0]);
    wait_resumed(&cluster, member, 1).await;
    assert!(bridge.cuts() > 3, "the first attempts have the held history");
    bridge.heal();
    wait_votes(&cluster, 0, id).await;
}
