//! Sends an operation to a member, and converts the result for the history.

use crate::linearizability::clients::Kv;
use crate::linearizability::history::{Call, Compare, Op, OpResult, Response, Version};
use rusd_api::etcdserverpb::{
    self as pb, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, compare, request_op, response_op,
};
use rusd_api::mvccpb::KeyValue;
use tonic::{Code, Status};

/// The calls of the KV service, over gRPC or JSON.
#[allow(async_fn_in_trait, missing_docs)]
pub trait Store {
    async fn put(&mut self, request: PutRequest) -> Result<pb::PutResponse, Status>;
    async fn delete_range(
        &mut self,
        request: DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status>;
    async fn txn(&mut self, request: TxnRequest) -> Result<pb::TxnResponse, Status>;
    async fn range(&mut self, request: RangeRequest) -> Result<pb::RangeResponse, Status>;
    async fn compact(
        &mut self,
        request: CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status>;
}

impl Store for Kv {
    async fn put(&mut self, request: PutRequest) -> Result<pb::PutResponse, Status> {
        Ok(Self::put(self, request).await?.into_inner())
    }

    async fn delete_range(
        &mut self,
        request: DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        Ok(Self::delete_range(self, request).await?.into_inner())
    }

    async fn txn(&mut self, request: TxnRequest) -> Result<pb::TxnResponse, Status> {
        Ok(Self::txn(self, request).await?.into_inner())
    }

    async fn range(&mut self, request: RangeRequest) -> Result<pb::RangeResponse, Status> {
        Ok(Self::range(self, request).await?.into_inner())
    }

    async fn compact(
        &mut self,
        request: CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        Ok(Self::compact(self, request).await?.into_inner())
    }
}

/// Sends a request to a member. Errors are recorded as responses, too. Panics on a response that
/// etcd would never give.
pub async fn perform(member: &mut impl Store, call: &Call) -> Response {
    let result = match call {
        Call::Write { plain: true, success, .. } => plain(member, &success[0]).await,
        Call::Write { compares, success, failure, .. } => {
            txn(member, compares, success, failure).await
        }
        Call::Range { from, to, revision, serializable, limit } => {
            range(member, from, to, *revision, *serializable, *limit).await
        }
        Call::Compact { revision, physical } => compact(member, *revision, *physical).await,
    };
    result.unwrap_or_else(|status| failed(call, &status))
}

fn failed(call: &Call, status: &Status) -> Response {
    if status.message() == "etcdserver: mvcc: required revision has been compacted" {
        return Response::Compacted;
    }
    let reads = matches!(call, Call::Range { .. });
    if reads || never_tried(status) { Response::Refused } else { Response::Unknown }
}

/// Whether an error guarantees that nothing happened. All other errors leave the fate
/// of a write open.
fn never_tried(status: &Status) -> bool {
    let refused = [
        Code::InvalidArgument,
        Code::OutOfRange,
        Code::FailedPrecondition,
        Code::ResourceExhausted,
        Code::Unauthenticated,
        Code::PermissionDenied,
    ];
    // The server returns exactly this deadline message if it found no leader to take the request.
    // The client's own timeout has another message.
    let messages = [
        "etcdserver: too many requests",
        "etcdserver: no leader",
        "etcdserver: rpc not supported for learner",
        "context deadline exceeded",
    ];
    refused.contains(&status.code()) || messages.contains(&status.message())
}

async fn plain(member: &mut impl Store, op: &Op) -> Result<Response, Status> {
    let (revision, done) = match op {
        Op::Put { key, value } => {
            let response = member.put(put_request(key, value)).await?;
            (header(response.header), OpResult::Put(response.prev_kv.map(version)))
        }
        Op::Delete { from, to } => {
            let response = member.delete_range(delete_request(from, to.as_deref())).await?;
            (header(response.header), deleted(op, response))
        }
        Op::Clear { from, to } => {
            let response = member.delete_range(clear_request(from, to)).await?;
            (header(response.header), deleted(op, response))
        }
        Op::Get { .. } | Op::GetPast { .. } => panic!("a plain get is a range"),
    };
    Ok(Response::Wrote { revision, succeeded: true, done: vec![done] })
}

async fn txn(
    member: &mut impl Store,
    compares: &[Compare],
    success: &[Op],
    failure: &[Op],
) -> Result<Response, Status> {
    let request = TxnRequest {
        compare: compares.iter().map(condition).collect(),
        success: success.iter().map(operation).collect(),
        failure: failure.iter().map(operation).collect(),
    };
    let response = member.txn(request).await?;
    let branch = if response.succeeded { success } else { failure };
    assert_eq!(branch.len(), response.responses.len(), "every operation is answered");
    let done = branch
        .iter()
        .zip(response.responses)
        .map(|(op, answer)| outcome(op, answer.response))
        .collect();
    Ok(Response::Wrote { revision: header(response.header), succeeded: response.succeeded, done })
}

async fn range(
    member: &mut impl Store,
    from: &str,
    to: &str,
    revision: i64,
    serializable: bool,
    limit: i64,
) -> Result<Response, Status> {
    let range_end = to.to_string().into();
    let request = RangeRequest {
        key: from.to_string().into(),
        range_end,
        revision,
        serializable,
        limit,
        ..Default::default()
    };
    let response = member.range(request).await?;
    let header = header(response.header);
    Ok(Response::Read {
        header,
        kvs: response.kvs.into_iter().map(pair).collect(),
        count: response.count,
        more: response.more,
    })
}

async fn compact(
    member: &mut impl Store,
    revision: i64,
    physical: bool,
) -> Result<Response, Status> {
    let response = member.compact(CompactionRequest { revision, physical }).await?;
    Ok(Response::CompactedTo { header: header(response.header) })
}

fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.to_string().into(),
        value: value.to_string().into(),
        prev_kv: true,
        ..Default::default()
    }
}

