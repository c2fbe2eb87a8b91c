//! What a canary reports, and when it stops serving.

use crate::conformance::build::{Op, compact, delete, get, put, then, txn};
use crate::mixed::apply::wait_match;
use crate::mixed::harness::{Etcd, Trial, rusd_at};
use futures::{StreamExt, stream};
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{CompactionRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use rusd_testkit::client::http_request;
use rusd_testkit::operator::{promote, retry};
use rusd_testkit::{TEST_TIMEOUT, eventually};
use serde_json::Value;
use tokio::time::timeout;
use tonic::Code;

for_each_version!(core: a_mismatch_stops_the_canary, status_gives_the_verdict_and_its_remedy);
for_each_version!(long: an_unknown_entry_stops_the_canary, compactions_cause_no_mismatch);
for_each_version!(long: a_diverged_etcd_is_named_and_the_canary_serves);
for_each_version!(long: no_comparison_is_no_verdict);

const VALUE: &[u8] = b"a value that is easy to find";

async fn comparing_often(etcd: Etcd, count: usize, flags: &[&str]) -> Trial {
    let mut trial = Trial::prepare(etcd, count, flags);
    trial.cluster.members[trial.canary].flags.push("--corrupt-check-time=20ms".into());
    trial.start().await;
    trial
}

/// Waits until `rusd status` at this member has exactly these findings, and returns its report.
async fn wait_findings(trial: &Trial, member: usize, names: &[&str]) -> Value {
    eventually("the findings", || async {
        let output = rusd_at(&trial.cluster, member, &["status", "-w", "json"]);
        let report: Value = serde_json::from_str(&output.stdout).ok()?;
        eprintln!("{}", report["findings"]);
        let found = report["findings"].as_array()?.iter().map(|finding| &finding["name"]);
        found.eq(names).then_some(report)
    })
    .await
}

/// Changes `VALUE` in the database of an etcd member.
async fn alter(trial: &mut Trial, member: usize) {
    trial.client(member).put("altered", VALUE).await.expect("a write");
    trial.caught_up().await;
    trial.cluster.terminate(member).await;
    let path = trial.cluster.members[member].data_dir.join("member/snap/db");
    let mut bytes = std::fs::read(&path).expect("a database");
    while let Some(at) = bytes.windows(VALUE.len()).position(|found| found == VALUE) {
        bytes[at] ^= 1;
    }
    std::fs::write(path, bytes).expect("written");
    trial.cluster.start(member);
    trial.cluster.wait_ready(member).await;
    trial.accept_term().await;
}

/// Checks that the canary refuses reads at `revision`, also after more writes and a crash.
async fn assert_stopped(trial: &mut Trial, cause: &str, revision: i64) {
    for is_restarted in [false, true] {
        if is_restarted {
            trial.cluster.kill(trial.canary);
            trial.cluster.start(trial.canary);
        }
        trial.wait_log("the canary has stopped serving").await;
        trial.assert_unharmed().await;
        let report = wait_findings(trial, trial.canary, &["canary_stopped"]).await;
        let member = &report["members"][trial.canary];
        assert_eq!([&member["revision"], &member["canary"]["stop"]["revision"]], [revision; 2]);
        let refusal = trial.client(trial.canary).read("probe", true).await.expect_err("stopped");
        assert_eq!(refusal.code(), Code::DataLoss);
        assert!(refusal.message().contains(&format!("{cause} revision {revision}")), "{refusal}");
    }
}

async fn a_mismatch_stops_the_canary(etcd: Etcd) {
    let mut trial = comparing_often(etcd, 1, &[]).await;
    wait_match(&trial).await;
    let create = WatchCreateRequest { key: "idle".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending());
    let mut watcher = trial.client(trial.canary).watch;
    let mut events = watcher.watch(requests).await.expect("a stream").into_inner();
    assert!(events.message().await.expect("open").expect("a response").created);
    alter(&mut trial, 0).await;
    timeout(TEST_TIMEOUT, events.message()).await.expect("the watch ends").expect_err("no event");
    let resumed = watcher.watch(stream::pending::<WatchRequest>()).await;
    assert_eq!(resumed.map(drop).map_err(|status| status.code()), Err(Code::DataLoss));
    assert_stopped(&mut trial, "hash mismatch with etcd at", 4).await;
}

/// With this flag etcd accepts a txn that is too deep for rusd.
async fn an_unknown_entry_stops_the_canary(etcd: Etcd) {
    let mut trial = Trial::running(etcd, 1, &["--max-txn-ops=200"]).await;
    let revision = trial.client(0).put("a", "1").await.expect("a write");
    let deep = (0..130).fold(then(vec![put("a", "2").op()]), |inner, _| then(vec![inner.op()]));
    let unused_branch = txn(vec![], vec![put("a", "3").op()], vec![deep.op()]);
    trial.client(0).kv.txn(unused_branch).await.expect("etcd applies it");
    assert_stopped(&mut trial, "unknown entry after", revision).await;
}

async fn compactions_cause_no_mismatch(etcd: Etcd) {
    let slowly = etcd.flag("compaction-batch-limit=1");
    let mut trial = comparing_often(etcd, 1, &[&slowly]).await;
    let mut client = trial.client(0);
    let matches = async |trial: &Trial| {
        trial.cluster.metric(trial.canary, "rusd_canary_hash_matches_total").await.unwrap_or(0.0)
    };
    let another_match = async |trial: &Trial| {
        let before = matches(trial).await;
        eventually("a match", || async { (matches(trial).await > before).then_some(()) }).await;
    };
    for round in 0..60 {
        let mut revision = 0;
        for key in 0..5 {
            revision = client.put(format!("k{key}"), format!("{round}")).await.expect("a write");
        }
        let end = if round % 4 == 0 { "\0" } else { "k2" };
        client.kv.delete_range(delete("\0", end)).await.expect("deleted");
        let request = CompactionRequest { revision: revision + 1 - round % 3, physical: false };
        client.kv.compact(request).await.expect("compacted");
        if round % 5 == 0 {
            another_match(&trial).await;
        }
    }
    // Only etcd remembers the hash of a compaction at the newest revision.
    client.kv.compact(compact(client.put("k", "").await.expect("a write"))).await.expect("done");
    trial.client(trial.canary).get("k").await.expect("caught up");
    trial.cluster.terminate(trial.canary).await;
    trial.start_canary().await;
    another_match(&trial).await;
}

async fn a_diverged_etcd_is_named_and_the_canary_serves(etcd: Etcd) {
    let mut trial = comparing_often(etcd, 3, &[]).await;
    trial.cluster.make_leader(0).await;
    if etcd == Etcd::V3_7 {
        alter(&mut trial, 1).await;
    } else {
        // The other members apply the put.
        let future = RangeRequest { revision: 999, ..get("a") };
        let txn = then(vec![put("a", "1").op(), future.op()]);
        trial.client(1).kv.txn(txn).await.expect_err("a future read");
    }
    let named = eventually("etcd_diverged", || async {
        wait_match(&trial).await;
        let output = rusd_at(&trial.cluster, trial.canary, &["status", "-w", "json"]);
        let report: Value = serde_json::from_str(&output.stdout).ok()?;
        let mut findings = report["findings"].as_array()?.iter();
        Some(findings.find(|finding| finding["name"] == "etcd_diverged")?["members"].clone())
    })
    .await;
    assert_eq!(named, serde_json::json!([trial.cluster.members[1].name]));
    trial.caught_up().await;
}

async fn status_gives_the_verdict_and_its_remedy(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 3, &[]);
    trial.start_etcd().await;
    for _ in 0..5 {
        trial.client(0).put("a", "1").await.expect("a write");
    }
    trial.add_learner().await;
    trial.start_canary().await;
    let summary = "5 revisions applied, 1 hash comparison matched (last at revision 6)";
    let text = eventually("a complete verdict", || async {
        let output = rusd_at(&trial.cluster, trial.canary, &["status"]);
        eprintln!("{}", output.stdout);
        let is_complete = output.stdout.contains(summary) && !output.stdout.contains("unknown");
        (output.code == Some(0) && is_complete).then_some(output.stdout)
    })
    .await;
    for part in ["etcd follower m", "CPU", "Memory", "Disk", "client load differs"] {
        assert!(text.contains(part), "{text}");
    }
    let url = trial.cluster.members[trial.canary].client_url();
    eventually("the same in the web UI", || async {
        let (_, body) = http_request(&url, "POST", "/v3/rusd/overview", "{}").await?;
        eprintln!("{body}");
        (body.contains(summary) && !body.contains("findings")).then_some(())
    })
    .await;

    // Without the canary's endpoint.
    let notes = wait_findings(&trial, 0, &[]).await["notes"].to_string();
    assert!(notes.contains("add its client URL to --endpoints"), "{notes}");
    trial.cluster.kill(trial.canary);
    wait_findings(&trial, 0, &["member_down"]).await;
    trial.start_canary().await;

    retry("promoted", || promote(&trial.cluster, 0, trial.id)).await;
    wait_findings(&trial, 0, &["canary_promoted"]).await;
    let report = wait_findings(&trial, trial.canary, &["canary_promoted"]).await;
    let remedy = report["findings"][0]["next"][0]["command"].as_str().expect("a command");
    let remedy = remedy.replace("rusd ctl", "\"$0\" ctl");
    eventually("the remedy works", || async {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &remedy]).arg(rusd_testkit::rusd()).status().ok()?.success().then_some(())
    })
    .await;
    wait_findings(&trial, 0, &[]).await;
    trial.assert_unharmed().await;
}

/// The canary spares the leader, so it gets no hash while the only follower is down.
/// It is promoted so that the leader keeps a quorum.
async fn no_comparison_is_no_verdict(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 2, &[]);
    trial.start_etcd().await;
    trial.add_learner().await;
    trial.start_canary().await;
    retry("promoted", || promote(&trial.cluster, 0, trial.id)).await;
    trial.wait_log("canary was promoted").await;
    let follower = 1 - trial.cluster.wait_leader().await;
    trial.cluster.kill(trial.canary);
    trial.cluster.kill(follower);
    trial.start_canary().await;
    let status = rusd_at(&trial.cluster, trial.canary, &["status"]);
    assert!(status.stdout.contains("is unverified"), "{status:?}");
}
