//! Mixed-version clusters: releases differ in the peer protocol they announce and in the commands
//! they support.

use pb::downgrade_request::DowngradeAction::{Cancel, Enable, Validate};
use prost::Message;
use rusd::pb::etcdserverpb as pb;
use rusd_storage::command::{Proposal, Put, proposal::Command};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{CALM, QUICK, grow, newcomer, retry, start_joining, wait_equal};
use rusd_testkit::store::altered::alter;
use rusd_testkit::swaps::{
    KEY, delta_bytes, pod, swap, uses_deltas, wait_for_delta, wait_for_purge,
};

/// Sets which versions of the peer protocol a member announces, from the oldest to the newest.
fn announce(cluster: &mut Cluster, member: usize, versions: &str) {
    cluster.members[member].environment.push(("RUSD_TEST_PROTOCOL".into(), versions.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_mixes_two_protocol_versions() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    for member in 0..3 {
        cluster.terminate(member).await;
        announce(&mut cluster, member, "1-8");
        cluster.start(member);
        cluster.wait_ready(member).await;
        for asked in 0..3 {
            let client = cluster.client(asked);
            retry("a write", || async {
                client.put(format!("k{member}"), asked.to_string()).await
            })
            .await;
        }
        wait_equal(&cluster, &[0, 1, 2]).await;
    }
    // A member of the old release may still join, since all members speak its version.
    let old = grow(&mut cluster, 0, &QUICK, &[0, 1, 2]).await;
    wait_equal(&cluster, &[0, 1, 2, old]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_without_a_common_version_are_rejected() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    cluster.kill(2);
    announce(&mut cluster, 2, "8-9");
    cluster.start(2);
    let client = cluster.client(0);
    eventually("a refusal", || async {
        cluster.log(0).contains("verdict\":\"OtherVersion").then_some(())
    })
    .await;
    retry("a write of the other two", || async { client.put("k", "v").await }).await;
    assert!(cluster.client(2).status().await.is_err(), "it must not serve");
    cluster.kill(2);

    let joining = newcomer(&mut cluster, &QUICK);
    retry("added", || rusd_testkit::operator::add(&cluster, 0, joining, true)).await;
    announce(&mut cluster, joining, "8-9");
    start_joining(&mut cluster, joining, &[0, 1, 2]);
    let status = cluster.members[joining].process().wait().await;
    assert_eq!(status.code(), Some(1));
    assert!(
        cluster.log(joining).contains("incompatible with current running cluster"),
        "{}",
        cluster.log(joining)
    );
}

/// Downgrade is a command that the first release doesn't support; such a member would fail
/// permanently on the entry.
#[tokio::test(flavor = "multi_thread")]
async fn no_member_gets_a_command_that_it_cannot_read() {
    let ask = |client: &Client, action| {
        let mut maintenance = client.maintenance.clone();
        let request = pb::DowngradeRequest { action: action as i32, version: "3.6".into() };
        async move { maintenance.downgrade(request).await.map(|answer| answer.into_inner().version) }
    };
    let mut cluster = Cluster::prepare(3, &QUICK);
    announce(&mut cluster, 2, "1-1");
    cluster.start_all();
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    eventually("a version", || async {
        (!client.status().await.ok()?.storage_version.is_empty()).then_some(())
    })
    .await;
    assert_eq!(ask(&client, Validate).await.expect("it could begin"), "3.7");
    let refused = ask(&client, Enable).await.expect_err("a member couldn't read it");
    assert_eq!(
        (refused.code(), refused.message()),
        (tonic::Code::FailedPrecondition, "etcdserver: not capable")
    );

    cluster.terminate(2).await;
    announce(&mut cluster, 2, "1-2");
    cluster.start(2);
    cluster.wait_ready(2).await;
    retry("enabled", || ask(&client, Enable)).await;
    retry("cancelled", || ask(&client, Cancel)).await;
    wait_equal(&cluster, &[0, 1, 2]).await;

    // The entry stays in the log, so a member that can't read it is rejected, whether new or
    // existing.
    let joining = newcomer(&mut cluster, &QUICK);
    retry("added", || rusd_testkit::operator::add(&cluster, 0, joining, true)).await;
    announce(&mut cluster, joining, "1-1");
    start_joining(&mut cluster, joining, &[0, 1, 2]);
    assert_eq!(cluster.members[joining].process().wait().await.code(), Some(1));
    assert!(
        cluster.log(joining).contains("incompatible with current running cluster"),
        "{}",
        cluster.log(joining)
    );
    cluster.terminate(2).await;
    announce(&mut cluster, 2, "1-1");
    cluster.start(2);
    eventually("a refusal", || async {
        cluster.log(0).contains("verdict\":\"OtherVersion").then_some(())
    })
    .await;
    retry("a write of the other two", || async { client.put("k", "v").await }).await;
}

/// Earlier releases apply some permission grants differently. While one is in the cluster, all
/// members use the old behaviour.
#[tokio::test(flavor = "multi_thread")]
async fn members_of_two_releases_agree_on_roles() {
    let mut cluster = Cluster::prepare(3, &QUICK);
    announce(&mut cluster, 2, "1-2");
    cluster.start_all();
    cluster.wait_all().await;
    let run = |cluster: &Cluster, args: &str| {
        let ended = cluster.etcdctl(&args.split(' ').collect::<Vec<_>>());
        assert_eq!(ended.code, Some(0), "{args}: {}", ended.stderr);
        ended.stdout
    };
    let grant = |cluster: &Cluster, role: &str| {
        for args in [
            "add ROLE",
            "grant-permission ROLE read a",
            "grant-permission ROLE read a b",
            "grant-permission ROLE write a b",
        ] {
            run(cluster, &format!("role {}", args.replace("ROLE", role)));
        }
        run(cluster, &format!("role get {role}"))
            .split_once("KV Read:")
            .expect("what may be read")
            .1
            .to_owned()
    };
    let made = grant(&cluster, "before");
    assert!(made.starts_with("\n\ta\nKV Write:\n\t[a, b)"), "{made}");
    cluster.terminate(2).await;
    announce(&mut cluster, 2, "1-3");
    cluster.start(2);
    cluster.wait_ready(2).await;
    // All members must first learn of the upgrade.
    eventually("a range to read", || async {
        run(&cluster, "role delete before");
        grant(&cluster, "before").starts_with("\n\ta\n\t[a, b)").then_some(())
    })
    .await;
    cluster.terminate(2).await;
    announce(&mut cluster, 2, "1-2");
    cluster.start(2);
    eventually("a refusal", || async {
        cluster.log(0).contains("verdict\":\"OtherVersion").then_some(())
    })
    .await;
}

/// A later release has written a command to the log that this one can't apply. If a member skipped
/// it, its state would differ from that of the others.
#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_kind_of_entry_stops_the_member() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    for number in 0..5 {
        client.put(format!("k{number}"), "v").await.expect("a put");
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster.kill(1);
    // This is field 200 with a length of 1, which is no known kind of proposal.
    alter(&cluster.members[1].data_dir, |_| vec![0xc2, 0x0c, 0x01, 0x00]);
    cluster.start(1);
    let status = cluster.members[1].process().wait().await;
    let log = cluster.log(1);
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("holds a command unknown to this version"), "{log}");
    retry("a write of the other two", || async { client.put("k", "v").await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deltas_are_used_only_while_every_member_has_chosen_format_3() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    for member in 0..3 {
        wait_for_delta(&cluster, member).await;
    }
    let encoded = cluster.metric(2, "rusd_delta_encoded_bytes_total").await.expect("a counter");
    assert!(encoded > 0.0 && encoded * 20.0 < delta_bytes(&cluster, 2).await, "{encoded} bytes");
    cluster.kill(2);
    wait_for_delta(&cluster, 0).await;
    assert_eq!(cluster.metric(0, "rusd_log_has_deltas").await, Some(1.0));

    // It returns with deltas in its log, and more to catch up on.
    cluster.members[2].flags.push("--rusd-storage-format=2".into());
    cluster.start(2);
    cluster.wait_ready(2).await;
    for member in 0..3 {
        assert!(!uses_deltas(&cluster, member).await, "through member {member}");
        wait_for_purge(&cluster, member).await;
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
}

/// Its delta would fail on every healthy member, and stop them all.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_another_base_sends_the_whole_value() {
    let mut cluster = Cluster::running(3, &CALM).await;
    let leader = cluster.wait_leader().await;
    let follower = (leader + 1) % 3;
    let client = Client::long_timeout(&cluster.members[leader].client_url());
    client.put(KEY, "right").await.expect("a put");
    // The alteration needs the put in the follower's log on disk, so the quorum depends on it.
    cluster.kill((leader + 2) % 3);
    client.put("later", "v").await.expect("a put");
    cluster.kill(follower);
    alter(&cluster.members[follower].data_dir, |put| {
        let put = Put { value: pod(0).into(), ..put };
        Proposal { command: Some(Command::Put(put)), ..Proposal::default() }.encode_to_vec()
    });
    cluster.start(follower);
    cluster.wait_ready(follower).await;
    cluster.make_leader(leader).await;
    let diverged = cluster.client(follower);
    assert_eq!(retry("a read", || diverged.get(KEY)).await, Some(pod(0)));
    let value = swap(&cluster, follower).await;
    assert_eq!(retry("a read", || client.get(KEY)).await, Some(value));
}
