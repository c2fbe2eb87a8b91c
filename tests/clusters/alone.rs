//! `--force-new-cluster`: after quorum loss one member continues with all its data, and the cluster
//! grows again. Also covers misuse of the flag, which is rejected.

use rusd::pb::etcdserverpb as pb;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{
    QUICK, add, ctl, error_of, grow, id_of, members, newcomer, retry, start_joining, wait_equal,
};
use rusd_testkit::writer::Writer;

const FORCE: &str = "--force-new-cluster";

async fn must_refuse(cluster: &mut Cluster, member: usize, why: &str) {
    let status = cluster.members[member].process().wait().await;
    let log = cluster.log(member);
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains(why), "no {why:?} in {log}");
    cluster.kill(member);
}

async fn revision(cluster: &Cluster, member: usize) -> i64 {
    let status =
        eventually("a status", || async { cluster.client(member).status().await.ok() }).await;
    status.header.expect("a header").revision
}

/// The last acknowledged writes are the critical ones: only the leader may know that they are
/// committed, and the leader is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_goes_on_with_all_that_was_acknowledged_and_grows_again() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let lease = pb::LeaseGrantRequest { ttl: 3600, id: 77 };
    cluster.client(0).lease.clone().lease_grant(lease).await.expect("a lease");
    let put =
        pb::PutRequest { key: "leased".into(), value: "v".into(), lease: 77, ..Default::default() };
    cluster.client(0).kv.clone().put(put).await.expect("a put");
    let survivor = (cluster.wait_leader().await + 1) % 3;
    let lost: Vec<usize> = (0..3).filter(|member| *member != survivor).collect();
    let (id, lost_id) =
        (id_of(&cluster, survivor, survivor).await, id_of(&cluster, survivor, lost[0]).await);
    // The third member is down from the start, so every acknowledged write is on the survivor.
    cluster.kill(lost[1]);
    let writer = Writer::start(&cluster);
    eventually("many writes", || async {
        cluster.client(survivor).read("w/00000200", true).await.ok().flatten()
    })
    .await;
    cluster.kill(lost[0]);
    cluster.kill(survivor);
    let written = writer.stop().await;

    cluster.members[survivor].flags.push(FORCE.into());
    cluster.start(survivor);
    cluster.wait_ready(survivor).await;
    let client = cluster.client(survivor);
    written.must_be_at(&client).await;
    let known = members(&client).await.expect("it lists");
    assert_eq!(known.iter().map(|member| member.id).collect::<Vec<_>>(), [id]);
    let before = revision(&cluster, survivor).await;
    assert_eq!(client.put("after", "v").await.expect("a put"), before + 1);
    let question = pb::LeaseTimeToLiveRequest { id: 77, keys: true };
    let answer =
        client.lease.clone().lease_time_to_live(question).await.expect("an answer").into_inner();
    assert_eq!((answer.granted_ttl, answer.keys), (3600, vec!["leased".into()]));

    // Restart with the flag still set, as with a stale unit file.
    cluster.kill(survivor);
    cluster.start(survivor);
    cluster.wait_ready(survivor).await;
    assert_eq!(
        cluster.client(survivor).get("after").await.expect("it reads").as_deref(),
        Some(&b"v"[..])
    );

    // A lost member that returns learns of its removal and exits.
    cluster.start(lost[0]);
    let status = cluster.members[lost[0]].process().wait().await;
    assert_eq!(status.code(), Some(0), "{}", cluster.log(lost[0]));
    assert!(
        cluster.log(lost[0]).contains("the member has been permanently removed from the cluster")
    );
    cluster.kill(lost[0]);
    let refused = ctl(&cluster, &[survivor], &["member", "remove", &format!("{lost_id:x}")]);
    assert!(error_of(&refused).ends_with("etcdserver: member not found"), "{refused:?}");

    let second = grow(&mut cluster, survivor, &QUICK, &[survivor]).await;
    let third = grow(&mut cluster, survivor, &QUICK, &[survivor, second]).await;
    for member in [second, third] {
        wait_equal(&cluster, &[survivor, member]).await;
        written.must_be_at(&cluster.client(member)).await;
    }
    // The two new members form a quorum without the survivor, so the leftover flag is an error.
    cluster.kill(survivor);
    retry("a majority is left", || async { cluster.client(second).put("two", "of three").await })
        .await;
    cluster.start(survivor);
    must_refuse(&mut cluster, survivor, "quorum is not lost").await;
    // After a power cut it may start first. That must not lose writes which the others acknowledged
    // without it.
    [second, third].into_iter().for_each(|member| cluster.kill(member));
    cluster.start(survivor);
    eventually("a warning", || async {
        cluster.log(survivor).contains("was already applied and is ignored").then_some(())
    })
    .await;
    cluster.start(second);
    cluster.wait_ready(survivor).await;
    let client = cluster.client(survivor);
    assert_eq!(client.get("two").await.expect("it reads").as_deref(), Some(&b"of three"[..]));
    assert_eq!(members(&client).await.expect("it lists").len(), 3);
    // If the others really are lost:
    [second, survivor].into_iter().for_each(|member| cluster.kill(member));
    let flags = cluster.members[survivor].flags.clone();
    cluster.members[survivor].flags.retain(|flag| flag != FORCE);
    cluster.start(survivor);
    let mark = cluster.members[survivor].data_dir.join("member/FORCED");
    eventually("it is forgotten", || async { (!mark.exists()).then_some(()) }).await;
    cluster.kill(survivor);
    cluster.members[survivor].flags = flags;
    cluster.start(survivor);
    cluster.wait_ready(survivor).await;
    assert_eq!(members(&cluster.client(survivor)).await.expect("it lists").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn forcing_by_mistake_is_refused() {
    let mut cluster = Cluster::running(1, &QUICK).await;
    let empty = newcomer(&mut cluster, &[&QUICK[..], &[FORCE]].concat());
    start_joining(&mut cluster, empty, &[0]);
    must_refuse(&mut cluster, empty, "--force-new-cluster needs the data of a member").await;
    assert!(!cluster.members[empty].data_dir.join("member").exists(), "nothing was founded");

    cluster.members[empty].flags.retain(|flag| flag != FORCE);
    let id = add(&cluster, 0, empty, true).await.expect("added");
    start_joining(&mut cluster, empty, &[0]);
    cluster.wait_ready(empty).await;
    cluster.kill(0);
    cluster.kill(empty);
    cluster.members[empty].flags.push(FORCE.into());
    cluster.start(empty);
    must_refuse(&mut cluster, empty, &format!("member {id:x} is a learner")).await;

    // The only voter may use the flag, which drops the learner.
    cluster.members[0].flags.push(FORCE.into());
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(members(&cluster.client(0)).await.expect("it lists").len(), 1);
}
