//! What a canary serves, and how it recovers from faults.

use crate::conformance::build::{compact, range};
use crate::etcd_files::dataset::{fill, rng};
use crate::etcd_files::load::Load;
use crate::mixed::harness::{Etcd, Trial, rusd_at, secure};
use crate::mixed::to_etcd::{expect, to_etcd};
use futures::StreamExt;
use rand::RngExt;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use rusd_testkit::client::{Client, http_request};
use rusd_testkit::operator::{add_with_retry, ctl, error_of, http, remove_with_retry};
use rusd_testkit::shim::Shim;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use std::fs;
use std::path::Path;
use std::process::Command;
use tonic::Streaming;

for_each_version!(core: serves_an_old_cluster_with_tls_and_users);
for_each_version!(
    long: follows_through_kills_pauses_and_elections,
    catches_up_by_snapshot,
    exits_with_damaged_data_and_can_be_replaced,
    refuses_to_start_by_mistake,
);

async fn watch(mut client: Client, key: &'static str, from: i64) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: key.into(), start_revision: from, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let mut responses = client.watch.watch(requests).await.expect("a stream").into_inner();
    assert!(responses.message().await.expect("a response").expect("it is open").created);
    responses
}

async fn assert_events(watch: &mut Streaming<WatchResponse>, revisions: &[i64]) {
    let mut seen = Vec::new();
    while seen.len() < revisions.len() {
        let response = tokio::time::timeout(TEST_TIMEOUT, watch.message()).await.expect("in time");
        let events = response.expect("a response").expect("it is open").events;
        seen.extend(events.into_iter().filter_map(|event| Some(event.kv?.mod_revision)));
    }
    assert_eq!(seen, revisions);
}

async fn assert_same_keys(trial: &Trial) {
    trial.caught_up().await;
    let read = async |member| {
        let all = RangeRequest { serializable: true, ..range("\0", "\0") };
        trial.client(member).kv.range(all).await.expect("all keys").into_inner().kvs
    };
    assert!(read(0).await == read(trial.canary).await, "the keys differ");
}

/// Runs a client command of rusd against a member, and returns its output.
fn output(trial: &Trial, member: usize, line: &str) -> String {
    let ran = rusd_at(&trial.cluster, member, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
    ran.stdout
}

async fn serves_an_old_cluster_with_tls_and_users(etcd: Etcd) {
    let mut trial = Trial::with_short_log(etcd, 3);
    secure(&mut trial.cluster);
    trial.start_etcd().await;
    let writer = trial.client(0);
    fill(&writer, 300, &mut rng()).await;
    let first = writer.put("a", "before").await.expect("a write");
    trial.purge_log().await;
    trial.add_learner().await;
    trial.start_canary().await;
    assert!(trial.sent_a_snapshot());
    let canary = trial.canary;

    let mut events = watch(trial.client(canary), "a", first).await;
    let second = writer.put("a", "after").await.expect("a write");
    assert_eq!(trial.client(canary).get("a").await.expect("a read"), Some(b"after".to_vec()));
    assert_events(&mut events, &[first, second]).await;
    assert_same_keys(&trial).await;
    // Tools that visit every member must not depend on the canary.
    assert_eq!(output(&trial, 0, "ctl endpoint status --cluster").lines().count(), 3);

    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        output(&trial, 0, &format!("ctl {line}"));
    }
    // Root is known by its certificate.
    let history = output(&trial, canary, "history a");
    assert!(history.contains("+ before") && history.contains("+ after"), "{history}");
    let top = output(&trial, canary, "top --once --interval=200ms /registry/");
    assert!(top.contains("/registry/pods/"), "{top}");
    let status = rusd_at(&trial.cluster, canary, &["status"]);
    assert!(status.stdout.contains("Canary m3: "), "{status:?}");

    let get = |arguments: &[&str]| {
        let command = ["get", "--dial-timeout=30s", "--command-timeout=30s"];
        ctl(&trial.cluster, &[canary], &[&command[..], arguments].concat())
    };
    assert_eq!(get(&["a", "--user=ann:secret", "--consistency=s"]).stdout, "a\nafter\n");
    assert_eq!(error_of(&get(&["half", "--user=ann:secret"])), "etcdserver: permission denied");
    assert_eq!(error_of(&get(&["a", "--consistency=s"])), "etcdserver: user name is empty");
    output(&trial, 0, "ctl user revoke-role ann reader");
    output(&trial, canary, "ctl get a");
    assert_eq!(error_of(&get(&["a", "--user=ann:secret"])), "etcdserver: permission denied");
    output(&trial, 0, "ctl auth disable");

    remove_with_retry(&trial.cluster, 0, trial.id).await;
    trial.assert_exits(0, "permanently removed from the cluster").await;
}

