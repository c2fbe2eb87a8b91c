//! Generates client requests. Most are valid, some are at or beyond the limits, and some have
//! corrupted bytes.
//!
//! Each strategy is boxed, because a tree of all strategies would be larger than a thread's stack.

use crate::fuzz::line::Line;
use bytes::Bytes;
use pb::compare::TargetUnion;
use pb::request_op::Request;
use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::select;
use prost::Message;
use rusd::pb::etcdserverpb as pb;
use rusd_storage::command::Nested;

/// Revisions near this number are relative to the store's current one. So a request can ask for
/// "the revision before the last", whatever happened so far.
pub const NOW: i64 = 1 << 40;
const NEAR: i64 = 1000;

/// The actual revision that a generated one stands for.
pub fn resolve_revision(revision: i64, now: i64) -> i64 {
    if (NOW - NEAR..=NOW + NEAR).contains(&revision) { revision - NOW + now } else { revision }
}

pub fn key() -> BoxedStrategy<Bytes> {
    let odd = select(vec![&b""[..], b"\0", b"\0\0", b"\xff", b"\xff\xff", b"a\0", b"b\xff"]);
    prop_oneof![
        40 => "[a-c][a-c]?[a-c]?".prop_map(Bytes::from),
        4 => odd.prop_map(Bytes::from_static),
        1 => (1000usize..20_000).prop_map(|length| vec![b'k'; length].into()),
    ]
    .boxed()
}

pub fn range_end() -> BoxedStrategy<Bytes> {
    prop_oneof![4 => Just(Bytes::new()), 1 => Just(Bytes::from_static(&[0])), 3 => key()].boxed()
}

fn value() -> BoxedStrategy<Bytes> {
    prop_oneof![
        20 => "[x-z]{0,9}".prop_map(Bytes::from),
        // These sizes lie around that of one frame and of several.
        1 => select(vec![1000usize, 16_000, 65_000, 65_536, 70_000, 200_000]).prop_map(|length| vec![b'v'; length].into()),
    ]
    .boxed()
}

fn extreme() -> BoxedStrategy<i64> {
    select(vec![i64::MIN, i64::MIN + 1, -2, -1, 0, 1, 2, i64::MAX - 1, i64::MAX]).boxed()
}

pub fn revision() -> BoxedStrategy<i64> {
    prop_oneof![3 => Just(0), 4 => (-30i64..3).prop_map(|back| NOW + back), 1 => 0i64..20, 1 => extreme()].boxed()
}

fn lease() -> BoxedStrategy<i64> {
    prop_oneof![5 => Just(0), 4 => 1i64..5, 1 => extreme()].boxed()
}

fn limit() -> BoxedStrategy<i64> {
    prop_oneof![3 => Just(0), 3 => 1i64..6, 1 => extreme()].boxed()
}

/// One of `0..known`, and rarely another number.
fn choice(known: i32) -> BoxedStrategy<i32> {
    prop_oneof![60 => 0..known, 1 => select(vec![-1, i32::MIN, i32::MAX, known, known + 1])].boxed()
}

pub fn range() -> BoxedStrategy<pb::RangeRequest> {
    let bounds =
        prop_oneof![3 => Just([0; 4]), 1 => [revision(), revision(), revision(), revision()]];
    let flags = (weighted(0.2, Just(())), weighted(0.2, Just(())));
    (key(), range_end(), limit(), revision(), (choice(3), choice(5)), flags, bounds)
        .prop_map(
            |(
                key,
                range_end,
                limit,
                revision,
                (sort_order, sort_target),
                (keys_only, count_only),
                bounds,
            )| pb::RangeRequest {
                key,
                range_end,
                limit,
                revision,
                sort_order,
                sort_target,
                serializable: false,
                keys_only: keys_only.is_some(),
                count_only: count_only.is_some(),
                min_mod_revision: bounds[0],
                max_mod_revision: bounds[1],
                min_create_revision: bounds[2],
                max_create_revision: bounds[3],
            },
        )
        .boxed()
}

pub fn put() -> BoxedStrategy<pb::PutRequest> {
    let flags = (any::<bool>(), weighted(0.1, Just(())), weighted(0.1, Just(())), any::<bool>());
    (key(), value(), lease(), flags)
        .prop_map(|(key, value, lease, (prev_kv, ignore_value, ignore_lease, tidy))| {
            let (ignore_value, ignore_lease) = (ignore_value.is_some(), ignore_lease.is_some());
            // Without this, most puts that keep a value or lease would be refused.
            let value = if ignore_value && tidy { Bytes::new() } else { value };
            let lease = if ignore_lease && tidy { 0 } else { lease };
            pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
        })
        .boxed()
}

pub fn delete() -> BoxedStrategy<pb::DeleteRangeRequest> {
    (key(), range_end(), any::<bool>())
        .prop_map(|(key, range_end, prev_kv)| pb::DeleteRangeRequest { key, range_end, prev_kv })
        .boxed()
}

