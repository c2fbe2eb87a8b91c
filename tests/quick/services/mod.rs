//! The main paths of each client service, on members in this process. `tests/beside_etcd` compares
//! the details with etcd.

mod admin;
mod data;
mod pipelining;
mod reflection;

use rusd::Cluster;
use rusd::pb::etcdserverpb as pb;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::client::Client;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

/// Starts a cluster of one member.
async fn start() -> (Cluster, Client) {
    let cluster = Cluster::builder(1).flag("bcrypt-cost", 4).start().await.expect("a cluster");
    let client = Client::long_timeout(&cluster.client_urls()[0]);
    (cluster, client)
}

/// The response of a call that must succeed.
#[track_caller]
fn ok<T>(result: Result<Response<T>, Status>) -> T {
    result.expect("the call succeeds").into_inner()
}

/// The error message of a call that must fail.
#[track_caller]
fn error<T: std::fmt::Debug>(result: Result<T, Status>) -> String {
    result.expect_err("the call fails").message().into()
}

/// The next message of a stream that must have one.
pub async fn next<T>(stream: &mut Streaming<T>) -> T {
    let message = tokio::time::timeout(TEST_TIMEOUT, stream.message()).await;
    message.expect("a message in time").expect("no error").expect("an open stream")
}

pub async fn grant(client: &Client, ttl_secs: i64) -> i64 {
    ok(client.lease.clone().lease_grant(pb::LeaseGrantRequest { ttl: ttl_secs, id: 0 }).await).id
}

pub async fn put_with_lease(client: &Client, key: &'static str, lease: i64) {
    ok(client
        .kv
        .clone()
        .put(pb::PutRequest { key: key.into(), lease, ..Default::default() })
        .await);
}

/// Watches one key, and returns both directions of the stream once the watch exists.
pub async fn watch(
    client: &Client,
    key: &'static str,
    start_revision: i64,
) -> (mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>) {
    let create = pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let (requests, receiver) = mpsc::channel(1);
    requests.send(pb::WatchRequest { request_union }).await.expect("an open channel");
    let mut responses = ok(client.watch.clone().watch(ReceiverStream::new(receiver)).await);
    assert!(next(&mut responses).await.created);
    (requests, responses)
}
