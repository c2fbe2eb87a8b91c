//! `rusd top` finds the prefix and the client that fill a store.

use crate::undo::{both, command, json_lines};
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest, request_op,
};
use rusd::pb::inspect::{PrefixesRequest, inspect_client::InspectClient};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, skipped};
use serde_json::Value;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use tokio_stream::StreamExt;

fn run_top(cluster: &Cluster, args: &[&str]) -> RunOutput {
    run(command(cluster, &[&["top", "--once", "--interval=300ms"], args].concat()), TEST_TIMEOUT)
}

fn top(cluster: &Cluster, args: &[&str]) -> Value {
    let mut objects = json_lines(&run_top(cluster, &[args, &["-wjson"]].concat()));
    assert_eq!(objects.len(), 1, "{objects:?}");
    objects.remove(0)
}

async fn fill(client: &Client, prefix: &str, count: usize, value: usize) {
    for some in (0..count).collect::<Vec<_>>().chunks(100) {
        let put = |number: &usize| PutRequest {
            key: format!("{prefix}{number:05}").into(),
            value: vec![b'v'; value].into(),
            ..Default::default()
        };
        let success = some
            .iter()
            .map(|number| RequestOp { request: Some(request_op::Request::RequestPut(put(number))) })
            .collect();
        client.kv.clone().txn(TxnRequest { success, ..Default::default() }).await.expect("a txn");
    }
}

