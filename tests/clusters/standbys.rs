//! Standby members. The simulation has their faults, and `scripts/k8s/sites.sh` the whole drill.

use crate::corruption::{alarms, wrong};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::linearizability::wire::{Range, WatchRequests};
use rusd_testkit::operator::{
    QUICK, add_with_retry, ctl, id_of, members, newcomer, promote, retry, start_joining,
};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::relay::Relay;
use rusd_testkit::store::altered::alter;
use rusd_testkit::values::incompressible;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::process::Command;

const LAG: &str = "rusd_standby_lag_seconds";

pub fn try_at(url: &str, line: &str) -> RunOutput {
    let mut command = Command::new(rusd());
    command.args(line.split(' ')).arg(format!("--endpoints={url}"));
    run(command, TEST_TIMEOUT)
}

/// Runs a command of rusd on one member, and checks its exit code and a part of its output.
#[track_caller]
pub fn expect(cluster: &Cluster, member: usize, line: &str, code: i32, part: &str) {
    let done = try_at(&cluster.members[member].client_url(), line);
    assert!(
        done.code == Some(code) && format!("{}{}", done.stdout, done.stderr).contains(part),
        "{line}: {done:#?}"
    );
}

/// One voter, and standbys that have its key `k`.
pub async fn sites(standbys: usize, of_voter: &[&str], of_standbys: &[&str]) -> Cluster {
    let mut cluster = Cluster::running(1, &[&QUICK, of_voter].concat()).await;
    for member in 1..=standbys {
        newcomer(&mut cluster, &[&QUICK, of_standbys].concat());
        let line =
            format!("add m{member} --standby --peer-urls={}", cluster.members[member].peer_url());
        expect(&cluster, 0, &format!("{line} --wait=false"), 0, "as a standby");
        start_joining(&mut cluster, member, &Vec::from_iter(0..member));
        expect(&cluster, 0, &line, 0, "has caught up and is a standby");
    }
    replicate(&cluster, "first", 1..=standbys).await;
    cluster
}

pub async fn replicate(cluster: &Cluster, value: &str, to: impl IntoIterator<Item = usize>) {
    retry("a put", || async { cluster.client(0).put("k", value).await }).await;
    for member in to {
        assert_eq!(read(cluster, member).await, value.as_bytes());
    }
}

