//! Restores with `--bump-revision`, by etcdutl and by rusd. Clients get the same responses from
//! either server.

use crate::etcd_files::dataset::{etcd_cluster, fill, rng};
use crate::etcd_files::round::{Kind, restored, restored_by, run_tool, save};
use futures::future::join_all;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::*;
use rusd_storage::REVISION_MAX;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, rusd, tool};
use std::collections::BTreeSet;
use std::path::Path;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

const BUMP: [&str; 2] = ["--bump-revision=1000", "--mark-compacted"];

fn error_text(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

async fn hash(client: &Client, revision: i64) -> String {
    match client.maintenance.clone().hash_kv(HashKvRequest { revision }).await {
        Ok(found) => {
            let HashKvResponse { hash, compact_revision, hash_revision, .. } = found.into_inner();
            format!("{hash:08x} at {hash_revision}, compacted at {compact_revision}")
        }
        Err(status) => error_text(&status),
    }
}

async fn keys(client: &Client, revision: i64) -> String {
    let request = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        keys_only: true,
        ..Default::default()
    };
    match client.kv.clone().range(request).await {
        Ok(found) => {
            let RangeResponse { kvs, count, .. } = found.into_inner();
            let kvs = kvs
                .iter()
                .map(|kv| (kv.key.clone(), kv.create_revision, kv.mod_revision, kv.version));
            format!("{count}: {:?}", kvs.collect::<Vec<_>>())
        }
        Err(status) => error_text(&status),
    }
}

/// The events of a watch on all keys, from `start_revision` up to `until` or until it is canceled.
async fn events(client: &Client, start_revision: i64, until: i64) -> Vec<String> {
    let create = WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision,
        ..Default::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // Dropping the sender closes the stream; until then a stopping server would wait for it.
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    sender.send(create).await.expect("there is room");
    let mut answers = client
        .watch
        .clone()
        .watch(ReceiverStream::new(requests))
        .await
        .expect("a stream")
        .into_inner();
    let mut observed = Vec::new();
    loop {
        let answer = answers.message().await.expect("an answer").expect("it goes on");
        if answer.canceled {
            observed.push(format!(
                "ended, compacted at {}: {:?}",
                answer.compact_revision, answer.cancel_reason
            ));
            return observed;
        }
        for kv in answer.events.into_iter().filter_map(|event| event.kv) {
            observed.push(format!("{:?} at {}", kv.key, kv.mod_revision));
            if kv.mod_revision == until {
                return observed;
            }
        }
    }
}

/// Hashes, keys and events around each marked revision. The newest mark is a put.
async fn history(client: &Client, marks: &[i64]) -> Vec<String> {
    let newest = *marks.last().expect("there is one");
    let mut observed = vec![hash(client, 0).await];
    for at in marks.iter().flat_map(|mark| [mark - 1, *mark, mark + 1]).collect::<BTreeSet<_>>() {
        observed.push(format!("hash at {at}: {}", hash(client, at).await));
        observed.push(format!("keys at {at}: {}", keys(client, at).await));
    }
    // Run concurrently, because etcd syncs unsynced watchers only ten times a second.
    let watched = marks.iter().map(|mark| async move {
        format!("events from {mark}: {:?}", events(client, *mark, newest).await)
    });
    observed.extend(join_all(watched).await);
    observed
}

async fn delete(client: &Client, key: &str) -> i64 {
    let request = DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
    client
        .kv
        .clone()
        .delete_range(request)
        .await
        .expect("deleted")
        .into_inner()
        .header
        .expect("a header")
        .revision
}

async fn compact(client: &Client, revision: i64) {
    client
        .kv
        .clone()
        .compact(CompactionRequest { revision, physical: true })
        .await
        .expect("compacted");
}

/// Saves a snapshot, checks that both tools report the same status, and returns etcdutl's hash of
/// its history.
fn file(from: &Cluster) -> Vec<String> {
    let path = from.root().join("saved.db");
    save(from, &path);
    let path = path.display().to_string();
    let status =
        |program| run_tool(program, &["snapshot", "status", &path, "--write-out=json"]).stdout;
    assert_eq!(status(tool("etcdutl")).trim(), status(rusd()).trim());
    vec![run_tool(tool("etcdutl"), &["hashkv", &path]).stdout]
}

/// Writes, compacts and restarts, and records what clients see after each step.
async fn run_scenario(cluster: &mut Cluster) -> Vec<Vec<String>> {
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let mut observed = Vec::new();
    let begun = client.status().await.expect("a status").header.expect("a header").revision;
    observed.push(vec![
        format!("revision {begun}"),
        hash(&client, 0).await,
        hash(&client, begun).await,
    ]);

    let mut marks = vec![5, begun, client.put("a", "1").await.expect("a put")];
    marks.push(delete(&client, "large").await);
    marks.push(client.put("a", "2").await.expect("a put"));
    observed.push(history(&client, &marks).await);

    // At a delete, whose tombstone stays.
    let deleted = delete(&client, "a").await;
    marks.extend([deleted, client.put("b", "1").await.expect("a put")]);
    compact(&client, deleted).await;
    observed.push(history(&client, &marks).await);

    marks.push(client.put("b", "2").await.expect("a put"));
    compact(&client, *marks.last().expect("there is one")).await;
    marks.push(client.put("b", "3").await.expect("a put"));
    observed.push(history(&client, &marks).await);

    cluster.terminate(0).await;
    cluster.start_all();
    cluster.wait_all().await;
    observed.push(history(&client, &marks).await);
    observed.push(file(cluster));
    observed
}

