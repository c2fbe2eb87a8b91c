//! `rusd history` and `rusd diff`, against both a real etcd and rusd.

use crate::undo::{both, command, delete, json_lines, put_on};
use rusd::pb::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest, request_op,
};
use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::process::{RunOutput, run};
use serde_json::{Value, json};

fn run_rusd(cluster: &Cluster, args: &[&str]) -> RunOutput {
    run(command(cluster, args), TEST_TIMEOUT)
}

/// The one object that a command prints.
fn object(cluster: &Cluster, args: &[&str]) -> Value {
    let mut objects = json_lines(&run_rusd(cluster, &[args, &["-wjson"]].concat()));
    assert_eq!(objects.len(), 1, "{objects:?}");
    objects.remove(0)
}

/// Some fields of each object in a list.
fn fields(list: &Value, names: &[&str]) -> Vec<Value> {
    let all = list.as_array().expect("a list");
    all.iter().map(|each| names.iter().map(|name| each[name].clone()).collect()).collect()
}

async fn compact(client: &Client, revision: i64) {
    client
        .kv
        .clone()
        .compact(CompactionRequest { revision, physical: true })
        .await
        .expect("compacted");
}

#[tokio::test(flavor = "multi_thread")]
async fn history_lists_the_changes_of_a_key() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        client
            .lease
            .clone()
            .lease_grant(LeaseGrantRequest { id: 77, ttl: 50_000 })
            .await
            .expect("a lease");
        let ended = run_rusd(&cluster, &["history", "/k"]);
        assert_eq!(
            (ended.code, &ended.stdout[..]),
            (Some(0), "No changes to the key \"/k\".\n"),
            "{name}"
        );
        let first = client.put("/k", "a: 1\nb: 2").await.expect("a put");
        client.put("/k2", "a neighbour").await.expect("a put");
        let second = client.put("/k", "a: 1\nb: 3").await.expect("a put");
        delete(&client, "/k").await;
        let last = put_on(&client, "/k", 77).await;
        let history = object(&cluster, &["history", "/k"]);
        let names = ["revision", "change", "version", "lease", "difference"];
        assert_eq!(
            fields(&history["changes"], &names),
            [
                json!([first, "put", 1, 0, ["+ a: 1", "+ b: 2"]]),
                json!([second, "put", 2, 0, ["- b: 2", "+ b: 3"]]),
                json!([second + 1, "delete", null, null, null]),
                json!([last, "put", 1, 77, ["+ leased"]]),
            ],
            "{name}"
        );
        assert_eq!(
            (&history["key"], &history["revision"], &history["compacted_before"]),
            (&json!("L2s="), &json!(last), &json!(1))
        );
        let newest = object(&cluster, &["history", "/k", "--limit=1"]);
        assert_eq!(
            (fields(&newest["changes"], &["revision"]), &newest["left_out"]),
            (vec![json!([last])], &json!(3)),
            "{name}"
        );
        // The compacted change is gone; only the resulting value remains.
        compact(&client, second).await;
        let ended = run_rusd(&cluster, &["history", "/k"]);
        let expected = format!(
            "History before revision {second} is compacted; only backups have it.\nrevision \
             {second}"
        );
        assert!(ended.code == Some(0) && ended.stdout.starts_with(&expected), "{name}: {ended:?}");
        assert!(
            ended.stdout.contains("version 2, 9 B\n  + a: 1\n  + b: 3\nrevision")
                && ended.stdout.contains(": deleted\n"),
            "{ended:?}"
        );
        let history = object(&cluster, &["history", "/k"]);
        let first = json!([second, true]);
        assert_eq!(
            fields(&history["changes"], &["revision", "is_first_known"])[0],
            first,
            "{name}"
        );
        // A compaction keeps a deletion that was made at its own revision.
        compact(&client, second + 1).await;
        let changes =
            fields(&object(&cluster, &["history", "/k"])["changes"], &["revision", "change"]);
        assert_eq!(changes, [json!([second + 1, "delete"]), json!([last, "put"])], "{name}");
        compact(&client, last).await;
        assert_eq!(
            fields(&object(&cluster, &["history", "/k"])["changes"], &["revision"]),
            [json!([last])],
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_revisions_are_compared() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for (key, value) in
            [("/c/gone", "x"), ("/c/same", "x"), ("/c/set", "{\"replicas\":2}"), ("/d", "x")]
        {
            client.put(key, value).await.expect("a put");
        }
        let from = client.put("/c/anew", "x").await.expect("a put");
        delete(&client, "/c/gone").await;
        delete(&client, "/c/anew").await;
        client.put("/c/anew", "x").await.expect("a put");
        client.put("/c/set", "{\"replicas\":3}").await.expect("a put");
        client.put("/c/set", "{\"replicas\":4}").await.expect("a put");
        client.put("/d", "y").await.expect("a put");
        let to = client.put("/c/\x1b[31mred", b"\x1b[2J\0\xff".to_vec()).await.expect("a put");
        client.put("/c/later", "x").await.expect("a put");
        let revisions = [format!("--from={from}"), format!("--to={to}")];
        let args = ["diff", &revisions[0], &revisions[1], "/c/"];
        let ended = run_rusd(&cluster, &args);
        for part in [
            "created \"/c/\\x1b[31mred\", 6 B (binary), revision",
            "  + 00000000  1b 5b 32 4a 00 ff ",
            "changed \"/c/anew\", 1 B -> 1 B, revision",
            "deleted and recreated, value unchanged\n",
            "deleted \"/c/gone\", 1 B\n  - x\n",
            "written 2 times\n  - {\"replicas\":2}\n  + {\"replicas\":4}\n",
            "1 created, 2 changed, 1 deleted.\n",
        ] {
            assert!(
                ended.code == Some(0) && ended.stdout.contains(part),
                "{name}, {part}: {ended:?}"
            );
        }
        assert!(
            !ended.stdout.contains(['\x1b', '\0']) && !ended.stdout.contains("/c/later"),
            "{name}: {ended:?}"
        );
        let differing = object(&cluster, &args);
        assert_eq!(
            (&differing["created"], &differing["changed"], &differing["deleted"]),
            (&json!(1), &json!(2), &json!(1)),
            "{name}"
        );
        assert_eq!(
            differing["keys"][3]["is"]["value"],
            json!("eyJyZXBsaWNhcyI6NH0="),
            "{name}: {differing}"
        );
        let names = object(&cluster, &["diff", &revisions[0], "--prefix=", "--keys-only"]);
        assert_eq!(
            (names["keys"].as_array().map(Vec::len), &names["keys"][0]["is"]["value"]),
            (Some(6), &Value::Null),
            "{name}: {names}"
        );
        // Invalid revisions give errors.
        for (args, code, part) in [
            (&["diff", "/c/"][..], 2, "--from=N, or --before=5m"),
            (&["diff", "/c/", "--from=9000"], 1, "revision 9000 is in the future"),
            (&["diff", "/c/", &revisions[0], "--to=1"], 2, "--to=1 is older than --from="),
        ] {
            let ended = run_rusd(&cluster, args);
            assert!(
                ended.code == Some(code) && ended.stderr.contains(part),
                "{name}, {args:?}: {ended:?}"
            );
        }
        compact(&client, to).await;
        let ended = run_rusd(&cluster, &args);
        assert!(
            ended.code == Some(1)
                && ended.stderr.contains(&format!("revision {from} was compacted: the oldest")),
            "{name}: {ended:?}"
        );
    }
}

