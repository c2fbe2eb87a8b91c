//! The web UI's own queries under `/ui/api/`: their results, bounds and permissions.

use crate::gateway::http_client::{HttpRequest, ask, post};
use crate::gateway::ui_api::fill;
use crate::gateway::users::{USERS, token};
use crate::security::audit;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rusd_testkit::cluster::Cluster;
use serde_json::{Value, json};

fn query(name: &str, request: &Value) -> HttpRequest {
    ask("POST", &format!("/ui/api/{name}")).with_body(request.to_string())
}

async fn succeed(port: u16, request: HttpRequest) -> Value {
    let reply = request.send(port).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    serde_json::from_str(&reply.body).expect("JSON")
}

async fn put_all(cluster: &Cluster, keys: impl Iterator<Item = String>) {
    fill(&cluster.client(0), keys.map(|key| (key.into_bytes(), b"v".to_vec()))).await;
}

async fn delete(port: u16, key: &str, end: &str) {
    let range = json!({"key": STANDARD.encode(key), "range_end": STANDARD.encode(end)});
    succeed(port, post("kv/deleterange", range.to_string())).await;
}

fn text(base64: &Value) -> String {
    let bytes = STANDARD.decode(base64.as_str().expect("a string")).expect("base64");
    String::from_utf8(bytes).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_of_a_folder_list_each_live_entry_once() {
    let cluster = Cluster::running(1, &[]).await;
    let port = cluster.members[0].client_port;
    // The first page ends between the key `/f/b/` and the folder of that name.
    let first = (0..99).map(|number| format!("/f/a{number:02}"));
    let rest = ["/f/b/", "/f/b/1", "/f/b/2/3", "/f/gone", "/f/gone/1", "/f/z", "/g"];
    put_all(&cluster, first.clone().chain(rest.map(String::from))).await;
    delete(port, "/f/g", "/f/h").await;
    let mut pages: Vec<Vec<String>> = Vec::new();
    let mut request = json!({"prefix": STANDARD.encode("/f/"), "from": ""});
    while request["from"].is_string() {
        let page = succeed(port, query("folder", &request)).await;
        assert_eq!(page["keys"], 103);
        let entries = page["entries"].as_array().expect("a list").iter();
        pages.push(entries.map(|one| format!("{} {}", text(&one["name"]), one["keys"])).collect());
        request["from"] = page["next"].clone();
    }
    let first: Vec<_> = first.chain(["/f/b/".into()]).map(|key| key + " 1").collect();
    assert_eq!(pages, [first, vec!["/f/b/ 2".into(), "/f/z 1".into()]]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletions_are_bounded_and_keep_deleted_namespaces() {
    let cluster = Cluster::running(1, &[]).await;
    let port = cluster.members[0].client_port;
    let shop = (0..300).map(|number| format!("/registry/services/specs/shop/{number}"));
    let others = (0..1200).map(|number| format!("/registry/pods/{number}/web"));
    put_all(&cluster, shop.chain(others).chain(["/registry/namespaces/shop".into()])).await;
    delete(port, "/registry/namespaces/shop", "").await;
    delete(port, "/registry/p", "/registry/q").await;
    delete(port, "/registry/s", "/registry/t").await;
    let all = succeed(port, query("deletions", &json!({}))).await;
    let folders = all["folders"].as_array().expect("a list");
    assert_eq!((folders.len(), &all["is_partial"]), (500, &json!(true)));
    assert_eq!(text(&folders[0]["name"]), "/registry/namespaces/shop");
    assert_eq!(folders[1]["kubernetes"]["resource"], "services");
    assert_eq!(folders[1]["kubernetes"]["namespace"], "shop");
    assert_eq!(folders[1]["count"], 300);
    assert_eq!(folders[1]["keys"].as_array().map(Vec::len), Some(5));

    let one = succeed(port, query("deletions", &json!({"prefix": folders[1]["name"]}))).await;
    assert_eq!((&one["folders"], &one["is_partial"]), (&json!([folders[1]]), &json!(false)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_follow_the_access_rules_and_permissions() {
    let mut cluster = audit::audited(&["--rusd-audit-reads=*"]).await;
    let port = cluster.members[0].client_port;
    let remote = query("decode", &json!({})).with("x-forwarded-for", "192.0.2.7");
    assert_eq!(remote.send(port).await.status, 403);
    assert_eq!(query("decode", &json!({"value": "?"})).send(port).await.status, 400);
    let large = query("decode", &json!({"value": "A".repeat((5 << 20) - 8)})).send(port).await;
    assert!(large.status == 400 && large.body.contains("length limit"), "{large:?}");

    for (path, body) in USERS {
        succeed(port, post(path, *body)).await;
    }
    let root = token(port, "root").await;
    let alice = token(port, "alice").await;
    // alice may read the key `a`, but not the prefix.
    let [a, b] = ["a", "b"].map(|key| STANDARD.encode(key));
    for (name, request, for_alice) in [
        ("folder", json!({"prefix": a}), 403),
        ("folder", json!({}), 403),
        ("deletions", json!({"prefix": a}), 403),
        ("accidents", json!({"etcd_prefix": "/registry/"}), 403),
        ("versions", json!({"key": a, "before": i64::MIN}), 200),
        ("versions", json!({"key": b}), 403),
        ("previews", json!({"keys": [a]}), 200),
        ("previews", json!({"keys": [a, b, ""]}), 403),
        ("decode", json!({}), 200),
        ("compare", json!({}), 200),
        ("startup", json!({}), 200),
        ("backups", json!({}), 403),
    ] {
        let anonymous = query(name, &request).send(port).await;
        assert!(anonymous.body.contains("user name is empty"), "{name}: {anonymous:?}");
        for (token, status) in [("invalid", 401), (&alice[..], for_alice), (&root[..], 200)] {
            let reply = query(name, &request).with("authorization", token).send(port).await;
            assert_eq!(reply.status, status, "{name} {request}: {reply:?}");
        }
    }
    let records = audit::records(&mut cluster).await;
    let source = include_str!("../../../crates/frontend/src/http/ui_queries/mod.rs");
    let arms: Vec<_> =
        source.lines().filter_map(|it| it.trim().strip_prefix('"')?.split_once("\" =>")).collect();
    assert!(arms.len() >= 8, "{arms:?}");
    for (name, code) in arms {
        let of_query = || records.iter().filter(|it| it["method"] == format!("UI/{name}"));
        assert!(of_query().any(|it| it["result"] == "denied"), "{name} needs a row");
        let has_keys = of_query().any(|it| it["user"] == "root" && it["keys"].is_array());
        assert_eq!(has_keys, code.contains("self.read"), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn comparing_swelling_objects_takes_less_than_64_mib() {
    let mut cluster = Cluster::running(1, &[]).await;
    let port = cluster.members[0].client_port;
    let before = cluster.members[0].process().peak_bytes();
    for (maps, is_shown) in [(15_000, true), (150_000, false)] {
        let list = vec![r#"{"a":0}"#; maps].join(",");
        let object = format!(r#"{{"apiVersion":"v1","kind":"A","metadata":{{}},"a":[{list}]}}"#);
        let value = STANDARD.encode(object);
        let reply = succeed(port, query("compare", &json!({"old": value, "value": value}))).await;
        let grown = cluster.members[0].process().peak_bytes() - before;
        assert!(grown < 64 << 20, "{} MiB", grown >> 20);
        assert_eq!(reply["yaml"].is_object(), is_shown);
    }
}
