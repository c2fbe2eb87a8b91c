//! Streaming responses: each message is one line, flushed immediately.

use crate::gateway::http_client::{HttpRequest, ServerPair, ask, masked, post};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// A response that is read line by line.
struct Lines {
    body: Incoming,
    text: String,
    _connection: AbortOnDropHandle<()>,
}

impl Lines {
    async fn begin(ask: &HttpRequest, port: u16) -> Self {
        let (answer, connection) = ask.begin(port).await;
        assert_eq!(
            (answer.status().as_u16(), &answer.headers()["content-type"]),
            (200, &"application/json".parse().expect("a value"))
        );
        Self { body: answer.into_body(), text: String::new(), _connection: connection }
    }

    /// The next line; `None` at the end.
    async fn next(&mut self) -> Option<String> {
        while !self.text.contains('\n') {
            let frame = tokio::time::timeout(TEST_TIMEOUT, self.body.frame())
                .await
                .unwrap_or_else(|_| panic!("no line after {:?}", self.text));
            let data = frame?.expect("an answer").into_data().expect("no trailers");
            self.text.push_str(std::str::from_utf8(&data).expect("ASCII"));
        }
        let (line, rest) = self.text.split_once('\n').expect("there is one");
        let line = masked(line);
        self.text = rest.to_owned();
        Some(line)
    }
}

const WATCH: &str =
    "{\"create_request\":{\"key\":\"YQ==\",\"range_end\":\"Yg==\",\"prev_kv\":true}}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_delivers_each_change_at_once() {
    let pair = ServerPair::start(&[]).await;
    let mut stories = Vec::new();
    for port in pair.ports() {
        let mut lines = Lines::begin(&post("watch", WATCH), port).await;
        let mut story = vec![lines.next().await];
        for (path, body) in [
            ("kv/put", "{\"key\":\"YQ==\",\"value\":\"MQ==\"}"),
            ("kv/put", "{\"key\":\"YQ==\",\"value\":\"Mg==\"}"),
            ("kv/deleterange", "{\"key\":\"YQ==\"}"),
        ] {
            assert_eq!(post(path, body).send(port).await.status, 200);
            // The request body ended long ago, and the next line still arrives.
            story.push(lines.next().await);
        }
        stories.push(story);
    }
    assert_eq!(stories[0], stories[1]);
    assert!(
        stories[1][3].as_ref().is_some_and(|line| line.contains("\"type\":\"DELETE\"")),
        "{stories:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_watches_share_a_request() {
    let pair = ServerPair::start(&[]).await;
    let body = format!(
        "{WATCH}\n{WATCH}{{\"create_request\":{{\"key\":\"eA==\",\"start_revision\":\"1\",\"watch_id\":\"9\"}}}}{{\"cancel_request\":{{\"watch_id\":9}}}}"
    );
    let mut stories = Vec::new();
    for port in pair.ports() {
        let mut lines = Lines::begin(&post("watch", body.clone()), port).await;
        let mut story = Vec::new();
        for _ in 0..4 {
            story.push(lines.next().await);
        }
        stories.push(story);
    }
    assert_eq!(stories[0], stories[1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_observed_and_a_snapshot_is_whole() {
    let pair = ServerPair::start(&[]).await;
    let mut stories = Vec::new();
    for port in pair.ports() {
        for (path, body) in [
            ("lease/grant", "{\"TTL\":1000,\"ID\":7}"),
            ("election/campaign", "{\"name\":\"ZQ==\",\"lease\":7,\"value\":\"MQ==\"}"),
        ] {
            assert_eq!(post(path, body).send(port).await.status, 200);
        }
        let mut lines = Lines::begin(&post("election/observe", "{\"name\":\"ZQ==\"}"), port).await;
        stories.push(lines.next().await);

        let mut lines = Lines::begin(&post("maintenance/snapshot", "{}"), port).await;
        let (mut bytes, mut last) = (0, Vec::new());
        while let Some(line) = lines.next().await {
            let line: serde_json::Value = serde_json::from_str(&line).expect("JSON");
            last = STANDARD
                .decode(line["result"]["blob"].as_str().unwrap_or_default())
                .expect("base64");
            bytes += last.len();
        }
        // Whole blocks, and the hash of all of them.
        assert_eq!((last.len(), bytes % 512), (32, 32));
    }
    assert_eq!(stories[0], stories[1]);
}

/// As in etcd, all gateway requests share `--max-concurrent-streams`; further ones wait until one
/// finishes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnect_frees_a_stream_for_the_next_client() {
    let pair = ServerPair::start(&["--max-concurrent-streams=3"]).await;
    for port in pair.ports() {
        let mut watches = Vec::new();
        for _ in 0..3 {
            let mut lines = Lines::begin(&post("watch", WATCH), port).await;
            assert!(lines.next().await.is_some());
            watches.push(lines);
        }
        let range = post("kv/range", "{\"key\":\"YQ==\"}");
        let late = range.clone().with("grpc-timeout", "500m").send(port).await;
        assert_eq!(
            (late.status, late.body.contains("context deadline exceeded")),
            (504, true),
            "{late:?}"
        );
        assert_eq!(ask("GET", "/health").send(port).await.status, 200);
        let waiting = tokio::spawn(async move { range.send(port).await.status });
        drop(watches.pop());
        assert_eq!(waiting.await.expect("an answer"), 200);
    }
}

/// Connects, sends `request`, and waits for `part` of the response if it isn't empty.
async fn begun(port: u16, request: &str, part: &str) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let (mut text, mut piece) = (String::new(), [0; 1024]);
    while !text.contains(part) {
        let read = tokio::time::timeout(TEST_TIMEOUT, stream.read(&mut piece))
            .await
            .expect("an answer")
            .expect("the connection lives");
        text.push_str(&String::from_utf8_lossy(&piece[..read]));
    }
    stream
}

/// A client may disconnect mid-request, or after sending extra bytes. Its watch is still canceled,
/// and no other client waits for a lock behind it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnect_is_noticed_whatever_was_sent() {
    let pair = ServerPair::start(&[]).await;
    for port in pair.ports() {
        let head = "Host: x\r\nTransfer-Encoding: chunked";
        let watch =
            format!("POST /v3/watch HTTP/1.1\r\n{head}\r\n\r\n{:x}\r\n{WATCH}\r\n", WATCH.len());
        let watches = async |count: u32| {
            let line = format!("\netcd_debugging_mvcc_watcher_total {count}\n");
            let is_told = || async {
                ask("GET", "/metrics").send(port).await.body.contains(&line).then_some(())
            };
            eventually(&format!("{count} watches"), is_told).await;
        };
        // etcd only responds once the request has ended, but has already started the watch.
        let client = begun(port, &watch, "").await;
        watches(1).await;
        drop(client);
        watches(0).await;
        for lease in [5, 6] {
            assert_eq!(
                post("lease/grant", format!("{{\"TTL\":1000,\"ID\":{lease}}}"))
                    .send(port)
                    .await
                    .status,
                200
            );
        }
        assert_eq!(
            post("lock/lock", "{\"name\":\"bA==\",\"lease\":5}").send(port).await.status,
            200
        );
        let waiting = || async {
            let keys =
                post("kv/range", "{\"key\":\"bC8=\",\"range_end\":\"bDA=\",\"count_only\":true}")
                    .send(port)
                    .await
                    .body;
            keys.contains("\"count\":\"2\"")
        };
        let body = "{\"name\":\"bA==\",\"lease\":6}";
        for more in ["", "\r\n", "and more"] {
            let lock = format!(
                "POST /v3/lock/lock HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}{more}",
                body.len()
            );
            let client = begun(port, &lock, "").await;
            eventually("the client waits", || async { waiting().await.then_some(()) }).await;
            drop(client);
            eventually("it doesn't any more", || async { (!waiting().await).then_some(()) }).await;
        }
    }
}

