//! Validates etcd's requests and converts them to commands, without copying.
//!
//! The checks run in etcd's order, which decides the error when several apply: the number of
//! operations, the keys of the compares, the success and then the failure operations (depth first),
//! and finally duplicate keys.

use super::ValidationError;
use super::etcdserverpb as pb;
use rusd_storage::command::{
    Compare, DeleteRange, NESTED_MAX, Nested, Operation, Put, Range, Txn, compare, operation,
};
use rusd_storage::mvcc::Spans;
use std::collections::BTreeSet;

impl TryFrom<pb::RangeRequest> for Range {
    type Error = ValidationError;

    /// `serializable` isn't part of the command, because the caller decides how fresh
    /// the state must be.
    fn try_from(request: pb::RangeRequest) -> Result<Self, ValidationError> {
        if request.key.is_empty() {
            return Err(ValidationError::EmptyKey);
        }
        if !(0..=2).contains(&request.sort_order) || !(0..=4).contains(&request.sort_target) {
            return Err(ValidationError::InvalidSortOption);
        }
        Ok(Self {
            key: request.key,
            range_end: request.range_end,
            limit: request.limit,
            revision: request.revision,
            sort_order: request.sort_order,
            sort_target: request.sort_target,
            keys_only: request.keys_only,
            count_only: request.count_only,
            min_mod_revision: request.min_mod_revision,
            max_mod_revision: request.max_mod_revision,
            min_create_revision: request.min_create_revision,
            max_create_revision: request.max_create_revision,
        })
    }
}

impl TryFrom<pb::PutRequest> for Put {
    type Error = ValidationError;

    fn try_from(request: pb::PutRequest) -> Result<Self, ValidationError> {
        if request.key.is_empty() {
            return Err(ValidationError::EmptyKey);
        }
        if request.ignore_value && !request.value.is_empty() {
            return Err(ValidationError::ValueProvided);
        }
        if request.ignore_lease && request.lease != 0 {
            return Err(ValidationError::LeaseProvided);
        }
        Ok(Self {
            key: request.key,
            value: request.value,
            lease: request.lease,
            prev_kv: request.prev_kv,
            ignore_value: request.ignore_value,
            ignore_lease: request.ignore_lease,
        })
    }
}

impl TryFrom<pb::DeleteRangeRequest> for DeleteRange {
    type Error = ValidationError;

    fn try_from(request: pb::DeleteRangeRequest) -> Result<Self, ValidationError> {
        if request.key.is_empty() {
            return Err(ValidationError::EmptyKey);
        }
        Ok(Self { key: request.key, range_end: request.range_end, prev_kv: request.prev_kv })
    }
}

/// Validates a whole txn and converts it to a command. `ops_max` is `--max-txn-ops`.
pub fn txn(request: pb::TxnRequest, ops_max: usize) -> Result<Txn, ValidationError> {
    let txn = txn_of(request, ops_max, 0)?;
    check_duplicates(&txn.success)?;
    check_duplicates(&txn.failure)?;
    Ok(txn)
}

/// Converts one level of a txn. A nested txn gets the limit minus its parent's longest list. That
/// also bounds the depth; if the limit was raised, [`NESTED_MAX`] does.
fn txn_of(request: pb::TxnRequest, ops_max: usize, level: usize) -> Result<Txn, ValidationError> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(ops_left) = ops_max.checked_sub(ops).filter(|_| level <= NESTED_MAX) else {
        return Err(ValidationError::TooManyOps);
    };
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(ValidationError::EmptyKey);
    }
    let branch = |ops: Vec<pb::RequestOp>| {
        ops.into_iter()
            .map(|op| operation_of(op, ops_left, level + 1))
            .collect::<Result<Vec<_>, _>>()
    };
    Ok(Txn {
        success: branch(request.success)?,
        failure: branch(request.failure)?,
        compare: request.compare.into_iter().map(compare_of).collect(),
    })
}

fn operation_of(
    op: pb::RequestOp,
    ops_max: usize,
    level: usize,
) -> Result<Operation, ValidationError> {
    use pb::request_op::Request;
    let operation = match op.request.ok_or(ValidationError::EmptyOperation)? {
        Request::RequestRange(range) => operation::Operation::Range(range.try_into()?),
        Request::RequestPut(put) => operation::Operation::Put(put.try_into()?),
        Request::RequestDeleteRange(delete) => {
            operation::Operation::DeleteRange(delete.try_into()?)
        }
        Request::RequestTxn(txn) => {
            operation::Operation::Txn(Nested(txn_of(txn.0, ops_max, level)?))
        }
    };
    Ok(Operation { operation: Some(operation) })
}