async fn follows_through_kills_pauses_and_elections(etcd: Etcd) {
    let mut rng = rng();
    let mut trial = Trial::running(etcd, 3, &[]).await;
    let canary = trial.canary;
    let load = Load::on(&trial.cluster.endpoints()[..canary]).await;
    for leader in 0..3 {
        load.wait_for_writes(rng.random_range(1..30)).await;
        trial.cluster.kill(canary);
        trial.assert_unharmed().await;
        trial.start_canary().await;
        trial.cluster.stop(canary);
        load.wait_for_writes(rng.random_range(1..200)).await;
        trial.assert_unharmed().await;
        trial.cluster.resume(canary);
        trial.cluster.make_leader(leader).await;
        trial.accept_term().await;
        trial.caught_up().await;
    }
    trial.assert_unharmed().await;
    load.end().await;

    // Only the leader and the canary get this entry, and the next leader overwrites it.
    trial.caught_up().await;
    trial.cluster.kill(0);
    trial.cluster.kill(1);
    trial.cluster.client(2).put("uncommitted", "").await.expect_err("no quorum");
    trial.cluster.kill(2);
    trial.cluster.start(0);
    trial.cluster.start(1);
    trial.accept_term().await;
    assert_same_keys(&trial).await;
    assert_eq!(trial.client(canary).get("uncommitted").await.expect("a read"), None);
    trial.assert_unharmed().await;
}

async fn catches_up_by_snapshot(etcd: Etcd) {
    let mut trial = Trial::with_short_log(etcd, 1);
    trial.start().await;
    let mut writer = trial.client(0);
    let first = writer.put("a", "1").await.expect("a write");
    let mut events = watch(trial.client(trial.canary), "a", first).await;
    assert_events(&mut events, &[first]).await;
    assert!(!trial.sent_a_snapshot());

    trial.cluster.stop(trial.canary);
    // The leader sends up to 512 appends without a response.
    for _ in 0..600 {
        writer.put("filler", "").await.expect("a write");
    }
    let missed = writer.put("a", "2").await.expect("a write");
    writer.kv.compact(compact(first)).await.expect("compacted");
    trial.purge_log().await;
    trial.cluster.resume(trial.canary);
    assert_same_keys(&trial).await;
    assert!(trial.sent_a_snapshot());
    let last = writer.put("a", "3").await.expect("a write");
    assert_events(&mut events, &[missed, last]).await;

    trial.cluster.kill(trial.canary);
    trial.start_canary().await;
    assert_same_keys(&trial).await;
    trial.assert_unharmed().await;
}

/// Flips bits throughout the database and the segments below this path.
fn corrupt(path: &Path) {
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("a directory") {
            corrupt(&entry.expect("an entry").path());
        }
    } else if path.ends_with("db") || path.extension().is_some_and(|it| it == "segment") {
        let mut bytes = fs::read(path).expect("a file");
        for byte in bytes.iter_mut().step_by(101) {
            *byte ^= 1;
        }
        fs::write(path, bytes).expect("written");
    }
}

async fn exits_with_damaged_data_and_can_be_replaced(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 1, &[]);
    let canary = trial.canary;
    let data = trial.cluster.members[canary].data_dir.clone();
    let shim = Shim::new(&trial.cluster.root().join("faults")).expect("a C compiler");
    trial.cluster.members[canary].environment = shim.environment(&data);
    trial.start().await;
    fill(&trial.client(0), 100, &mut rng()).await;
    trial.caught_up().await;

    shim.fail_syncs(libc::EIO);
    trial.assert_unharmed().await;
    trial.assert_exits(1, "Input/output error").await;
    shim.heal();
    let old = data.with_extension("old");
    assert!(Command::new("cp").arg("-a").args([&data, &old]).status().expect("cp").success());
    trial.start_canary().await;
    // The second write makes sure that the leader has the acknowledgement of the first.
    trial.caught_up().await;
    trial.caught_up().await;

    trial.cluster.terminate(canary).await;
    corrupt(&data);
    trial.cluster.start(canary);
    trial.assert_exits(1, "corrupt").await;

    fs::remove_dir_all(&data).expect("wiped");
    fs::rename(&old, &data).expect("rolled back");
    trial.cluster.start(canary);
    trial.assert_exits(1, "lost entries that it had acknowledged").await;

    fs::remove_dir_all(&data).expect("wiped");
    trial.cluster.start(canary);
    trial.assert_exits(1, "has already been bootstrapped").await;

    remove_with_retry(&trial.cluster, 0, trial.id).await;
    trial.add_learner().await;
    trial.start_canary().await;
    assert_same_keys(&trial).await;
    trial.assert_unharmed().await;
}

