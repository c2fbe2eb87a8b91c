//! Slow and idle clients: thousands that don't read, don't write, or send nothing at all.

use crate::robustness::victim::Victim;
use crate::robustness::wire::{
    DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, RST_STREAM, SETTINGS, WINDOW_UPDATE, Wire,
    call, frame, message,
};
use prost::Message;
use rusd::pb::etcdserverpb::request_op::Request;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{
    RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use rusd_testkit::client::{Client, channel};
use rusd_testkit::{TEST_TIMEOUT, eventually, skipped};
use std::time::Duration;

/// Ten thousand connections, on both ports, in all states in which a connection can be idle.
const IDLE: usize = 10_000;

/// Raises this process's limit of open files, and returns whether it is enough for `count` more.
fn raise_fd_limit(count: usize) -> bool {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a valid pointer to our own rlimit, and keep nothing.
    #[allow(unsafe_code)]
    unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit);
        limit.rlim_cur = limit.rlim_max;
        libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
    }
    usize::try_from(limit.rlim_cur).unwrap_or(usize::MAX) >= count + 500
}

/// Closes connections without TIME_WAIT, because other programs on this machine need the ports.
fn hang_up(wires: Vec<Wire>) {
    for wire in wires {
        let _ = socket2::SockRef::from(&wire.0).set_linger(Some(Duration::ZERO));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_idle_connections_leave_room_for_others() {
    if !raise_fd_limit(IDLE) {
        return skipped("ten thousand idle connections", "the hard limit of open files is too low");
    }
    let mut victim = Victim::new(&[]).await;
    // This allows 50 KiB for each connection.
    victim.settle(500);
    let before = victim.cluster.members[0].process().open_files();
    let begun = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    let waiting =
        [&begun[..], &frame(HEADERS, END_HEADERS, 1, &call("/etcdserverpb.Watch/Watch"))].concat();
    let states: [&[u8]; 5] =
        [b"", &PREFACE[..10], &begun, &waiting, b"GET /health HTTP/1.1\r\nHost"];
    let mut wires = Vec::new();
    for number in 0..IDLE {
        let mut wire = Wire::connect(victim.both_ports()[number % 2]).await;
        wire.send(states[number / 2 % states.len()]).await;
        wires.push(wire);
    }
    victim.check("ten thousand idle connections").await;
    hang_up(wires);
    let process = &mut victim.cluster.members[0];
    eventually("all of them closed", || {
        let closed = process.process().open_files() <= before + 50;
        async move { closed.then_some(()) }
    })
    .await;
    victim.check("their end").await;
}

/// A server without free file descriptors could neither take a snapshot nor talk to its peers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_never_exhaust_file_descriptors() {
    let mut victim = Victim::new(&[]).await;
    let member = &mut victim.cluster.members[0];
    member.prefix = ["sh", "-c", "ulimit -n 400; exec \"$@\"", "sh"].map(Into::into).to_vec();
    member.process().kill();
    victim.cluster.start(0);
    victim.cluster.wait_ready(0).await;
    let early = Client::long_timeout(&victim.url());
    early.put("early", "1").await.expect("a put before the crowd");
    let mut crowd = Vec::new();
    for _ in 0..600 {
        crowd.push(Wire::connect(victim.client_port()).await);
    }
    for number in 0..20 {
        early.put("early", number.to_string()).await.expect("a put in the crowd");
    }
    let process = victim.cluster.members[0].process();
    assert!(process.open_files() < 400 - 50, "{} of 400 files are open", process.open_files());
    assert_eq!(process.exit_status(), None);
    hang_up(crowd);
    victim.check("a crowd").await;
}

/// Writes this many values of half a megabyte.
async fn fill(victim: &Victim, values: usize) {
    let client = Client::long_timeout(&victim.url());
    for number in 0..values {
        client.put(format!("big/{number:04}"), vec![b'v'; 512 << 10]).await.expect("a put");
    }
}

/// A request for all these values.
fn all() -> Vec<u8> {
    let range = RangeRequest {
        key: "big/".into(),
        range_end: "big0".into(),
        serializable: true,
        ..Default::default()
    }
    .encode_to_vec();
    let mut message = vec![0];
    message.extend(u32::try_from(range.len()).expect("short").to_be_bytes());
    message.extend(range);
    message
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_responses_stay_bounded() {
    let mut victim = Victim::new(&[]).await;
    fill(&victim, 64).await;
    // All responses together would take 1,280 MiB.
    victim.settle(400);
    let mut wires = Vec::new();
    for _ in 0..40 {
        let mut wire = Wire::http2(victim.client_port()).await;
        wire.send(
            &[
                frame(HEADERS, END_HEADERS, 1, &call("/etcdserverpb.KV/Range")),
                frame(DATA, END_STREAM, 1, &all()),
            ]
            .concat(),
        )
        .await;
        wires.push(wire);
    }
    victim.check("forty unread responses of 32 MiB").await;
    // A client that reads gets its whole response, although the others still hold theirs.
    let client = Client::long_timeout(&victim.url());
    let range = RangeRequest { key: "big/".into(), range_end: "big0".into(), ..Default::default() };
    let whole = eventually("a response for a client that reads", || async {
        client.kv.clone().range(range.clone()).await.ok()
    })
    .await;
    assert_eq!(whole.into_inner().kvs.len(), 64);
    victim.check("one that is read").await;
    hang_up(wires);
    victim.check("their end").await;
}

/// Clients take a refused stream for `Unavailable`, and retry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_whose_memory_is_needed_is_refused() {
    const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
    let victim = Victim::new(&[]).await;
    fill(&victim, 16).await;
    let request = [
        frame(HEADERS, END_HEADERS, 1, &call("/etcdserverpb.KV/Range")),
        frame(DATA, END_STREAM, 1, &all()),
    ];
    // Together they exceed the largest budget.
    let mut wires = Vec::new();
    for _ in 0..100 {
        let mut wire = Wire::http2(victim.client_port()).await;
        wire.send(&request.concat()).await;
        if wires.is_empty() {
            while wire.next(TEST_TIMEOUT).await.expect("a response").0 != DATA {}
        }
        wires.push(wire);
    }
    eventually("an eviction", || async { victim.cluster.log(0).contains("evicted").then_some(()) })
        .await;
    let window = |stream| frame(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes());
    wires[0].send(&[window(0), window(1)].concat()).await;
    loop {
        match wires[0].next(TEST_TIMEOUT).await.expect("the end of the response") {
            (RST_STREAM, _, _, reason) => break assert_eq!(reason, REFUSED_STREAM),
            (kind, ..) => assert_ne!(kind, HEADERS, "the response was not evicted"),
        }
    }
    hang_up(wires);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evicted_lists_give_their_memory_back() {
    const LISTS: usize = 100;
    let mut victim = Victim::new(&[]).await;
    let client = Client::long_timeout(&victim.url());
    for number in 0..8 {
        client.put(format!("big/{number}"), vec![b'v'; 1_500_000]).await.expect("a put");
    }
    // With their queues, the evicted lists alone would keep 300 MiB.
    victim.settle(250);
    let request = [
        frame(HEADERS, END_HEADERS, 1, &call("/etcdserverpb.KV/Range")),
        frame(DATA, END_STREAM, 1, &all()),
    ];
    let mut wires = Vec::new();
    while wires.len() < LISTS {
        let mut wire = Wire::http2(victim.client_port()).await;
        wire.send(&request.concat()).await;
        loop {
            match wire.next(TEST_TIMEOUT).await.expect("a response") {
                (DATA, ..) => break wires.push(wire),
                (HEADERS, flags, ..) if flags & END_STREAM != 0 => break,
                _ => {}
            }
        }
    }
    victim.check("a hundred lists, of which most were evicted").await;
    hang_up(wires);
}

/// A client that repeats each call that is `Unavailable` would write twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_whose_response_is_evicted_is_not_called_unavailable() {
    let victim = Victim::new(&[]).await;
    fill(&victim, 64).await;
    let range = RangeRequest { key: "big/".into(), range_end: "big0".into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(Request::RequestRange(range)) }];
    let request = [
        frame(HEADERS, END_HEADERS, 1, &call("/etcdserverpb.KV/Txn")),
        frame(DATA, END_STREAM, 1, &message(&TxnRequest { success, ..Default::default() })),
    ];
    let mut wires = Vec::new();
    // Together they exceed the largest budget.
    for _ in 0..9 {
        let mut wire = Wire::http2(victim.client_port()).await;
        wire.send(&request.concat()).await;
        wires.push(wire);
    }
    eventually("an eviction", || async { victim.cluster.log(0).contains("evicted").then_some(()) })
        .await;
    let window = |stream| frame(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes());
    for wire in &mut wires {
        wire.send(&[window(0), window(1)].concat()).await;
    }
    for wire in &mut wires {
        while !matches!(wire.next(TEST_TIMEOUT).await.expect("the end"), (HEADERS, flags, ..) if flags & END_STREAM != 0)
        {
        }
    }
    let ended = async |code: &str| {
        let labels = r#"grpc_method="Txn",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
        let series = format!(r#"grpc_server_handled_total{{grpc_code="{code}",{labels}}}"#);
        victim.cluster.metric(0, &series).await.unwrap_or(0.0)
    };
    assert!(ended("Internal").await > 0.0 && ended("Unavailable").await == 0.0);
    hang_up(wires);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_watches_cost_no_more_than_their_window() {
    let mut victim = Victim::new(&[]).await;
    // All events for all watches together would take 5,000 MiB.
    victim.settle(700);
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "w".into(),
            prev_kv: true,
            ..Default::default()
        })),
    };
    // The streams are kept and never read, so their windows fill up and stay full.
    let mut held = Vec::new();
    for _ in 0..50 {
        let mut client = Client::over(channel(&victim.url(), TEST_TIMEOUT));
        let requests = tokio_stream::iter([request.clone()]);
        let requests = futures::StreamExt::chain(requests, futures::stream::pending());
        held.push(client.watch.watch(requests).await.expect("a stream").into_inner());
    }
    let client = Client::long_timeout(&victim.url());
    // It is always the same key, and it is compacted from time to time, so only what the
    // watches hold can grow.
    for _ in 0..400 {
        client.put("w", vec![b'v'; 256 << 10]).await.expect("a put while the watches are unread");
    }
    victim.check("a hundred megabytes of events that fifty watches don't read").await;
    // A watch that is read at last gets all events.
    let mut seen = 0;
    while seen < 400 {
        let response = tokio::time::timeout(TEST_TIMEOUT, held[0].message())
            .await
            .expect("in time")
            .expect("well")
            .expect("goes on");
        seen += response.events.len();
    }
    assert_eq!(seen, 400);
    drop(held);
    victim.check("their end").await;
}

