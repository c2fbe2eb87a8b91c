//! Offline takeover: rusd starts with etcd's flags on an etcd data dir.

use crate::etcd_files::dataset::{etcd_cluster, fill, read_contents, rng};
use rusd::pb::etcdserverpb::{MemberAddRequest, MemberListRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{eventually, rusd, tool};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

fn switch_binary(cluster: &mut Cluster, program: std::path::PathBuf) {
    cluster.members.iter_mut().for_each(|member| member.binary = program.clone());
}

async fn ids(client: &Client) -> (u64, Vec<(u64, String, Vec<String>, bool)>) {
    let list = client
        .cluster
        .clone()
        .member_list(MemberListRequest { linearizable: true })
        .await
        .expect("members")
        .into_inner();
    let member = |member: rusd::pb::etcdserverpb::Member| {
        (member.id, member.name, member.peer_ur_ls, member.is_learner)
    };
    (list.header.expect("a header").cluster_id, list.members.into_iter().map(member).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_switches_to_rusd_and_back() {
    let mut cluster = etcd_cluster(1, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, 2000, &mut rng()).await;
    let (expected, members) = (read_contents(&client).await, ids(&client).await);
    cluster.terminate(0).await;

    switch_binary(&mut cluster, rusd());
    cluster.start_all();
    cluster.wait_all().await;
    assert_eq!(read_contents(&client).await, expected);
    assert_eq!(ids(&client).await, members);
    let revision = client.put("after", "all").await.expect("it goes on");
    assert_eq!(revision, expected.revision + 1);
    cluster.terminate(0).await;
    // A second start finds its own data.
    cluster.start_all();
    cluster.wait_all().await;
    assert_eq!(client.get("after").await.expect("an answer"), Some(b"all".to_vec()));
    cluster.terminate(0).await;

    // An etcd started by mistake exits without changing anything.
    switch_binary(&mut cluster, tool("etcd"));
    cluster.start(0);
    assert!(!cluster.members[0].process().wait().await.success());
    switch_binary(&mut cluster, rusd());
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(client.get("after").await.expect("an answer"), Some(b"all".to_vec()));
    cluster.terminate(0).await;

    // Rollback: the old data is unchanged.
    let data_dir = cluster.members[0].data_dir.clone();
    std::fs::remove_dir_all(data_dir.join("member")).expect("removed");
    std::fs::rename(data_dir.join("member.etcd"), data_dir.join("member")).expect("renamed");
    switch_binary(&mut cluster, tool("etcd"));
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(read_contents(&client).await, expected);
}

/// Writes until it is stopped, and counts what was acknowledged.
async fn write(client: Client, name: usize, stop: Arc<AtomicBool>, acknowledged: Arc<AtomicUsize>) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed)
            || client.put(format!("w/{name}/{number:06}"), number.to_string()).await.is_err()
        {
            return;
        }
        acknowledged.store(number + 1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_after_kill_9() {
    for count in [1, 3] {
        let mut cluster = etcd_cluster(count, &[]);
        cluster.start_all();
        cluster.wait_all().await;
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged: Vec<Arc<AtomicUsize>> = (0..8).map(|_| Arc::default()).collect();
        let writers: Vec<_> = acknowledged
            .iter()
            .enumerate()
            .map(|(name, acknowledged)| {
                let client = Client::new(&cluster.members[name % count].client_url());
                tokio::spawn(write(client, name, stop.clone(), acknowledged.clone()))
            })
            .collect();
        eventually("writes", || async {
            acknowledged.iter().all(|count| count.load(Ordering::Relaxed) > 200).then_some(())
        })
        .await;
        (0..count).for_each(|member| cluster.kill(member));
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.await.expect("it ends");
        }
        switch_binary(&mut cluster, rusd());
        cluster.start_all();
        cluster.wait_all().await;
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for (name, count) in acknowledged.iter().enumerate() {
            for number in 0..count.load(Ordering::Relaxed) {
                let found = client.get(format!("w/{name}/{number:06}")).await.expect("an answer");
                assert_eq!(
                    found,
                    Some(number.to_string().into_bytes()),
                    "writer {name}, write {number} of {count:?}"
                );
            }
        }
        // Members agree although their databases had applied different entries.
        let first = read_contents(&client).await;
        for (member, host) in cluster.members.iter().enumerate().skip(1) {
            let other = Client::long_timeout(&host.client_url());
            assert_eq!(
                read_contents(&other).await.hashes.last(),
                first.hashes.last(),
                "member {member}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_and_a_restored_dir_are_taken_over_too() {
    let mut cluster = etcd_cluster(1, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    let learner = cluster.add(&["--initial-cluster-state=existing"]);
    cluster.members[learner].binary = tool("etcd");
    let request = MemberAddRequest {
        peer_ur_ls: vec![cluster.members[learner].peer_url()],
        is_learner: true,
    };
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.cluster.clone().member_add(request).await.expect("added");
    cluster.initial_cluster = cluster.peers();
    cluster.start(learner);
    cluster.wait_ready(learner).await;
    fill(&client, 100, &mut rng()).await;
    let (expected, members) = (read_contents(&client).await, ids(&client).await);
    assert!(members.1.iter().any(|member| member.3), "one is a learner: {members:?}");
    for member in [learner, 0] {
        cluster.terminate(member).await;
    }
    switch_binary(&mut cluster, rusd());
    cluster.start_all();
    cluster.wait_all().await;
    assert_eq!((read_contents(&client).await, ids(&client).await), (expected, members));
}

/// etcd 3.5.1 to 3.5.19 logged a promotion, but left the member a learner in the database.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_the_database_calls_a_learner_stays_a_voter() {
    // The second client URL only reserves bytes in the member's record.
    let (spare, stale) = (r#","http://127.0.0.1:9"]"#, r#"],"isLearner":    true"#);
    let mut cluster = etcd_cluster(1, &[]);
    let urls = format!("{},http://127.0.0.1:9", cluster.members[0].client_url());
    cluster.members[0].flags.push(format!("--advertise-client-urls={urls}"));
    cluster.start_all();
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put("k", "v").await.expect("a write");
    let members = ids(&client).await;
    cluster.terminate(0).await;
    let path = cluster.members[0].data_dir.join("member/snap/db");
    let mut database = std::fs::read(&path).expect("etcd's database");
    let is_spare = |at: &usize| database[*at..].starts_with(spare.as_bytes());
    let records: Vec<usize> = (0..database.len()).filter(is_spare).collect();
    assert!(!records.is_empty());
    for at in records {
        database[at..at + spare.len()].copy_from_slice(stale.as_bytes());
    }
    std::fs::write(&path, database).expect("it is writable");
    switch_binary(&mut cluster, rusd());
    cluster.start_all();
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put("k", "w").await.expect("it is its own quorum");
    assert_eq!(ids(&client).await, members);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_start_begins_again_and_a_running_etcd_is_left_alone() {
    let mut cluster = etcd_cluster(1, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, 3000, &mut rng()).await;
    let expected = read_contents(&client).await;

    // Another port, but the same directory.
    let mut second = Cluster::prepare(1, &[]);
    second.members[0].data_dir = cluster.members[0].data_dir.clone();
    second.start(0);
    assert!(!second.members[0].process().wait().await.success());
    assert!(second.log(0).contains("an etcd is running on this database"), "{}", second.log(0));
    assert_eq!(read_contents(&client).await, expected);

    cluster.terminate(0).await;
    switch_binary(&mut cluster, rusd());
    // Kill it a little later each time, until one attempt completes.
    let aside = cluster.members[0].data_dir.join("member.etcd");
    for round in 0.. {
        cluster.start(0);
        cluster.members[0].process().wait_line("starting a member").await;
        tokio::time::sleep(std::time::Duration::from_millis(15 * round)).await;
        cluster.kill(0);
        if aside.exists() {
            break;
        }
    }
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(read_contents(&client).await, expected);
}
