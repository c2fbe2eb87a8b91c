//! Key namespacing (`--namespace`): the proxy adds a prefix to the keys in requests and strips it
//! from responses, so clients see only that prefix. Messages with keys are decoded and re-encoded;
//! all others pass unchanged.
//!
//! As in etcd's proxy, locks, elections and role permissions use full keys.

use super::Messages;
use super::forwarder::Forwarder;
use super::status::for_client;
use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use rusd_api as pb;
use rusd_api::etcdserverpb::request_op::Request as Op;
use rusd_api::etcdserverpb::response_op::Response as OpResponse;
use rusd_api::etcdserverpb::watch_request::RequestUnion;
use rusd_api::etcdserverpb::*;
use rusd_api::inspect::{PrefixesRequest, PrefixesResponse, SearchRequest, SearchResponse};
use rusd_api::mvccpb::KeyValue;
use rusd_frontend::grpc::prefix_end;
use std::sync::Arc;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::server::StreamingService;
use tonic::{Request, Response, Status, Streaming};

/// The prefix, and size limits for messages, which are fully buffered for rewriting.
#[derive(Clone, Debug)]
pub struct Namespace {
    prefix: Arc<[u8]>,
    request_bytes_max: usize,
    response_bytes_max: usize,
}

/// Rewrites a message in transit.
type Rewrite<T> = fn(&Namespace, &mut T);

impl Namespace {
    /// Creates the namespace of this prefix.
    pub fn new(prefix: &str, request_bytes_max: usize, response_bytes_max: usize) -> Self {
        Self { prefix: prefix.as_bytes().into(), request_bytes_max, response_bytes_max }
    }

    /// Forwards any RPC but a watch.
    pub(super) async fn call(
        &self,
        channel: Forwarder,
        request: http::Request<Body>,
    ) -> http::Response<Body> {
        match request.uri().path() {
            "/etcdserverpb.KV/Range" => {
                self.forward(channel, request, Self::range, Self::strip_range).await
            }
            "/etcdserverpb.KV/RangeStream" => {
                self.forward(channel, request, Self::range, Self::strip_range_stream).await
            }
            "/etcdserverpb.KV/Put" => {
                self.forward(channel, request, Self::put, Self::strip_put).await
            }
            "/etcdserverpb.KV/DeleteRange" => {
                self.forward(channel, request, Self::delete, Self::strip_delete).await
            }
            "/etcdserverpb.KV/Txn" => {
                self.forward(channel, request, Self::txn, Self::strip_txn).await
            }
            "/etcdserverpb.Lease/LeaseTimeToLive" => {
                self.forward(
                    channel,
                    request,
                    unchanged::<LeaseTimeToLiveRequest>,
                    Self::strip_lease,
                )
                .await
            }
            "/rusd.inspect.Inspect/Prefixes" => {
                self.forward(channel, request, Self::prefixes, Self::strip_prefixes).await
            }
            "/rusd.inspect.Inspect/Search" => {
                self.forward(channel, request, Self::search, Self::strip_search).await
            }
            // These would expose keys outside the namespace.
            "/rusd.inspect.Inspect/Clients" => {
                Status::permission_denied("not within a namespace").into_http()
            }
            path if ["/rusd.limits.", "/rusd.repair.", "/rusd.revisions.", "/rusd.sites."]
                .iter()
                .any(|service| path.starts_with(service)) =>
            {
                Status::permission_denied("not within a namespace").into_http()
            }
            _ => channel.forward(request).await,
        }
    }

    /// Confines a watch stream. `serve` sees full keys.
    pub(super) fn watch_stream(
        &self,
        requests: Messages<WatchRequest>,
        serve: impl FnOnce(Messages<WatchRequest>) -> Messages<WatchResponse>,
    ) -> Messages<WatchResponse> {
        self.rewritten(serve(self.rewritten(requests, Self::watch)), Self::strip_watch)
    }

