//! etcd's stateless request validation, in etcd's order. Duplicate keys are found by comparing all
//! pairs, without any optimization.

use super::{KEY_NOT_FOUND, ModelResult, within};
use bytes::Bytes;
use pb::request_op::Request;
use rusd::pb::etcdserverpb as pb;

const EMPTY_KEY: &str = "etcdserver: key is not provided";
const VALUE: &str = "etcdserver: value is provided";
const LEASE: &str = "etcdserver: lease is provided";
const OPERATIONS: &str = "etcdserver: too many operations in txn request";
const DUPLICATE: &str = "etcdserver: duplicate key given in txn request";
const SORT: &str = "etcdserver: invalid sort option";

pub fn range(request: &pb::RangeRequest) -> ModelResult<()> {
    match () {
        () if request.key.is_empty() => Err(EMPTY_KEY),
        () if !(0..3).contains(&request.sort_order) || !(0..5).contains(&request.sort_target) => {
            Err(SORT)
        }
        () => Ok(()),
    }
}

pub fn put(request: &pb::PutRequest) -> ModelResult<()> {
    match () {
        () if request.key.is_empty() => Err(EMPTY_KEY),
        () if request.ignore_value && !request.value.is_empty() => Err(VALUE),
        () if request.ignore_lease && request.lease != 0 => Err(LEASE),
        () => Ok(()),
    }
}

pub fn delete(request: &pb::DeleteRangeRequest) -> ModelResult<()> {
    if request.key.is_empty() { Err(EMPTY_KEY) } else { Ok(()) }
}

pub fn txn(request: &pb::TxnRequest, operations_max: usize) -> ModelResult<()> {
    check_shape(request, operations_max)?;
    written(&request.success)?;
    written(&request.failure).map(drop)
}

fn check_shape(request: &pb::TxnRequest, operations_max: usize) -> ModelResult<()> {
    let most = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = operations_max.checked_sub(most).ok_or(OPERATIONS)?;
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(EMPTY_KEY);
    }
    request.success.iter().chain(&request.failure).try_for_each(|operation| {
        match &operation.request {
            Some(Request::RequestRange(request)) => range(request),
            Some(Request::RequestPut(request)) => put(request),
            Some(Request::RequestDeleteRange(request)) => delete(request),
            Some(Request::RequestTxn(request)) => check_shape(&request.0, left),
            None => Err(KEY_NOT_FOUND),
        }
    })
}

/// The keys that are put, and the ranges that are deleted.
type Written = (Vec<Bytes>, Vec<(Bytes, Bytes)>);

fn written(operations: &[pb::RequestOp]) -> ModelResult<Written> {
    let mut deletes: Vec<(Bytes, Bytes)> = Vec::new();
    for operation in operations {
        if let Some(Request::RequestDeleteRange(delete)) = &operation.request {
            deletes.push((delete.key.clone(), delete.range_end.clone()));
        }
    }
    // etcd's interval tree sorts an open end before every key, so such a range never matches.
    let hit = |deletes: &[(Bytes, Bytes)], key: &Bytes| {
        deletes.iter().any(|(start, end)| end[..] != [0] && within(key, start, end))
    };
    let mut puts: Vec<Bytes> = Vec::new();
    for operation in operations {
        let Some(Request::RequestTxn(txn)) = &operation.request else { continue };
        let (success, failure) = (written(&txn.0.success)?, written(&txn.0.failure)?);
        if success.0.iter().chain(&failure.0).any(|key| puts.contains(key) || hit(&deletes, key)) {
            return Err(DUPLICATE);
        }
        puts.extend(success.0.into_iter().chain(failure.0));
        deletes.extend(success.1.into_iter().chain(failure.1));
    }
    for operation in operations {
        let Some(Request::RequestPut(put)) = &operation.request else { continue };
        if puts.contains(&put.key) || hit(&deletes, &put.key) {
            return Err(DUPLICATE);
        }
        puts.push(put.key.clone());
    }
    Ok((puts, deletes))
}
