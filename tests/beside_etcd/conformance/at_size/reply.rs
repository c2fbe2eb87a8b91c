//! Responses that are compared as messages, because formatting large ones would take too long.

use crate::conformance::call::{Call, Normalize, Outcome, range_stream};
use rusd::pb::etcdserverpb::range_request::SortTarget;
use rusd::pb::etcdserverpb::{
    DeleteRangeResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse, request_op,
    response_op,
};
use rusd::pb::mvccpb::KeyValue;
use rusd_testkit::client::Client;
use tonic::{Response, Status};

/// The response to a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Range(RangeResponse),
    Delete(DeleteRangeResponse),
    Txn(TxnResponse),
    /// Any other response, and every error.
    Other(Outcome),
}

impl Reply {
    /// Sends a call to one server.
    pub async fn to(call: &Call, client: &Client) -> Self {
        let mut kv = client.kv.clone();
        match call {
            Call::Range(request) => whole(
                kv.range(request.clone()).await,
                |answer| normalize_ties(request, answer),
                Self::Range,
            ),
            Call::RangeStream(request) => {
                whole(range_stream(client, request.clone()).await, |_| {}, Self::Range)
            }
            Call::Delete(request) => {
                whole(kv.delete_range(request.clone()).await, |_| {}, Self::Delete)
            }
            Call::Txn(request) => whole(
                kv.txn(request.clone()).await,
                |answer| normalize_txn_ties(request, answer),
                Self::Txn,
            ),
            call => Self::Other(call.send(client).await),
        }
    }

    /// If both are lists that differ, only the few keys at the first difference;
    /// otherwise everything.
    pub fn odd(&self, other: &Self) -> Self {
        let (Self::Range(this), Self::Range(that)) = (self, other) else { return self.clone() };
        let at = this
            .kvs
            .iter()
            .zip(&that.kvs)
            .position(|(a, b)| a != b)
            .unwrap_or(this.kvs.len().min(that.kvs.len()));
        let kvs = this.kvs.iter().skip(at.saturating_sub(1)).take(3).cloned().collect();
        Self::Range(RangeResponse { kvs, ..this.clone() })
    }

    /// The revision in the header.
    pub fn revision(&self) -> Option<i64> {
        let header = match self {
            Self::Range(answer) => &answer.header,
            Self::Delete(answer) => &answer.header,
            Self::Txn(answer) => &answer.header,
            Self::Other(outcome) => return outcome.revision(),
        };
        header.as_ref().map(|header| header.revision)
    }
}

fn whole<T: Normalize>(
    result: Result<Response<T>, Status>,
    normalize_ties: impl FnOnce(&mut T),
    reply: impl FnOnce(T) -> Reply,
) -> Reply {
    match result {
        Ok(response) => {
            let mut answer = response.into_inner();
            answer.normal();
            normalize_ties(&mut answer);
            reply(answer)
        }
        Err(status) => Reply::Other(Outcome::Refusal(status.code(), status.message().to_string())),
    }
}

/// A key-value that holds only the field by which the list is sorted.
fn sorted_by(target: SortTarget, kv: &KeyValue) -> KeyValue {
    let mut only = KeyValue::default();
    match target {
        SortTarget::Key => only.key = kv.key.clone(),
        SortTarget::Version => only.version = kv.version,
        SortTarget::Create => only.create_revision = kv.create_revision,
        SortTarget::Mod => only.mod_revision = kv.mod_revision,
        SortTarget::Value => only.value = kv.value.clone(),
    }
    only
}

/// etcd returns keys with equal sort values in random order, so it is also random which of them a
/// limit cuts off. This makes such responses comparable.
fn normalize_ties(request: &RangeRequest, answer: &mut RangeResponse) {
    let Ok(target) = SortTarget::try_from(request.sort_target) else { return };
    if target == SortTarget::Key {
        return;
    }
    let cut = answer.more;
    let mut groups =
        answer.kvs.chunk_by_mut(|a, b| sorted_by(target, a) == sorted_by(target, b)).peekable();
    while let Some(equals) = groups.next() {
        if cut && groups.peek().is_none() {
            equals.iter_mut().for_each(|kv| *kv = sorted_by(target, kv));
        } else {
            equals.sort_by(|a, b| a.key.cmp(&b.key));
        }
    }
}

fn normalize_txn_ties(request: &TxnRequest, answer: &mut TxnResponse) {
    let ops = if answer.succeeded { &request.success } else { &request.failure };
    for (op, answer) in ops.iter().zip(&mut answer.responses) {
        match (&op.request, &mut answer.response) {
            (
                Some(request_op::Request::RequestRange(request)),
                Some(response_op::Response::ResponseRange(answer)),
            ) => normalize_ties(request, answer),
            (
                Some(request_op::Request::RequestTxn(request)),
                Some(response_op::Response::ResponseTxn(answer)),
            ) => {
                normalize_txn_ties(&request.0, answer);
            }
            _ => {}
        }
    }
}