    fn rewritten<T: 'static>(&self, messages: Messages<T>, rewrite: Rewrite<T>) -> Messages<T> {
        let namespace = self.clone();
        Box::pin(messages.map_ok(move |mut message| {
            rewrite(&namespace, &mut message);
            message
        }))
    }

    /// Forwards an RPC. On the wire a unary message is a stream of one, so every method is served
    /// as a bidirectional stream.
    async fn forward<Q, A>(
        &self,
        channel: Forwarder,
        request: http::Request<Body>,
        rewrite_request: Rewrite<Q>,
        rewrite_response: Rewrite<A>,
    ) -> http::Response<Body>
    where
        Q: Message + Default + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let Some(path) = request.uri().path_and_query().cloned() else {
            return Status::unimplemented("no path").into_http();
        };
        let method = RewritingMethod {
            namespace: self.clone(),
            channel,
            path,
            rewrite_request,
            rewrite_response,
        };
        let grpc = tonic::server::Grpc::new(pb::Codec::<A, Q>::default()).accept_compressed(Gzip);
        grpc.max_decoding_message_size(self.request_bytes_max)
            .max_encoding_message_size(usize::MAX)
            .streaming(method, request)
            .await
    }

    fn key(&self, key: &mut Bytes) {
        *key = [&self.prefix[..], &key[..]].concat().into();
    }

    fn interval(&self, key: &mut Bytes, end: &mut Bytes) {
        self.key(key);
        match &end[..] {
            [] => {}
            // An open-ended range stops at the end of the namespace.
            [0] => *end = prefix_end(&self.prefix),
            _ => self.key(end),
        }
    }

    /// An empty key stays empty, so that the member rejects it.
    fn range(&self, request: &mut RangeRequest) {
        if !request.key.is_empty() {
            self.interval(&mut request.key, &mut request.range_end);
        }
    }

    fn put(&self, request: &mut PutRequest) {
        if !request.key.is_empty() {
            self.key(&mut request.key);
        }
    }

    fn delete(&self, request: &mut DeleteRangeRequest) {
        if !request.key.is_empty() {
            self.interval(&mut request.key, &mut request.range_end);
        }
    }

    fn txn(&self, request: &mut TxnRequest) {
        request
            .compare
            .iter_mut()
            .for_each(|compare| self.interval(&mut compare.key, &mut compare.range_end));
        for op in request
            .success
            .iter_mut()
            .chain(&mut request.failure)
            .filter_map(|op| op.request.as_mut())
        {
            match op {
                Op::RequestRange(range) => self.range(range),
                Op::RequestPut(put) => self.put(put),
                Op::RequestDeleteRange(delete) => self.delete(delete),
                Op::RequestTxn(txn) => self.txn(&mut txn.0),
            }
        }
    }

    /// A watch with an empty key covers all keys, so it gets the prefix too.
    fn watch(&self, request: &mut WatchRequest) {
        if let Some(RequestUnion::CreateRequest(create)) = &mut request.request_union {
            self.interval(&mut create.key, &mut create.range_end);
        }
    }

    fn prefixes(&self, request: &mut PrefixesRequest) {
        self.key(&mut request.prefix);
    }

    fn strip_prefixes(&self, response: &mut PrefixesResponse) {
        for part in response
            .whole
            .iter_mut()
            .chain(&mut response.parts)
            .filter(|part| part.name.starts_with(&self.prefix))
        {
            part.name.advance(self.prefix.len());
        }
    }

    fn search(&self, request: &mut SearchRequest) {
        self.key(&mut request.prefix);
        if !request.after.is_empty() {
            self.key(&mut request.after);
        }
    }

    fn strip_search(&self, response: &mut SearchResponse) {
        let keys =
            response.found.iter_mut().map(|found| &mut found.key).chain([&mut response.next]);
        keys.filter(|key| key.starts_with(&self.prefix))
            .for_each(|key| key.advance(self.prefix.len()));
    }

    fn strip_kv(&self, kv: &mut KeyValue) {
        if kv.key.starts_with(&self.prefix) {
            kv.key.advance(self.prefix.len());
        }
    }

    fn strip_range(&self, response: &mut RangeResponse) {
        response.kvs.iter_mut().for_each(|kv| self.strip_kv(kv));
    }

    fn strip_range_stream(&self, response: &mut RangeStreamResponse) {
        response.range_response.iter_mut().for_each(|range| self.strip_range(range));
    }

    fn strip_put(&self, response: &mut PutResponse) {
        response.prev_kv.iter_mut().for_each(|kv| self.strip_kv(kv));
    }

    fn strip_delete(&self, response: &mut DeleteRangeResponse) {
        response.prev_kvs.iter_mut().for_each(|kv| self.strip_kv(kv));
    }

    fn strip_txn(&self, response: &mut TxnResponse) {
        for op in response.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
            match op {
                OpResponse::ResponseRange(range) => self.strip_range(range),
                OpResponse::ResponsePut(put) => self.strip_put(put),
                OpResponse::ResponseDeleteRange(delete) => self.strip_delete(delete),
                OpResponse::ResponseTxn(txn) => self.strip_txn(txn),
            }
        }
    }

    fn strip_watch(&self, response: &mut WatchResponse) {
        let kvs = response
            .events
            .iter_mut()
            .flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv));
        kvs.for_each(|kv| self.strip_kv(kv));
    }

    /// A lease may also have keys outside the namespace.
    fn strip_lease(&self, response: &mut LeaseTimeToLiveResponse) {
        response.keys.retain(|key| key.starts_with(&self.prefix));
        response.keys.iter_mut().for_each(|key| key.advance(self.prefix.len()));
    }
}