fn compare() -> BoxedStrategy<pb::Compare> {
    let union = prop_oneof![
        (0i64..4).prop_map(TargetUnion::Version),
        revision().prop_map(TargetUnion::CreateRevision),
        revision().prop_map(TargetUnion::ModRevision),
        value().prop_map(TargetUnion::Value),
        lease().prop_map(TargetUnion::Lease),
    ];
    let of = |union: &TargetUnion| match union {
        TargetUnion::Version(_) => 0,
        TargetUnion::CreateRevision(_) => 1,
        TargetUnion::ModRevision(_) => 2,
        TargetUnion::Value(_) => 3,
        TargetUnion::Lease(_) => 4,
    };
    (key(), range_end(), choice(4), union, weighted(0.05, choice(5)), any::<bool>())
        .prop_map(move |(key, range_end, result, union, other, single)| pb::Compare {
            key,
            range_end: if single { Bytes::new() } else { range_end },
            result,
            target: other.unwrap_or_else(|| of(&union)),
            target_union: Some(union),
        })
        .boxed()
}

fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn nested(txn: pb::TxnRequest) -> pb::RequestOp {
    operation(Request::RequestTxn(Nested(txn)))
}

fn flat() -> BoxedStrategy<pb::RequestOp> {
    prop_oneof![
        20 => range().prop_map(|range| operation(Request::RequestRange(range))),
        30 => put().prop_map(|put| operation(Request::RequestPut(put))),
        12 => delete().prop_map(|delete| operation(Request::RequestDeleteRange(delete))),
        1 => Just(pb::RequestOp { request: None }),
    ]
    .boxed()
}

/// Transactions at the limits, with equal content on all levels: many operations or compares side
/// by side, or many nested transactions.
fn large() -> BoxedStrategy<pb::TxnRequest> {
    let many = prop_oneof![126usize..131, Just(1000)];
    prop_oneof![
        (many.clone(), flat()).prop_map(|(count, one)| pb::TxnRequest {
            success: vec![one; count],
            ..Default::default()
        }),
        (many.clone(), compare()).prop_map(|(count, one)| pb::TxnRequest {
            compare: vec![one; count],
            ..Default::default()
        }),
        (prop_oneof![90usize..131, 155usize..170, Just(1000)], flat(), any::<bool>()).prop_map(
            |(levels, innermost, success)| {
                let around = |inner| {
                    let inner = vec![inner];
                    let (success, failure) =
                        if success { (inner, vec![]) } else { (vec![], inner) };
                    pb::TxnRequest { success, failure, ..Default::default() }
                };
                (1..levels).fold(around(innermost), |txn, _| around(nested(txn)))
            }
        ),
    ]
    .boxed()
}

pub fn txn() -> BoxedStrategy<pb::TxnRequest> {
    let branch = |operation: BoxedStrategy<pb::RequestOp>| vec(operation, 0..5);
    let txn = move |operation: BoxedStrategy<pb::RequestOp>| {
        let parts = (vec(compare(), 0..3), branch(operation.clone()), branch(operation));
        parts.prop_map(|(compare, success, failure)| pb::TxnRequest { compare, success, failure })
    };
    let deep = flat().prop_recursive(4, 24, 5, move |inner| txn(inner).prop_map(nested));
    prop_oneof![30 => txn(deep.boxed()), 1 => large()].boxed()
}

fn line(word: &'static str, message: &impl Message) -> Line {
    Line::new(word, message.encode_to_vec())
}

/// Changes, removes or doubles a few bytes.
fn damaged(line: BoxedStrategy<Line>) -> BoxedStrategy<Line> {
    (line, vec((any::<prop::sample::Index>(), any::<u8>(), 0..3), 1..4))
        .prop_map(|(mut line, changes)| {
            for (at, byte, how) in changes {
                if !line.bytes.is_empty() {
                    let at = at.index(line.bytes.len());
                    match how {
                        0 => line.bytes[at] = byte,
                        1 => drop(line.bytes.remove(at)),
                        _ => line.bytes.insert(at, byte),
                    }
                }
            }
            line
        })
        .boxed()
}

fn well_formed() -> BoxedStrategy<Line> {
    let grant = (
        lease(),
        prop_oneof![4 => 1i64..100, 1 => extreme(), 1 => select(vec![9_000_000_000, 9_000_000_001])],
    );
    let alarm = (choice(3), select(vec![0u64, 1, u64::MAX]), choice(3));
    prop_oneof![
        30 => put().prop_map(|put| line("put", &put)),
        10 => delete().prop_map(|delete| line("delete", &delete)),
        12 => range().prop_map(|range| line("range", &range)),
        20 => txn().prop_map(|txn| line("txn", &txn)),
        3 => revision().prop_map(|revision| line("compact", &pb::CompactionRequest { revision, physical: false })),
        4 => grant.prop_map(|(id, ttl)| line("grant", &pb::LeaseGrantRequest { id, ttl })),
        2 => lease().prop_map(|id| line("revoke", &pb::LeaseRevokeRequest { id })),
        1 => alarm.prop_map(|(action, member_id, alarm)| line("alarm", &pb::AlarmRequest { action, member_id, alarm })),
        // Alarms are disarmed often, so that writes aren't refused for long.
        2 => (1i32..3, select(vec![0u64, 1, u64::MAX])).prop_map(|(alarm, member_id)| line("alarm", &pb::AlarmRequest { action: 2, member_id, alarm })),
    ].boxed()
}

/// Any request, as it arrives at the server.
pub fn any_request() -> BoxedStrategy<Line> {
    prop_oneof![30 => well_formed(), 1 => damaged(well_formed())].boxed()
}
