//! A minimal HTTP/1.1 client that compares the responses of etcd and rusd.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, eventually, tool};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// The headers that are compared.
const HEADERS: [&str; 9] = [
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "allow",
    "content-type",
    "grpc-metadata-content-type",
    "sec-websocket-version",
    "www-authenticate",
    "x-content-type-options",
];
/// String fields that differ between any two members.
const MASKED_FIELDS: [&str; 10] = [
    "cluster_id",
    "member_id",
    "raft_term",
    "leader",
    "raftIndex",
    "raftTerm",
    "raftAppliedIndex",
    "dbSize",
    "dbSizeInUse",
    "token",
];

/// One request.
#[derive(Clone, Debug)]
pub struct HttpRequest {
    method: &'static str,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

/// One response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

/// A POST to a path below `/v3/`.
pub fn post(path: &str, body: impl Into<Bytes>) -> HttpRequest {
    HttpRequest {
        method: "POST",
        path: format!("/v3/{path}"),
        headers: Vec::new(),
        body: body.into(),
    }
}

/// Any other request.
pub fn ask(method: &'static str, path: &str) -> HttpRequest {
    HttpRequest { method, path: path.into(), headers: Vec::new(), body: Bytes::new() }
}

impl HttpRequest {
    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub fn with_body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    fn request(&self, port: u16) -> http::Request<Full<Bytes>> {
        let mut request = http::Request::builder().method(self.method).uri(&self.path);
        if !self.headers.iter().any(|(name, _)| *name == "host") {
            request = request.header("host", format!("localhost:{port}"));
        }
        let request = self
            .headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, value));
        request.body(Full::new(self.body.clone())).expect("a request")
    }

    /// Sends the request on a new connection, and returns once the response headers have arrived.
    pub async fn begin(&self, port: u16) -> (http::Response<Incoming>, AbortOnDropHandle<()>) {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.expect("HTTP");
        let connection = AbortOnDropHandle::new(tokio::spawn(async move {
            let _ = connection.await;
        }));
        let answer =
            tokio::time::timeout(TEST_TIMEOUT, sender.send_request(self.request(port))).await;
        (answer.unwrap_or_else(|_| panic!("no answer to {self:?}")).expect("an answer"), connection)
    }

    pub async fn send(&self, port: u16) -> Reply {
        let (answer, _connection) = self.begin(port).await;
        let (parts, body) = answer.into_parts();
        let body = tokio::time::timeout(TEST_TIMEOUT, body.collect())
            .await
            .expect("an end")
            .expect("a whole body")
            .to_bytes();
        let headers = HEADERS.iter().filter_map(|name| {
            let value = parts.headers.get(*name)?.to_str().expect("text");
            Some(((*name).to_owned(), value.to_owned()))
        });
        Reply {
            status: parts.status.as_u16(),
            headers: headers.collect(),
            body: String::from_utf8(body.into()).expect("text"),
        }
    }
}

impl Reply {
    /// The response with everything masked that may differ.
    fn masked(self) -> Self {
        Self { body: masked(&self.body), ..self }
    }
}

/// Masks ids, times, the wording of JSON syntax errors, and the whitespace that differs between
/// builds of protobuf-go.
pub fn masked(text: &str) -> String {
    for start in ["\"message\":\"invalid character ", "\"message\":\"invalid JSON: "] {
        if let Some((before, _)) = text.split_once(start) {
            return masked(&format!("{before}\"message\":\"a syntax error\"}}"));
        }
    }
    // etcd's gateway and its server time out simultaneously, and sometimes the server wins.
    let text = text.replace('\u{a0}', " ").replace(
        "stream terminated by RST_STREAM with error code: CANCEL",
        "context deadline exceeded",
    );
    let mut rest = text.as_str();
    let mut masked = String::new();
    while let Some((before, after)) = rest.split_once("\":\"") {
        masked.push_str(before);
        masked.push_str("\":\"");
        let own = MASKED_FIELDS.iter().any(|name| before.ends_with(&format!("\"{name}")));
        rest = match after.split_once('"').filter(|_| own) {
            Some((_, after)) => {
                masked.push_str("*\"");
                after
            }
            None => after,
        };
    }
    masked.push_str(rest);
    [", \"", ", {"].iter().fold(masked, |text, blank| text.replace(blank, &blank.replace(' ', "")))
}