fn unchanged<T>(_: &Namespace, _: &mut T) {}

/// A method whose messages are rewritten.
struct RewritingMethod<Q, A> {
    namespace: Namespace,
    channel: Forwarder,
    path: PathAndQuery,
    rewrite_request: Rewrite<Q>,
    rewrite_response: Rewrite<A>,
}

impl<Q, A> StreamingService<Q> for RewritingMethod<Q, A>
where
    Q: Message + Default + Send + Sync + 'static,
    A: Message + Default + Send + Sync + 'static,
{
    type Response = A;
    type ResponseStream = BoxStream<'static, Result<A, Status>>;
    type Future = BoxFuture<'static, Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        let (namespace, rewrite_request, rewrite_response, path) = (
            self.namespace.clone(),
            self.rewrite_request,
            self.rewrite_response,
            self.path.clone(),
        );
        let member =
            tonic::client::Grpc::new(self.channel.clone()).max_encoding_message_size(usize::MAX);
        let mut member = member.max_decoding_message_size(namespace.response_bytes_max);
        Box::pin(async move {
            let (mut metadata, extensions, mut messages) = request.into_parts();
            // These apply only to the client's connection.
            for name in ["grpc-encoding", "grpc-accept-encoding"] {
                metadata.remove(name);
            }
            let first = messages.message().await.map_err(for_client)?;
            // A later error just ends the request stream.
            let others = messages.scan((), |(), message| std::future::ready(message.ok()));
            let request_namespace = namespace.clone();
            let messages = futures::stream::iter(first).chain(others).map(move |mut message| {
                rewrite_request(&request_namespace, &mut message);
                message
            });
            let Ok(()) = member.ready().await;
            let responses = member
                .streaming(
                    Request::from_parts(metadata, extensions, messages),
                    path,
                    pb::Codec::<Q, A>::default(),
                )
                .await;
            Ok(responses.map_err(for_client)?.map(|responses| {
                namespace.rewritten(responses.map_err(for_client).boxed(), rewrite_response)
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_interval_leaves_the_namespace() {
        let namespace = Namespace::new("a/", 0, 0);
        for (key, end, expected) in [
            ("k", "", ("a/k", "")),
            ("k", "l", ("a/k", "a/l")),
            ("k", "\0", ("a/k", "a0")),
            ("\0", "\0", ("a/\0", "a0")),
            ("", "\0", ("a/", "a0")),
        ] {
            let (mut key, mut end) = (Bytes::from(key), Bytes::from(end));
            namespace.interval(&mut key, &mut end);
            assert_eq!((&key[..], &end[..]), (expected.0.as_bytes(), expected.1.as_bytes()));
        }
        let mut watch = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest::default())),
        };
        namespace.watch(&mut watch);
        let Some(RequestUnion::CreateRequest(create)) = watch.request_union else {
            panic!("it creates")
        };
        assert_eq!((&create.key[..], create.range_end.len()), (&b"a/"[..], 0));
    }

    #[test]
    fn a_lease_shows_only_keys_of_the_namespace() {
        let mut response = LeaseTimeToLiveResponse {
            keys: ["a/k", "b/k", "a"].map(Bytes::from).to_vec(),
            ..Default::default()
        };
        Namespace::new("a/", 0, 0).strip_lease(&mut response);
        assert_eq!(response.keys, ["k"]);
    }
}
