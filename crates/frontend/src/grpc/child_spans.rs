//! Tracing: the child spans of an RPC, with etcd's names and attributes. A span ends when it is
//! dropped. An untraced RPC has none, and costs one lookup in a mostly empty map.

use futures::{Stream, StreamExt};
use opentelemetry::KeyValue;
use opentelemetry::trace::Span as _;
use pb::request_op::Request as Operation;
use rusd_api::etcdserverpb as pb;
use rusd_logging::spans::{ParentSpan, Span, text};
use tonic::Request;

/// Returns the parent of an RPC's child spans, if it is traced.
pub fn parent_span<T>(request: &Request<T>) -> Option<ParentSpan> {
    request.extensions().get::<ParentSpan>().cloned()
}

/// Starts a child span, if the RPC is traced.
fn begin<T>(
    request: &Request<T>,
    name: &'static str,
    attributes: impl FnOnce(&T) -> Vec<KeyValue>,
) -> Option<Span> {
    let parent_span = request.extensions().get::<ParentSpan>()?;
    Some(parent_span.begin(name, attributes(request.get_ref())))
}

pub fn range(request: &Request<pb::RangeRequest>) -> Option<Span> {
    begin(request, "range", |range| {
        let mut attributes = of_range(range);
        attributes.push(KeyValue::new("keys_only", range.keys_only));
        attributes
    })
}

pub fn range_stream(request: &Request<pb::RangeRequest>) -> Option<Span> {
    begin(request, "range_streaming", of_range)
}

fn of_range(range: &pb::RangeRequest) -> Vec<KeyValue> {
    vec![
        KeyValue::new("range_begin", text(&range.key)),
        KeyValue::new("range_end", text(&range.range_end)),
        KeyValue::new("rev", range.revision),
        KeyValue::new("limit", range.limit),
        KeyValue::new("count_only", range.count_only),
    ]
}

pub fn put(request: &Request<pb::PutRequest>) -> Option<Span> {
    begin(request, "put", |put| vec![KeyValue::new("key", text(&put.key))])
}

pub fn delete_range(request: &Request<pb::DeleteRangeRequest>) -> Option<Span> {
    begin(request, "delete_range", |delete| {
        vec![
            KeyValue::new("range_begin", text(&delete.key)),
            KeyValue::new("range_end", text(&delete.range_end)),
        ]
    })
}

/// The span has the first operation's key, which often identifies the txn's purpose.
pub fn txn(request: &Request<pb::TxnRequest>) -> Option<Span> {
    begin(request, "txn", |txn| {
        let operations = || txn.success.iter().filter_map(|operation| operation.request.as_ref());
        let first_lease = operations().find_map(|operation| match operation {
            Operation::RequestPut(put) => Some(put.lease),
            _ => None,
        });
        let reads = |operation: &pb::RequestOp| {
            matches!(operation.request, Some(Operation::RequestRange(_)))
        };
        let length = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
        vec![
            KeyValue::new(
                "compare_first_key",
                text(
                    txn.compare
                        .iter()
                        .map(|compare| &compare.key[..])
                        .find(|key| !key.is_empty())
                        .unwrap_or(&[]),
                ),
            ),
            KeyValue::new(
                "success_first_key",
                text(operations().filter_map(key_of).find(|key| !key.is_empty()).unwrap_or(&[])),
            ),
            KeyValue::new("success_first_type", operations().next().map_or("", kind_of)),
            KeyValue::new("success_first_lease", first_lease.unwrap_or(-1)),
            KeyValue::new("compare_len", length(txn.compare.len())),
            KeyValue::new("success_len", length(txn.success.len())),
            KeyValue::new("failure_len", length(txn.failure.len())),
            KeyValue::new("read_only", txn.success.iter().chain(&txn.failure).all(reads)),
        ]
    })
}

fn key_of(operation: &Operation) -> Option<&[u8]> {
    match operation {
        Operation::RequestPut(put) => Some(&put.key),
        Operation::RequestRange(range) => Some(&range.key),
        Operation::RequestDeleteRange(delete) => Some(&delete.key),
        Operation::RequestTxn(_) => None,
    }
}

fn kind_of(operation: &Operation) -> &'static str {
    match operation {
        Operation::RequestPut(_) => "put",
        Operation::RequestRange(_) => "range",
        Operation::RequestDeleteRange(_) => "delete_range",
        Operation::RequestTxn(_) => "txn",
    }
}

pub fn compact(request: &Request<pb::CompactionRequest>) -> Option<Span> {
    begin(request, "compact", |compact| {
        vec![KeyValue::new("is_physical", compact.physical), KeyValue::new("rev", compact.revision)]
    })
}

/// Starts the span of a lease grant, which [`granted`] completes.
pub fn lease_grant(request: &Request<pb::LeaseGrantRequest>) -> Option<Span> {
    begin(request, "lease_grant", |_| Vec::new())
}

/// Records the granted lease, whose ID the server may have chosen.
pub fn granted(span: Option<Span>, id: i64, ttl_secs: i64) {
    if let Some(mut span) = span {
        span.set_attributes([KeyValue::new("id", id), KeyValue::new("ttl", ttl_secs)]);
    }
}

pub fn lease_revoke(request: &Request<pb::LeaseRevokeRequest>) -> Option<Span> {
    begin(request, "lease_revoke", |revoke| vec![KeyValue::new("id", revoke.id)])
}

/// Starts the span of one keep-alive.
pub fn lease_renew(parent_span: Option<&ParentSpan>, id: i64) -> Option<Span> {
    parent_span.map(|parent_span| parent_span.begin("lease_renew", vec![KeyValue::new("id", id)]))
}

/// Starts the span of a watch, which lasts as long as the watch.
pub fn watch(parent_span: Option<&ParentSpan>, create: &pb::WatchCreateRequest) -> Option<Span> {
    let key: &[u8] = if create.key.is_empty() { &[0] } else { &create.key };
    // As in etcd, a single zero byte means an open-ended range, and is omitted.
    let end: &[u8] = if create.range_end[..] == [0] { &[] } else { &create.range_end };
    let attributes = || {
        vec![
            KeyValue::new("key", text(key)),
            KeyValue::new("range_end", text(end)),
            KeyValue::new("start_rev", create.start_revision),
            KeyValue::new("progress_notify", create.progress_notify),
            KeyValue::new("prev_kv", create.prev_kv),
            KeyValue::new("fragment", create.fragment),
        ]
    };
    parent_span.map(|parent_span| parent_span.begin("watch", attributes()))
}

/// Keeps a span open for the lifetime of a stream.
pub fn during<T>(span: Option<Span>, stream: impl Stream<Item = T>) -> impl Stream<Item = T> {
    stream.inspect(move |_| {
        let _ = &span;
    })
}
