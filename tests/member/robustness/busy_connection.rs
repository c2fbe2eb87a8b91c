//! Heavy multiplexing on one connection, as from a kube-apiserver or a proxy. The connection must
//! survive any load, because all of the client's watches depend on it.

use crate::robustness::victim::Victim;
use crate::robustness::wire::{
    ACK, DATA, END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, SETTINGS, WINDOW_UPDATE, Wire,
    call, frame, message,
};
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{
    DeleteRangeRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::cluster::Cluster;
use std::collections::HashMap;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// The flow-control window granted to the server.
const WINDOW_BYTES: u32 = 1 << 30;

/// A connection that accepts all responses at once.
struct BusyConnection {
    wire: Wire,
    /// What each stream has received: its messages, and whether it has ended.
    come: HashMap<u32, (Vec<u8>, bool)>,
}

fn watch(key: &str) -> Vec<u8> {
    let create = WatchCreateRequest { key: key.to_owned().into(), ..Default::default() };
    message(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}

/// How many messages these bytes hold.
fn count(mut bytes: &[u8]) -> usize {
    let mut count = 0;
    while let Some((head, rest)) = bytes.split_first_chunk::<5>()
        && let Some(rest) =
            rest.get(u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize..)
    {
        (count, bytes) = (count + 1, rest);
    }
    count
}

impl BusyConnection {
    async fn connect(port: u16) -> Self {
        let mut wire = Wire::http2(port).await;
        let window = [&[0, 4][..], &WINDOW_BYTES.to_be_bytes()].concat();
        wire.send(
            &[
                frame(SETTINGS, 0, 0, &window),
                frame(WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes()),
            ]
            .concat(),
        )
        .await;
        // Wait for the server to announce its stream and connection windows.
        let (mut stream, mut connection) = (false, false);
        while !(stream && connection) {
            match wire.next(TEST_TIMEOUT).await.expect("the server's settings") {
                (SETTINGS, flags, ..) if flags & ACK == 0 => {
                    stream = wire.send(&frame(SETTINGS, ACK, 0, &[])).await
                }
                (WINDOW_UPDATE, _, 0, _) => connection = true,
                _ => {}
            }
        }
        Self { wire, come: HashMap::new() }
    }

    /// Sends everything before reading anything.
    async fn send(&mut self, pieces: impl IntoIterator<Item = Vec<u8>>) {
        let all: Vec<u8> = pieces.into_iter().flatten().collect();
        assert!(self.wire.send(&all).await, "the server takes all that is sent");
    }

    /// Reads until a stream has `messages` messages, or has ended if that is 0.
    async fn until(&mut self, stream: u32, messages: usize) {
        while self.come.get(&stream).is_none_or(|(bytes, ended)| {
            if messages == 0 { !ended } else { count(bytes) < messages }
        }) {
            let (kind, flags, id, payload) =
                self.wire.next(TEST_TIMEOUT).await.expect("the connection lives");
            let (bytes, ended) = self.come.entry(id).or_default();
            match kind {
                DATA => bytes.extend(payload),
                PING if flags & ACK == 0 => {
                    self.wire.send(&frame(PING, ACK, 0, &payload)).await;
                }
                crate::robustness::wire::GOAWAY => {
                    panic!("sent away: {}", String::from_utf8_lossy(&payload[8..]))
                }
                _ => {}
            }
            *ended |=
                kind == RST_STREAM || (matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_heavily_used_connection_stays_open() {
    let mut victim = Victim::new(&[]).await;
    let mut client = BusyConnection::connect(victim.client_port()).await;
    let opened = |stream, path| frame(HEADERS, END_HEADERS, stream, &call(path));
    client.send([opened(1, WATCH), frame(DATA, 0, 1, &watch("seen"))]).await;
    client.until(1, 1).await;

    println!("12,000 keep-alives before the first answer is read");
    let keep_alives =
        (1..=12_000).map(|id| frame(DATA, 0, 3, &message(&LeaseKeepAliveRequest { id })));
    client
        .send([opened(3, "/etcdserverpb.Lease/LeaseKeepAlive")].into_iter().chain(keep_alives))
        .await;
    client.until(3, 12_000).await;

    println!("10,000 watches on one stream");
    let watches = (0..10_000).map(|number| frame(DATA, 0, 5, &watch(&format!("key {number}"))));
    client.send([opened(5, WATCH)].into_iter().chain(watches)).await;
    client.until(5, 10_000).await;

    println!("10,000 watches on a stream each, and all given up at once");
    let streams = || (0..10_000).map(|number| 7 + 2 * number);
    client
        .send(streams().flat_map(|id| [opened(id, WATCH), frame(DATA, 0, id, &watch("many"))]))
        .await;
    client.until(7 + 2 * 9_999, 1).await;
    client.send(streams().map(|id| frame(RST_STREAM, 0, id, &8_u32.to_be_bytes()))).await;

    println!("10,000 calls that are given up before they are looked at");
    let given_up = (0..10_000).map(|number| 30_001 + 2 * number);
    client
        .send(
            given_up
                .flat_map(|id| [opened(id, WATCH), frame(RST_STREAM, 0, id, &8_u32.to_be_bytes())]),
        )
        .await;

    println!("2,000 requests that are too large, and go on after they were refused");
    let large = || (0..2_000).map(|number| 60_001 + 2 * number);
    let begun = [&[0][..], &(3_u32 << 20).to_be_bytes(), &[0; 100]].concat();
    client
        .send(
            large().flat_map(|id| [opened(id, "/etcdserverpb.KV/Put"), frame(DATA, 0, id, &begun)]),
        )
        .await;
    for id in large() {
        client.until(id, 0).await;
    }
    client.send(large().map(|id| frame(DATA, 0, id, &[0; 100]))).await;

    println!("300 frames without data");
    client
        .send(
            [opened(70_001, WATCH)]
                .into_iter()
                .chain((0..300).map(|_| frame(DATA, 0, 70_001, &[]))),
        )
        .await;
    client.send([frame(DATA, 0, 70_001, &watch("last"))]).await;
    client.until(70_001, 1).await;

    rusd_testkit::client::Client::long_timeout(&victim.url())
        .put("seen", "x")
        .await
        .expect("a put");
    client.until(1, 2).await;
    drop(client);
    victim.check("one client with much to ask").await;
}

/// The header blocks and the data of the response to one call on a new connection, whose body is
/// sent as these frames. The server has read all before the last frame when that is sent.
async fn response(port: u16, method: &str, pieces: &[&[u8]]) -> (Vec<Vec<u8>>, Vec<u8>) {
    let mut client = BusyConnection::connect(port).await;
    let head = frame(HEADERS, END_HEADERS, 1, &call(&format!("/etcdserverpb.KV/{method}")));
    let flags = |at| if at + 1 == pieces.len() { END_STREAM } else { 0 };
    let mut body: Vec<_> =
        pieces.iter().enumerate().map(|(at, piece)| frame(DATA, flags(at), 1, piece)).collect();
    let mut last = body.pop_if(|_| pieces.len() > 1);
    let ping = last.is_some().then(|| frame(PING, 0, 0, b"12345678"));
    client.send([head].into_iter().chain(body).chain(ping)).await;
    let (mut blocks, mut data) = (Vec::new(), Vec::new());
    loop {
        match client.wire.next(TEST_TIMEOUT).await.expect("a response") {
            (PING, ACK, ..) => client.send(last.take()).await,
            (DATA, _, 1, payload) => data.extend(payload),
            (HEADERS, flags, 1, block) => {
                blocks.push(block);
                if flags & END_STREAM != 0 {
                    return (blocks, data);
                }
            }
            _ => {}
        }
    }
}

/// A message is decoded directly, unless its first frame lacks a part of its length. Then tonic
/// decodes it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_gets_the_same_response_whole_or_in_pieces() {
    let cluster = Cluster::running(1, &[]).await;
    let (client, port) = (cluster.client(0), cluster.members[0].client_port);
    for (key, bytes) in [("a", 10), ("b", 100_000), ("c", 1_200_000), ("d", 1_200_000)] {
        client.put(key, "v".repeat(bytes)).await.expect("a put");
    }
    let range = |key: &'static str, end: &'static str| {
        message(&RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() })
    };
    let get = range("a", "");
    let missing_lease = PutRequest { key: "a".into(), lease: 7, ..Default::default() };
    let missing_key = DeleteRangeRequest { key: "z".into(), ..Default::default() };
    for (name, method, body, is_ok) in [
        ("a small value", "Range", get.clone(), true),
        ("a large value", "Range", range("b", ""), true),
        ("a response in chunks", "Range", range("a", "z"), true),
        ("an empty txn", "Txn", message(&TxnRequest::default()), true),
        ("a deletion", "DeleteRange", message(&missing_key), true),
        ("a rejected put", "Put", message(&missing_lease), false),
        ("no key", "Range", range("", ""), false),
        ("no protobuf", "Put", vec![0, 0, 0, 0, 2, 0xff, 0xff], false),
        ("the flag of compression", "Range", [&[1], &get[1..]].concat(), false),
        ("a message that is cut short", "Range", get[..get.len() - 1].to_vec(), false),
        ("two messages", "Range", get.repeat(2), true),
    ] {
        let whole = response(port, method, &[&body]).await;
        for cut in [3, 5, body.len()] {
            let pieces = response(port, method, &[&body[..cut], &body[cut..]]).await;
            assert!(whole == pieces, "{name}, cut after {cut} bytes");
        }
        assert_eq!(count(&whole.1), usize::from(is_ok), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_writes_delay_no_read_on_their_connection() {
    // The writes time out only after the test would have.
    let flags = ["--heartbeat-interval=1000", "--election-timeout=50000"];
    let mut cluster = Cluster::running(2, &flags).await;
    let leader = cluster.wait_leader().await;
    cluster.stop(1 - leader);
    let mut client = BusyConnection::connect(cluster.members[leader].client_port).await;
    let request = |stream, method: &str, body: &[u8]| {
        let head =
            frame(HEADERS, END_HEADERS, stream, &call(&format!("/etcdserverpb.KV/{method}")));
        [head, frame(DATA, END_STREAM, stream, body)].concat()
    };
    let put = message(&PutRequest { key: "k".into(), ..Default::default() });
    let get = message(&RangeRequest { key: "k".into(), serializable: true, ..Default::default() });
    let puts = || (1..1000).step_by(2);
    client.send(puts().map(|stream| request(stream, "Put", &put))).await;
    client.send([request(1001, "Range", &get)]).await;
    client.until(1001, 1).await;
    assert!(puts().all(|stream| !client.come.contains_key(&stream)));

    cluster.resume(1 - leader);
    for stream in puts() {
        client.until(stream, 0).await;
        assert_eq!(count(&client.come[&stream].0), 1, "the put on stream {stream}");
    }
}
