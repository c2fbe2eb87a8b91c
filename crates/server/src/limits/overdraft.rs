//! Lets Kubernetes delete objects under a prefix that is above its size limit.
//!
//! The API server deletes a pod or a namespace in steps. It first adds a deletion mark, and
//! controllers then report their progress in the object. These updates add bytes, so a strict limit
//! would keep a tenant from making room. They get an overdraft:
//!
//! | update of an existing object | why |
//! |---|---|
//! | the new value has a deletion mark | It is a step of a deletion. |
//! | the value is a Lease | Its size varies with the time in it, and the controllers need it. |
//! | the value is encrypted | It may be either of them. |
//!
//! Two bounds apply: the growth of one update, and the growth of the prefix since it was smallest.
//! Each member keeps that size in memory, and forgets it when a limit changes. It does not count
//! the updates that are still in flight, which admission control bounds.

use rusd_kube::Encoding;
use rusd_storage::command::compare::{self, Target};
use rusd_storage::command::{Put, Txn, operation};
use rusd_storage::limits::PrefixMap;
use rusd_storage::mvcc::Store;
use std::sync::atomic::{AtomicU64, Ordering};

/// How much one update may add. The final status of a pod takes about 500 bytes for each container.
const MAX_STEP_BYTES: u64 = 16 << 10;
/// The same for an encrypted value. It is lower, because ordinary updates use it too.
const MAX_ENCRYPTED_STEP_BYTES: u64 = 2 << 10;
/// A prefix may grow by this fraction of its limit, which covers marks on all of its objects.
const OVERDRAFT_DIVISOR: u64 = 16;
/// The overdraft of a small limit.
const MIN_OVERDRAFT_BYTES: u64 = 256 << 10;

/// A size limit, and how far it may be overdrawn.
pub struct SizeLimit {
    pub max_bytes: u64,
    /// The smallest size at which the prefix has needed an overdraft. A limit may be set far below
    /// the present size, so the overdraft cannot be measured from the limit alone.
    smallest_bytes: AtomicU64,
}

impl SizeLimit {
    pub fn new(max_bytes: u64) -> Self {
        Self { max_bytes, smallest_bytes: AtomicU64::new(u64::MAX) }
    }

    /// Whether a prefix of `size` bytes may grow by `growth` bytes.
    fn may_overdraw(&self, size: u64, growth: u64) -> bool {
        let smallest = self.smallest_bytes.fetch_min(size, Ordering::Relaxed).min(size);
        let overdraft = (self.max_bytes / OVERDRAFT_DIVISOR).max(MIN_OVERDRAFT_BYTES);
        size + growth <= smallest.max(self.max_bytes).saturating_add(overdraft)
    }
}

/// Whether a txn needs an overdraft and may have one.
pub fn is_due(limits: &PrefixMap<SizeLimit>, store: &Store, txn: &Txn) -> bool {
    let is_limited = |put: &&Put| limits.of(&put.key).next().is_some();
    let Some(put) = update(txn, store.revision()).filter(is_limited) else { return false };
    let Some(old_bytes) = store.bytes_of(&put.key) else { return false };
    let growth = ((put.key.len() + put.value.len()) as u64).saturating_sub(old_bytes);
    if !(1..=MAX_STEP_BYTES).contains(&growth) {
        return false;
    }
    let mut is_exceeded = false;
    for index in limits.of(&put.key) {
        let (prefix, limit) = limits.at(index);
        let size = store.prefix_total(prefix).sum.bytes;
        if size + growth > limit.max_bytes {
            is_exceeded = true;
            if !limit.may_overdraw(size, growth) {
                return false;
            }
        }
    }
    is_exceeded && serves_deletion(&put.value, growth)
}

/// The put of an update as the API server sends it: a compare-and-swap of one existing key.
///
/// This member must know the `revision` of the guard. Then the value whose size it measures is the
/// only one that the put can replace.
fn update(txn: &Txn, revision: i64) -> Option<&Put> {
    let ([compare], [only]) = (&txn.compare[..], &txn.success[..]) else { return None };
    let Some(operation::Operation::Put(put)) = &only.operation else { return None };
    let Some(Target::ModRevision(guard)) = compare.target else { return None };
    let is_guarded = compare.key == put.key
        && compare.range_end.is_empty()
        && compare.result == compare::Result::Equal as i32
        && (1..=revision).contains(&guard);
    is_guarded.then_some(put)
}

fn serves_deletion(value: &[u8], growth: u64) -> bool {
    if rusd_kube::encoding(value) == Encoding::Encrypted {
        return growth <= MAX_ENCRYPTED_STEP_BYTES;
    }
    rusd_kube::metadata(value).is_ok_and(|object| {
        rusd_kube::is_marked(&object)
            || (object["kind"] == "Lease" && object["apiVersion"] == "coordination.k8s.io/v1")
    })
}

#[test]
fn the_overdraft_is_measured_from_the_smallest_size() {
    const MIB: u64 = 1 << 20;
    let limit = SizeLimit::new(16 * MIB);
    assert!(limit.may_overdraw(100 * MIB, 20), "the limit was set below the size");
    assert!(limit.may_overdraw(101 * MIB - 20, 20));
    assert!(!limit.may_overdraw(101 * MIB - 20, 21));
    assert!(limit.may_overdraw(50 * MIB, 20), "deletions have made room");
    assert!(!limit.may_overdraw(51 * MIB, 20), "the room does not return");
    assert!(limit.may_overdraw(16 * MIB - 10, 20));
    assert!(limit.may_overdraw(17 * MIB - 20, 20) && !limit.may_overdraw(17 * MIB, 20));
}

#[test]
fn only_a_swap_of_a_known_value_is_an_update() {
    use rusd_storage::command::{Compare, Operation};
    let is_update = |result: compare::Result, guard: i64, range_end: &'static str| {
        let compare = Compare {
            result: result as i32,
            key: "a".into(),
            range_end: range_end.into(),
            target: Some(Target::ModRevision(guard)),
        };
        let put = operation::Operation::Put(Put { key: "a".into(), ..Put::default() });
        let success = vec![Operation { operation: Some(put) }];
        update(&Txn { compare: vec![compare], success, ..Txn::default() }, 9).is_some()
    };
    assert!(is_update(compare::Result::Equal, 9, ""));
    assert!(!is_update(compare::Result::Equal, 0, ""), "it creates the key");
    assert!(!is_update(compare::Result::Equal, 10, ""), "that value may have any size");
    assert!(!is_update(compare::Result::Greater, 1, ""));
    assert!(!is_update(compare::Result::Equal, 9, "z"));
}
