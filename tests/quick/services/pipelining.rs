//! Pipelining: thousands of requests on one stream, from a client that doesn't read the responses
//! meanwhile. Each request is its own HTTP/2 frame, and an HTTP/2 server may close a connection
//! with too many small unread frames.

use futures::{Stream, StreamExt};
use rusd::Cluster;
use rusd::pb::etcdserverpb::lease_client::LeaseClient;
use rusd::pb::etcdserverpb::watch_client::WatchClient;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use std::sync::Arc;
use tokio::sync::Notify;
use tonic::transport::{Channel, Endpoint};

const COUNT: i64 = 15_000;

/// A client with a small receive window, like Go's.
fn small_window_channel(url: &str) -> Channel {
    let endpoint = Endpoint::from_shared(url.to_string()).expect("a valid URL");
    endpoint
        .initial_stream_window_size(65_535)
        .initial_connection_window_size(65_535)
        .connect_lazy()
}

/// Yields requests one by one. `sent` is notified after the last; the stream then stays open.
fn one_by_one<T: Send + 'static>(
    make: fn(i64) -> T,
    sent: Arc<Notify>,
) -> impl Stream<Item = T> + Send + 'static {
    let requests = futures::stream::iter(1..=COUNT).then(move |number| async move {
        tokio::task::yield_now().await;
        make(number)
    });
    let rest = async move {
        sent.notify_one();
        std::future::pending().await
    };
    requests.chain(futures::stream::once(rest))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_keep_alives_at_once_are_answered_in_order() {
    let cluster = Cluster::start(3).await.expect("a cluster");
    for url in cluster.client_urls() {
        let sent = Arc::new(Notify::new());
        let requests = one_by_one(|id| LeaseKeepAliveRequest { id }, sent.clone());
        let mut lease = LeaseClient::new(small_window_channel(&url));
        let mut answers = lease.lease_keep_alive(requests).await.expect("a stream").into_inner();
        sent.notified().await;
        for id in 1..=COUNT {
            let answer =
                answers.message().await.expect("the connection lives").expect("the stream lives");
            assert_eq!((answer.id, answer.ttl), (id, 0), "there are no leases");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_watches_begin_at_once() {
    let cluster = Cluster::start(1).await.expect("a cluster");
    let create = |number: i64| {
        let create = WatchCreateRequest { key: number.to_string().into(), ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let sent = Arc::new(Notify::new());
    let mut watch = WatchClient::new(small_window_channel(&cluster.client_urls()[0]));
    let mut answers =
        watch.watch(one_by_one(create, sent.clone())).await.expect("a stream").into_inner();
    sent.notified().await;
    for id in 0..COUNT {
        let answer =
            answers.message().await.expect("the connection lives").expect("the stream lives");
        assert_eq!((answer.watch_id, answer.created, answer.canceled), (id, true, false));
    }
}
