//! Self-repair: damaged state is fetched, a damaged log gets a new member id, and the only copy
//! serves what it can. `make check ONLY=repair` shows the first test.

use crate::corruption::{alarms, altered_cluster};
use prost::Message;
use rusd::pb::etcdserverpb as pb;
use rusd_identity::repair_record::RepairRecord;
use rusd_storage::command::{Proposal, Put, proposal::Command as Kind};
use rusd_testkit::client::{Client, channel, compact_key, http_request};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{QUICK, id_of, retry, wait_equal};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::store::altered::alter;
use rusd_testkit::values::incompressible;
use rusd_testkit::writer::Writer;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, swaps};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tonic::{Code, Status};

const KEYS: usize = 24;

fn key(number: usize) -> String {
    format!("k{number:02}")
}

fn value(number: usize) -> Vec<u8> {
    incompressible(number, 15_000).into()
}

/// Its members read every value from disk, and have all of them in segments.
async fn filled(members: usize, flags: &[&str]) -> Cluster {
    let flags = [&QUICK[..], &["--rusd-memory-budget=1"], flags].concat();
    let cluster = Cluster::running(members, &flags).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    for number in 0..KEYS + 6 {
        retry("a put", || client.put(key(number), value(number))).await;
    }
    wait_equal(&cluster, &Vec::from_iter(0..members)).await;
    cluster
}

fn files(cluster: &Cluster, member: usize, prefix: &str) -> Vec<PathBuf> {
    let list = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let directories = list(&cluster.members[member].data_dir.join("member"))
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    directories.flat_map(|entry| list(&entry.path())).map(|entry| entry.path()).collect()
}

/// Flips these bits in each copy of a value in a member's segments.
async fn flip(cluster: &Cluster, member: usize, number: usize, bits: u8) {
    let wanted = &value(number)[500..532];
    eventually("the value on disk", || async {
        let mut is_found = false;
        for path in files(cluster, member, "state-") {
            let bytes = fs::read(&path).unwrap_or_default();
            for at in (0..bytes.len()).filter(|at| bytes[*at..].starts_with(wanted)) {
                let file = fs::File::options().write(true).open(&path).ok()?;
                file.write_all_at(&[wanted[0] ^ bits], at as u64).expect("it is writable");
                is_found = true;
            }
        }
        is_found.then_some(())
    })
    .await;
}

/// Waits until a member serves a key. No response may have another value.
async fn serves(cluster: &Cluster, member: usize, number: usize) {
    let read = retry("a read", || async { cluster.client(member).get(key(number)).await }).await;
    assert!(read == Some(value(number)), "a wrong value of {}", key(number));
}

async fn logs(cluster: &Cluster, member: usize, text: &str) {
    eventually(text, || async { cluster.log(member).contains(text).then_some(()) }).await;
}

async fn wait_for_condition(cluster: &Cluster, member: usize, condition: &str) {
    let series = format!("rusd_damaged{{condition=\"{condition}\"}}");
    eventually(&series, || async { cluster.metric(member, &series).await.filter(|on| *on == 1.0) })
        .await;
}

async fn probe(cluster: &Cluster, member: usize, path: &str) -> u16 {
    let url = cluster.members[member].client_url();
    eventually(path, || http_request(&url, "GET", path, "")).await.0
}

async fn watch(
    cluster: &Cluster,
    member: usize,
    create: pb::WatchCreateRequest,
) -> tonic::Streaming<pb::WatchResponse> {
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let channel = channel(&cluster.members[member].client_url(), TEST_TIMEOUT);
    let requests = futures::stream::iter([pb::WatchRequest { request_union }]);
    let opened = pb::watch_client::WatchClient::new(channel).watch(requests).await;
    opened.expect("a watch").into_inner()
}

/// The error with which a watch ends. It must have no event.
async fn end_of(mut responses: tonic::Streaming<pb::WatchResponse>) -> Status {
    loop {
        match tokio::time::timeout(TEST_TIMEOUT, responses.message()).await.expect("not silent") {
            Ok(response) => assert!(response.expect("an error").events.is_empty()),
            Err(status) => return status,
        }
    }
}