async fn compare(snapshot: &Path) {
    let mut etcd = restored(Kind::Etcd, snapshot, &BUMP).await;
    // etcd keeps no hash of a compaction that starts before this one has finished.
    etcd.members[0].process().wait_line("finished scheduled compaction").await;
    let expected = run_scenario(&mut etcd).await;
    for tool in [Kind::Rusd, Kind::Etcd] {
        let mut ours = restored_by(tool, Kind::Rusd, snapshot, &BUMP).await;
        for (step, (ours, etcds)) in run_scenario(&mut ours).await.iter().zip(&expected).enumerate()
        {
            for (ours, etcds) in ours.iter().zip(etcds) {
                assert_eq!(ours, etcds, "restored by {tool:?}, after step {step}");
            }
            assert_eq!(ours.len(), etcds.len());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revision_bump_behaves_as_in_etcd() {
    let files = tempfile::tempdir().expect("a directory");
    let path = files.path().join("snapshot.db");
    let mut source = etcd_cluster(1, &[]);
    source.start_all();
    source.wait_all().await;
    save(&source, &path);
    compare(&path).await;

    std::fs::remove_file(&path).expect("removed");
    let client = Client::long_timeout(&source.members[0].client_url());
    fill(&client, 50, &mut rng()).await;
    // The newest record has a sub revision and is a tombstone.
    let both =
        DeleteRangeRequest { key: "empty".into(), range_end: "half0".into(), ..Default::default() };
    assert!(client.kv.clone().delete_range(both).await.expect("deleted").into_inner().deleted > 1);
    save(&source, &path);
    compare(&path).await;
}

/// A snapshot of an etcd with one key, at revision 2.
async fn one_key(path: &Path) {
    let mut source = etcd_cluster(1, &[]);
    source.start_all();
    source.wait_all().await;
    assert_eq!(
        Client::long_timeout(&source.members[0].client_url()).put("old", "").await.expect("a put"),
        2
    );
    save(&source, path);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bump_that_leaves_too_few_revisions_is_rejected() {
    let files = tempfile::tempdir().expect("a directory");
    let (path, data_dir) = (files.path().join("snapshot.db"), files.path().join("data"));
    one_key(&path).await;
    for (by, more, code, sentence) in [
        (
            "9223372036854775807",
            "--mark-compacted",
            1,
            "Error: --bump-revision 9223372036854775807 is too large: ",
        ),
        (
            "4611686018427387903",
            "--mark-compacted",
            1,
            "Error: --bump-revision 4611686018427387903 is too large: ",
        ),
        (
            "9223372036854775807",
            "--skip-hash-check",
            128,
            "Error: --mark-compacted required if --revision-bump > 0",
        ),
        ("0", "--mark-compacted", 128, "Error: --mark-compacted required if --revision-bump > 0"),
        ("-1", "--mark-compacted", 2, "error: invalid value '-1' for '--bump-revision <N>'"),
        (
            "9223372036854775808",
            "--mark-compacted",
            2,
            "error: invalid value '9223372036854775808' for '--bump-revision <N>'",
        ),
    ] {
        let mut command = std::process::Command::new(rusd());
        command
            .args(["snapshot", "restore"])
            .arg(&path)
            .arg("--data-dir")
            .arg(&data_dir)
            .arg(format!("--bump-revision={by}"))
            .arg(more);
        let ended = run(command, TEST_TIMEOUT);
        assert_eq!(ended.code, Some(code), "{by} {more}: {}", ended.stderr);
        assert!(
            ended.stderr.lines().any(|line| line.starts_with(sentence)),
            "{by} {more}: {}",
            ended.stderr
        );
        assert!(!data_dir.exists(), "{by} {more}: something was written");
    }
}

/// etcdutl accepts any bump. An etcd that has run out of revisions exits on the next write, and on
/// every later start.
#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_near_the_last_revision_is_taken_over() {
    let files = tempfile::tempdir().expect("a directory");
    let path = files.path().join("snapshot.db");
    one_key(&path).await;
    let jump_to =
        |revision: i64| [format!("--bump-revision={}", revision - 2), "--mark-compacted".into()];
    let jump = jump_to(REVISION_MAX - 20);
    let mut cluster = restored(Kind::Etcd, &path, &jump.each_ref().map(String::as_str)).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    assert_eq!(client.put("of etcd", "").await.expect("a put"), REVISION_MAX - 19);
    cluster.terminate(0).await;

    cluster.members[0].binary = rusd();
    cluster.start_all();
    cluster.wait_all().await;
    for revision in REVISION_MAX - 18..=REVISION_MAX {
        assert_eq!(client.put(format!("{revision}"), "").await.expect("it is left"), revision);
    }
    for start in 0..2 {
        let refused = client.put("late", "").await.expect_err("nothing is left");
        assert_eq!(
            error_text(&refused),
            "OutOfRange: etcdserver: mvcc: all revisions are used up",
            "start {start}"
        );
        let all = keys(&client, REVISION_MAX).await;
        assert!(all.starts_with("21: ") && all.contains("old") && all.contains("of etcd"), "{all}");
        assert_eq!(events(&client, REVISION_MAX - 19, REVISION_MAX).await.len(), 20);
        cluster.terminate(0).await;
        cluster.start_all();
        cluster.wait_all().await;
    }
    drop(cluster);

    // One revision beyond rusd's maximum.
    let jump = jump_to(i64::MAX);
    let mut cluster = restored(Kind::Etcd, &path, &jump.each_ref().map(String::as_str)).await;
    cluster.terminate(0).await;
    cluster.members[0].binary = rusd();
    cluster.start_all();
    assert!(!cluster.members[0].process().wait().await.success());
    assert!(
        cluster.log(0).contains("revision space nearly exhausted in this database"),
        "{}",
        cluster.log(0)
    );
    cluster.members[0].binary = tool("etcd");
    cluster.start_all();
    cluster.wait_all().await;
}