/// Converts a compare. If the union does not match the target, the value is zero, as with Go's
/// getters.
fn compare_of(request: pb::Compare) -> Compare {
    use pb::compare::{CompareTarget, TargetUnion};
    let target = match CompareTarget::try_from(request.target) {
        Ok(CompareTarget::Value) => compare::Target::Value(match request.target_union {
            Some(TargetUnion::Value(value)) => value,
            _ => Default::default(),
        }),
        Ok(CompareTarget::Version) => compare::Target::Version(match request.target_union {
            Some(TargetUnion::Version(version)) => version,
            _ => 0,
        }),
        Ok(CompareTarget::Create) => compare::Target::CreateRevision(match request.target_union {
            Some(TargetUnion::CreateRevision(revision)) => revision,
            _ => 0,
        }),
        Ok(CompareTarget::Mod) => compare::Target::ModRevision(match request.target_union {
            Some(TargetUnion::ModRevision(revision)) => revision,
            _ => 0,
        }),
        Ok(CompareTarget::Lease) => compare::Target::Lease(match request.target_union {
            Some(TargetUnion::Lease(lease)) => lease,
            _ => 0,
        }),
        Err(_) => compare::Target::AlwaysEqual(true),
    };
    Compare {
        result: request.result,
        key: request.key,
        range_end: request.range_end,
        target: Some(target),
    }
}

/// What one branch writes, nested txns included.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Spans<'a>,
}

impl<'a> Writes<'a> {
    fn collide(&self, puts: &BTreeSet<&'a [u8]>) -> bool {
        let (few, many) =
            if puts.len() < self.puts.len() { (puts, &self.puts) } else { (&self.puts, puts) };
        few.iter().any(|key| many.contains(key)) || self.deletes.intersects(puts)
    }

    fn absorb(&mut self, mut other: Self) {
        if other.puts.len() > self.puts.len() {
            std::mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        self.deletes.merge(other.deletes);
    }
}

/// Rejects a key that is put twice, or put and deleted, in one branch. A nested txn's branches are
/// exclusive, so both may put a key.
///
/// This level's deletes are collected first, then nested txns in order, then this level's puts. So
/// a nested delete conflicts with puts of later siblings and of this level, but not of earlier
/// siblings.
///
/// Set operations iterate over the smaller set, so each write is visited a few times, not once per
/// level or once per other write.
fn check_duplicates(operations: &[Operation]) -> Result<Writes<'_>, ValidationError> {
    use operation::Operation::{DeleteRange, Put, Txn};
    let mut writes = Writes::default();
    let each = || operations.iter().filter_map(|operation| operation.operation.as_ref());
    for operation in each() {
        // etcd treats an open-ended delete as an empty interval, so it conflicts with nothing.
        if let DeleteRange(delete) = operation
            && delete.range_end[..] != [0]
        {
            writes.deletes.insert(&delete.key, &delete.range_end);
        }
    }
    for operation in each() {
        let Txn(Nested(txn)) = operation else { continue };
        let (success, failure) = (check_duplicates(&txn.success)?, check_duplicates(&txn.failure)?);
        if writes.collide(&success.puts) || writes.collide(&failure.puts) {
            return Err(ValidationError::DuplicateKey);
        }
        writes.absorb(success);
        writes.absorb(failure);
    }
    for operation in each() {
        let Put(put) = operation else { continue };
        if writes.deletes.contains(&put.key) || !writes.puts.insert(&put.key) {
            return Err(ValidationError::DuplicateKey);
        }
    }
    Ok(writes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use pb::request_op::Request;
    use proptest::prelude::*;

    fn put(key: &'static str) -> pb::RequestOp {
        op(Request::RequestPut(pb::PutRequest { key: Bytes::from(key), ..Default::default() }))
    }
    fn delete(key: &'static str, end: &'static str) -> pb::RequestOp {
        let request = pb::DeleteRangeRequest {
            key: Bytes::from(key),
            range_end: Bytes::from(end),
            ..Default::default()
        };
        op(Request::RequestDeleteRange(request))
    }
    fn get(key: &'static str) -> pb::RequestOp {
        op(Request::RequestRange(pb::RangeRequest { key: Bytes::from(key), ..Default::default() }))
    }
    fn nested(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
        op(Request::RequestTxn(Nested(pb::TxnRequest { compare: vec![], success, failure })))
    }
    fn op(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }
    fn check(
        success: Vec<pb::RequestOp>,
        failure: Vec<pb::RequestOp>,
    ) -> Result<(), ValidationError> {
        txn(pb::TxnRequest { compare: vec![], success, failure }, 128).map(|_| ())
    }

    #[test]
    fn single_requests_are_refused_as_by_etcd() {
        let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
        assert!(Range::try_from(range.clone()).is_ok());
        assert_eq!(Range::try_from(pb::RangeRequest::default()), Err(ValidationError::EmptyKey));
        assert_eq!(
            Range::try_from(pb::RangeRequest { sort_order: 3, ..range.clone() }),
            Err(ValidationError::InvalidSortOption)
        );
        assert_eq!(
            Range::try_from(pb::RangeRequest { sort_target: -1, ..range }),
            Err(ValidationError::InvalidSortOption)
        );

        let put =
            pb::PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..Default::default() };
        assert!(Put::try_from(put.clone()).is_ok());
        assert_eq!(
            Put::try_from(pb::PutRequest { key: "".into(), ignore_value: true, ..put.clone() }),
            Err(ValidationError::EmptyKey)
        );
        let both = pb::PutRequest { ignore_value: true, ignore_lease: true, ..put.clone() };
        assert_eq!(
            Put::try_from(both),
            Err(ValidationError::ValueProvided),
            "the value is looked at first"
        );
        assert_eq!(
            Put::try_from(pb::PutRequest { ignore_lease: true, ..put }),
            Err(ValidationError::LeaseProvided)
        );
        assert_eq!(
            DeleteRange::try_from(pb::DeleteRangeRequest::default()),
            Err(ValidationError::EmptyKey)
        );
    }