fn assert_damaged(status: &Status) {
    let expected = (Code::Unavailable, "etcdserver: this member's data is damaged");
    assert_eq!((status.code(), status.message()), expected);
}

fn offline(arguments: &[&str]) -> RunOutput {
    let mut command = Command::new(rusd());
    command.args(arguments);
    run(command, TEST_TIMEOUT)
}

#[tokio::test(flavor = "multi_thread")]
async fn flipped_bits_are_repaired_under_load() {
    let rounds = std::env::var("REPAIR_ROUNDS").map_or(3, |it| it.parse().expect("a number"));
    let cluster = filled(3, &[]).await;
    assert_eq!(compact_key(&cluster.members[0].client_url(), "moved", 9).await.0, 200);
    let writer = Writer::start(&cluster);
    for round in 0..rounds {
        let member = round % 3;
        let seen = cluster.log(member).len();
        println!("round {}: flipping a bit of {} on m{member}", round + 1, key(round % KEYS));
        flip(&cluster, member, round % KEYS, 1).await;
        serves(&cluster, member, round % KEYS).await;
        let log = eventually("the repair", || async {
            Some(cluster.log(member).split_off(seen)).filter(|it| it.contains("repaired the state"))
        });
        for line in log.await.lines().filter(|line| line.contains("the state")) {
            let line: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
            let [time, text, error] =
                ["ts", "msg", "error"].map(|it| line[it].as_str().unwrap_or(""));
            println!("  {time} {text} {error}");
        }
    }
    let written = writer.stop().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    serves(&cluster, 0, 0).await;
    written.must_be_at(&cluster.client(0)).await;
    assert_eq!(alarms(&cluster.client(0)).await, Some(Vec::new()));
    assert!(cluster.etcdctl(&["get", "moved", "--rev=8"]).stderr.contains("has been compacted"));
    println!("all {} acknowledged writes are there; the hashes match", written.acknowledged.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_leader_leaves_service_but_keeps_the_quorum() {
    let mut cluster = filled(3, &["--rusd-repair=off"]).await;
    cluster.make_leader(0).await;
    let idle = pb::WatchCreateRequest { key: "idle".into(), ..Default::default() };
    let idle = watch(&cluster, 0, idle).await;
    flip(&cluster, 0, 3, 1).await;
    // Apply meets the damage first.
    let keep = pb::PutRequest { key: key(3).into(), ignore_value: true, ..Default::default() };
    retry("a put", || async { cluster.client(1).kv.put(keep.clone()).await }).await;
    wait_for_condition(&cluster, 0, "unrepaired").await;
    assert_damaged(&end_of(idle).await);
    assert_damaged(&cluster.client(0).read(key(20), true).await.expect_err("out of service"));
    for (path, code) in
        [("/readyz", 503), ("/health", 503), ("/livez", 200), ("/health?serializable=true", 200)]
    {
        assert_eq!(probe(&cluster, 0, path).await, code, "{path}");
    }
    let status = online(&cluster, &["status"]);
    assert!(status.stdout.contains("Damaged state on m0"), "{status:?}");
    eventually("another leader", || async { cluster.leader().await.filter(|it| *it != 0) }).await;
    cluster.kill(2);
    retry("a write", || async { cluster.client(1).put("with", "its vote").await }).await;
    assert_eq!(alarms(&cluster.client(1)).await, Some(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_shuts_down_does_not_choose_a_damaged_voter() {
    let mut cluster = filled(2, &["--rusd-repair=off"]).await;
    cluster.make_leader(0).await;
    flip(&cluster, 1, 3, 1).await;
    let _damaged = cluster.client(1).get(key(3)).await;
    wait_for_condition(&cluster, 1, "unrepaired").await;
    let failures = |cluster: &Cluster| cluster.log(0).matches("leader transfer failed").count();
    let before = failures(&cluster);
    cluster.terminate(0).await;
    assert!(failures(&cluster) > before, "{}", cluster.log(0));
}

/// `etcdctl` uses etcd's Go client. gRPC repeats a small write, and the client a large one.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_all_endpoints_loses_no_write_to_a_damaged_member() {
    let cluster = filled(3, &["--rusd-repair=off"]).await;
    cluster.make_leader(0).await;
    flip(&cluster, 2, 3, 1).await;
    let _damaged = cluster.client(2).get(key(3)).await;
    wait_for_condition(&cluster, 2, "unrepaired").await;
    for _ in 0..15 {
        let put = cluster.etcdctl(&["put", "key", "value"]);
        assert_eq!(put.code, Some(0), "{put:?}");
    }
    // A connection that is open already gets a refusal that the client repeats elsewhere.
    let url = cluster.members[2].client_url();
    let endpoint = tonic::transport::Endpoint::from_shared(url).expect("a URL");
    let endpoint = endpoint.user_agent("grpc-go/1").expect("a header");
    // Each refusal ends its connection, and tonic may notice that too late for the next request.
    let client = || Client::over(endpoint.connect_lazy());
    let small = client().put("key", "value").await.expect_err("out of service");
    assert!(format!("{small:?}").contains("REFUSED_STREAM"), "{small:?}");
    let large = client().put("key", vec![0; 300_000]).await.expect_err("out of service");
    assert_eq!(large.message(), "etcdserver: rpc not supported for learner");
    let status = cluster.etcdctl(&["endpoint", "status"]);
    assert_eq!(status.stdout.lines().count(), 3, "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_fetches_the_state_until_damage_recurs_too_often() {
    let mut cluster = filled(3, &[]).await;
    let id = id_of(&cluster, 0, 2).await;
    cluster.terminate(2).await;
    fs::remove_file(&files(&cluster, 2, "state-")[0]).expect("a segment");
    retry("a write", || async { cluster.client(0).put("beyond", "its log").await }).await;
    cluster.start(2);
    serves(&cluster, 2, 5).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    assert_eq!(id_of(&cluster, 0, 2).await, id);

    cluster.terminate(2).await;
    let directory = cluster.members[2].data_dir.join("member");
    let mut record = RepairRecord::load(&directory);
    assert_eq!(record.repairs.len(), 1);
    record.repairs = record.repairs.repeat(20);
    record.save(&directory).expect("it is writable");
    flip(&cluster, 2, 5, 1).await;
    cluster.start(2);
    assert_eq!(cluster.members[2].process().wait().await.code(), Some(1));
    logs(&cluster, 2, "Replace the disk: device ").await;
}

fn online(cluster: &Cluster, arguments: &[&str]) -> RunOutput {
    run(crate::undo::command(cluster, arguments), TEST_TIMEOUT)
}

/// Accepts the majority's state on a member. Returns the path of its old one.
async fn accept_majority(cluster: &Cluster, member: usize) -> String {
    let accepted = online(cluster, &["accept-majority", &format!("m{member}")]);
    assert_eq!(accepted.code, Some(0), "{accepted:?}");
    logs(cluster, member, "repaired the state").await;
    wait_equal(cluster, &[0, 1, 2]).await;
    let kept = fs::read_dir(cluster.members[member].data_dir.join("replaced")).expect("a copy");
    let mut paths = kept.flatten().map(|entry| entry.path().display().to_string());
    paths.find(|path| accepted.stdout.contains(path)).expect("the printed path")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_member_keeps_its_state_and_its_vote_until_a_person_decides() {
    for flag in ["--corrupt-check-time=300ms", "--feature-gates=InitialCorruptCheck=true"] {
        let (mut cluster, _) = altered_cluster(&[flag]).await;
        cluster.start(1);
        wait_for_condition(&cluster, 1, "diverged").await;
        cluster.terminate(1).await;
        cluster.start(1);
        wait_for_condition(&cluster, 1, "diverged").await;
        let refused = cluster.client(1).read("k0", true).await.expect_err("out of service");
        assert!(refused.code() == Code::Unavailable && refused.message().contains("differs"));
        cluster.kill(2);
        retry("a write with its vote", || async { cluster.client(0).put("new", "v").await }).await;
        cluster.start(2);
        cluster.wait_ready(2).await;

        let status = online(&cluster, &["status"]);
        assert!(status.code == Some(1) && status.stdout.contains("rusd compare"), "{status:?}");
        assert!(!status.stdout.contains("Stop writes"), "{status:?}");
        let compared = online(&cluster, &["compare"]);
        let has_line = |who: &str, what: &str| {
            compared.stdout.lines().any(|line| line.starts_with(who) && line.ends_with(what))
        };
        assert!(
            has_line("  m0, m2:", "\"right\"") && has_line("  m1:", "\"wrong\""),
            "{compared:?}"
        );
        assert!(compared.code == Some(1) && compared.stdout.contains("1 key differs"));
        assert_eq!(online(&cluster, &["accept-majority", "m0"]).code, Some(1), "it is intact");

        let kept = accept_majority(&cluster, 1).await;
        let read = retry("a read", || async { cluster.client(1).get("k0").await }).await;
        assert_eq!(read.as_deref(), Some(&b"right"[..]));
        assert!(offline(&["snapshot", "get", &kept, "k0"]).stdout.contains("wrong"));
        assert_eq!(online(&cluster, &["compare"]).code, Some(0));
        assert!((0..3).all(|member| !cluster.log(member).contains("CORRUPT")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_leader_sends_its_state_to_nobody() {
    let flags = ["--corrupt-check-time=300ms", "--snapshot-catchup-entries=1"];
    let (mut cluster, _) = altered_cluster(&flags).await;
    cluster.members[1].flags.push("--snapshot-count=5".into());
    cluster.start(1);
    wait_for_condition(&cluster, 1, "diverged").await;
    cluster.kill(2);
    let purges = |cluster: &Cluster| cluster.log(1).matches("compacted Raft logs").count();
    let before = purges(&cluster);
    // The second purge from now is beyond the end of the stopped member's log.
    eventually("two purges", || async {
        cluster.client(0).put("new", "v").await.ok()?;
        (purges(&cluster) >= before + 2).then_some(())
    })
    .await;

    // Only the diverged member has a complete log now.
    cluster.kill(0);
    cluster.start(2);
    let has_sent = eventually("the leader's decision", || async {
        let log = cluster.log(1);
        let has_sent = log.contains("sent database snapshot");
        (has_sent || log.contains("sends no snapshot")).then_some(has_sent)
    })
    .await;
    assert!(!has_sent, "the wrong state was copied");
    cluster.start(0);
    let read = retry("a read", || async { cluster.client(2).get("k0").await }).await;
    assert_eq!(read.as_deref(), Some(&b"right"[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_diverged_member_does_not_destroy_the_intact_one() {
    let (mut cluster, _) = altered_cluster(&["--corrupt-check-time=300ms"]).await;
    cluster.terminate(2).await;
    cluster.terminate(0).await;
    fs::remove_file(&files(&cluster, 2, "state-")[0]).expect("a segment");
    cluster.start(1);
    cluster.start(2);
    logs(&cluster, 2, "repaired the state").await;
    cluster.start(0);
    wait_for_condition(&cluster, 0, "diverged").await;

    // The manual's way for a minority that is right.
    for member in 0..3 {
        cluster.terminate(member).await;
    }
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.start(0);
    let read = retry("a read", || async { cluster.client(0).get("k0").await }).await;
    assert_eq!(read.as_deref(), Some(&b"right"[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistaken_rejoin_can_be_cancelled() {
    let mut cluster = filled(2, &[]).await;
    cluster.terminate(1).await;
    let directory = format!("--data-dir={}", cluster.members[1].data_dir.display());
    assert_eq!(offline(&["rejoin", &directory]).code, Some(0));
    cluster.start(1);
    logs(&cluster, 1, "rusd rejoin --cancel").await;
    cluster.kill(1);
    assert_eq!(offline(&["rejoin", "--cancel", &directory]).code, Some(0));
    cluster.start(1);
    serves(&cluster, 1, 5).await;
}

/// A stopped cluster whose last write is a delta that fits only on member 0. Returns its value.
async fn with_unfit_delta() -> (Cluster, Vec<u8>) {
    let mut cluster = Cluster::running(3, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    client.put(swaps::KEY, swaps::pod(0)).await.expect("a put");
    swaps::wait_for_delta(&cluster, 0).await;
    let written = client.get(swaps::KEY).await.expect("a read").expect("it exists");
    // These make the commit of the delta durable.
    for _ in 0..2 {
        wait_equal(&cluster, &[0, 1, 2]).await;
        client.put("later", "kept").await.expect("a put");
    }
    (0..3).for_each(|member| cluster.kill(member));
    for member in &cluster.members[1..] {
        alter(&member.data_dir, |put| {
            let put = Put { value: [b"!", &put.value[1..]].concat().into(), ..put };
            Proposal { command: Some(Kind::Put(put)), ..Proposal::default() }.encode_to_vec()
        });
    }
    (cluster, written)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfit_delta_waits_for_its_proposer_which_then_differs() {
    let (mut cluster, written) = with_unfit_delta().await;
    cluster.start(1);
    cluster.start(2);
    logs(&cluster, 1, "needs a value that only its proposer has").await;
    cluster.start(0);
    wait_for_condition(&cluster, 0, "diverged").await;
    cluster.wait_ready(1).await;
    accept_majority(&cluster, 0).await;
    let read = retry("a read", || async { cluster.client(1).get(swaps::KEY).await }).await;
    assert!(read == Some(written));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_proposer_an_unfit_delta_is_named_as_lost() {
    let (mut cluster, _) = with_unfit_delta().await;
    let directory = cluster.members[1].data_dir.display().to_string();
    let read = offline(&["snapshot", "get", &directory, swaps::KEY]);
    assert!(read.code == Some(0) && read.stderr.contains("a write is lost"), "{}", read.stderr);
    cluster.members[1].flags.push("--force-new-cluster".into());
    cluster.start(1);
    cluster.wait_ready(1).await;
    logs(&cluster, 1, "a write is lost").await;
    let read = retry("a read", || async { cluster.client(1).get("later").await }).await;
    assert_eq!(read.as_deref(), Some(&b"kept"[..]));
}

async fn damage_log(cluster: &mut Cluster, member: usize) {
    cluster.terminate(member).await;
    let db = files(cluster, member, "db-").into_iter().find(|path| path.ends_with("db"));
    fs::write(db.expect("sled's file"), b"").expect("it is writable");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_gets_a_new_id_only_beside_a_healthy_majority() {
    let mut cluster = filled(3, &["--rusd-repair=rejoin"]).await;
    let old = id_of(&cluster, 0, 2).await;
    let data_dir = cluster.members[2].data_dir.clone();
    damage_log(&mut cluster, 2).await;
    cluster.kill(1);
    cluster.start(2);
    logs(&cluster, 2, "waiting to rejoin under a new ID").await;
    assert!(!data_dir.join("member.damaged").exists());
    cluster.start(1);
    serves(&cluster, 2, 5).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    assert_ne!(id_of(&cluster, 0, 2).await, old);
    assert!(data_dir.join("member.damaged/identity.json").exists());

    // As after a crash between the two renames.
    cluster.kill(2);
    fs::rename(data_dir.join("member"), data_dir.join("member.rejoin")).expect("it is there");
    cluster.start(2);
    serves(&cluster, 2, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_damaged_log_takes_the_printed_command() {
    let mut cluster = filled(3, &[]).await;
    damage_log(&mut cluster, 2).await;
    cluster.start(2);
    assert_eq!(cluster.members[2].process().wait().await.code(), Some(1));
    let log = cluster.log(2);
    let printed = log.split("run: rusd ").nth(1).and_then(|rest| rest.split('"').next());
    let marked = offline(&Vec::from_iter(printed.expect(&log).split(' ')));
    assert_eq!(marked.code, Some(0), "{marked:?}");
    cluster.start(2);
    serves(&cluster, 2, 5).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
}

/// The standby would apply the write that fails here, so it cannot stay a member.
async fn filled_with_a_standby() -> Cluster {
    let mut cluster = filled(1, &[]).await;
    rusd_testkit::operator::newcomer(&mut cluster, &QUICK);
    let body = format!(r#"{{"peer_urls": ["{}"]}}"#, cluster.members[1].peer_url());
    let url = cluster.members[0].client_url();
    assert_eq!(
        http_request(&url, "POST", "/v3/rusd/sites/add-standby", &body)
            .await
            .expect("a response")
            .0,
        200
    );
    rusd_testkit::operator::start_joining(&mut cluster, 1, &[0]);
    cluster.wait_ready(1).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_sole_voter_fails_no_write_that_a_standby_may_have_served() {
    let mut cluster = filled_with_a_standby().await;
    let mut client = cluster.client(0);
    // Nothing else may read the damaged frame first, so the join must be over.
    wait_equal(&cluster, &[0, 1]).await;
    // The write arrives in the socket of the stopped process.
    cluster.stop(1);
    flip(&cluster, 0, 2, 3).await;
    let keep = pb::PutRequest { key: key(2).into(), ignore_value: true, ..Default::default() };
    client.kv.put(keep).await.expect_err("it needs the value");
    let waits = || cluster.log(0).contains("waiting for a standby").then_some(());
    eventually("the decision", || async { waits() }).await;
    cluster.resume(1);
    let range = pb::RangeRequest { key: key(2).into(), ..Default::default() };
    let read = retry("a read", || async { cluster.client(0).kv.range(range.clone()).await }).await;
    assert_eq!(read.get_ref().kvs[0].version, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_sole_voter_does_not_wait_for_an_absent_standby() {
    let mut cluster = filled_with_a_standby().await;
    cluster.kill(1);
    flip(&cluster, 0, 2, 3).await;
    let mut client = Client::long_timeout(&cluster.members[0].client_url());
    assert_damaged(&client.get(key(2)).await.expect_err("two bits"));
    wait_for_condition(&cluster, 0, "only_copy").await;
    let keep = pb::PutRequest { key: key(2).into(), ignore_value: true, ..Default::default() };
    client.kv.put(keep).await.expect_err("it needs the value");
    retry("a put", || async { cluster.client(0).put("later", "write").await }).await;
    cluster.start(1);
    assert!(cluster.members[1].process().wait().await.success(), "it was removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_corrects_one_bit_and_serves_around_more() {
    let mut cluster = filled(1, &[]).await;
    flip(&cluster, 0, 10, 1).await;
    serves(&cluster, 0, 10).await;
    cluster.terminate(0).await;
    flip(&cluster, 0, 15, 4).await;
    cluster.start(0);
    serves(&cluster, 0, 15).await;

    flip(&cluster, 0, 2, 3).await;
    let mut client = Client::long_timeout(&cluster.members[0].client_url());
    assert_damaged(&client.get(key(2)).await.expect_err("two bits"));
    wait_for_condition(&cluster, 0, "only_copy").await;
    assert_eq!(
        [probe(&cluster, 0, "/readyz").await, probe(&cluster, 0, "/health").await],
        [200, 503]
    );
    let keep = pb::PutRequest { key: key(2).into(), ignore_value: true, ..Default::default() };
    assert_eq!(client.kv.put(keep).await.expect_err("it needs the value").code(), Code::DataLoss);
    serves(&cluster, 0, 20).await;
    let create = pb::WatchCreateRequest { key: key(2).into(), prev_kv: true, ..Default::default() };
    let overwritten = client.put(key(2), "new").await.expect("a put");
    for start_revision in [2, overwritten] {
        let create = pb::WatchCreateRequest { start_revision, ..create.clone() };
        // After `Unavailable` a client would resume it for ever.
        assert_eq!(end_of(watch(&cluster, 0, create).await).await.code(), Code::DataLoss);
    }
    assert_eq!(client.get(key(2)).await.expect("a read").as_deref(), Some(&b"new"[..]));
}
