//! The gateway over WebSockets, as browsers use it.

use crate::gateway::http_client::{ServerPair, ask, masked, post};
use futures::{SinkExt, StreamExt};
use rusd_testkit::TEST_TIMEOUT;
use std::fmt::Write;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

const HANDSHAKE: &[(&str, &str)] = &[
    ("Connection", "keep-alive, Upgrade"),
    ("Upgrade", "websocket"),
    ("Sec-WebSocket-Version", "13"),
    ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
];

struct Socket(WebSocketStream<TcpStream>);

impl Socket {
    /// Connects, and also returns the relevant lines of the handshake response.
    async fn open(port: u16, path: &str, headers: &[(&str, &str)]) -> (Self, Vec<String>) {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
        let mut request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n");
        for (name, value) in HANDSHAKE.iter().chain(headers) {
            write!(request, "{name}: {value}\r\n").expect("room");
        }
        stream.write_all(format!("{request}\r\n").as_bytes()).await.expect("it reads");
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            answer.push(
                tokio::time::timeout(TEST_TIMEOUT, stream.read_u8())
                    .await
                    .expect("an answer")
                    .expect("a whole head"),
            );
        }
        let answer = String::from_utf8(answer).expect("text").to_lowercase();
        let mut lines: Vec<_> = answer
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with("date:"))
            .map(String::from)
            .collect();
        lines.sort();
        (Self(WebSocketStream::from_raw_socket(stream, Role::Client, None).await), lines)
    }

    async fn send_text(&mut self, text: &str) {
        self.0.send(Message::text(text)).await.expect("it reads");
    }

    /// The next text message; `None` if the server has closed the connection.
    async fn next_text(&mut self) -> Option<String> {
        loop {
            match tokio::time::timeout(TEST_TIMEOUT, self.0.next()).await.expect("something") {
                Some(Ok(Message::Text(text))) => return Some(masked(&text)),
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                Some(Ok(_) | Err(_)) | None => return None,
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_is_a_conversation() {
    let pair = ServerPair::start(&[]).await;
    let mut stories = Vec::new();
    for port in pair.ports() {
        let (mut socket, mut story) = Socket::open(port, "/v3/watch", &[]).await;
        socket.send_text("{\"create_request\":{\"key\":\"YQ==\"}}").await;
        story.extend(socket.next_text().await);
        assert_eq!(
            post("kv/put", "{\"key\":\"YQ==\",\"value\":\"PD4m\"}").send(port).await.status,
            200
        );
        story.extend(socket.next_text().await);
        socket.0.send(Message::Ping("are you there?".into())).await.expect("it reads");
        socket.send_text("{\"create_request\":{\"key\":\"Yg==\",\"watch_id\":\"5\"}}").await;
        story.extend(socket.next_text().await);
        socket.send_text("{\"cancel_request\":{\"watch_id\":5}}").await;
        story.extend(socket.next_text().await);
        socket.0.close(None).await.expect("it reads");
        assert_eq!(socket.next_text().await, None);
        stories.push(story);
    }
    assert_eq!(stories[0], stories[1]);
    assert_eq!(stories[1].len(), 8, "{stories:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alives_tokens_and_wrong_turns() {
    let pair = ServerPair::start(&["--bcrypt-cost=4"]).await;
    for (path, body) in [
        ("lease/grant", "{\"TTL\":1000,\"ID\":7}"),
        ("auth/user/add", "{\"name\":\"root\",\"password\":\"r\"}"),
        ("auth/role/add", "{\"name\":\"root\"}"),
        ("auth/user/grant", "{\"user\":\"root\",\"role\":\"root\"}"),
        ("auth/enable", "{}"),
    ] {
        assert_eq!(pair.same(post(path, body)).await.status, 200);
    }
    let mut stories = Vec::new();
    for port in pair.ports() {
        let login = post("auth/authenticate", "{\"name\":\"root\",\"password\":\"r\"}")
            .send(port)
            .await
            .body;
        let login: serde_json::Value = serde_json::from_str(&login).expect("JSON");
        let token = login["token"].as_str().expect("a token");
        let mut story = Vec::new();
        for headers in [
            &[("Sec-WebSocket-Protocol", &*format!("Bearer, {token}"))][..],
            &[("Sec-WebSocket-Protocol", &format!("Bearer,{token}"))],
            &[("Cookie", &format!("a=b; token={token}"))],
            &[("Sec-WebSocket-Protocol", "Bearer, nonsense")],
            &[("Sec-WebSocket-Protocol", "chat")],
            // Browsers can't send it, and it isn't accepted.
            &[("Authorization", token)],
            &[],
        ] {
            let (mut socket, head) = Socket::open(port, "/v3/lease/keepalive", headers).await;
            socket.send_text("{\"ID\":7}").await;
            story.extend(head);
            story.extend(socket.next_text().await);
        }
        for path in ["/v3/nonsense", "/v3beta/nonsense"] {
            let (mut socket, head) = Socket::open(port, path, &[]).await;
            story.extend(head);
            story.extend(socket.next_text().await);
        }
        stories.push(story);
    }
    assert_eq!(stories[0], stories[1]);
    let upgrade = |method| {
        let ask = HANDSHAKE
            .iter()
            .fold(ask(method, "/v3/watch"), |ask, (name, value)| ask.with(name, *value));
        ask.with("x-nothing", "")
    };
    pair.all_same([
        upgrade("POST"),
        ask("GET", "/v3/watch").with("connection", "upgrade").with("upgrade", "websocket"),
        ask("GET", "/v3/watch")
            .with("connection", "upgrade")
            .with("upgrade", "websocket")
            .with("sec-websocket-version", "13"),
        ask("GET", "/v3/watch").with("connection", "upgrade").with("upgrade", "chat"),
    ])
    .await;
}

/// rusd does more than etcd here, which waits for the end of the request stream before it handles
/// the first request, and so never responds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_request_is_answered() {
    let cluster = rusd_testkit::cluster::Cluster::running(1, &[]).await;
    let port = cluster.members[0].client_port;
    let value = "YWFh".repeat(300_000);
    assert_eq!(
        post("kv/put", format!("{{\"key\":\"YQ==\",\"value\":\"{value}\"}}"))
            .send(port)
            .await
            .status,
        200
    );
    let (mut socket, _) = Socket::open(port, "/v3/kv/range", &[]).await;
    socket.send_text("{\"key\":\"YQ==\"}").await;
    let answer = socket.next_text().await.expect("an answer");
    assert!(answer.contains(&value) && answer.ends_with("\"count\":\"1\"}"));
    assert_eq!(socket.next_text().await, None);
}