/// An etcd and a rusd with the same flags.
pub struct ServerPair {
    pub etcd: Cluster,
    pub rusd: Cluster,
}

impl ServerPair {
    pub async fn start(flags: &[&str]) -> Self {
        let mut etcd = Cluster::prepare(1, flags);
        etcd.members[0].binary = tool("etcd");
        let mut rusd = Cluster::prepare(1, flags);
        etcd.start_all();
        rusd.start_all();
        tokio::join!(etcd.wait_all(), rusd.wait_all());
        Self { etcd, rusd }
    }

    /// The client ports, etcd's first.
    pub fn ports(&self) -> [u16; 2] {
        [&self.etcd, &self.rusd].map(|cluster| cluster.members[0].client_port)
    }

    /// Waits until both have decided their cluster version, which their responses include.
    pub async fn versions_decided(&self) {
        for port in self.ports() {
            eventually("the versions are decided", || async {
                ask("GET", "/version")
                    .send(port)
                    .await
                    .body
                    .contains(r#""storage":"3.7.0""#)
                    .then_some(())
            })
            .await;
        }
    }

    /// Sends a request to both, asserts equal responses, and returns the response.
    pub async fn same(&self, ask: HttpRequest) -> Reply {
        let [etcd, rusd] = self.ports();
        let (etcd, rusd) = tokio::join!(ask.send(etcd), ask.send(rusd));
        let (etcd, rusd) = (etcd.masked(), rusd.masked());
        assert!(
            etcd == rusd,
            "{}\n  etcd: {}\n  rusd: {}",
            short(&ask),
            short(&etcd),
            short(&rusd)
        );
        rusd
    }

    /// Sends a request to both, each with its own token, and compares the responses.
    pub async fn same_with(&self, ask: HttpRequest, [etcds, ours]: &[String; 2]) {
        let [etcd, rusd] = self.ports();
        let with = |token: &String| ask.clone().with("authorization", token.clone());
        let (etcd, rusd) =
            (with(etcds).send(etcd).await.masked(), with(ours).send(rusd).await.masked());
        assert!(
            etcd == rusd,
            "{}\n  etcd: {}\n  rusd: {}",
            short(&ask),
            short(&etcd),
            short(&rusd)
        );
    }

    /// Sends requests in order, and reports all differences together.
    pub async fn all_same(&self, asks: impl IntoIterator<Item = HttpRequest>) -> Vec<Reply> {
        let (mut replies, mut wrong) = (Vec::new(), Vec::new());
        for ask in asks {
            let [etcd, rusd] = self.ports();
            let (etcd, rusd) = tokio::join!(ask.send(etcd), ask.send(rusd));
            let (etcd, rusd) = (etcd.masked(), rusd.masked());
            if etcd != rusd {
                wrong.push(format!(
                    "{}\n  etcd: {}\n  rusd: {}",
                    short(&ask),
                    short(&etcd),
                    short(&rusd)
                ));
            }
            replies.push(rusd);
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
        replies
    }
}

fn short(what: &impl std::fmt::Debug) -> String {
    let text = format!("{what:?}");
    text.chars().take(2000).collect()
}

#[test]
fn only_member_specific_values_are_masked() {
    let text = r#"{"header":{"cluster_id":"17", "revision":"2"},"token":"a.b","name":"x, \"y"}"#;
    assert_eq!(
        masked(text),
        r#"{"header":{"cluster_id":"*","revision":"2"},"token":"*","name":"x, \"y"}"#
    );
}
