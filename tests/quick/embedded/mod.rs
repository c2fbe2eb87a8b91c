//! `rusd::Member` and `rusd::Cluster`, as a program that embeds them sees them.

mod cluster;
mod errors;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod process;

use rusd::Member;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{MemberListRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use rusd_testkit::client::Client;
use rusd_testkit::eventually;
use std::io::{Read, Write};
use std::net::TcpStream;
use tempfile::TempDir;
use tonic::Streaming;

fn directory() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn address(url: &str) -> &str {
    url.strip_prefix("http://").expect("an HTTP URL")
}

/// Retries, because a busy machine can cause an election at any time.
async fn put(url: &str, key: &str, value: &str) {
    let client = Client::new(url);
    eventually("a write", || async { client.put(key, value).await.ok() }).await;
}

async fn assert_value(url: &str, key: &str, value: &str) {
    let client = Client::new(url);
    let found = eventually("a read", || async { client.get(key).await.ok() }).await;
    assert_eq!(found.as_deref(), Some(value.as_bytes()), "{key} at {url}");
}

async fn watch(url: &str, key: &'static str) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: key.into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request);
    let mut stream =
        Client::long_timeout(url).watch.watch(requests).await.expect("a stream").into_inner();
    assert!(stream.message().await.expect("no error").expect("a response").created);
    stream
}

/// Blocks the caller's runtime, which a member must not need.
fn http_get(url: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address(url)).expect("the port is open");
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

#[tokio::test]
async fn a_member_serves_on_the_ports_that_it_advertises() {
    let dir = directory();
    let builder = Member::builder(dir.path())
        .name("one")
        .quota_bytes(64 << 20)
        .flag("listen-metrics-urls", "http://127.0.0.1:0");
    let member = builder.start().await.expect("it starts");
    assert!(member.is_leader());
    let mut client = Client::long_timeout(member.client_url());
    let list = client.cluster.member_list(MemberListRequest::default()).await;
    let list = list.expect("the first request succeeds").into_inner();
    assert_eq!(list.header.expect("a header").cluster_id, member.cluster_id());
    let [listed] = &list.members[..] else { panic!("{:?}", list.members) };
    assert_eq!((listed.id, listed.name.as_str()), (member.id(), "one"));
    assert_eq!(listed.client_ur_ls, [member.client_url()]);
    assert_eq!(listed.peer_ur_ls, [member.peer_url()]);
    assert_eq!(client.status().await.expect("a status").db_size_quota, 64 << 20);
    assert!(http_get(member.peer_url(), "/version").contains("etcdserver"));
    assert!(http_get(&member.metrics_urls()[0], "/metrics").contains("etcd_server_has_leader 1"));
    assert!(http_get(member.client_url(), "/debug/vars").contains("\"cmdline\": []"));
    member.shutdown().await.expect("it stops");
}

#[tokio::test]
async fn dropping_a_member_ends_its_streams_and_frees_its_data() {
    let dir = directory();
    let member = Member::builder(dir.path()).start().await.expect("it starts");
    let id = member.id();
    put(member.client_url(), "a", "1").await;
    let mut events = watch(member.client_url(), "b").await;
    drop(member);
    let member = Member::builder(dir.path()).start().await.expect("it starts again");
    assert!(!matches!(events.message().await, Ok(Some(_))));
    assert_eq!(member.id(), id);
    assert_value(member.client_url(), "a", "1").await;
}

#[test]
fn a_member_needs_no_tokio_runtime_and_fills_in_an_advertised_port() {
    let dir = directory();
    let builder =
        Member::builder(dir.path()).flag("initial-advertise-peer-urls", "http://localhost:0");
    let member = futures::executor::block_on(builder.start()).expect("it starts");
    let port = member.peer_url().strip_prefix("http://localhost:").expect("the host stays");
    assert!(http_get(&format!("http://127.0.0.1:{port}"), "/version").contains("etcdserver"));
    futures::executor::block_on(member.shutdown()).expect("it stops");
}

#[tokio::test]
async fn the_client_reads_and_writes_and_tls_settings_give_no_plain_port() {
    let dir = directory();
    let mut certs = std::process::Command::new(rusd_testkit::rusd());
    certs.args(["certs", "pki", "--member", "a=127.0.0.1"]).current_dir(&dir);
    assert!(certs.output().expect("it runs").status.success());
    let file = |name: &str| dir.path().join("pki").join(name).display().to_string();
    let mutual = vec![
        ("cert-file", file("member-a.crt")),
        ("key-file", file("member-a.key")),
        ("trusted-ca-file", file("ca.crt")),
    ];
    let auto = |is_on: bool| vec![("auto-tls", is_on.to_string())];
    for (flags, scheme) in [(auto(false), "http:"), (auto(true), "https:"), (mutual, "https:")] {
        let configure = |member: rusd::MemberBuilder| {
            flags.iter().fold(member, |member, (name, value)| {
                member.flag(name, value).flag(&format!("peer-{name}"), value)
            })
        };
        let data = directory();
        let lone = configure(Member::builder(data.path())).start().await.expect("it starts");
        let cluster = rusd::Cluster::builder(2).configure(|_, member| configure(member));
        let cluster = cluster.start().await.expect("it starts");
        for member in cluster.members().chain([&lone]) {
            assert!(
                member.client_url().starts_with(scheme) && member.peer_url().starts_with(scheme)
            );
        }
        let client = lone.client().await.expect("it connects");
        assert_eq!(client.put("k", "v").await.expect("a put"), 2);
        assert_eq!(client.get("k").await.expect("a read"), Some(b"v".to_vec()));
        assert!(client.delete("k").await.expect("a delete"));
        assert_eq!(client.get("k").await.expect("a read"), None);
    }
    let incomplete = Member::builder(dir.path().join("data")).flag("client-cert-auth", true);
    assert_eq!(
        incomplete.start().await.expect_err("no certificate").kind(),
        rusd::ErrorKind::Config
    );
}