/// A connection that stops after half a request is closed. A connection of a peer that
/// is waiting isn't.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partial_request_times_out() {
    let mut victim = Victim::new(&[]).await;
    let mut wires = Vec::new();
    for port in victim.both_ports() {
        for half in [&b""[..], &PREFACE[..10], b"GET /health HTTP/1.1\r\nHost"] {
            let mut wire = Wire::connect(port).await;
            wire.send(half).await;
            wires.push((port, half, wire));
        }
    }
    for (port, half, wire) in &mut wires {
        assert!(
            wire.rest(TEST_TIMEOUT).await.is_some(),
            "{:?} on {port} is kept",
            String::from_utf8_lossy(half)
        );
    }
    victim.check("half beginnings").await;
}

/// If a client's machine disappears without closing its connection, the kernel notices it, because
/// keep-alive probes are enabled on every accepted connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_have_tcp_keepalive() {
    let victim = Victim::new(&[]).await;
    for port in victim.both_ports() {
        let wire = Wire::http2(port).await;
        let local = wire.0.local_addr().expect("connected").port();
        let probed = || async {
            let table = std::fs::read_to_string("/proc/net/tcp").expect("it reads");
            // This is the server's side of the connection: the server's port is the local one.
            // Timer 02 is that of keep-alive probes.
            let of_server = table
                .lines()
                .find(|line| line.contains(&format!(":{port:04X} 0100007F:{local:04X} ")))?;
            of_server.split_whitespace().nth(5).filter(|timer| timer.starts_with("02:")).map(drop)
        };
        eventually("the keep-alive timer", probed).await;
    }
}
