//! The gRPC proxy and the gateway, as seen by clients that never retry.

mod failover;
mod flags;
mod sharing;

use futures::channel::mpsc;
use rusd::pb::authpb::Permission;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::*;
use rusd_testkit::client::{Client, http_request};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::Process;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports};
use std::process::Command;
use tonic::{Request, Status, Streaming};

type Metadata<'a> = &'a [(&'static str, &'a str)];

struct Proxy {
    process: Process,
    url: String,
}

impl Proxy {
    /// Starts a gRPC proxy for all members.
    async fn start(cluster: &Cluster, flags: &[&str]) -> Self {
        Self::start_for(cluster, &cluster.endpoints(), flags).await
    }

    async fn start_for(cluster: &Cluster, endpoints: &[String], flags: &[&str]) -> Self {
        let port = ports::free();
        let url = format!("http://127.0.0.1:{port}");
        let mut command = command("grpc-proxy", port, endpoints);
        command.arg(format!("--advertise-client-url={url}")).args(flags);
        let mut process = Process::spawn(command, &cluster.root().join(format!("{port}.log")));
        process.wait_line("started gRPC proxy").await;
        Self { process, url }
    }

    /// A client with a connection of its own.
    fn client(&self) -> Client {
        Client::long_timeout(&self.url)
    }

    async fn metric(&self, name: &str) -> Option<f64> {
        let (_, text) = http_request(&self.url, "GET", "/proxy/metrics", "").await?;
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    }

    /// Waits until requests reach this many members.
    async fn wait_members(&self, count: usize) {
        let client = self.client();
        eventually("all members in use", || async {
            let mut ids = std::collections::HashSet::new();
            for _ in 0..count {
                ids.insert(client.status().await.ok()?.header?.member_id);
            }
            (ids.len() == count).then_some(())
        })
        .await;
    }
}

fn command(kind: &str, port: u16, endpoints: &[String]) -> Command {
    let mut command = Command::new(rusd_testkit::rusd());
    command.args([kind, "start"]).arg(format!("--listen-addr=127.0.0.1:{port}"));
    command.arg(format!("--endpoints={}", endpoints.join(",")));
    command
}

struct WatchStream {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl WatchStream {
    async fn open(proxy: &Proxy, metadata: Metadata<'_>) -> Self {
        let (requests, queued) = mpsc::unbounded();
        let opened = proxy.client().watch.watch(with(metadata, queued)).await;
        Self { requests, responses: opened.expect("the stream opens").into_inner() }
    }

    /// Opens a stream with one watch.
    async fn of(proxy: &Proxy, metadata: Metadata<'_>, create: WatchCreateRequest) -> Self {
        let mut stream = Self::open(proxy, metadata).await;
        let created = stream.create(create).await;
        assert!(!created.canceled, "{created:?}");
        stream
    }

    fn send(&self, request: RequestUnion) {
        let request = WatchRequest { request_union: Some(request) };
        self.requests.unbounded_send(request).expect("the stream is open");
    }

    async fn create(&mut self, create: WatchCreateRequest) -> WatchResponse {
        self.send(RequestUnion::CreateRequest(create));
        let response = self.next().await;
        assert!(response.created, "{response:?}");
        response
    }

    async fn next(&mut self) -> WatchResponse {
        receive(&mut self.responses).await.expect("the stream continues")
    }

    /// Checks that the next events have exactly these revisions.
    async fn expect_events(&mut self, expected: impl IntoIterator<Item = i64>) {
        let expected: Vec<_> = expected.into_iter().collect();
        let mut seen = Vec::new();
        while seen.last() < expected.last() {
            let response = self.next().await;
            assert!(!response.events.is_empty(), "{response:?}");
            seen.extend(revisions(&response));
        }
        assert_eq!(seen, expected);
    }

    /// Requests a progress notification, which must be the next response.
    async fn progress(&mut self) -> i64 {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let response = self.next().await;
        assert_eq!((response.watch_id, response.events.len()), (-1, 0), "{response:?}");
        revision(&response)
    }
}

async fn receive<T>(responses: &mut Streaming<T>) -> Result<T, Status> {
    let next = tokio::time::timeout(TEST_TIMEOUT, responses.message()).await;
    Ok(next.expect("a response in time")?.expect("the stream has not ended"))
}

fn with<T>(metadata: Metadata<'_>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    for (name, value) in metadata {
        request.metadata_mut().insert(*name, value.parse().expect("ASCII"));
    }
    request
}

fn key(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..Default::default() }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.expect("a header").revision
}

fn revisions(response: &WatchResponse) -> Vec<i64> {
    response.events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision).collect()
}

/// A client that bypasses the proxy.
fn direct(cluster: &Cluster, member: usize) -> Client {
    Client::long_timeout(&cluster.members[member].client_url())
}

async fn put(client: &Client, key: &str) -> i64 {
    client.put(key, "v").await.expect("the put succeeds")
}

async fn compact(client: &Client, revision: i64) {
    let request = CompactionRequest { revision, physical: true };
    client.kv.clone().compact(request).await.expect("the compaction succeeds");
}

/// Waits until all members together have this many watches.
async fn wait_watchers(cluster: &Cluster, count: u32) {
    eventually(&format!("{count} watches on the members"), || async {
        let mut sum = 0.0;
        for member in 0..cluster.len() {
            sum += cluster.metric(member, "etcd_debugging_mvcc_watcher_total").await?;
        }
        (sum == f64::from(count)).then_some(())
    })
    .await;
}

/// Returns the tokens of root and of ann, who may read `k`.
async fn enable_auth(proxy: &Proxy) -> Result<Vec<String>, Status> {
    let mut auth = proxy.client().auth;
    for name in ["root", "ann"] {
        let password = "secret".into();
        let user = AuthUserAddRequest { name: name.into(), password, ..Default::default() };
        auth.user_add(user).await?;
        auth.role_add(AuthRoleAddRequest { name: name.into() }).await?;
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        auth.user_grant_role(grant).await?;
    }
    let perm = Some(Permission { key: "k".into(), ..Default::default() });
    auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: "ann".into(), perm }).await?;
    auth.auth_enable(AuthEnableRequest {}).await?;
    let mut tokens = Vec::new();
    for name in ["root", "ann"] {
        let login = AuthenticateRequest { name: name.into(), password: "secret".into() };
        tokens.push(auth.authenticate(login).await?.into_inner().token);
    }
    Ok(tokens)
}
