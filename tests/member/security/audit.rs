//! The audit trail. `calls.rs` and `gateway/ui_queries.rs` check that it covers every method.

use crate::gateway::http_client::post;
use crate::gateway::users::{add_users, token};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{eventually, operator};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;

const FILE: &str = "audit/audit.log";

/// A member with an audit log.
pub async fn audited(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(1, flags);
    let flag = format!("--rusd-audit-log={}", cluster.root().join(FILE).display());
    cluster.members[0].flags.extend([flag, "--bcrypt-cost=4".into()]);
    cluster.start_all();
    cluster.wait_all().await;
    cluster
}

/// Stops the member, and returns its records.
pub async fn records(cluster: &mut Cluster) -> Vec<Value> {
    assert!(cluster.terminate(0).await.success());
    let text = std::fs::read_to_string(cluster.root().join(FILE)).expect("it reads");
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_that_matches_no_key_gets_a_warning() {
    const WARNING: &str = "no key has this audit prefix. It is plain text, and no pattern";
    let mut cluster = audited(&["--rusd-audit-writes=/registry/secrets/,/registry/.*"]).await;
    cluster.client(0).put("/registry/secrets/a", "v").await.expect("a put");
    cluster.kill(0);
    cluster.start(0);
    let line = cluster.members[0].process().wait_line(WARNING).await;
    assert_eq!(line["prefix"], r#""/registry/.""#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_say_who_has_deleted_a_key_and_hold_no_secret() {
    let mut cluster = audited(&["--rusd-audit-writes=b,x/"]).await;
    let port = cluster.members[0].client_port;
    add_users(port).await;
    let root = token(port, "root").await;
    let only_failure_runs = r#"{"compare":[{"key":"Yg==","version":9}],
        "success":[{"request_put":{"key":"Yg=="}}],
        "failure":[{"request_delete_range":{"key":"YQ==","range_end":"/w=="}}]}"#;
    for (path, body) in [
        ("kv/put", r#"{"key":"Yg==","value":"c3dvcmRmaXNo"}"#),
        ("kv/range", r#"{"key":"Yg=="}"#),
        ("kv/deleterange", r#"{"key":"YQ==","range_end":"Yg=="}"#),
        ("kv/txn", only_failure_runs),
        ("auth/user/changepw", r#"{"name":"alice","password":"swordfish"}"#),
        ("auth/authenticate", r#"{"name":"x\n\u202e","password":"swordfish"}"#),
    ] {
        post(path, body).with("authorization", &root).send(port).await;
    }
    let records = records(&mut cluster).await;
    let fields = ["user", "method", "result", "target", "keys", "revision"];
    let found: Value = records[8..].iter().map(|it| json!(fields.map(|name| &it[name]))).collect();
    let deletion =
        json!({"op": "delete", "key": "a", "end": "\u{fffd}", "end_base64": "/w==", "deleted": 1});
    let expected = json!([
        ["root", "Auth/Authenticate", "ok", "root", null, null],
        ["root", "KV/Put", "ok", null, [{"op": "put", "key": "b"}], 2],
        ["root", "KV/Txn", "ok", null, [deletion], 3],
        ["root", "Auth/UserChangePassword", "ok", "user \"alice\"", null, 3],
        [null, "Auth/Authenticate", "denied", "x\n\u{202e}", null, null],
    ]);
    assert_eq!(found, expected);
    assert!(records[0]["address"].as_str().is_some_and(|it| it.starts_with("127.0.0.1:")));
    let path = cluster.root().join(FILE);
    let text = std::fs::read_to_string(&path).expect("it reads");
    for secret in ["swordfish", "c3dvcmRmaXNo", "$2", &root, "\u{202e}"] {
        assert!(!text.contains(secret), "{secret}");
    }
    assert_eq!(path.metadata().expect("a file").permissions().mode() & 0o777, 0o600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unwritable_file_leaves_a_gap_and_stops_no_write() {
    let mut cluster = audited(&["--rusd-audit-writes=*"]).await;
    let port = cluster.members[0].client_port;
    // The first record opens the file.
    let path = cluster.root().join(FILE);
    std::fs::remove_file(&path).and_then(|()| std::fs::create_dir(&path)).expect("a directory");
    for _ in 0..3 {
        assert_eq!(post("kv/put", r#"{"key":"YQ=="}"#).send(port).await.status, 200);
    }
    eventually("the losses are counted", || async {
        cluster.metric(0, "rusd_audit_dropped_records_total").await.filter(|count| *count == 3.0)
    })
    .await;
    std::fs::remove_dir(&path).expect("it is empty");
    assert_eq!(records(&mut cluster).await[0]["gap"], 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_logs_each_change_once_with_its_actor() {
    let mut cluster = Cluster::running(2, &["--bcrypt-cost=4", "--election-timeout=3000"]).await;
    let port = cluster.members[0].client_port;
    let id = operator::id_of(&cluster, 0, 1).await;
    add_users(port).await;
    let change = async |path, body: Value, token: &str| {
        let reply = post(path, body.to_string()).with("authorization", token).send(port).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    };
    let root = token(port, "root").await;
    change("auth/user/grant", json!({"user": "alice", "role": "root"}), &root).await;
    let alice = token(port, "alice").await;
    // More equal lines than the log's rate limit lets through.
    for _ in 0..12 {
        change("rusd/limits/set", json!({"limits": [{"kind": 1, "most": 9999}]}), &alice).await;
    }
    let update = json!({"ID": id.to_string(), "peerURLs": [cluster.members[1].peer_url()]});
    change("cluster/member/update", update, &alice).await;
    for member in &mut cluster.members {
        let process = member.process();
        assert_eq!(process.wait_line("changed the member list").await["actor"], "alice");
        assert_eq!(process.wait_line("added a user").await["subject"], "user \"root\"");
        assert_eq!(process.log().matches("changed limits").count(), 12);
    }
    cluster.kill(1);
    cluster.start(1);
    cluster.wait_ready(1).await;
    assert!(!cluster.log(1).contains("changed limits"));
}