/// More keys than one page, and more changes than one watch response.
#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_changes_are_listed() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        let from = client.put("/often", "0").await.expect("a put");
        for round in 0..25 {
            let put = |key: String| PutRequest {
                key: key.into(),
                value: round.to_string().into(),
                ..Default::default()
            };
            let puts = (0..100)
                .map(|number| put(format!("/many/{round:02}{number:02}")))
                .chain([put("/often".into())]);
            let success = puts
                .map(|put| RequestOp { request: Some(request_op::Request::RequestPut(put)) })
                .collect();
            client
                .kv
                .clone()
                .txn(TxnRequest { success, ..Default::default() })
                .await
                .expect("a txn");
        }
        for _ in 0..1200 {
            client.put("/often", "x").await.expect("a put");
        }
        let history = object(&cluster, &["history", "/often"]);
        assert_eq!(history["changes"].as_array().map(Vec::len), Some(1226), "{name}");
        let differing = object(&cluster, &["diff", "/many/", &format!("--from={from}")]);
        assert_eq!(
            (&differing["created"], differing["keys"].as_array().map(Vec::len)),
            (&json!(2500), Some(2500)),
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn history_and_diff_respect_permissions() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        let from = client.put("/app/a", "1").await.expect("a put");
        client.put("/other", "secret").await.expect("a put");
        client.put("/app/a", "2").await.expect("a put");
        for args in [
            "user add root:pw",
            "user grant-role root root",
            "role add reads",
            "role grant-permission reads read /app/ --prefix",
            "user add ann:pw",
            "user grant-role ann reads",
            "auth enable",
        ] {
            let ended = cluster.etcdctl(&args.split(' ').collect::<Vec<_>>());
            assert_eq!(ended.code, Some(0), "{name}, {args}: {}", ended.stderr);
        }
        let revision = format!("--from={from}");
        for (args, code) in [
            (&["history", "/app/a"][..], 0),
            (&["history", "/other"], 1),
            (&["diff", "/app/", &revision], 0),
            (&["diff", "/", &revision], 1),
        ] {
            let ended = run_rusd(&cluster, &[args, &["--user=ann:pw"]].concat());
            assert_eq!(ended.code, Some(code), "{name}, {args:?}: {ended:?}");
            assert!(
                code == 0
                    || ended.stderr.contains("permission denied")
                        && !ended.stdout.contains("secret"),
                "{name}: {ended:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn history_shows_timestamps() {
    let [_, (cluster, _)] = both().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    // The first timestamp sample doesn't show when its revision was created.
    eventually("a time of a change", || async {
        client.put("a", "1").await.expect("a put");
        let history = object(&cluster, &["history", "a"]);
        let changes = history["changes"].as_array()?;
        changes
            .iter()
            .find(|change| change["time"].is_string() && change["seconds_ago"].is_u64())
            .map(|_| ())
    })
    .await;
}