    #[test]
    fn txn_operation_count_is_limited() {
        let gets = |n| (0..n).map(|_| get("k")).collect::<Vec<_>>();
        assert_eq!(check(gets(128), gets(128)), Ok(()));
        assert_eq!(check(gets(129), vec![]), Err(ValidationError::TooManyOps));
        let compares = vec![pb::Compare { key: "k".into(), ..Default::default() }; 129];
        let request = pb::TxnRequest { compare: compares, success: vec![], failure: vec![] };
        assert_eq!(txn(request, 128), Err(ValidationError::TooManyOps));
        // The outer level's operations count against the inner level's limit.
        let outer = |inner| [gets(99), vec![nested(gets(inner), vec![])]].concat();
        assert_eq!(check(outer(28), vec![]), Ok(()));
        assert_eq!(check(outer(29), vec![]), Err(ValidationError::TooManyOps));
    }

    #[test]
    fn txn_depth_is_limited() {
        let deep = |levels| (0..levels).fold(vec![], |inner, _| vec![nested(inner, vec![])]);
        assert_eq!(check(deep(128), vec![]), Ok(()), "each level uses one operation");
        assert_eq!(check(deep(129), vec![]), Err(ValidationError::TooManyOps));
        let raised = |levels| {
            txn(pb::TxnRequest { success: deep(levels), ..Default::default() }, 10_000).map(|_| ())
        };
        assert_eq!(
            (raised(NESTED_MAX), raised(NESTED_MAX + 1)),
            (Ok(()), Err(ValidationError::TooManyOps))
        );
    }

    #[test]
    fn the_first_of_several_faults_is_named() {
        let empty_compare = vec![pb::Compare::default()];
        let request = |compare, success, failure| {
            txn(pb::TxnRequest { compare, success, failure }, 2).map(|_| ())
        };
        assert_eq!(
            request(empty_compare.clone(), vec![put("a"), put("a"), put("a")], vec![]),
            Err(ValidationError::TooManyOps)
        );
        assert_eq!(
            request(empty_compare, vec![pb::RequestOp { request: None }], vec![]),
            Err(ValidationError::EmptyKey)
        );
        assert_eq!(
            request(vec![], vec![pb::RequestOp { request: None }], vec![put("")]),
            Err(ValidationError::EmptyOperation)
        );
        assert_eq!(
            request(vec![], vec![put("a"), put("a")], vec![put("")]),
            Err(ValidationError::EmptyKey),
            "duplicates come last"
        );
        assert_eq!(
            request(
                vec![],
                vec![nested(vec![put("")], vec![])],
                vec![pb::RequestOp { request: None }]
            ),
            Err(ValidationError::EmptyKey)
        );
    }