pub async fn read(cluster: &Cluster, member: usize) -> Vec<u8> {
    eventually("a read", || async { cluster.client(member).get("k").await.ok()? }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_uses_or_promotes_a_standby_by_accident() {
    let mut cluster = sites(3, &[], &[]).await;
    let listed = members(&cluster.client(0)).await.expect("a list");
    assert!(listed.iter().all(|it| it.is_learner == it.client_ur_ls.is_empty()), "{listed:?}");
    assert!(promote(&cluster, 0, id_of(&cluster, 0, 1).await).await.is_err());
    for line in ["put k v", "del k", "lease grant 9", "compact 1", "user add u:p", "lock l"] {
        expect(&cluster, 1, &format!("ctl {line}"), 1, "not supported for learner");
    }
    let url = cluster.members[1].client_url();
    let post = async |path, body| {
        rusd_testkit::client::http_request(&url, "POST", path, body).await.expect("a response").1
    };
    assert!(
        post("/v3/kv/txn", r#"{"success": [{"request_put": {"key": "aw=="}}]}"#)
            .await
            .contains("learner")
    );
    assert!(post("/v3/rusd/sites/leave", r#"{"ids": ["1", 2]}"#).await.contains("another command"));
    assert!(try_at(&cluster.members[0].client_url(), "status").stdout.contains("m3    standby"));
    expect(&cluster, 0, "add x --standby --peer-urls=http://127.0.0.1:1", 1, "three standbys");
    expect(&cluster, 0, "to-etcd --check --version=3.7", 1, "m1 is a standby");
    expect(&cluster, 1, "promote --yes", 1, "a quorum of the voters responds");
    cluster.kill(3);
    expect(&cluster, 0, "replace m3 --wait=false", 0, "as a standby");
    let learner = newcomer(&mut cluster, &[]);
    add_with_retry(&cluster, 0, learner, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_member_prevents_a_standby() {
    let mut cluster = Cluster::prepare(2, &QUICK);
    cluster.members[1].environment.push(("RUSD_TEST_PROTOCOL".into(), "1-6".into()));
    cluster.start_all();
    cluster.wait_all().await;
    for line in ["add x --standby --peer-urls=http://127.0.0.1:1", "switch m0 --yes"] {
        expect(&cluster, 0, line, 1, "upgrade all members first");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_differs_or_is_full_raises_no_alarm() {
    let mut cluster =
        sites(1, &["--corrupt-check-time=300ms"], &["--quota-backend-bytes=100000"]).await;
    retry("a put", || async { cluster.client(0).put("large", incompressible(0, 300_000)).await })
        .await;
    replicate(&cluster, "beyond its quota", [1]).await;
    let matches = async || cluster.metric(0, "rusd_standby_hash_matches_total").await;
    let before = matches().await.expect("a counter");
    eventually("hash checks", || async { matches().await.filter(|now| *now > before + 3.0) }).await;
    cluster.kill(1);
    alter(&cluster.members[1].data_dir, wrong);
    cluster.start(1);
    let is_noticed =
        || async { (cluster.log(0).contains("hash of a standby differs")).then_some(()) };
    eventually("the difference", is_noticed).await;
    eventually("its refusal", || async {
        cluster.client(1).read("k", true).await.err().filter(|it| it.message().contains("data"))
    })
    .await;
    replicate(&cluster, "last", []).await;
    let revision =
        async |member| Some(cluster.client(member).status().await.ok()?.header?.revision);
    eventually("the last write", || async {
        (revision(0).await? == revision(1).await?).then_some(())
    })
    .await;
    assert_eq!(alarms(&cluster.client(0)).await, Some(Vec::new()));
    // Its data is now the only copy.
    cluster.kill(0);
    expect(&cluster, 1, "promote --yes", 0, "m1 is a voter");
    assert_eq!(read(&cluster, 1).await, b"last");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_snapshot_gives_way_to_the_leaders_compactions() {
    let flags =
        ["--quota-backend-bytes=4000000", "--snapshot-count=5", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::running(1, &flags).await;
    let churn = async |cluster: &Cluster, rounds| {
        for round in 0..rounds {
            let client =
                rusd_testkit::client::Client::long_timeout(&cluster.members[0].client_url());
            let revision =
                client.put("large", incompressible(round, 300_000)).await.expect("no alarm");
            assert_eq!(ctl(cluster, &[0], &["compact", &revision.to_string()]).code, Some(0));
        }
    };
    cluster.client(0).put("marker", "<in the snapshot>").await.expect("a put");
    churn(&cluster, 5).await;
    cluster.wait_purged(0).await;
    newcomer(&mut cluster, &[]);
    let relay = Relay::start(cluster.members[1].peer_port).await;
    let snapshot = relay.requests.hold(b"<in the snapshot>");
    let url = format!("http://{}", relay.address);
    expect(&cluster, 0, &format!("add m1 --standby --wait=false --peer-urls={url}"), 0, "Added");
    cluster.members[1].flags.push(format!("--initial-advertise-peer-urls={url}"));
    cluster.initial_cluster += &format!(",m1={url}");
    cluster.start(1);
    let held = snapshot.await;
    churn(&cluster, 40).await;
    drop(held);
    replicate(&cluster, "last", [1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_operators_make_one_cluster_from_the_newest_standby() {
    let mut cluster = sites(3, &[], &[]).await;
    cluster.kill(1);
    cluster.kill(3);
    replicate(&cluster, "newest", [2]).await;
    cluster.kill(0);
    cluster.start(1);
    eventually("its ports", || async { cluster.client(1).status().await.ok() }).await;
    expect(&cluster, 1, "promote --yes", 1, "add --without=m3");
    expect(&cluster, 1, "promote --yes --without=m2,m3", 1, "m2 is still running");
    expect(&cluster, 1, "promote --without=m3", 1, "m2 has revision 3, with all writes until");
    std::thread::scope(|scope| {
        for url in cluster.endpoints().drain(1..3) {
            scope.spawn(move || {
                let done = try_at(&url, "promote --yes --without=m3");
                assert_eq!(done.code, Some(0), "{done:#?}");
            });
        }
    });
    assert_eq!(read(&cluster, 1).await, b"newest");
    assert!(
        retry("a put", || async { cluster.client(1).put("k", "new").await }).await > 1_000_000_003
    );
    assert_eq!(read(&cluster, 2).await, b"new");
    expect(&cluster, 2, "switch m2 --yes", 0, "m1 is now a standby");
    expect(&cluster, 2, "promote --yes", 0, "Voters afterwards: m2.");
    cluster.start(3);
    assert!(cluster.members[3].process().wait().await.success(), "it was removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_standby_admits_users_and_knows_its_age_without_voters() {
    let mut cluster = sites(1, &["--bcrypt-cost=4"], &[]).await;
    for line in ["user add root:secret", "auth enable"] {
        expect(&cluster, 0, &format!("ctl {line}"), 0, "");
    }
    expect(&cluster, 1, "ctl --user=root:secret get k", 0, "first");
    eventually("a lag", || async { cluster.metric(1, LAG).await.filter(|lag| lag.is_finite()) })
        .await;
    cluster.kill(0);
    let lost = std::time::Instant::now();
    cluster.terminate(1).await;
    cluster.start(1);
    eventually("its ports", || cluster.metric(1, LAG)).await;
    let least = lost.elapsed().as_secs_f64();
    assert!(cluster.metric(1, LAG).await.is_some_and(|lag| lag.is_finite() && lag > least));
    expect(&cluster, 1, "ctl --user=root:secret get k --consistency=s", 0, "first");
    // It cannot know whether that password still holds.
    let url = cluster.members[1].client_url();
    let add = rusd_testkit::client::http_request(&url, "POST", "/v3/rusd/sites/add-standby", "{}");
    assert!(add.await.is_none_or(|(status, _)| status >= 500));
    expect(&cluster, 1, "promote --yes --user=root:wrong", 1, "authentication failed");
    expect(&cluster, 1, "status --user=root:secret", 1, "rusd promote");
    expect(&cluster, 1, "promote --yes --user=root:secret", 0, "m1 is a voter");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_joins_as_a_standby_and_the_other_sites_job_keeps_it() {
    let mut cluster = Cluster::running(1, &QUICK).await;
    let endpoint = cluster.members[0].client_url();
    cluster.add(&QUICK);
    cluster.initial_cluster = format!("m1={}", cluster.members[1].peer_url());
    let pod = &mut cluster.members[1];
    pod.prefix = ["sh", "-c", r#"exec "$0" join "$@""#].map(Into::into).into();
    for (name, value) in [("TWO_SITES", "true"), ("REPLACES", "true"), ("ENDPOINTS", &endpoint)] {
        pod.environment.push((format!("RUSD_JOIN_{name}"), value.into()));
    }
    for volume in ["first", "replaced"] {
        cluster.start(1);
        replicate(&cluster, volume, [1]).await;
        assert!(cluster.metric(1, LAG).await.is_some());
        cluster.kill(1);
        std::fs::remove_dir_all(&cluster.members[1].data_dir).expect("removed");
    }
    let mut keep = Command::new(rusd());
    keep.args(["keep", "m0"]).env("ETCDCTL_ENDPOINTS", endpoint);
    assert_eq!(run(keep, TEST_TIMEOUT).code, Some(0));
    assert_eq!(members(&cluster.client(0)).await.expect("a list").len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_names_a_surviving_voter_and_a_standby_that_one_has_missed() {
    let mut cluster = sites(2, &[], &[]).await;
    expect(&cluster, 0, "switch m0 m1 --yes", 0, "m1 is now a voter");
    replicate(&cluster, "two voters", [2]).await;
    cluster.terminate(2).await;
    newcomer(&mut cluster, &QUICK);
    let line =
        format!("add m3 --standby --wait=false --peer-urls={}", cluster.members[3].peer_url());
    expect(&cluster, 0, &line, 0, "Added");
    start_joining(&mut cluster, 3, &[0, 1, 2]);
    replicate(&cluster, "newest", [3]).await;
    cluster.make_leader(0).await;
    cluster.kill(0);
    cluster.start(2);
    let plan = || async {
        let said = try_at(&cluster.endpoints()[2..].join(","), "promote --dry-run").stdout;
        ["m2 has", "m3 has", "the voter m1 still runs"]
            .iter()
            .all(|it| said.contains(it))
            .then_some(())
    };
    eventually("a plan with all three", plan).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_has_seen_lost_writes_is_told_to_list_again() {
    // With this timeout, the standbys are not behind yet when they are promoted.
    let mut cluster = sites(2, &[], &["--election-timeout=5000"]).await;
    let urls = [1, 2].map(|member| cluster.members[member].client_url());
    let watch = async |member: usize| {
        let (requests, sent) = WatchRequests::new(&Range::everything(), 100, false);
        let opened = rusd_testkit::client::Client::new(&urls[member - 1]).watch.watch(sent).await;
        let mut responses = opened.expect("a stream").into_inner();
        assert!(responses.message().await.expect("no error").expect("a response").created);
        (requests, responses)
    };
    let open = [(1, watch(1).await), (2, watch(2).await)];
    cluster.kill(0);
    eventually("the promotion", || async {
        (try_at(&urls.join(","), "promote --yes").code == Some(0)).then_some(())
    })
    .await;
    retry("a put", || async { cluster.client(1).put("k", "new").await }).await;
    for (member, (_requests, mut responses)) in open {
        assert_eq!(responses.message().await.expect_err("an end").code(), tonic::Code::Unavailable);
        let (_requests, mut resumed) = watch(member).await;
        assert!(
            resumed.message().await.expect("no error").expect("a response").compact_revision > 100
        );
    }
    let described =
        rusd_testkit::client::http_request(&urls[0], "POST", "/v3/rusd/sites/describe", "{}");
    let (_, body) = described.await.expect("a response");
    let json: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(json["ballot"]["ids"].as_array().map(Vec::len), Some(2), "{body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_record_of_a_promotion_is_repaired_like_a_vote() {
    let mut cluster = Cluster::running(3, &[&QUICK[..], &["--rusd-repair=rejoin"]].concat()).await;
    replicate(&cluster, "kept", [2]).await;
    let old_id = id_of(&cluster, 0, 2).await;
    cluster.kill(2);
    let path = cluster.members[2].data_dir.join("member/PROMOTION");
    std::fs::write(&path, r#"{"incarnation": 7, "forme"#).expect("written");
    cluster.start(2);
    assert!(cluster.wait_ready_or_exit(2).await, "{}", cluster.log(2));
    assert_eq!(read(&cluster, 2).await, b"kept");
    assert_ne!(id_of(&cluster, 0, 2).await, old_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_start_and_a_restore_leave_the_standbys_out() {
    let mut cluster = sites(1, &[], &[]).await;
    for member in [1, 0] {
        cluster.terminate(member).await;
        cluster.members[member].flags.push("--force-new-cluster".into());
        cluster.start(member);
        cluster.members[member].flags.pop();
    }
    assert!(!cluster.members[1].process().wait().await.success());
    assert!(cluster.log(1).contains("rusd promote"), "{}", cluster.log(1));
    replicate(&cluster, "forced", []).await;
    assert_eq!(members(&cluster.client(0)).await.expect("a list").len(), 1);
    let line = format!("rejoin --standby --data-dir={}", cluster.members[1].data_dir.display());
    expect(&cluster, 0, &line, 0, "former-");
    cluster.start(1);
    replicate(&cluster, "saved", [1]).await;

    cluster.kill(0);
    let file = cluster.members[1].data_dir.with_extension("db");
    expect(&cluster, 1, &format!("ctl snapshot save {}", file.display()), 0, "saved");
    let mut restored = Cluster::prepare(1, &QUICK);
    let mut restore = Command::new(rusd());
    restore.args(["snapshot", "restore", "--name=m0"]).arg(file);
    restore.arg("--data-dir").arg(&restored.members[0].data_dir);
    restore.arg(format!("--initial-cluster={}", restored.initial_cluster));
    restore.arg(format!("--initial-advertise-peer-urls={}", restored.members[0].peer_url()));
    let done = run(restore, TEST_TIMEOUT);
    assert_eq!(done.code, Some(0), "{done:#?}");
    restored.start(0);
    assert_eq!(read(&restored, 0).await, b"saved");
    assert_eq!(members(&restored.client(0)).await.expect("a list").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_is_not_removed_if_its_replacement_would_be_refused() {
    let mut cluster = Cluster::running(5, &QUICK).await;
    expect(&cluster, 0, "switch m0", 1, "--allow-fewer-voters");
    expect(&cluster, 0, "switch m0 --allow-fewer-voters", 0, "m4 is now a standby");
    cluster.kill(4);
    expect(&cluster, 0, "replace m4 --wait=false", 1, "three standbys");
    assert_eq!(members(&cluster.client(0)).await.expect("a list").len(), 5);
}

/// The window is renewed when half of it is used. So 1 MiB would carry 7 MB/s across 80 ms.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_may_send_enough_for_a_long_link_before_the_first_response() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
    let cluster = Cluster::running(1, &QUICK).await;
    let address = ("127.0.0.1", cluster.members[0].peer_port);
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("a connection");
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.expect("sent");
    let mut header = [0; 9];
    stream.read_exact(&mut header).await.expect("a frame");
    let mut settings = vec![0; header[2].into()];
    stream.read_exact(&mut settings).await.expect("its settings");
    let window = settings.chunks(6).find_map(|it| it.strip_prefix(&INITIAL_WINDOW_SIZE));
    assert_eq!(window, Some(&(8_u32 << 20).to_be_bytes()[..]));
}
