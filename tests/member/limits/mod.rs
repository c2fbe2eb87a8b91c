//! Admission control with operator limits (size, write rate, in-flight RPCs): a client over its
//! limit gets etcd's error, and other clients are unaffected.

use pb::limits_client::LimitsClient;
use rusd::pb::etcdserverpb::{self as etcd, RangeRequest, SnapshotRequest};
use rusd::pb::inspect::{ClientsRequest, inspect_client::InspectClient};
use rusd::pb::limits::{self as pb, Kind, Limit};
use rusd::pb::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use rusd_testkit::client::{Client, channel};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

const FULL: &str = "etcdserver: mvcc: database space exceeded";
const TOO_MANY: &str = "etcdserver: too many requests";

fn keys(kind: Kind, prefix: &str, most: u64) -> Limit {
    Limit { kind: kind as i32, prefix: prefix.to_owned().into(), name: String::new(), most }
}

fn calls(kind: Kind, name: &str, most: u64) -> Limit {
    Limit { kind: kind as i32, prefix: Default::default(), name: name.into(), most }
}

fn exhausted(error: &Status, text: &str) -> bool {
    (error.code(), error.message()) == (Code::ResourceExhausted, text)
}

struct Member {
    cluster: Cluster,
    channel: Channel,
    client: Client,
}

impl Member {
    async fn running(flags: &[&str]) -> Self {
        let cluster = Cluster::running(1, flags).await;
        let channel = channel(&cluster.members[0].client_url(), TEST_TIMEOUT);
        Self { client: Client::over(channel.clone()), cluster, channel }
    }

    async fn set(&self, limit: Limit) {
        let request = pb::SetRequest { limits: vec![limit] };
        LimitsClient::new(self.channel.clone()).set(request).await.expect("it is set");
    }

    async fn remove(&self, limit: Limit) {
        let request = pb::RemoveRequest { limits: vec![limit] };
        LimitsClient::new(self.channel.clone()).remove(request).await.expect("it is removed");
    }

    /// The usage and rejection count of the only limit.
    async fn usage(&self) -> (u64, u64) {
        let answer = LimitsClient::new(self.channel.clone())
            .list(pb::ListRequest {})
            .await
            .expect("a list")
            .into_inner();
        let [only] = &answer.limits[..] else { panic!("{answer:?}") };
        (only.used, only.refused)
    }