fn delete_request(from: &str, to: Option<&str>) -> DeleteRangeRequest {
    let range_end = to.unwrap_or_default().to_string().into();
    DeleteRangeRequest { key: from.to_string().into(), range_end, prev_kv: true }
}

fn clear_request(from: &str, to: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { prev_kv: false, ..delete_request(from, Some(to)) }
}

fn operation(op: &Op) -> RequestOp {
    RequestOp {
        request: Some(match op {
            Op::Put { key, value } => request_op::Request::RequestPut(put_request(key, value)),
            Op::Delete { from, to } => {
                request_op::Request::RequestDeleteRange(delete_request(from, to.as_deref()))
            }
            Op::Clear { from, to } => {
                request_op::Request::RequestDeleteRange(clear_request(from, to))
            }
            Op::Get { key } => request_op::Request::RequestRange(RangeRequest {
                key: key.clone().into(),
                ..Default::default()
            }),
            Op::GetPast { key, revision } => request_op::Request::RequestRange(RangeRequest {
                key: key.clone().into(),
                revision: *revision,
                ..Default::default()
            }),
        }),
    }
}

fn condition(wanted: &Compare) -> pb::Compare {
    use compare::{CompareResult, CompareTarget, TargetUnion};
    let (key, result, target, target_union) = match wanted {
        Compare::ModRevision { key, revision, .. } => {
            (key, CompareResult::Equal, CompareTarget::Mod, TargetUnion::ModRevision(*revision))
        }
        Compare::Value { key, value } => (
            key,
            CompareResult::Equal,
            CompareTarget::Value,
            TargetUnion::Value(value.clone().into()),
        ),
        Compare::Exists { key, exists } => {
            let result = if *exists { CompareResult::NotEqual } else { CompareResult::Equal };
            (key, result, CompareTarget::Version, TargetUnion::Version(0))
        }
    };
    let key = key.clone().into();
    pb::Compare {
        result: result as i32,
        target: target as i32,
        key,
        target_union: Some(target_union),
        ..Default::default()
    }
}

fn outcome(op: &Op, response: Option<response_op::Response>) -> OpResult {
    match response {
        Some(response_op::Response::ResponsePut(put)) => OpResult::Put(put.prev_kv.map(version)),
        Some(response_op::Response::ResponseDeleteRange(delete)) => deleted(op, delete),
        Some(response_op::Response::ResponseRange(_)) if matches!(op, Op::GetPast { .. }) => {
            OpResult::GotPast
        }
        Some(response_op::Response::ResponseRange(range)) => {
            OpResult::Got(range.kvs.into_iter().next().map(version))
        }
        other => panic!("no answer to an operation of a txn, but {other:?}"),
    }
}

fn deleted(op: &Op, response: pb::DeleteRangeResponse) -> OpResult {
    let count = usize::try_from(response.deleted).expect("a count");
    if matches!(op, Op::Clear { .. }) {
        return OpResult::Cleared(count);
    }
    assert_eq!(count, response.prev_kvs.len(), "a delete names what it deleted");
    OpResult::Deleted(response.prev_kvs.into_iter().map(pair).collect())
}

fn pair(kv: KeyValue) -> (String, Version) {
    (String::from_utf8_lossy(&kv.key).into_owned(), version(kv))
}

/// The version that a key-value message describes.
pub fn version(kv: KeyValue) -> Version {
    Version {
        value: String::from_utf8_lossy(&kv.value).into_owned(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
    }
}

fn header(header: Option<pb::ResponseHeader>) -> i64 {
    header.expect("every answer has a header").revision
}
