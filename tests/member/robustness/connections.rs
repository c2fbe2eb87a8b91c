//! What a client may expect of its connection, on every client port and through the proxy.

use super::wire::{
    ACK, DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM, SETTINGS, WINDOW_UPDATE, Wire, block,
    call, frame, message,
};
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use rusd::pb::v3electionpb::CampaignRequest;
use rusd::pb::v3lockpb::LockRequest;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::contender::{SERVICES, Service};
use rusd_testkit::process::Process;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports};
use std::process::Command;
use tonic::Request;

const RANGE: &str = "/etcdserverpb.KV/Range";
const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// Sends a call with a deadline, never cancels it, and waits until the server ends it.
async fn wait_for_end(port: u16, path: &str, request: &[u8], flags: u8) -> Wire {
    let mut wire = Wire::http2(port).await;
    let head = [call(path), block(&[("grpc-timeout", b"1S")])].concat();
    wire.send(&[frame(HEADERS, END_HEADERS, 1, &head), frame(DATA, flags, 1, request)].concat())
        .await;
    loop {
        let (kind, flags, ..) = wire.next(TEST_TIMEOUT).await.expect("the end of the call");
        if kind == RST_STREAM || (kind == HEADERS && flags & END_STREAM != 0) {
            return wire;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_ends_at_its_deadline_without_a_cancellation() {
    let cluster = Cluster::running(1, &[]).await;
    let (client, proxy_port) = (cluster.client(0), ports::free());
    let mut proxy = Command::new(rusd_testkit::rusd());
    proxy.args(["grpc-proxy", "start", "--endpoints", &cluster.members[0].client_url()]);
    proxy.arg(format!("--listen-addr=127.0.0.1:{proxy_port}"));
    let _proxy = Process::spawn(proxy, &cluster.root().join("proxy.log"));
    let proxied =
        rusd_testkit::client::Client::long_timeout(&format!("http://127.0.0.1:{proxy_port}"));
    eventually("the proxy", || async { proxied.get("k").await.ok() }).await;
    let grant = async || {
        let request = LeaseGrantRequest { ttl: 3600, id: 0 };
        client.lease.clone().lease_grant(request).await.expect("a lease").into_inner().id
    };
    for service in SERVICES {
        service.acquire(client.clone(), Request::new(grant().await)).await.expect("it is free");
        for port in [cluster.members[0].client_port, proxy_port] {
            let (name, lease) = (service.name().into(), grant().await);
            let (path, request) = match service {
                Service::Lock => ("/v3lockpb.Lock/Lock", message(&LockRequest { name, lease })),
                Service::Election => (
                    "/v3electionpb.Election/Campaign",
                    message(&CampaignRequest { name, lease, value: "v".into() }),
                ),
            };
            let _open = wait_for_end(port, path, &request, END_STREAM).await;
            let key = format!("{}/{lease:x}", service.name());
            eventually("the waiter leaves the queue", || async {
                client.get(key.clone()).await.ok()?.is_none().then_some(())
            })
            .await;
        }
    }
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let watch = message(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    for port in [cluster.members[0].client_port, proxy_port] {
        wait_for_end(port, "/etcdserverpb.Watch/Watch", &watch, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_that_nobody_reads_is_reset_after_its_deadline() {
    let cluster = Cluster::running(1, &[]).await;
    cluster.client(0).put("big", vec![b'v'; 1_000_000]).await.expect("a put");
    let range = RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    // The client never grants more than the first window of 64 KiB.
    wait_for_end(cluster.members[0].client_port, RANGE, &message(&range), END_STREAM).await;
}

/// The lists wait for the connection's window when the get arrives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_get_waits_for_only_a_slice_of_each_list() {
    const LISTS: u32 = 16;
    let cluster = Cluster::running(1, &[]).await;
    for number in 0..4 {
        let value = vec![b'v'; 600_000];
        cluster.client(0).put(format!("big/{number}"), value).await.expect("a put");
    }
    let range = |stream, key: &'static str, end: &'static str| {
        let range = RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() };
        let body = frame(DATA, END_STREAM, stream, &message(&range));
        [frame(HEADERS, END_HEADERS, stream, &call(RANGE)), body].concat()
    };
    let mut wire = Wire::http2(cluster.members[0].client_port).await;
    let large_window = (1_u32 << 30).to_be_bytes();
    wire.send(&frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &large_window].concat())).await;
    let get = 2 * LISTS + 1;
    for stream in (1..=get).step_by(2) {
        wire.send(&if stream == get { range(get, "a", "") } else { range(stream, "big/", "big0") })
            .await;
        while !matches!(wire.next(TEST_TIMEOUT).await.expect("a response"), (HEADERS, _, id, _) if id == stream)
        {
        }
    }
    let more_window = |bytes: usize| {
        frame(WINDOW_UPDATE, 0, 0, &u32::try_from(bytes).expect("a frame is small").to_be_bytes())
    };
    wire.send(&more_window(1 << 16)).await;
    let mut bytes_ahead = 0;
    loop {
        match wire.next(TEST_TIMEOUT).await.expect("a response") {
            (HEADERS, flags, id, _) if id == get && flags & END_STREAM != 0 => break,
            (DATA, _, _, payload) => {
                bytes_ahead += payload.len();
                wire.send(&more_window(payload.len())).await;
            }
            _ => {}
        }
    }
    assert!(bytes_ahead < LISTS as usize * (100 << 10), "{bytes_ahead} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_client_port_obeys_the_limit_on_streams() {
    let mut cluster = Cluster::prepare(1, &["--max-concurrent-streams=777"]);
    let http_port = ports::free();
    let flag = format!("--listen-client-http-urls=http://127.0.0.1:{http_port}");
    cluster.members[0].flags.push(flag);
    cluster.start_all();
    cluster.wait_all().await;
    for port in [cluster.members[0].client_port, http_port] {
        let mut wire = Wire::http2(port).await;
        let (kind, flags, _, settings) = wire.next(TEST_TIMEOUT).await.expect("its settings");
        assert_eq!((kind, flags & ACK), (SETTINGS, 0));
        let limit = settings.chunks(6).find_map(|one| one.strip_prefix(&MAX_CONCURRENT_STREAMS));
        assert_eq!(limit, Some(&777_u32.to_be_bytes()[..]), "port {port}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_arrives_after_its_deadline_has_no_effect() {
    let cluster = Cluster::running(1, &[]).await;
    let mut client = cluster.client(0);
    client.lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("a lease");
    let put = |key: &'static str| message(&PutRequest { key: key.into(), ..Default::default() });
    let head = |stream, timeout: &[u8]| {
        let head = [call("/etcdserverpb.KV/Put"), block(&[("grpc-timeout", timeout)])].concat();
        frame(HEADERS, END_HEADERS, stream, &head)
    };
    let mut wire = Wire::http2(cluster.members[0].client_port).await;
    wire.send(
        &[head(1, b"1n"), frame(DATA, END_STREAM, 1, &put("expired")), head(3, b"1m")].concat(),
    )
    .await;
    // The call is still open for 100 ms after its deadline.
    tokio::time::sleep(std::time::Duration::from_millis(30)).await;
    wire.send(&frame(DATA, END_STREAM, 3, &put("late"))).await;
    let lock = [call("/v3lockpb.Lock/Lock"), block(&[("grpc-timeout", b"1n")])].concat();
    let request = message(&LockRequest { name: "lock".into(), lease: 7 });
    wire.send(
        &[frame(HEADERS, END_HEADERS, 5, &lock), frame(DATA, END_STREAM, 5, &request)].concat(),
    )
    .await;
    let mut open = vec![1, 3, 5];
    while !open.is_empty() {
        let (kind, flags, stream, _) = wire.next(TEST_TIMEOUT).await.expect("the end of a call");
        open.retain(|it| *it != stream || kind != HEADERS || flags & END_STREAM == 0);
    }
    assert_eq!(client.put("first", "").await.expect("a put"), 2, "the revision");
}