    /// Sends an HTTP/1.1 request. Returns the response, including its headers.
    async fn page(&self, line: &str, body: &str) -> String {
        let port = self.cluster.members[0].client_port;
        let mut stream =
            tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
        let request = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: \
             {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.expect("it reads");
        let mut text = String::new();
        stream.read_to_string(&mut text).await.expect("text");
        text
    }

    async fn metric(&self, series: &str) -> Option<f64> {
        let page = self.page("GET /metrics", "").await;
        page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_prefix_rejects_writes_and_others_do_not() {
    let member = Member::running(&[]).await;
    let client = &member.client;
    client.put("/a/1", "x".repeat(50)).await.expect("there is no limit yet");
    member.set(keys(Kind::Size, "/a/", 100)).await;
    client.put("/a/2", "x".repeat(42)).await.expect("it fits exactly");
    let refused = client.put("/a/3", "").await.expect_err("four bytes too many");
    assert!(exhausted(&refused, FULL), "{refused}");
    client.put("/b/1", "x".repeat(1000)).await.expect("it isn't meant");
    assert_eq!(member.usage().await, (100, 1));
    assert_eq!(
        member.metric("rusd_limit_refusals_total{kind=\"size\",name=\"\"}").await,
        Some(1.0)
    );
    assert_eq!(member.metric("rusd_limit_used_ratio{kind=\"size\",name=\"\"}").await, Some(1.0));
    // A lock is a key, too. Like all lock errors, this one has etcd's message but not its code.
    let lock = LockClient::new(member.channel.clone())
        .lock(LockRequest { name: "/a/lock".into(), lease: 0 })
        .await;
    assert_eq!(lock.expect_err("no space").message(), FULL);
    let clients = InspectClient::new(member.channel.clone())
        .clients(ClientsRequest::default())
        .await
        .expect("a list")
        .into_inner()
        .clients;
    assert_eq!(clients.iter().map(|client| client.refused).sum::<u64>(), 2, "{clients:?}");
    eventually("a line in the log", || async {
        member.cluster.log(0).contains("a limit refuses calls").then_some(())
    })
    .await;
    let delete = etcd::DeleteRangeRequest { key: "/a/1".into(), ..Default::default() };
    client.kv.clone().delete_range(delete).await.expect("it makes room");
    client.put("/a/3", "").await.expect("there is room");
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limited_writes_are_rejected_without_effect() {
    let member = Member::running(&[]).await;
    let client = &member.client;
    member.set(keys(Kind::Writes, "/busy/", 5)).await;
    let (mut written, mut refused) = (0, 0);
    while refused == 0 || written < 7 {
        match client.put(format!("/busy/{written}"), "").await {
            Ok(_) => written += 1,
            Err(error) => {
                assert!(exhausted(&error, TOO_MANY), "{error}");
                refused += 1;
            }
        }
        client.put("/calm", "").await.expect("it isn't meant");
    }
    let all = RangeRequest {
        key: "/busy/".into(),
        range_end: "/busy0".into(),
        count_only: true,
        ..Default::default()
    };
    assert_eq!(client.kv.clone().range(all).await.expect("a count").into_inner().count, written);
    assert_eq!(member.usage().await.1, refused);
    member.set(keys(Kind::Writes, "/busy/", 0)).await;
    assert!(exhausted(&client.put("/busy/x", "").await.expect_err("no writes are none"), TOO_MANY));
    let lock = LockClient::new(member.channel.clone())
        .lock(LockRequest { name: "/busy/lock".into(), lease: 0 })
        .await;
    assert_eq!(lock.expect_err("a lock is a put, too").message(), TOO_MANY);
    let delete = etcd::DeleteRangeRequest { key: "/busy/0".into(), ..Default::default() };
    assert_eq!(
        client
            .kv
            .clone()
            .delete_range(delete)
            .await
            .expect("deletions always pass")
            .into_inner()
            .deleted,
        1
    );
    member.remove(keys(Kind::Writes, "/busy/", 0)).await;
    client.put("/busy/x", "").await.expect("there is no limit any more");
}

/// An unread snapshot stream stays in flight indefinitely.
#[tokio::test(flavor = "multi_thread")]
async fn an_rpc_is_in_flight_until_its_response_is_read() {
    let member = Member::running(&[]).await;
    let client = &member.client;
    for number in 0..20 {
        client.put(format!("large{number}"), vec![number; 1 << 20]).await.expect("a put");
    }
    member.set(calls(Kind::Client, "127.0.0.1", 1)).await;
    // Sequential RPCs never overlap, whether they succeed or fail.
    for number in 0..300 {
        client.get("large1").await.expect("it is alone");
        client.put(format!("k{number}"), "").await.expect("it is alone");
        let error = client.put("", "").await.expect_err("a key is missing");
        assert_eq!(error.code(), Code::InvalidArgument, "{error}");
    }
    // Use a separate connection, to avoid head-of-line blocking on this one.
    let slow = Client::long_timeout(&member.cluster.members[0].client_url());
    let mut snapshot = slow
        .maintenance
        .clone()
        .snapshot(SnapshotRequest {})
        .await
        .expect("it begins")
        .into_inner();
    snapshot.message().await.expect("the first part").expect("there is more");
    let refused = client.get("k1").await.expect_err("one is in flight");
    assert!(exhausted(&refused, TOO_MANY), "{refused}");
    assert_eq!(member.usage().await, (1, 1));
    // RPCs that block by design, or that release something, are exempt.
    let lease = etcd::LeaseKeepAliveRequest { id: 7 };
    let answer = client
        .lease
        .clone()
        .lease_keep_alive(tokio_stream::once(lease))
        .await
        .expect("it isn't refused");
    assert_eq!(
        answer.into_inner().message().await.expect("an answer").expect("one").ttl,
        0,
        "there is no such lease"
    );
    let mut lock = LockClient::new(member.channel.clone());
    let key = lock
        .lock(LockRequest { name: "lock".into(), lease: 0 })
        .await
        .expect("it isn't refused")
        .into_inner()
        .key;
    lock.unlock(UnlockRequest { key }).await.expect("it isn't refused");
    drop((snapshot, slow));
    eventually("the end of the snapshot", || async { client.get("k1").await.ok() }).await;
    // An operator can't be locked out.
    member.set(calls(Kind::Client, "127.0.0.1", 0)).await;
    assert!(exhausted(&client.get("k1").await.expect_err("none may be in flight"), TOO_MANY));
    client.status().await.expect("an operator may look");
    let compaction = etcd::CompactionRequest { revision: 2, physical: false };
    client.kv.clone().compact(compaction).await.expect("an operator may make room");
    let refused = member.page("POST /v3/kv/range", r#"{"key":"azE="}"#).await;
    assert!(refused.starts_with("HTTP/1.1 429") && refused.contains(TOO_MANY), "{refused}");
    let removed = member
        .page("POST /v3/rusd/limits/remove", r#"{"limits":[{"kind":"CLIENT","name":"127.0.0.1"}]}"#)
        .await;
    assert!(removed.starts_with("HTTP/1.1 200"), "{removed}");
    client.get("k1").await.expect("there is no limit any more");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_limited_one_by_one() {
    let member = Member::running(&["--bcrypt-cost=4"]).await;
    for args in [
        "user add root:pw",
        "user grant-role root root",
        "role add all",
        "role grant-permission all readwrite --from-key a",
        "user add ann:pw",
        "user add bob:pw",
        "user grant-role ann all",
        "user grant-role bob all",
        "auth enable",
    ] {
        let ended = member.cluster.etcdctl(&args.split(' ').collect::<Vec<_>>());
        assert_eq!(ended.code, Some(0), "{args}: {}", ended.stderr);
    }
    let token = async |user: &str| {
        let request = etcd::AuthenticateRequest { name: user.into(), password: "pw".into() };
        member.client.auth.clone().authenticate(request).await.expect("a token").into_inner().token
    };
    fn by<T>(token: &str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", MetadataValue::try_from(token).expect("letters"));
        request
    }
    let (root, ann, bob) = (token("root").await, token("ann").await, token("bob").await);
    let mut limits = LimitsClient::new(member.channel.clone());
    let set = pb::SetRequest { limits: vec![calls(Kind::User, "ann", 0)] };
    let denied = limits.set(by(&ann, set.clone())).await.expect_err("she isn't root");
    assert_eq!(denied.message(), "etcdserver: permission denied");
    limits.set(by(&root, set)).await.expect("it is set");
    let get = async |token: &str| {
        let range = RangeRequest { key: "k".into(), ..Default::default() };
        member.client.kv.clone().range(by(token, range)).await.map(drop)
    };
    assert!(exhausted(&get(&ann).await.expect_err("none may be in flight"), TOO_MANY));
    get(&bob).await.expect("he isn't meant");
    assert_eq!(
        get("nonsense.1").await.expect_err("no token").message(),
        "etcdserver: invalid auth token"
    );
    assert!(!token("ann").await.is_empty(), "she may log in");
    limits
        .remove(by(&root, pb::RemoveRequest { limits: vec![calls(Kind::User, "ann", 0)] }))
        .await
        .expect("it is removed");
    get(&ann).await.expect("there is no limit any more");

    // Usage is visible only to root.
    let ratio = "rusd_limit_used_ratio{kind=\"size\",name=\"\"}";
    limits
        .set(by(&root, pb::SetRequest { limits: vec![keys(Kind::Size, "/secret/", 100)] }))
        .await
        .expect("it is set");
    limits.list(by(&ann, pb::ListRequest {})).await.expect_err("she isn't root");
    assert_eq!(member.metric(ratio).await, None);
    assert_eq!(member.cluster.etcdctl(&["--user=root:pw", "auth", "disable"]).code, Some(0));
    assert_eq!(member.metric(ratio).await, Some(0.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_limit_on_all_keys_covers_lease_grants() {
    let member = Member::running(&[]).await;
    member.set(keys(Kind::Writes, "", 1)).await;
    let refusal = eventually("a refusal", || async {
        let grant = etcd::LeaseGrantRequest { id: 0, ttl: 100 };
        member.client.lease.clone().lease_grant(grant).await.err()
    });
    assert!(exhausted(&refusal.await, TOO_MANY));
}
