//! Malformed requests and unknown routes.

use crate::gateway::http_client::{HttpRequest, ServerPair, ask, post};

/// Bodies that aren't JSON, or aren't a valid put.
const BODIES: &[&str] = &[
    "",
    " \n",
    "nonsense",
    "{\"key\":\"Zm9v\"",
    "{\"key\":\"Zm9v\"}}",
    "{\"key\":\"Zm9v\"} and more",
    "{'key':'Zm9v'}",
    "{key:1}",
    "{\"key\":\"Zm9v\",}",
    "{\"key\" \"Zm9v\"}",
    "{\"key\":\"Zm9v\" \"value\":\"YQ==\"}",
    "{\"key\":\"Zm\n9v\"}",
    "{\"key\":\"\\x\"}",
    "{\"key\":\"\\u12x4\"}",
    "{\"key\":\"\\ud800abcdefg\"}",
    "{\"lease\":-}",
    "{\"lease\":01}",
    "{\"lease\":1.}",
    "{\"lease\":1ex}",
    "{\"prev_kv\":tru}",
    "{\"prev_kv\":nul}",
    "é",
    "[]",
    "null",
    "12",
    "\"text\"",
    "true",
    "[{\"key\":\"Zm9v\"}]",
    "{\"key\":\"Zm9\"}",
    "{\"key\":\"Zm9=\"}",
    "{\"key\":\"Zm9v=\"}",
    "{\"key\":\"Z\"}",
    "{\"key\":\"Zm 9v\"}",
    "{\"key\":\"Zm\\r\\n9v\"}",
    "{\"key\":\"Zm9v\\n\"}",
    "{\"key\":\"++--\"}",
    "{\"key\":\"-_-_\"}",
    "{\"key\":\"é\"}",
    "{\"key\":17}",
    "{\"key\":[\"Zm9v\"]}",
    "{\"key\":{\"a\":1}}",
    "{\"key\":\"Zm9v\",\"key\":\"Zm9v\"}",
    "{\"key\":\"Zm9v\",\"prevKv\":true,\n  \"prev_kv\":true}",
    "{\"key\":\"Zm9v\",\"prev_kv\":\"true\"}",
    "{\"key\":\"Zm9v\",\"prev_kv\":1}",
    "{\"key\":\"Zm9v\",\"lease\":\"\"}",
    "{\"key\":\"Zm9v\",\"lease\":\" 0\"}",
    "{\"key\":\"Zm9v\",\"lease\":\"0 1\"}",
    "{\"key\":\"Zm9v\",\"lease\":\"0,1\"}",
    "{\"key\":\"Zm9v\",\"lease\":\"0x1\"}",
    "{\"key\":\"Zm9v\",\"lease\":0.0}",
    "{\"key\":\"Zm9v\",\"lease\":0.5}",
    "{\"key\":\"Zm9v\",\"lease\":5e-1}",
    "{\"key\":\"Zm9v\",\"lease\":10e-1}",
    "{\"key\":\"Zm9v\",\"lease\":1e30}",
    "{\"key\":\"Zm9v\",\"lease\":9223372036854775808}",
    "{\"key\":\"Zm9v\",\"lease\":\"-9223372036854775809\"}",
    "{\"key\":\"Zm9v\",\"lease\":null}",
    "{\"key\":\"Zm9v\",\"lease\":true}",
    "{\"KEY\":\"Zm9v\"}",
    "{\"\\u006bey\":\"Zm9v\"}",
    "{\"[a.b]\":1,\"@type\":\"x\",\"key\":\"Zm9v\"}",
    "{\"unknown\":{\"a\":[1,\"}\",null,{\"b\":[]}]},\"key\":\"Zm9v\"}",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_requests_get_etcds_errors() {
    let pair = ServerPair::start(&[]).await;
    pair.all_same(BODIES.iter().map(|body| post("kv/put", *body))).await;
    pair.all_same([
        post("kv/put", &b"{\"key\":\"\xff\"}"[..]),
        post("kv/put", &b"{\"unknown\":\"\xff\",\"key\":\"Zm9v\"}"[..]),
        post("kv/put", &b"\xff"[..]),
        post("kv/txn", "{\"success\":{}}"),
        post("kv/txn", "{\"success\":[null]}"),
        post("kv/txn", "{\"success\":[[]]}"),
        post("kv/txn", "{\"success\":null}"),
        post("kv/txn", "{\"success\":[{\"request_put\":{},\"request_range\":{}}]}"),
        post(
            "kv/txn",
            "{\"success\":[{\"request_put\":null,\"request_range\":{\"key\":\"YQ==\"}}]}",
        ),
        post("cluster/member/add", "{\"peerURLs\":[1]}"),
        post("cluster/member/add", "{\"peerURLs\":[null]}"),
        post("maintenance/alarm", "{\"memberID\":-1}"),
        post("maintenance/alarm", "{\"alarm\":\"WHAT\"}"),
        post("maintenance/alarm", "{\"alarm\":99999999999}"),
        post("kv/range", format!("{}{}", "[".repeat(10_001), "]".repeat(10_001))),
        post("kv/range", format!("{{\"x\":{}{}}}", "[".repeat(9_000), "]".repeat(9_000))),
    ])
    .await;
    let deep = |levels| {
        format!("{}{{}}{}", "{\"success\":[{\"request_txn\":".repeat(levels), "}]}".repeat(levels))
    };
    pair.all_same([1, 127, 128, 129, 1000, 3300].map(|levels| post("kv/txn", deep(levels)))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn methods_and_paths_are_routed_as_in_etcd() {
    let pair = ServerPair::start(&[]).await;
    let methods = ["GET", "PUT", "DELETE", "PATCH", "HEAD", "OPTIONS"];
    let paths = [
        "/v3/kv/put",
        "/v3/nonsense",
        "/v3/",
        "/v3/kv/put/",
        "/v3/KV/put",
        "/v3beta/kv/put",
        "/health",
        "/nonsense",
    ];
    pair.all_same(paths.iter().flat_map(|path| methods.map(|method| ask(method, path)))).await;
    let asks: Vec<HttpRequest> = vec![
        post("nonsense", "{}"),
        post("kv/put/", "{}"),
        post("kv//put", "{}"),
        post("kv/put?key=Zm9v", "{}"),
        ask("POST", "/v3"),
        ask("GET", "/v3"),
        ask("POST", "/v3beta/kv/range"),
        ask("POST", "/v3beta"),
        ask("POST", "/v3alpha/kv/range"),
        ask("POST", "/etcdserverpb.KV/Range").with("content-type", "application/grpc"),
        post("kv/put", "{\"key\":\"Zm9v\"}").with("content-type", "text/plain"),
        post("kv/put", "{\"key\":\"Zm9v\"}").with("content-type", "application/grpc"),
        post("kv/put", "{\"key\":\"Zm9v\"}").with("accept", "text/html"),
        post("kv/put", "{\"key\":\"Zm9v\"}").with("te", "trailers"),
        // Percent-encoded characters are decoded, and the gateway treats an encoded slash as a
        // slash.
        post("kv%2Frange", "{\"key\":\"Zm9v\"}"),
        post("%6Bv/range", "{\"key\":\"Zm9v\"}"),
        post("%2Fkv/range", "{}"),
        post("%2e/kv/range", "{}"),
        post("kv/%zz", "{}"),
        ask("POST", "/%763/kv/range"),
        ask("POST", "/v3%2Fkv/range"),
        ask("POST", "/v3beta%2Fkv%2Frange"),
        ask("GET", "/%68ealth"),
        ask("GET", "/health%3Fa"),
        ask("GET", "/livez%2Fserializable_read"),
        post("kv/range", "{}")
            .with("x-http-method-override", "GET")
            .with("content-type", "application/x-www-form-urlencoded"),
        post("kv/range", "{}").with("x-http-method-override", "GET"),
    ];
    pair.all_same(asks).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_set_timeouts_and_require_a_leader() {
    let pair = ServerPair::start(&[]).await;
    let put = || post("kv/put", "{\"key\":\"Zm9v\"}");
    pair.all_same(
        ["10S", "0S", "-1S", "S", "10", "10s", "x", "99999999999999999999S"]
            .map(|limit| put().with("grpc-timeout", limit)),
    )
    .await;
    pair.all_same([
        put().with("grpc-metadata-hasleader", "true"),
        put().with("grpc-metadata-token", "nonsense"),
        put().with("authorization", "nonsense"),
        post("watch", "{\"create_request\":{\"key\":\"Zm9v\"}}").with("grpc-timeout", "500m"),
        post("watch", "").with("grpc-timeout", "500m"),
        // Another client holds the lock.
        post("lease/grant", "{\"TTL\":1000,\"ID\":7}"),
        post("lease/grant", "{\"TTL\":1000,\"ID\":8}"),
        post("lock/lock", "{\"name\":\"YQ==\",\"lease\":7}"),
        post("lock/lock", "{\"name\":\"YQ==\",\"lease\":8}").with("grpc-timeout", "500m"),
    ])
    .await;
}