    #[test]
    fn keys_written_twice() {
        let duplicate = Err(ValidationError::DuplicateKey);
        let table: Vec<(&str, Vec<pb::RequestOp>, Result<(), ValidationError>)> = vec![
            ("put put", vec![put("a"), put("a")], duplicate),
            ("two keys", vec![put("a"), put("b")], Ok(())),
            ("put delete", vec![put("a"), delete("a", "")], duplicate),
            ("delete put", vec![delete("a", ""), put("a")], duplicate),
            ("put in a range", vec![put("b"), delete("a", "c")], duplicate),
            ("the end is outside", vec![put("c"), delete("a", "c")], Ok(())),
            ("overlapping deletes", vec![delete("a", "c"), delete("b", "d")], Ok(())),
            ("delete to the end collides with nothing", vec![put("k"), delete("k", "\0")], Ok(())),
            ("nested put, outer put", vec![put("a"), nested(vec![put("a")], vec![])], duplicate),
            ("both nested branches", vec![nested(vec![put("a")], vec![put("a")])], Ok(())),
            (
                "nested put against nested delete of the other branch",
                vec![nested(vec![put("a")], vec![delete("a", "")])],
                Ok(()),
            ),
            (
                "nested delete, outer put",
                vec![nested(vec![], vec![delete("a", "")]), put("a")],
                duplicate,
            ),
            (
                "outer delete, nested put",
                vec![delete("a", ""), nested(vec![put("a")], vec![])],
                duplicate,
            ),
            (
                "two nested puts",
                vec![nested(vec![put("a")], vec![]), nested(vec![], vec![put("a")])],
                duplicate,
            ),
            (
                "nested delete, later sibling's put",
                vec![nested(vec![delete("a", "")], vec![]), nested(vec![put("a")], vec![])],
                duplicate,
            ),
            (
                "nested put, later sibling's delete",
                vec![nested(vec![put("a")], vec![]), nested(vec![delete("a", "")], vec![])],
                Ok(()),
            ),
        ];
        for (name, operations, want) in table {
            assert_eq!(check(operations.clone(), vec![]), want, "{name}, success");
            assert_eq!(check(vec![], operations), want, "{name}, failure");
        }
        assert_eq!(
            check(vec![put("a")], vec![put("a")]),
            Ok(()),
            "then and else exclude each other"
        );
    }

    /// A reference model that compares all writes pairwise.
    mod model {
        use super::super::*;
        use rusd_storage::mvcc::in_range;

        #[derive(Default)]
        pub struct Writes<'a> {
            puts: Vec<&'a [u8]>,
            deletes: Vec<&'a DeleteRange>,
        }

