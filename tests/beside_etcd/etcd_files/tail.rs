//! A takeover makes the same of etcd's log as etcd, whether the database has applied it or not.

use crate::conformance::build::{Op, grant, put, then};
use crate::etcd_files::dataset::{etcd_cluster, read_contents};
use rusd::pb::etcdserverpb::{AlarmRequest, AuthenticateRequest, PutRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{add, add_with_retry, members, remove_with_retry};
use rusd_testkit::{rusd, tool};

fn client(cluster: &Cluster) -> Client {
    Client::long_timeout(&cluster.members[0].client_url())
}

fn ctl(cluster: &Cluster, line: &str) -> String {
    let line = format!("--dial-timeout=30s --command-timeout=30s {line}");
    let output = rusd_testkit::client::etcdctl(
        &cluster.endpoints()[..1],
        &line.split(' ').collect::<Vec<_>>(),
    );
    assert_eq!(output.code, Some(0), "{line}: {output:?}");
    output.stdout
}

async fn start(cluster: &mut Cluster) {
    cluster.start(0);
    cluster.wait_ready(0).await;
}

/// Takes over this etcd after `work`, and again with the database from before it.
async fn compare(etcd: &str, work: impl AsyncFnOnce(&mut Cluster)) {
    let mut cluster = etcd_cluster(1, &["--bcrypt-cost=4"]);
    cluster.members[0].binary = tool(etcd);
    start(&mut cluster).await;
    ctl(&cluster, "role add r");
    client(&cluster).lease.lease_grant(grant(7, 3600)).await.expect("a lease");
    ctl(&cluster, "put a0 v --lease=7");
    cluster.terminate(0).await;
    let member = cluster.members[0].data_dir.join("member");
    let before = std::fs::read(member.join("snap/db")).expect("a database");
    start(&mut cluster).await;
    work(&mut cluster).await;
    let state = async |cluster: &Cluster| {
        let client = client(cluster);
        (
            read_contents(&client).await,
            members(&client).await.expect("members"),
            ctl(cluster, "role get r"),
        )
    };
    let expected = state(&cluster).await;
    cluster.terminate(0).await;
    cluster.members[0].binary = rusd();
    for round in ["applied", "unapplied"] {
        start(&mut cluster).await;
        assert_eq!(state(&cluster).await, expected, "{round}");
        cluster.kill(0);
        std::fs::remove_dir_all(&member).expect("removed");
        std::fs::rename(member.with_extension("etcd"), &member).expect("renamed");
        std::fs::write(member.join("snap/db"), &before).expect("written");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grants_and_the_leased_and_nested_txns_of_a_user() {
    requests_of_a_user("etcd").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_and_rejected_membership_changes_are_followed() {
    membership_changes("etcd").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make check ONLY=mixed"]
async fn the_same_from_older_releases() {
    for etcd in ["former-etcd", "oldest-etcd"] {
        requests_of_a_user(etcd).await;
        membership_changes(etcd).await;
    }
}

async fn requests_of_a_user(etcd: &str) {
    Box::pin(compare(etcd, async |cluster| {
        for line in [
            "role grant-permission r read a",
            "role grant-permission r read a b",
            "role grant-permission r write a b",
            "user add root:p",
            "user add ann:p",
            "user grant-role ann r",
            "user grant-role root root",
            "auth enable",
        ] {
            ctl(cluster, line);
        }
        let mut client = client(cluster);
        let login = AuthenticateRequest { name: "ann".into(), password: "p".into() };
        let token = client.auth.authenticate(login).await.expect("a login").into_inner().token;
        let leased = |key| PutRequest { lease: 7, prev_kv: true, ..put(key, "v") }.op();
        for (operation, is_allowed) in
            [(leased("a1"), true), (then(vec![leased("a2")]).op(), true), (leased("z"), false)]
        {
            let mut request = tonic::Request::new(then(vec![operation]));
            request.metadata_mut().insert("token", token.parse().expect("ASCII"));
            assert_eq!(client.kv.txn(request).await.is_ok(), is_allowed);
        }
        ctl(cluster, "--user=root:p auth disable");
    }))
    .await;
}

async fn membership_changes(etcd: &str) {
    Box::pin(compare(etcd, async |cluster| {
        let [first, second, third] = [(); 3].map(|()| cluster.add(&[]));
        let id = add_with_retry(cluster, 0, first, true).await;
        add(cluster, 0, first, false).await.expect_err("the URL is taken");
        add(cluster, 0, first, true).await.expect_err("the URL is taken");
        add(cluster, 0, second, true).await.expect_err("too many learners");
        remove_with_retry(cluster, 0, id).await;
        add_with_retry(cluster, 0, third, true).await;
        add(cluster, 0, third, false).await.expect_err("the URL is taken");
    }))
    .await;
}

/// Patch releases disagree on a nested put under NOSPACE.
#[tokio::test(flavor = "multi_thread")]
async fn an_entry_with_an_unknown_outcome_is_left_to_etcd() {
    let mut cluster = etcd_cluster(1, &[]);
    start(&mut cluster).await;
    let no_space = AlarmRequest { action: 1, member_id: 1, alarm: 1 };
    client(&cluster).maintenance.alarm(no_space).await.expect("an alarm");
    cluster.terminate(0).await;
    let database = cluster.members[0].data_dir.join("member/snap/db");
    let before = std::fs::read(&database).expect("a database");
    start(&mut cluster).await;
    let nested = then(vec![then(vec![put("k", "v").op()]).op()]);
    client(&cluster).kv.txn(nested).await.expect_err("no space");
    cluster.kill(0);
    std::fs::write(database, before).expect("written");
    cluster.members[0].binary = rusd();
    cluster.start(0);
    assert!(!cluster.wait_ready_or_exit(0).await);
    assert!(cluster.log(0).contains("only etcd can apply it"), "{}", cluster.log(0));
    for binary in [tool("etcd"), rusd()] {
        cluster.members[0].binary = binary;
        start(&mut cluster).await;
        assert_eq!(client(&cluster).get("k").await.expect("a read"), None);
        cluster.terminate(0).await;
    }
}
