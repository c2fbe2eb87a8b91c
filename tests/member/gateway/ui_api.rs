//! The web UI's endpoints that etcd lacks: search, and the last hour's statistics.

use crate::gateway::http_client::post;
use crate::gateway::users::{USERS, token};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd::pb::etcdserverpb::{CompactionRequest, PutRequest, RequestOp, TxnRequest, request_op};
use rusd::pb::inspect::inspect_client::InspectClient;
use rusd::pb::inspect::{Found, SearchRequest, SearchResponse};
use rusd_testkit::client::{Client, channel};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

/// Maximum number of concurrent searches on a member.
const SEARCHES: usize = 8;

pub async fn fill(client: &Client, keys: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) {
    let puts: Vec<RequestOp> = keys
        .map(|(key, value)| {
            let put = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
            RequestOp { request: Some(request_op::Request::RequestPut(put)) }
        })
        .collect();
    for some in puts.chunks(50) {
        client
            .kv
            .clone()
            .txn(TxnRequest { success: some.to_vec(), ..Default::default() })
            .await
            .expect("a txn");
    }
}

/// A thousand keys of 20 KB each, so that the results exceed the client's flow-control window.
fn long_keys() -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    (0..1000).map(|number| (format!("a{number:04}{}", "x".repeat(20_000)).into_bytes(), Vec::new()))
}

async fn begin(
    channel: &Channel,
    request: SearchRequest,
    token: Option<&str>,
) -> Result<Streaming<SearchResponse>, Status> {
    let mut request = Request::new(request);
    if let Some(token) = token {
        request.metadata_mut().insert("token", MetadataValue::try_from(token).expect("letters"));
    }
    Ok(InspectClient::new(channel.clone()).search(request).await?.into_inner())
}

/// All results of a search, and its last message.
async fn collect_results(
    mut answers: Streaming<SearchResponse>,
) -> Result<(Vec<Found>, SearchResponse), Status> {
    let mut found = Vec::new();
    while let Some(mut message) = answers.message().await? {
        found.append(&mut message.found);
        if message.done {
            assert_eq!(answers.message().await?, None, "it was the last one");
            return Ok((found, message));
        }
        assert!(message.next.is_empty(), "{message:?}");
    }
    panic!("a search without an end");
}