        impl Writes<'_> {
            fn hold(&self, key: &[u8]) -> bool {
                let deletes = |delete: &&DeleteRange| {
                    delete.range_end[..] != [0] && in_range(key, &delete.key, &delete.range_end)
                };
                self.puts.contains(&key) || self.deletes.iter().any(deletes)
            }
        }

        pub fn check_duplicates(operations: &[Operation]) -> Result<Writes<'_>, ValidationError> {
            let mut writes = Writes::default();
            let each = || operations.iter().filter_map(|operation| operation.operation.as_ref());
            writes.deletes.extend(each().filter_map(|operation| match operation {
                operation::Operation::DeleteRange(delete) => Some(delete),
                _ => None,
            }));
            for operation in each() {
                let operation::Operation::Txn(Nested(txn)) = operation else { continue };
                let (success, failure) =
                    (check_duplicates(&txn.success)?, check_duplicates(&txn.failure)?);
                if success.puts.iter().chain(&failure.puts).any(|key| writes.hold(key)) {
                    return Err(ValidationError::DuplicateKey);
                }
                writes.puts.extend(success.puts.into_iter().chain(failure.puts));
                writes.deletes.extend(success.deletes.into_iter().chain(failure.deletes));
            }
            for operation in each() {
                let operation::Operation::Put(put) = operation else { continue };
                if writes.hold(&put.key) {
                    return Err(ValidationError::DuplicateKey);
                }
                writes.puts.push(&put.key);
            }
            Ok(writes)
        }
    }

    /// Few of these keys are equal, so that about half of the txns are valid.
    fn any_key() -> impl Strategy<Value = Bytes> {
        let character = prop::sample::select(b"abcdefgh".to_vec());
        prop::collection::vec(character, 1..4).prop_map(Bytes::from)
    }

    fn any_operation() -> impl Strategy<Value = Operation> {
        let some = |operation| Operation { operation: Some(operation) };
        let end = prop_oneof![6 => Just(Bytes::new()), 1 => Just(Bytes::from_static(&[0])), 2 => any_key()];
        let leaf = prop_oneof![
            3 => any_key().prop_map(move |key| some(operation::Operation::Put(Put { key, ..Default::default() }))),
            2 => (any_key(), end).prop_map(move |(key, range_end)| {
                some(operation::Operation::DeleteRange(DeleteRange { key, range_end, ..Default::default() }))
            }),
        ];
        leaf.prop_recursive(5, 40, 6, move |inner| {
            (prop::collection::vec(inner.clone(), 0..6), prop::collection::vec(inner, 0..4))
                .prop_map(move |(success, failure)| {
                    some(operation::Operation::Txn(Nested(Txn {
                        success,
                        failure,
                        ..Default::default()
                    })))
                })
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn duplicate_check_matches_the_pairwise_model(operations in prop::collection::vec(any_operation(), 0..8)) {
            prop_assert_eq!(check_duplicates(&operations).is_ok(), model::check_duplicates(&operations).is_ok());
        }
    }

    /// As many writes as fit in a request. A pairwise check would take minutes.
    #[test]
    fn duplicate_check_scales_to_a_hundred_thousand_writes() {
        let key = |number: usize| Bytes::from(number.to_be_bytes()[4..].to_vec());
        let writes = |from: usize, deletes: bool| {
            let write = |number| match deletes {
                true => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: key(number),
                    ..Default::default()
                }),
                false => {
                    Request::RequestPut(pb::PutRequest { key: key(number), ..Default::default() })
                }
            };
            (from..from + 63).map(write).map(op).collect::<Vec<_>>()
        };
        // One more level is needed, because no single level may hold them all.
        let txns = |from: usize, deletes: bool| {
            (0..32).map(|at| nested(writes(from + at * 64, deletes), vec![])).collect::<Vec<_>>()
        };
        let all = |more: Vec<pb::RequestOp>| {
            let deletes =
                (0..16).map(|at| nested(txns(at * 2048, true), txns((at + 100) * 2048, true)));
            let puts = (0..16)
                .map(|at| nested(txns((at + 200) * 2048, false), txns((at + 300) * 2048, false)));
            check(deletes.chain(puts).chain(more).collect(), vec![])
        };
        assert_eq!(all(vec![]), Ok(()));
        let last = op(Request::RequestPut(pb::PutRequest {
            key: key(115 * 2048 + 31 * 64 + 62),
            ..Default::default()
        }));
        assert_eq!(
            all(vec![last]),
            Err(ValidationError::DuplicateKey),
            "the last of them is put and deleted"
        );
    }

    #[test]
    fn compares_take_what_their_target_names() {
        use pb::compare::TargetUnion;
        let target = |target, union| {
            compare_of(pb::Compare {
                key: "k".into(),
                target,
                target_union: union,
                ..Default::default()
            })
            .target
            .expect("always set")
        };
        assert_eq!(target(0, Some(TargetUnion::Version(3))), compare::Target::Version(3));
        assert_eq!(
            target(1, Some(TargetUnion::CreateRevision(3))),
            compare::Target::CreateRevision(3)
        );
        assert_eq!(target(2, None), compare::Target::ModRevision(0));
        assert_eq!(target(3, Some(TargetUnion::Version(3))), compare::Target::Value(Bytes::new()));
        assert_eq!(target(4, Some(TargetUnion::Lease(3))), compare::Target::Lease(3));
        assert_eq!(target(9, Some(TargetUnion::Lease(3))), compare::Target::AlwaysEqual(true));
    }
}
