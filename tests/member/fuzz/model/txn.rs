//! Transactions in the model. The path is chosen on the state before the transaction, and validated
//! before anything is written.

use super::{
    COMPACTED, Changes, FUTURE, KEY_NOT_FOUND, Model, ModelResult, header, validate, within,
};
use bytes::Bytes;
use pb::compare::TargetUnion;
use pb::request_op::Request;
use pb::response_op::Response;
use rusd::pb::etcdserverpb as pb;
use rusd::pb::mvccpb::KeyValue;

/// The chosen branch of a transaction, with the paths of its nested transactions.
struct Path<'a> {
    succeeded: bool,
    operations: &'a [pb::RequestOp],
    inner: Vec<Path<'a>>,
}

fn puts(request: &pb::TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|operation| match &operation.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(txn)) => puts(&txn.0),
        _ => false,
    })
}

impl Model {
    pub fn txn(
        &mut self,
        request: &pb::TxnRequest,
        operations_max: usize,
    ) -> ModelResult<pb::TxnResponse> {
        validate::txn(request, operations_max)?;
        self.guard(puts(request))?;
        let path = self.path(request);
        self.may_run(&path, &mut Vec::new())?;
        self.fits(|model| drop(model.run(&path, &mut Changes::default())))?;
        let mut changes = Changes::default();
        let response = self.run(&path, &mut changes);
        Ok(pb::TxnResponse { header: header(self.publish(&changes)), ..response })
    }

    fn path<'a>(&self, request: &'a pb::TxnRequest) -> Path<'a> {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let operations = if succeeded { &request.success } else { &request.failure };
        let inner = operations.iter().filter_map(|operation| match &operation.request {
            Some(Request::RequestTxn(txn)) => Some(self.path(&txn.0)),
            _ => None,
        });
        Path { succeeded, operations, inner: inner.collect() }
    }

    fn holds(&self, compare: &pb::Compare) -> bool {
        let kvs = self.keys(&compare.key, &compare.range_end, self.revision);
        if kvs.is_empty() {
            return compare.target != 3 && compared(compare, &KeyValue::default());
        }
        kvs.iter().all(|kv| compared(compare, kv))
    }

    /// A put can't keep the value or lease of a key that an earlier operation has deleted. etcd
    /// crashes in this case.
    fn may_run(&self, path: &Path<'_>, deleted: &mut Vec<(Bytes, Bytes)>) -> ModelResult<()> {
        let mut inner = path.inner.iter();
        for operation in path.operations {
            match &operation.request {
                Some(Request::RequestRange(range)) if range.revision > self.revision => {
                    return Err(FUTURE);
                }
                Some(Request::RequestRange(range))
                    if range.revision != 0 && range.revision < self.compacted =>
                {
                    return Err(COMPACTED);
                }
                Some(Request::RequestPut(put)) => {
                    self.may_put(put)?;
                    let gone = deleted.iter().any(|(start, end)| within(&put.key, start, end));
                    if gone && (put.ignore_value || put.ignore_lease) {
                        return Err(KEY_NOT_FOUND);
                    }
                }
                Some(Request::RequestDeleteRange(delete)) => {
                    deleted.push((delete.key.clone(), delete.range_end.clone()))
                }
                Some(Request::RequestTxn(_)) => {
                    self.may_run(inner.next().expect("a path for each"), deleted)?
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn run(&mut self, path: &Path<'_>, changes: &mut Changes) -> pb::TxnResponse {
        let mut inner = path.inner.iter();
        let mut responses = Vec::new();
        for operation in path.operations {
            let response = match &operation.request {
                Some(Request::RequestRange(range)) => {
                    let now = self.revision + i64::from(changes.count > 0);
                    Response::ResponseRange(self.range_at(range, now).expect("looked at before"))
                }
                Some(Request::RequestPut(put)) => Response::ResponsePut(self.put_in(put, changes)),
                Some(Request::RequestDeleteRange(delete)) => {
                    Response::ResponseDeleteRange(self.delete_in(delete, changes))
                }
                Some(Request::RequestTxn(_)) => {
                    Response::ResponseTxn(self.run(inner.next().expect("a path for each"), changes))
                }
                None => unreachable!("rejected by validation"),
            };
            responses.push(pb::ResponseOp { response: Some(response) });
        }
        pb::TxnResponse { header: header(0), succeeded: path.succeeded, responses }
    }
}

/// If the union doesn't hold the target's value, it counts as zero.
fn compared(compare: &pb::Compare, kv: &KeyValue) -> bool {
    let union = compare.target_union.as_ref();
    let number = |found: i64, wanted: Option<i64>| found.cmp(&wanted.unwrap_or(0));
    let order = match compare.target {
        0 => number(
            kv.version,
            union.and_then(|union| {
                if let TargetUnion::Version(wanted) = union { Some(*wanted) } else { None }
            }),
        ),
        1 => number(
            kv.create_revision,
            union.and_then(|union| {
                if let TargetUnion::CreateRevision(wanted) = union { Some(*wanted) } else { None }
            }),
        ),
        2 => number(
            kv.mod_revision,
            union.and_then(|union| {
                if let TargetUnion::ModRevision(wanted) = union { Some(*wanted) } else { None }
            }),
        ),
        3 => kv.value[..].cmp(match union {
            Some(TargetUnion::Value(wanted)) => wanted,
            _ => b"",
        }),
        4 => number(
            kv.lease,
            union.and_then(|union| {
                if let TargetUnion::Lease(wanted) = union { Some(*wanted) } else { None }
            }),
        ),
        _ => std::cmp::Ordering::Equal,
    };
    match compare.result {
        0 => order.is_eq(),
        1 => order.is_gt(),
        2 => order.is_lt(),
        3 => order.is_ne(),
        _ => true,
    }
}
