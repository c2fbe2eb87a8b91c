//! Builds the requests for the steps of a scenario, each with many keys.

use super::keys::value;
use crate::conformance::build::{Op, then, txn};
use crate::conformance::call::Call;
use bytes::Bytes;
use prost::Message;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, seq::IndexedRandom};
use rusd::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use rusd::pb::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp};
use rusd_testkit::values::incompressible;

/// How many operations a transaction may have by default.
pub const OPS: usize = 128;
/// Bytes of a transaction; a request may have 1.5 MiB.
const BYTES_MAX: usize = 1_200_000;
/// Number of nested transactions in one. Each may use the operations that its parent
/// leaves of [`OPS`].
const NESTED: usize = 60;

/// Packs operations into transactions of many sizes, each with at most `most` operations.
pub fn packed(random: &mut StdRng, most: usize, ops: Vec<RequestOp>) -> Vec<Call> {
    let (mut calls, mut open, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut room = most;
    for op in ops {
        let more = op.encoded_len();
        if open.len() >= room || bytes + more > BYTES_MAX {
            calls.push(then(std::mem::take(&mut open)).into());
            room = if random.random_bool(0.9) { most } else { random.random_range(1..=most) };
            bytes = 0;
        }
        bytes += more;
        open.push(op);
    }
    calls.push(then(open).into());
    calls
}

/// Reorders things, in most cases randomly.
pub fn in_some_order<T>(random: &mut StdRng, things: &mut [T]) {
    match random.random_range(0..10) {
        0 => {}
        1 => things.reverse(),
        _ => things.shuffle(random),
    }
}

/// A put of each key.
pub fn puts(random: &mut StdRng, keys: &[Bytes], lease: i64, largest: usize) -> Vec<RequestOp> {
    let mut keys = keys.to_vec();
    in_some_order(random, &mut keys);
    keys.into_iter()
        .map(|key| {
            PutRequest { key, value: value(random, largest), lease, ..Default::default() }.op()
        })
        .collect()
}

/// Deletes all keys except one in every `every`: either the gaps as ranges, or each key by itself.
pub fn thin_out(random: &mut StdRng, keys: &[Bytes], every: usize) -> Vec<RequestOp> {
    let (ranges, prev_kv) = (random.random_bool(0.7), random.random_bool(0.2));
    let mut deletes = Vec::new();
    for gap in keys.chunks(every).map(|chunk| &chunk[1..]).filter(|gap| !gap.is_empty()) {
        if ranges {
            deletes.push(DeleteRangeRequest { prev_kv, ..all_of(gap) }.op());
        } else {
            deletes.extend(gap.iter().map(|key| {
                DeleteRangeRequest { key: key.clone(), prev_kv, ..Default::default() }.op()
            }));
        }
    }
    in_some_order(random, &mut deletes);
    deletes
}

/// Deletes everything from the first to the last of these keys.
pub fn all_of(keys: &[Bytes]) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: keys[0].clone(),
        range_end: after(&keys[keys.len() - 1]),
        prev_kv: false,
    }
}

/// The smallest key after this one.
pub fn after(key: &Bytes) -> Bytes {
    [key, &b"\0"[..]].concat().into()
}

/// Creates each key that doesn't exist, and reads it if it does, with many such
/// transactions nested in one.
pub fn create_again(random: &mut StdRng, keys: &[Bytes], largest: usize) -> Vec<Call> {
    let mut keys = keys.to_vec();
    in_some_order(random, &mut keys);
    let mut creates = Vec::new();
    for key in keys {
        let (target, target_union) =
            (CompareTarget::Create as i32, Some(TargetUnion::CreateRevision(0)));
        let absent = Compare { key: key.clone(), target, target_union, ..Default::default() };
        let put =
            PutRequest { key: key.clone(), value: value(random, largest), ..Default::default() };
        creates.push(
            txn(
                vec![absent],
                vec![put.op()],
                vec![RangeRequest { key, ..Default::default() }.op()],
            )
            .op(),
        );
    }
    packed(random, NESTED, creates)
}

/// A compare-and-swap that replaces a part of `value`, which the key has at `revision`. Some fail,
/// and some do more than the put.
pub fn swap(random: &mut StdRng, key: &Bytes, value: &[u8], revision: i64) -> Call {
    let from = random.random_range(0..=value.len());
    let to = value.len().min(from + random.random_range(0..100));
    let edit = incompressible(random.random::<u64>(), random.random_range(0..100));
    let value = [&value[..from], edit.as_bytes(), &value[to..]].concat().into();
    let put =
        PutRequest { key: key.clone(), value, prev_kv: random.random(), ..Default::default() };
    let get = RangeRequest { key: key.clone(), ..Default::default() }.op();
    let at = |revision| Compare {
        key: key.clone(),
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    match random.random_range(0..10) {
        0 => txn(vec![at(revision - 1)], vec![put.op()], vec![get]),
        1 => txn(vec![at(revision), at(1)], vec![put.clone().op()], vec![put.op()]),
        2 => txn(vec![at(revision)], vec![then(vec![put.op()]).op()], vec![get]),
        3 => txn(vec![at(revision)], vec![PutRequest { lease: -7, ..put }.op()], vec![get]),
        4 => txn(vec![at(revision)], vec![get.clone(), put.op(), get], Vec::new()),
        _ => txn(vec![at(revision)], vec![put.op()], vec![get]),
    }
    .into()
}

/// Reads many keys in different ways.
pub fn lists(random: &mut StdRng, keys: &[Bytes], oldest: i64, newest: i64) -> Vec<Call> {
    let all = RangeRequest {
        key: keys[0].clone(),
        range_end: after(&keys[keys.len() - 1]),
        ..Default::default()
    };
    let limit = i64::try_from(random.random_range(1..=keys.len())).expect("a small number");
    let revision = random.random_range(oldest..=newest);
    let (sort_order, sort_target) =
        *[(0, 0), (2, 0), (1, 1), (2, 1), (1, 2), (2, 2), (0, 3), (2, 3), (1, 4), (2, 4)]
            .choose(random)
            .expect("some");
    let recent = random.random_range(oldest..=newest);
    vec![
        all.clone().into(),
        RangeRequest { revision, limit, serializable: true, ..all.clone() }.into(),
        RangeRequest { keys_only: true, sort_order, sort_target, ..all.clone() }.into(),
        RangeRequest { sort_order, sort_target, limit, ..all.clone() }.into(),
        RangeRequest { count_only: true, revision, ..all.clone() }.into(),
        RangeRequest { min_mod_revision: recent, ..all.clone() }.into(),
        RangeRequest { max_create_revision: recent, limit, revision, ..all.clone() }.into(),
        Call::RangeStream(RangeRequest { revision, ..all.clone() }),
        Call::RangeStream(RangeRequest { limit, ..all }),
    ]
}