async fn refuses_to_start_by_mistake(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 2, &[]);
    let canary = trial.canary;
    trial.start_etcd().await;
    let voter = add_with_retry(&trial.cluster, 0, canary, false).await;
    trial.assert_unharmed().await;
    trial.cluster.initial_cluster = trial.cluster.peers();
    trial.cluster.start(canary);
    trial.assert_exits(1, "is a voter").await;
    remove_with_retry(&trial.cluster, 0, voter).await;

    trial.add_learner().await;
    let flags = trial.cluster.members[canary].flags.clone();
    for reason in ["--rusd-canary", "belongs to a canary"] {
        trial.cluster.members[canary].flags.retain(|flag| flag != "--rusd-canary");
        trial.cluster.start(canary);
        trial.assert_exits(1, reason).await;
        trial.cluster.members[canary].flags.clone_from(&flags);
        trial.start_canary().await;
        trial.cluster.kill(canary);
    }

    expect(&to_etcd(&trial.cluster, canary, etcd, &["--force"]), 1, "this is a canary");

    // It was removed while it was down.
    remove_with_retry(&trial.cluster, 0, trial.id).await;
    trial.cluster.start(canary);
    trial.assert_exits(0, "permanently removed from the cluster").await;

    trial.cluster.members[canary].data_dir = trial.cluster.members[0].data_dir.clone();
    trial.cluster.start(canary);
    trial.assert_exits(1, "is not a canary's").await;
}

/// A stand-in takes etcd's port, and repeats its member list with another version.
#[tokio::test(flavor = "multi_thread")]
async fn refuses_an_untested_version() {
    let mut trial = Trial::prepare(Etcd::V3_7, 1, &[]);
    trial.start_etcd().await;
    trial.add_learner().await;
    let url = trial.cluster.members[0].peer_url();
    let (_, members) = http_request(&url, "GET", "/members", "").await.expect("the members");
    let header = trial.client(0).status().await.expect("a status").header.expect("a header");
    let members = ([("X-Etcd-Cluster-ID", format!("{:x}", header.cluster_id))], members);
    trial.cluster.kill(0);
    for (server, cluster) in [("3.4.37", "3.4.0"), ("3.8.0", "3.7.0"), ("4.5.0", "4.5.0")] {
        let version = serde_json::json!({"etcdserver": server, "etcdcluster": cluster});
        let routes = axum::Router::new()
            .route("/members", axum::routing::get(members.clone()))
            .route("/version", axum::routing::get(version.to_string()));
        let address = ("127.0.0.1", trial.cluster.members[0].peer_port);
        let listener = tokio::net::TcpListener::bind(address).await.expect("etcd's port");
        trial.cluster.start(trial.canary);
        tokio::select! {
            ended = axum::serve(listener, routes) => panic!("the stand-in ended: {ended:?}"),
            () = trial.assert_exits(1, "untested etcd version") => {}
        }
    }
    trial.cluster.kill(trial.canary);
    trial.start_etcd().await;
    remove_with_retry(&trial.cluster, 0, trial.id).await;
    trial.assert_unharmed().await;
}

/// etcd changes its cluster version, and ends a downgrade, only once every member agrees.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make check ONLY=mixed"]
async fn does_not_hold_back_an_upgrade_or_a_downgrade_of_etcd() {
    let mut trial = Trial::running(Etcd::V3_5, 1, &[]).await;
    let url = trial.cluster.members[0].client_url();
    let wait_version = async |name: &str, etcd: Etcd| {
        eventually(name, || async {
            (http(&url, "/version").await?[name] == format!("{}.0", etcd.version())).then_some(())
        })
        .await;
    };
    for next in [Etcd::V3_6, Etcd::V3_5, Etcd::V3_6, Etcd::V3_7] {
        if next == Etcd::V3_5 {
            wait_version("storage", Etcd::V3_6).await;
            output(&trial, 0, "ctl downgrade enable 3.5");
            wait_version("storage", next).await;
        }
        trial.cluster.terminate(0).await;
        trial.cluster.members[0].binary = next.binary();
        trial.start_etcd().await;
        wait_version("etcdcluster", next).await;
        if next == Etcd::V3_5 {
            let has_ended = || trial.cluster.log(0).contains("the cluster has been downgraded");
            eventually("the downgrade ends", || async { has_ended().then_some(()) }).await;
        }
        assert_same_keys(&trial).await;
        trial.assert_unharmed().await;
    }
}
