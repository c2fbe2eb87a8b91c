//! Clients with a password in a cluster. etcd's clients log in once, at startup, and give up on
//! failure, and a watch stream keeps the token with which it was opened.

use crate::metrics::value;
use rusd::pb::etcdserverpb::{self as pb, AuthenticateRequest, watch_request::RequestUnion};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::QUICK;
use rusd_testkit::process::line;
use rusd_testkit::swaps::{delta_bytes, swap_at};
use tokio::sync::mpsc;
use tonic::{Code, Request, Streaming};

/// Adds the user `root` with the password `pw`, and enables auth.
pub fn enable_auth(cluster: &Cluster) {
    for args in ["user add root:pw", "user grant-role root root", "auth enable"] {
        etcdctl(&cluster.endpoints(), args);
    }
}

fn etcdctl(endpoints: &[String], args: &str) {
    let args: Vec<_> =
        args.split(' ').chain(["--dial-timeout=30s", "--command-timeout=30s"]).collect();
    let ended = rusd_testkit::client::etcdctl(endpoints, &args);
    assert_eq!(ended.code, Some(0), "{args:?}: {}", ended.stderr);
}

/// Returns a token of a user with the password `pw`.
pub async fn log_in(client: &Client, user: &str) -> String {
    let request = AuthenticateRequest { name: user.into(), password: "pw".into() };
    client.auth.clone().authenticate(request).await.expect("a login").into_inner().token
}

pub fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    request
}

/// The leader by its metrics, which need no token.
async fn leader(cluster: &Cluster) -> usize {
    eventually("one leader", || async {
        let mut leaders = Vec::new();
        for member in 0..cluster.len() {
            if value(cluster, member, "etcd_server_is_leader").await? == 1.0 {
                leaders.push(member);
            }
        }
        (leaders.len() == 1).then(|| leaders[0])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_outlives_a_leader() {
    let mut cluster = Cluster::running(3, &[&QUICK[..], &["--bcrypt-cost=4"]].concat()).await;
    enable_auth(&cluster);
    // The first leader hangs, which gives the slowest failover.
    for is_silent in [true, false] {
        let leader = leader(&cluster).await;
        let others = (0..3).filter(|member| *member != leader);
        let clients: Vec<Client> = others
            .map(|member| Client::long_timeout(&cluster.members[member].client_url()))
            .collect();
        if is_silent {
            cluster.stop(leader);
        } else {
            cluster.kill(leader);
        }
        let request = || AuthenticateRequest { name: "root".into(), password: "pw".into() };
        let logins = clients
            .iter()
            .map(|client| async { client.auth.clone().authenticate(request()).await });
        for login in futures::future::join_all(logins).await {
            login.expect("a token");
        }
        if is_silent {
            cluster.resume(leader);
        }
    }
}

struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl WatchStream {
    async fn open(client: &Client, token: &str) -> Self {
        let (requests, receiver) = mpsc::channel(1);
        let stream = with_token(token, tokio_stream::wrappers::ReceiverStream::new(receiver));
        let responses = client.watch.clone().watch(stream).await.expect("a stream").into_inner();
        Self { requests, responses }
    }

    /// Whether a new watch is accepted, or the code with which the stream ends.
    async fn create(&mut self) -> Result<bool, Code> {
        let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        self.requests.send(pb::WatchRequest { request_union }).await.expect("an open stream");
        let response = self.responses.message().await.map_err(|status| status.code())?;
        Ok(!response.expect("a response").canceled)
    }
}

/// Runs commands while the last member is stopped, and has it learn of them from a snapshot.
async fn in_a_snapshot(cluster: &mut Cluster, commands: &[&str]) {
    let installs = |cluster: &Cluster| cluster.log(2).matches("snapshot installed").count();
    let before = installs(cluster);
    cluster.stop(2);
    // Until the leader gives up on the member, entries still reach its socket.
    purge_logs(cluster).await;
    for command in commands {
        etcdctl(&cluster.endpoints()[..2], &format!("--user=root:pw {command}"));
    }
    purge_logs(cluster).await;
    cluster.resume(2);
    let client = cluster.client(2);
    eventually("the member has caught up", || async {
        client.auth.clone().auth_status(pb::AuthStatusRequest {}).await.ok()
    })
    .await;
    assert!(installs(cluster) > before, "no snapshot was needed");
}

/// Logs in until the first two members have purged all earlier entries.
async fn purge_logs(cluster: &Cluster) {
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let token = log_in(&client, "root").await;
    let last: u64 =
        token.split_once('.').and_then(|(_, index)| index.parse().ok()).expect("a log index");
    for member in 0..2 {
        eventually("a purged log", || async {
            log_in(&client, "root").await;
            let log = cluster.log(member);
            let purge = log.lines().rev().find_map(|text| line(text, "compacted Raft logs"))?;
            (purge["compact-index"].as_u64()? > last).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_keeps_valid_tokens_and_no_revoked_one() {
    // At other levels only ten purges are logged at once.
    let flags = [
        "--bcrypt-cost=4",
        "--snapshot-count=10",
        "--snapshot-catchup-entries=5",
        "--log-level=debug",
    ];
    let mut cluster = Cluster::running(3, &[&QUICK[..], &flags].concat()).await;
    cluster.make_leader(0).await;
    etcdctl(&cluster.endpoints(), "user add alice:pw");
    etcdctl(&cluster.endpoints(), "user grant-role alice root");
    enable_auth(&cluster);
    let client = Client::long_timeout(&cluster.members[2].client_url());
    let root = log_in(&client, "root").await;
    let alice = log_in(&client, "alice").await;
    let mut stream = WatchStream::open(&client, &root).await;
    assert_eq!(stream.create().await, Ok(true));

    in_a_snapshot(&mut cluster, &["user delete alice", "user add bob:pw"]).await;
    assert_eq!(stream.create().await, Ok(true));
    etcdctl(&cluster.endpoints(), "--user=root:pw user add alice:other");
    etcdctl(&cluster.endpoints(), "--user=root:pw user grant-role alice root");
    assert_eq!(WatchStream::open(&client, &alice).await.create().await, Ok(false));

    in_a_snapshot(&mut cluster, &["auth disable", "auth enable"]).await;
    assert_eq!(stream.create().await, Err(Code::Unavailable), "clients reconnect on this code");
    assert_eq!(WatchStream::open(&client, &root).await.create().await, Ok(false));
    let root = log_in(&client, "root").await;
    assert_eq!(WatchStream::open(&client, &root).await.create().await, Ok(true));
}

/// The size of its delta would tell the user how much of the value it has guessed.
#[tokio::test(flavor = "multi_thread")]
async fn a_denied_update_is_not_encoded_against_the_value() {
    let cluster = Cluster::running(1, &[]).await;
    let mut client = Client::long_timeout(&cluster.members[0].client_url());
    client.kv.txn(swap_at(0)).await.expect("it is created at revision 2");
    etcdctl(&cluster.endpoints(), "user add guest:pw");
    enable_auth(&cluster);
    for (user, is_allowed) in [("guest", false), ("root", true)] {
        let token = log_in(&client, user).await;
        assert_eq!(client.kv.txn(with_token(&token, swap_at(2))).await.is_ok(), is_allowed);
        assert_eq!(delta_bytes(&cluster, 0).await > 0.0, is_allowed, "{user}");
    }
}
