//! Every gateway endpoint, ordered so that each finds the state that it needs.

use crate::gateway::http_client::{HttpRequest, ServerPair, post};
use std::collections::BTreeSet;

/// Paths and bodies. Keys are `foo`, `a`, ... in base64.
const KV: &[(&str, &str)] = &[
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
    ("kv/put", r#"{"key":"Zm9v","value":"YmF6","prev_kv":true}"#),
    ("kv/put", r#"{"key":"Zm9v","prevKv":true,"ignoreValue":true}"#),
    ("kv/put", r#"{"key":"Zm9v","value":"YQ==","ignore_value":true}"#),
    ("kv/put", r#"{"key":"Zm9v","value":"YQ==","lease":"77"}"#),
    ("kv/put", r#"{"value":"YmFy"}"#),
    ("kv/put", "{}"),
    ("kv/put", r#"{"key":"YQ==","value":"-_8"}"#),
    ("kv/put", r#"{"key":"Yg==","value":null,"unknown":[{"x":1}]}"#),
    ("kv/range", r#"{"key":"Zm9v"}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"AA==","limit":"2"}"#),
    (
        "kv/range",
        r#"{"key":"YQ==","rangeEnd":"AA==","limit":1,"count_only":false,"sort_order":"DESCEND","sortTarget":"VALUE"}"#,
    ),
    ("kv/range", r#"{"key":"YQ==","range_end":"AA==","sort_order":"NONSENSE"}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"AA==","sort_order":17}"#),
    ("kv/range", r#"{"key":"Zm9v","revision":"100"}"#),
    ("kv/range", r#"{"key":"Zm9v","revision":2.0,"serializable":true,"keys_only":true}"#),
    ("kv/range", ""),
    (
        "kv/txn",
        r#"{"compare":[{"target":"VERSION","result":"EQUAL","key":"Zm9v","version":"3"}],
        "success":[{"request_put":{"key":"Yw==","value":"MQ=="}},{"requestRange":{"key":"Yw=="}},{"request_delete_range":{"key":"YQ=="}}],
        "failure":[{"request_range":{"key":"Zm9v"}}]}"#,
    ),
    (
        "kv/txn",
        r#"{"compare":[{"target":"MOD","mod_revision":"0","key":"Zm9v"}],"failure":[{"request_txn":{"success":[{"request_range":{"key":"Yw=="}}]}}]}"#,
    ),
    ("kv/txn", r#"{"success":[{"request_put":{"key":"YQ=="}},{"request_put":{"key":"YQ=="}}]}"#),
    ("kv/txn", r#"{"success":[{}]}"#),
    ("kv/txn", "{}"),
    ("kv/deleterange", r#"{"key":"Yw==","prev_kv":true}"#),
    ("kv/deleterange", r#"{"key":"Yw=="}"#),
    ("kv/deleterange", "{}"),
    ("kv/compaction", r#"{"revision":"3","physical":true}"#),
    ("kv/compaction", r#"{"revision":"3"}"#),
    ("kv/compaction", r#"{"revision":"1000"}"#),
    ("kv/range", r#"{"key":"Zm9v","revision":"2"}"#),
];

const LEASES: &[(&str, &str)] = &[
    ("lease/grant", r#"{"TTL":"1000","ID":"77"}"#),
    ("lease/grant", r#"{"TTL":1000,"ID":77}"#),
    ("lease/grant", r#"{"TTL":"99999999999"}"#),
    ("lease/grant", r#"{"ttl":"1000","ID":"78"}"#),
    ("kv/put", r#"{"key":"bA==","value":"MQ==","lease":"77"}"#),
    ("lease/timetolive", r#"{"ID":"123","keys":true}"#),
    ("kv/lease/timetolive", r#"{"ID":"123"}"#),
    ("lease/keepalive", r#"{"ID":"77"}"#),
    ("lease/keepalive", r#"{"ID":"77"} {"ID":"123"}{"ID":"78"}"#),
    ("lease/keepalive", ""),
    ("lease/keepalive", "nonsense"),
    ("lease/revoke", r#"{"ID":"78"}"#),
    ("lease/leases", "{}"),
    ("kv/lease/leases", "{}"),
    ("kv/lease/revoke", r#"{"ID":"123"}"#),
];

const LOCKS: &[(&str, &str)] = &[
    ("lock/lock", r#"{"name":"bG9jaw==","lease":"77"}"#),
    ("lock/lock", r#"{"name":"bG9jaw==","lease":"123"}"#),
    ("lock/unlock", r#"{"key":"bG9jay80ZA=="}"#),
    ("election/campaign", r#"{"name":"ZQ==","lease":"77","value":"YQ=="}"#),
    (
        "election/proclaim",
        r#"{"leader":{"name":"ZQ==","key":"ZS80ZA==","rev":"1","lease":"77"},"value":"Yg=="}"#,
    ),
    ("election/proclaim", r#"{"value":"Yg=="}"#),
    ("election/leader", r#"{"name":"ZQ=="}"#),
    ("election/leader", r#"{"name":"bm9ib2R5"}"#),
    ("election/resign", r#"{"leader":{"name":"ZQ==","key":"ZS80ZA==","rev":"1","lease":"77"}}"#),
    ("lease/revoke", r#"{"ID":"77"}"#),
];

const MAINTENANCE: &[(&str, &str)] = &[
    ("maintenance/alarm", r#"{"action":"GET"}"#),
    ("maintenance/alarm", r#"{"action":"ACTIVATE","memberID":"5","alarm":"NOSPACE"}"#),
    ("kv/put", r#"{"key":"Zm9v"}"#),
    ("maintenance/alarm", r#"{}"#),
    ("maintenance/alarm", r#"{"action":2,"memberID":5,"alarm":1}"#),
    ("maintenance/hashkv", r#"{"revision":"1000"}"#),
    ("maintenance/defragment", "{}"),
    ("maintenance/downgrade", r#"{"action":"VALIDATE","version":"3.1"}"#),
    ("maintenance/downgrade", r#"{"action":"VALIDATE","version":"x"}"#),
    ("maintenance/transfer-leadership", r#"{"targetID":"5"}"#),
    ("cluster/member/add", "{}"),
    ("cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    ("cluster/member/remove", r#"{"ID":"5"}"#),
    ("cluster/member/update", r#"{"ID":"5","peerURLs":["http://127.0.0.1:1"]}"#),
    ("cluster/member/promote", r#"{"ID":5}"#),
];

/// Responses with member-specific numbers; only their structure is compared.
const MEMBER_SPECIFIC: &[(&str, &str)] = &[
    ("maintenance/status", "{}"),
    ("maintenance/hash", "{}"),
    ("maintenance/hashkv", "{}"),
    ("cluster/member/list", r#"{"linearizable":true}"#),
];

const USERS: &[(&str, &str)] = &[
    ("auth/status", "{}"),
    ("auth/user/add", r#"{"name":"root","password":"r"}"#),
    ("auth/user/add", r#"{"name":"root","password":"r"}"#),
    ("auth/user/add", r#"{"name":"<é&\u2028>","options":{"no_password":true}}"#),
    ("auth/user/add", r#"{"name":""}"#),
    ("auth/role/add", r#"{"name":"reader"}"#),
    (
        "auth/role/grant",
        r#"{"name":"reader","perm":{"permType":"READ","key":"YQ==","range_end":"Yg=="}}"#,
    ),
    ("auth/role/grant", r#"{"name":"reader","perm":{"permType":2,"key":"Yw=="}}"#),
    ("auth/role/grant", r#"{"name":"reader"}"#),
    ("auth/role/get", r#"{"role":"reader"}"#),
    ("auth/role/get", r#"{"role":"nobody"}"#),
    ("auth/role/list", "{}"),
    ("auth/role/revoke", r#"{"role":"reader","key":"Yw=="}"#),
    ("auth/user/grant", r#"{"user":"root","role":"reader"}"#),
    ("auth/user/get", r#"{"name":"root"}"#),
    ("auth/user/revoke", r#"{"name":"root","role":"reader"}"#),
    ("auth/user/revoke", r#"{"name":"root","role":"reader"}"#),
    ("auth/user/changepw", r#"{"name":"root","password":"p"}"#),
    ("auth/user/list", "{}"),
    ("auth/user/delete", r#"{"name":"<é&\u2028>"}"#),
    ("auth/role/delete", r#"{"role":"reader"}"#),
    ("auth/authenticate", r#"{"name":"root","password":"p"}"#),
    ("auth/enable", "{}"),
    ("auth/disable", "{}"),
];

fn requests(calls: &[(&str, &'static str)]) -> Vec<HttpRequest> {
    calls.iter().map(|(path, body)| post(path, *body)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_path_answers_as_with_etcd() {
    let pair = ServerPair::start(&["--bcrypt-cost=4"]).await;
    pair.versions_decided().await;
    for calls in [KV, LEASES, LOCKS, MAINTENANCE, USERS] {
        pair.all_same(requests(calls)).await;
    }
    for ask in requests(MEMBER_SPECIFIC) {
        let mut forms = Vec::new();
        for port in pair.ports() {
            let reply = ask.send(port).await;
            assert_eq!(reply.status, 200, "{reply:?}");
            forms.push(names(&reply.body));
        }
        assert_eq!(forms[0], forms[1], "{ask:?}");
    }
    assert_eq!(
        [KV, LEASES, LOCKS, MAINTENANCE, MEMBER_SPECIFIC, USERS]
            .concat()
            .iter()
            .map(|(path, _)| *path)
            .collect::<BTreeSet<_>>()
            .len(),
        48
    );
}

/// The names of fields, in their order.
fn names(json: &str) -> String {
    json.split("\":")
        .filter_map(|before| before.rsplit_once('"').map(|(_, name)| name))
        .collect::<Vec<_>>()
        .join(" ")
}