/// Each open watch is a connection and little more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_watches_take_little_memory() {
    const WATCHES: usize = 500;
    let mut cluster = Cluster::running(1, &[]).await;
    let port = cluster.members[0].client_port;
    let mut watches = Vec::new();
    watches.push(Lines::begin(&post("watch", WATCH), port).await);
    let before = cluster.members[0].process().resident_bytes();
    for _ in 0..WATCHES {
        watches.push(Lines::begin(&post("watch", WATCH), port).await);
    }
    let each =
        cluster.members[0].process().resident_bytes().saturating_sub(before) / WATCHES as u64;
    assert!(each < 100_000, "{each} bytes for each watch");
    for lines in &mut watches {
        assert!(lines.next().await.is_some());
    }
    assert_eq!(post("kv/put", "{\"key\":\"YQ==\"}").send(port).await.status, 200);
    for lines in &mut watches {
        assert!(lines.next().await.is_some_and(|line| line.contains("\"events\":")));
    }
    drop(watches);
    let process = cluster.members[0].process();
    eventually("the connections are gone", || {
        let left = process.open_files();
        async move { (left < WATCHES / 2).then_some(()) }
    })
    .await;
}

/// Some clients parse each chunk as one message. etcd may send the newline in a chunk of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_chunk_is_one_message_as_in_etcd() {
    let pair = ServerPair::start(&[]).await;
    let large = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(400_000));
    pair.same(post("kv/put", large)).await;
    let body = WATCH.repeat(20) + r#"{"create_request":{"key":"YQ==","start_revision":1}}"#;
    // Go discards the rest of an HTTP/1 request once it responds, so etcd gets a single one.
    let requests = [(&body[20 * WATCH.len()..], 2), (&body[..], 22)];
    for (port, (body, expected)) in pair.ports().into_iter().zip(requests) {
        let mut link = BufReader::new(TcpStream::connect(("127.0.0.1", port)).await.expect("open"));
        let head = format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}", body.len());
        link.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.expect("it reads");
        let mut line = String::new();
        while !line.ends_with("\r\n\r\n") {
            assert_ne!(link.read_line(&mut line).await.expect("a header"), 0);
        }
        let mut messages = 0;
        while messages < expected {
            line.clear();
            let read = tokio::time::timeout(TEST_TIMEOUT, link.read_line(&mut line)).await;
            read.expect("in time").expect("a chunk");
            let mut chunk = vec![0; usize::from_str_radix(line.trim(), 16).expect("a size") + 2];
            link.read_exact(&mut chunk).await.expect("a whole chunk");
            if !chunk.trim_ascii().is_empty() {
                serde_json::from_slice::<serde_json::Value>(&chunk).expect("one message");
                messages += 1;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openstacks_client_gets_all_events_of_concurrent_writers() {
    let Some(packages) = rusd_testkit::find_tool(".python") else {
        return rusd_testkit::skipped("OpenStack's client", "tools/etcd3gw.sh has not run");
    };
    let cluster = Cluster::running(1, &[]).await;
    let mut python = std::process::Command::new("python3");
    python.args(["-c", include_str!("openstack.py"), &cluster.members[0].client_port.to_string()]);
    python.env("PYTHONPATH", packages);
    let ended = rusd_testkit::process::run(python, TEST_TIMEOUT);
    assert_eq!(ended.code, Some(0), "{ended:?}");
}
