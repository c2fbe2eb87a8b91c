//! Several members in one process.

use super::{address, assert_value, directory, put};
use rusd::pb::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};
use rusd::{Cluster, ErrorKind, Member};
use rusd_testkit::client::Client;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports};
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_fails_over_and_restarts_with_its_data() {
    // Spawned, so that the futures must be `Send`.
    tokio::spawn(fail_over_and_restart()).await.expect("no panic");
}

pub async fn fail_over_and_restart() {
    let mut cluster = Cluster::start(3).await.expect("it starts");
    let urls = cluster.client_urls();
    let first = cluster.leader().await.expect("a leader");
    put(&urls[first], "a", "1").await;

    cluster.stop_member_now(first).await.expect("it stops");
    let second = cluster.leader().await.expect("an election");
    assert_ne!(second, first);
    put(&urls[second], "b", "2").await;

    cluster.start_member(first).await.expect("it returns");
    cluster.stop_member(second).await.expect("it stops");
    put(&urls[first], "c", "3").await;

    cluster.stop_all().await.expect("all stop");
    assert_eq!(cluster.members().count(), 0);
    cluster.start_all().await.expect("all return");
    for url in &urls {
        for (key, value) in [("a", "1"), ("b", "2"), ("c", "3")] {
            assert_value(url, key, value).await;
        }
    }
    let dir = cluster.dir().to_owned();
    cluster.shutdown().await.expect("it stops");
    assert!(!dir.exists());
}

#[tokio::test]
async fn a_cancelled_start_frees_the_member() {
    let mut cluster = Cluster::start(2).await.expect("it starts");
    let url = cluster.member(0).expect("it runs").peer_url().to_owned();
    cluster.stop_all().await.expect("all stop");
    let is_bound = || async { TcpStream::connect(address(&url)).await.ok() };
    tokio::select! {
        started = cluster.start_member(0) => panic!("it has no quorum: {started:?}"),
        _ = eventually("the peer port", is_bound) => {}
    }
    cluster.start_all().await.expect("its ports and data are free");
}

#[tokio::test]
async fn a_member_joins_and_learns_of_its_removal() {
    let dir = directory();
    let builder = |name| Member::builder(dir.path().join(name)).name(name);
    let first = builder("a").start().await.expect("it starts");
    put(first.client_url(), "a", "1").await;
    let mut client = Client::long_timeout(first.client_url());
    let url = format!("http://127.0.0.1:{}", ports::free());
    let add = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner: true };
    client.cluster.member_add(add).await.expect("it is added");
    let joining = builder("b")
        .listen_peer_url(&url)
        .initial_cluster([("a", first.peer_url()), ("b", url.as_str())])
        .join_existing(true);
    let second = joining.clone().start().await.expect("it joins");
    assert_eq!(second.leader_id(), Some(first.id()));

    let remove = MemberRemoveRequest { id: second.id() };
    client.cluster.member_remove(remove).await.expect("it is removed");
    let error = tokio::time::timeout(TEST_TIMEOUT, second.failed()).await.expect("it stops");
    assert_eq!(error.kind(), ErrorKind::Removed, "{error}");
    assert_eq!(second.leader_id(), None);
    assert_eq!(joining.start().await.expect_err("it stays out").kind(), ErrorKind::Removed);
    assert_eq!(second.shutdown().await.expect_err("it has failed").kind(), ErrorKind::Removed);
    assert_value(first.client_url(), "a", "1").await;
}

#[tokio::test]
async fn a_member_that_lost_its_data_is_rejected() {
    let mut cluster = Cluster::start(3).await.expect("it starts");
    cluster.stop_member(2).await.expect("it stops");
    std::fs::remove_dir_all(cluster.dir().join("m3")).expect("its data is deleted");
    let error = cluster.start_member(2).await.expect_err("it has lost its votes");
    assert_eq!(error.kind(), ErrorKind::Membership, "{error}");
}

#[tokio::test]
async fn a_cluster_continues_in_its_directory() {
    let dir = directory();
    let builder = |size| Cluster::builder(size).dir(dir.path());
    let cluster = builder(2).start().await.expect("it starts");
    let urls = cluster.client_urls();
    put(&urls[0], "a", "1").await;
    drop(cluster);
    let _cluster = builder(2).start().await.expect("it starts again");
    assert_value(&urls[1], "a", "1").await;
    for size in [0, 3] {
        assert_eq!(
            builder(size).start().await.expect_err("a wrong size").kind(),
            ErrorKind::Config
        );
    }
}