async fn search(channel: &Channel, request: &SearchRequest) -> (Vec<Found>, SearchResponse) {
    collect_results(begin(channel, request.clone(), None).await.expect("it begins"))
        .await
        .expect("it ends")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_finds_what_a_client_would_in_all_keys() {
    // Most values are read from disk.
    let cluster = Cluster::running(1, &["--rusd-memory-budget=50000"]).await;
    let (client, channel) =
        (cluster.client(0), channel(&cluster.members[0].client_url(), TEST_TIMEOUT));
    let all: Vec<(String, String)> = (0..3000)
        .map(|number| {
            let name = ["/registry/Pods/", "/registry/pods/", "config."][number % 3];
            (
                format!("{name}{number:04}"),
                format!(
                    "{{\"number\":{number},\"Ready\":{}}} {}",
                    number % 7 == 0,
                    "ü".repeat(number % 150)
                ),
            )
        })
        .collect();
    let bytes = |text: &String| text.clone().into_bytes();
    fill(&client, all.iter().map(|(key, value)| (bytes(key), bytes(value)))).await;
    for (prefix, key_part, value_part, limit) in [
        ("", "", "", 1000),
        ("", "PODS/00", "", 0),
        ("/registry/", "gistry", "", 0),
        ("/registry/", "", "ready\":TRUE", 1000),
        ("/registry/pods/", "9", "true} ü", 7),
        ("config.", "1", "number\":1", 50),
        ("", "", "nowhere", 0),
        ("z", "", "", 0),
    ] {
        let lower = |text: &str| text.to_ascii_lowercase();
        let mut expected: Vec<_> = all
            .iter()
            .filter(|(key, value)| {
                let rest = key.strip_prefix(prefix);
                rest.is_some_and(|rest| lower(rest).contains(&lower(key_part)))
                    && lower(value).contains(&lower(value_part))
            })
            .collect();
        expected.sort();
        let (prefix, key_part, value_part) = (prefix.into(), key_part.into(), value_part.into());
        let mut request =
            SearchRequest { prefix, key_part, value_part, limit, ..Default::default() };
        let most = if limit == 0 { 100 } else { limit as usize };
        // Each search continues where the previous one stopped.
        loop {
            let (found, last) = search(&channel, &request).await;
            let (now, later) = expected.split_at(expected.len().min(most));
            let keys: Vec<_> = found
                .iter()
                .map(|found| String::from_utf8_lossy(&found.key).into_owned())
                .collect();
            assert_eq!(
                keys,
                now.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>(),
                "{request:?}"
            );
            for (found, (_, value)) in found.iter().zip(now) {
                assert_eq!((found.value_bytes, found.version), (value.len() as u64, 1));
                assert!(
                    value.contains(std::str::from_utf8(&found.value_begin).expect("whole letters")),
                    "{found:?}"
                );
                assert!(
                    found.value_begin.len() <= 200
                        && (found.value_begin.len() > 195 || value.len() < 200),
                    "{found:?}"
                );
            }
            assert!(!last.next.is_empty() || later.is_empty(), "{last:?}");
            if last.next.is_empty() {
                break;
            }
            (expected, request.after) = (later.to_vec(), last.next);
        }
    }
}

/// Bytes with a special meaning: range ends, letters in both cases, partial UTF-8 sequences.
fn odd(rng: &mut StdRng, most: usize) -> Vec<u8> {
    const BYTES: [u8; 7] = [0, b'/', b'A', b'a', 0x80, 0xc3, 0xff];
    (0..rng.random_range(0..=most)).map(|_| BYTES[rng.random_range(0..BYTES.len())]).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_bytes_are_found_like_all_others() {
    let seed = rusd_testkit::seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let cluster = Cluster::running(1, &[]).await;
    let (client, channel) =
        (cluster.client(0), channel(&cluster.members[0].client_url(), TEST_TIMEOUT));
    let all: BTreeMap<Vec<u8>, Vec<u8>> = (0..400)
        .map(|_| (odd(&mut rng, 5), odd(&mut rng, 300)))
        .filter(|(key, _)| !key.is_empty())
        .collect();
    fill(&client, all.clone().into_iter()).await;
    let contains = |text: &[u8], part: &[u8]| {
        let (text, part) = (text.to_ascii_lowercase(), part.to_ascii_lowercase());
        part.is_empty() || text.windows(part.len()).any(|window| window == part)
    };
    for _ in 0..300 {
        let [prefix, key_part, value_part, after] = [2, 2, 4, 6].map(|most| odd(&mut rng, most));
        let expected = all.iter().filter(|(key, value)| {
            let rest = key.strip_prefix(&prefix[..]).filter(|_| **key > after);
            rest.is_some_and(|rest| contains(rest, &key_part)) && contains(value, &value_part)
        });
        let expected: Vec<&[u8]> = expected.map(|(key, _)| &key[..]).collect();
        let (prefix, key_part, value_part, after) =
            (prefix.into(), key_part.into(), value_part.into(), after.into());
        let request = SearchRequest { prefix, key_part, value_part, after, limit: 1000 };
        let (found, last) = search(&channel, &request).await;
        assert_eq!(
            found.iter().map(|found| &found.key[..]).collect::<Vec<_>>(),
            expected,
            "{request:?}"
        );
        assert!(last.next.is_empty(), "{last:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_many_results_or_searches_are_refused() {
    let cluster = Cluster::running(1, &[]).await;
    let (client, url) = (cluster.client(0), cluster.members[0].client_url());
    let (port, asked) = (cluster.members[0].client_port, channel(&url, TEST_TIMEOUT));
    for limit in [-1, 1001] {
        let refused = begin(&asked, SearchRequest { limit, ..Default::default() }, None)
            .await
            .expect_err("too many");
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::InvalidArgument, "invalid limit: a search returns up to 1000 results")
        );
    }
    fill(&client, long_keys()).await;
    // These block on clients that stop reading, each on its own connection.
    let mut open = Vec::new();
    for number in 0..SEARCHES {
        let ask = post("rusd/search", r#"{"limit":"1000"}"#);
        let (mut answer, connection) = ask.begin(port).await;
        let first = answer
            .frame()
            .await
            .expect("a message")
            .expect("it arrives")
            .into_data()
            .expect("data");
        assert!(first.starts_with(br#"{"result":{"revision":""#), "{number}: {first:?}");
        open.push((answer, connection));
    }
    let refused = begin(&asked, SearchRequest::default(), None).await.expect_err("one too many");
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::ResourceExhausted, "etcdserver: too many requests")
    );
    let refused = post("rusd/search", "{}").send(port).await;
    assert_eq!(refused.status, 429, "{refused:?}");
    // Closing the connection cancels the search.
    drop(open.pop());
    let (found, last) = eventually("a free place", || async {
        let answers =
            begin(&asked, SearchRequest { limit: 3, ..Default::default() }, None).await.ok()?;
        collect_results(answers).await.ok()
    })
    .await;
    assert_eq!((found.len(), &last.next), (3, &found[2].key));
}

/// Reads the first message of a long search, awaits `happens`, and returns how many results arrived
/// before the search failed, and the error.
async fn interrupted_search(
    channel: &Channel,
    token: Option<&str>,
    happens: impl Future<Output = ()>,
) -> (usize, Status) {
    let request = SearchRequest { prefix: "a".into(), limit: 1000, ..Default::default() };
    let mut answers = begin(channel, request, token).await.expect("it begins");
    let mut count = answers.message().await.expect("allowed").expect("a message").found.len();
    happens.await;
    loop {
        match answers.message().await {
            Ok(Some(message)) => count += message.found.len(),
            Ok(None) => panic!("all {count} results came"),
            Err(status) => return (count, status),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_ends_with_the_permission_or_the_history_on_which_it_rests() {
    let cluster = Cluster::running(1, &["--bcrypt-cost=4"]).await;
    let (client, port) = (cluster.client(0), cluster.members[0].client_port);
    let channel = channel(&cluster.members[0].client_url(), TEST_TIMEOUT);
    fill(&client, long_keys()).await;
    let (count, why) = interrupted_search(&channel, None, async {
        let revision = client.put("b", "new").await.expect("a put");
        client
            .kv
            .clone()
            .compact(CompactionRequest { revision, physical: false })
            .await
            .expect("compacted");
    })
    .await;
    assert_eq!(
        (why.code(), why.message()),
        (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
    );
    assert!(count < 1000, "{count}");

    for (path, body) in USERS {
        // The role `a` covers all keys with that prefix.
        let body = if *path == "auth/role/grant" {
            body.replace("}}", r#","range_end":"Yg=="}}"#)
        } else {
            (*body).to_owned()
        };
        assert_eq!(post(path, body).send(port).await.status, 200, "{path}");
    }
    let (alice, root) = (token(port, "alice").await, token(port, "root").await);
    for prefix in ["", "b", "\u{ff}"] {
        let request = SearchRequest { prefix: prefix.to_owned().into(), ..Default::default() };
        let refused = begin(&channel, request, Some(&alice)).await.expect_err("not hers");
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::PermissionDenied, "etcdserver: permission denied"),
            "{prefix}"
        );
    }
    let refused = begin(&channel, SearchRequest::default(), None).await.expect_err("no token");
    assert_eq!(refused.message(), "etcdserver: user name is empty");
    for path in ["rusd/overview", "rusd/recent"] {
        assert_eq!(post(path, "{}").send(port).await.status, 400, "{path}");
        assert_eq!(
            post(path, "{}").with("authorization", &*alice).send(port).await.status,
            200,
            "{path}"
        );
    }
    let (count, why) = interrupted_search(&channel, Some(&alice), async {
        let revoked = post("auth/user/revoke", r#"{"name":"alice","role":"a"}"#)
            .with("authorization", &*root);
        assert_eq!(revoked.send(port).await.status, 200);
    })
    .await;
    assert_eq!(why.message(), "etcdserver: revision of auth store is old");
    assert!(count < 1000, "{count}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_hour_is_served_as_json() {
    let cluster = Cluster::running(1, &[]).await;
    let (client, port) = (cluster.client(0), cluster.members[0].client_port);
    let ask = async |path: &str| -> Value {
        serde_json::from_str(&post(path, "{}").send(port).await.body).expect("JSON")
    };
    let number = |value: &Value| {
        value.as_str().and_then(|text| text.parse::<u64>().ok()).unwrap_or_default()
    };
    // A ten-second interval may end at any time.
    let (mut puts, mut reads) = (0, 0);
    let busy = eventually("a sample with calls", || {
        (puts, reads) = (puts + 1, reads + 2);
        async {
            client.put("k", "v").await.expect("a put");
            client.get("k").await.expect("a read");
            client.get("k").await.expect("a read");
            let recent = ask("rusd/recent").await;
            assert_eq!(recent["step_millis"], "10000");
            recent["samples"]
                .as_array()?
                .iter()
                .find(|sample| number(&sample["writes"]) > 0)
                .cloned()
        }
    })
    .await;
    assert!(
        number(&busy["writes"]) <= puts
            && number(&busy["reads"]) <= reads
            && number(&busy["reads"]) > 0,
        "{busy}"
    );
    assert!(
        number(&busy["write_micros_p50"]) <= number(&busy["write_micros_p99"])
            && number(&busy["write_micros_p50"]) > 0,
        "{busy}"
    );
    assert_eq!((&busy["keys"], &busy["had_leader"]), (&json!("1"), &json!(true)), "{busy}");
    assert!(
        number(&busy["resident_bytes"]) > 1 << 20
            && number(&busy["db_size"]) > 0
            && number(&busy["cpu_micros"]) > 0,
        "{busy}"
    );
    let prefixes =
        post("rusd/prefixes", json!({"prefix": STANDARD.encode("k")}).to_string()).send(port).await;
    assert!(prefixes.status == 200 && prefixes.body.contains(r#""keys":"1""#), "{prefixes:?}");
    assert_eq!(post("rusd/clients", "{}").send(port).await.status, 200);
}