fn row<'a>(top: &'a Value, list: &str, field: &str, name: &str) -> &'a Value {
    let rows = top[list].as_array().expect("a list");
    rows.iter()
        .find(|row| row[field] == name)
        .unwrap_or_else(|| panic!("{name} isn't there: {top:#}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_prefix_that_fills_the_store_comes_first() {
    let cluster = Cluster::running(3, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, "/registry/pods/default/", 3000, 500).await;
    fill(&client, "/registry/events/default/", 500, 100).await;
    fill(&client, "/registry/nodes/", 20, 100).await;
    // Events change often.
    for _ in 0..5 {
        fill(&client, "/registry/events/default/", 500, 2000).await;
    }
    // The watchers of all members count.
    let mut watches = Vec::new();
    let create = WatchCreateRequest {
        key: "/registry/nodes/".into(),
        range_end: "/registry/nodes0".into(),
        ..Default::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    for member in &cluster.members {
        let requests = tokio_stream::once(request.clone()).chain(tokio_stream::pending());
        let client = Client::long_timeout(&member.client_url());
        let mut watch = client.watch.clone().watch(requests).await.expect("a watch").into_inner();
        watch.message().await.expect("an answer").expect("it is created");
        watches.push(watch);
    }
    let seen = eventually("all members with all keys", || async {
        let top = top(&cluster, &[]);
        (top["members"].as_array()?.iter().all(|member| member["behind_entries"] == 0)
            && top["keys"]["keys"] == 3520)
            .then_some(top)
    })
    .await;
    assert_eq!(seen["members"].as_array().map(Vec::len), Some(3), "{seen:#}");
    let first = &seen["prefixes"][0];
    assert_eq!(
        (&first["prefix"], &first["keys"], &first["revisions"]),
        (&"/registry/events/default/".into(), &500.into(), &3000.into()),
        "{seen:#}"
    );
    let bytes = |keys: u64, name: &str, value: u64| keys * (name.len() as u64 + 5 + value);
    let pods = row(&seen, "prefixes", "prefix", "/registry/pods/default/");
    assert_eq!(
        (&pods["keys"], &pods["bytes"]),
        (&3000.into(), &bytes(3000, "/registry/pods/default/", 500).into()),
        "{seen:#}"
    );
    assert_eq!(pods["history"], pods["bytes"]);
    assert_eq!(row(&seen, "prefixes", "prefix", "/registry/nodes/")["watchers"], 3, "{seen:#}");
    assert_eq!(pods["watchers"], 0, "{seen:#}");
    // Compacted revisions stop counting once they are garbage-collected.
    let newest = seen["revision"].as_i64().expect("a revision");
    client
        .kv
        .clone()
        .compact(CompactionRequest { revision: newest, physical: true })
        .await
        .expect("compacted");
    let first = eventually("a smaller history", || async {
        let first = top(&cluster, &["/registry/"])["prefixes"][0].clone();
        (first["prefix"] == "/registry/pods/default/").then_some(first)
    })
    .await;
    assert_eq!(first["keys"], 3000);
    // One level down there are too many keys to list individually.
    let deeper = top(&cluster, &["/registry/pods/default/"]);
    let keys = deeper["prefixes"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|row| row["keys"].as_u64().expect("a number"));
    assert_eq!((keys.sum::<u64>(), &deeper["keys"]["keys"]), (3000, &3000.into()), "{deeper:#}");
    let text = run_top(&cluster, &["--sort=writes"]).stdout;
    assert!(
        text.contains("WITH HISTORY")
            && text.contains("/registry/nodes/*")
            && text.contains("127.0.0.1"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_their_client_are_seen() {
    let cluster = Cluster::running(1, &["--warning-unary-request-duration=1us"]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let writes = tokio::spawn(async move {
        for number in (0..10).cycle() {
            client.put(format!("/busy/{number}"), "x").await.expect("a put");
        }
    });
    let seen = eventually("writes", || async {
        let top = top(&cluster, &["--sort=writes"]);
        let has_several = top["clients"][0]["written_bytes"].as_u64()? > 200;
        (top["prefixes"][0]["changes_per_second"].as_f64()? > 1.0
            && top["clients"][0]["writes_per_second"].as_f64()? > 1.0
            && has_several)
            .then_some(top)
    })
    .await;
    writes.abort();
    assert_eq!(seen["clients"][0]["client"], "127.0.0.1", "{seen:#}");
    assert!(
        seen["prefixes"][0]["prefix"].as_str().is_some_and(|prefix| prefix.starts_with("/busy/")),
        "{seen:#}"
    );
    assert_eq!(seen["clients"][0]["asks_for"], serde_json::json!(["Put /busy/*"]), "{seen:#}");
    assert_eq!(top(&cluster, &["/other/"])["clients"][0]["asks_for"], serde_json::json!([]));
    let slow = seen["slow_calls"].as_array().expect("a list");
    let put = slow
        .iter()
        .find(|call| call["method"] == "Put")
        .unwrap_or_else(|| panic!("a slow put: {seen:#}"));
    assert!(
        put["content"].as_str().is_some_and(|content| content.starts_with("key:\"/busy/")),
        "{put}"
    );
}

/// A prefix deletion is one revision among many, and must not skew the estimate for the others.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_deletion_hides_no_writes() {
    let cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, "/big/", 5000, 1).await;
    let long = format!("/big/{}", "k".repeat(2000));
    fill(&client, &long, 3000, 1).await;
    let prefix =
        DeleteRangeRequest { key: "/big/".into(), range_end: "/big0".into(), ..Default::default() };
    client.kv.clone().delete_range(prefix).await.expect("a deletion");
    let mut inspect =
        InspectClient::connect(cluster.members[0].client_url()).await.expect("a connection");
    let (big, hot) = loop {
        for _ in 0..100 {
            client.put("/hot/key", "x").await.expect("a put");
        }
        let answer =
            inspect.prefixes(PrefixesRequest::default()).await.expect("an answer").into_inner();
        let changes = |name: &[u8]| {
            answer
                .parts
                .iter()
                .filter(|part| part.name.starts_with(name))
                .map(|part| part.changes)
                .sum::<u64>()
        };
        if let seen @ ((1.., _) | (_, 1..)) = (changes(b"/big/"), changes(b"/hot/")) {
            break seen;
        }
    };
    // There were 16,000 changes of the large prefix. The slice in which it ends is estimated.
    assert!(big < 32_000 && hot > 0, "{big}, {hot}");
}

/// A user without read permission learns nothing about a prefix, not even its size.
#[tokio::test(flavor = "multi_thread")]
async fn users_see_what_they_may_read() {
    let cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, "/app/", 10, 10).await;
    fill(&client, "/secret/", 10, 10).await;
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
        assert_eq!(ended.code, Some(0), "{args}: {}", ended.stderr);
    }
    for (user, prefix, keys) in [
        ("root", "", 20),
        ("ann", "/app/", 10),
        ("ann", "", 0),
        ("ann", "/", 0),
        ("ann", "/secret/", 0),
    ] {
        let seen = top(&cluster, &[&format!("--user={user}:pw"), prefix]);
        assert_eq!(
            seen["keys"]["keys"].as_u64().unwrap_or_default(),
            keys,
            "{user}, {prefix}: {seen:#}"
        );
        assert_eq!(seen["clients"] != Value::Array(Vec::new()), user == "root", "{seen:#}");
        assert!(user == "root" || !seen.to_string().contains("/secret/"), "{seen:#}");
        assert!(keys > 0 || seen["notes"].to_string().contains("permission denied"), "{seen:#}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn top_shows_the_members_of_an_etcd() {
    let [(cluster, _), _] = both().await;
    let seen = top(&cluster, &[]);
    let member = &seen["members"][0];
    assert_eq!(
        (&member["role"], &member["behind_entries"]),
        (&"leader".into(), &0.into()),
        "{seen:#}"
    );
    assert!(member["answer_millis"].is_f64() && member["calls_per_second"].is_f64(), "{seen:#}");
    assert!(seen["notes"].to_string().contains("not supported by etcd members"), "{seen:#}");
    let ended = run_top(&cluster, &["--sort=name"]);
    assert!(ended.code == Some(2) && ended.stderr.contains("size, growth, writes"), "{ended:?}");
}

/// On a terminal it runs until a key is pressed, then restores the terminal.
#[tokio::test(flavor = "multi_thread")]
async fn the_terminal_is_restored() {
    let cluster = Cluster::running(1, &[]).await;
    cluster.client(0).put("/config/\x1b[2J", "x").await.expect("a put");
    let args = format!(
        "stty rows 30 cols 120; {} top --interval=200ms --endpoints={}",
        rusd().display(),
        cluster.endpoints().join(",")
    );
    let mut terminal = Command::new("script");
    terminal
        .args(["-qefc", &args, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let Ok(mut child) = terminal.spawn() else {
        return skipped("rusd top on a terminal", "there is no script of util-linux");
    };
    let (mut typed, mut shown) =
        (child.stdin.take().expect("piped"), child.stdout.take().expect("piped"));
    let watching = tokio::task::spawn_blocking(move || {
        let (mut all, mut part, mut is_asked) = (Vec::new(), [0; 4096], false);
        while let Ok(count @ 1..) = shown.read(&mut part) {
            all.extend_from_slice(&part[..count]);
            if !is_asked && String::from_utf8_lossy(&all).contains("/config/") {
                is_asked = true;
                typed.write_all(b"sq").expect("it reads");
            }
        }
        String::from_utf8_lossy(&all).into_owned()
    });
    let ended = tokio::time::timeout(TEST_TIMEOUT, watching).await;
    if ended.is_err() {
        let _ = child.kill();
    }
    let shown = ended.expect("it ends").expect("no panic");
    assert!(child.wait().expect("it ends").success(), "{shown:?}");
    assert!(
        shown.contains("\x1b[?1049h")
            && shown.trim_end().ends_with("\x1b[?1049l")
            && !shown.contains("\x1b[2J"),
        "{shown:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_is_shown_in_parts_has_a_total() {
    let cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, "/blue/configmaps/shop/", 300, 1000).await;
    fill(&client, "/blue/pods/shop/", 20, 100).await;
    for folder in ["pods", "roles", "nodes"] {
        fill(&client, &format!("/green/{folder}/shop/"), 10, 100).await;
    }
    let seen = top(&cluster, &[]);
    assert_eq!(row(&seen, "totals", "prefix", "/blue/")["keys"], 320, "{seen:#}");
    assert_eq!(row(&seen, "prefixes", "prefix", "/green/")["keys"], 30, "{seen:#}");
    let keys = seen["prefixes"].as_array().expect("a list").iter().map(|row| row["keys"].as_u64());
    assert_eq!(keys.sum::<Option<u64>>(), Some(350), "the prefixes stay disjoint");
    let text = run_top(&cluster, &[]).stdout;
    assert_eq!(text.matches("(total)").count(), 1, "{text}");
    assert!(text.contains(" /blue/* (total)\n"), "{text}");
}
