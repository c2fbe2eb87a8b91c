//! Generates random requests, either about a few keys, so that they often concern the same one, or
//! about very many.

use crate::conformance::build::{Op, grant, txn};
use crate::conformance::call::Call;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rusd::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use rusd::pb::etcdserverpb::*;

const KEYS: &[&str] = &["a", "a\0", "aa", "b", "ba", "c", "k/1", "k/2", "k/3", "z"];
const ENDS: &[&str] = &["", "", "\0", "a", "b", "c", "k0", "k/2", "~"];
const VALUES: &[&str] = &["", "1", "2", "some longer value", "\0\0"];
/// Longer than any test runs.
const LEASE_SECS: i64 = 100_000;
const LEASES: &[i64] = &[0, 0, 0, 1, 2, 3, 99];

/// Generates requests from a seed.
pub struct Generator {
    rng: StdRng,
    /// The keys that requests are about, in order.
    keys: Vec<Bytes>,
    /// Most ranges end at most this many keys after their first one; 0 = anywhere.
    reach: usize,
    /// The newest revision seen in a response.
    pub revision: i64,
    /// The oldest revision that is usually asked for, when there are many keys. With a few keys it
    /// is one of the last twenty.
    pub oldest: i64,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let keys = KEYS.iter().map(|key| Bytes::from(*key)).collect();
        Self { rng: StdRng::seed_from_u64(seed), keys, reach: 0, revision: 1, oldest: 0 }
    }

    /// A generator for many keys, which must be sorted.
    pub fn over(keys: Vec<Bytes>, reach: usize, seed: u64) -> Self {
        Self { keys, reach, ..Self::new(seed) }
    }

    fn one(&mut self, of: &[&'static str]) -> Bytes {
        Bytes::from(*of.choose(&mut self.rng).expect("not empty"))
    }

    fn key(&mut self) -> Bytes {
        self.keys.choose(&mut self.rng).expect("not empty").clone()
    }

    /// The first key and the end of a range, which may be a single key.
    fn span(&mut self, single_percent: u32) -> (Bytes, Bytes) {
        let at = self.rng.random_range(0..self.keys.len());
        let end = if self.chance(single_percent) {
            Bytes::new()
        } else if self.reach == 0 || self.chance(2) {
            self.one(ENDS)
        } else {
            let end = at + self.rng.random_range(0..=self.reach);
            self.keys.get(end).cloned().unwrap_or_else(|| Bytes::from_static(b"\0"))
        };
        (self.keys[at].clone(), end)
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    fn lease(&mut self) -> i64 {
        *LEASES.choose(&mut self.rng).expect("not empty")
    }

    /// Usually no revision, and otherwise mostly one that can be read.
    fn some_revision(&mut self) -> i64 {
        let recent = if self.reach == 0 { (self.revision - 20).max(0) } else { self.oldest };
        match self.rng.random_range(0..10) {
            0..6 => 0,
            6..9 => self.rng.random_range(recent..=self.revision),
            _ => self.rng.random_range(-2..=self.revision + 3),
        }
    }

    fn filter(&mut self) -> i64 {
        if self.chance(90) { 0 } else { self.rng.random_range(-1..=self.revision + 1) }
    }

    fn limit(&mut self) -> i64 {
        match self.rng.random_range(0..10) {
            0..6 => 0,
            6 => i64::try_from(self.reach).expect("a small number") / 2,
            _ => self.rng.random_range(-1..6),
        }
    }

    /// A range, sometimes with options of any kind.
    pub fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.span(40);
        RangeRequest {
            key,
            range_end,
            revision: self.some_revision(),
            limit: self.limit(),
            sort_order: if self.chance(60) { 0 } else { self.rng.random_range(0..3) },
            sort_target: if self.chance(60) { 0 } else { self.rng.random_range(0..5) },
            serializable: self.chance(30),
            keys_only: self.chance(15),
            count_only: self.chance(10),
            min_mod_revision: self.filter(),
            max_mod_revision: self.filter(),
            min_create_revision: self.filter(),
            max_create_revision: self.filter(),
        }
    }

    fn put(&mut self) -> PutRequest {
        PutRequest {
            key: self.key(),
            value: self.one(VALUES),
            lease: self.lease(),
            prev_kv: self.chance(30),
            ignore_value: self.chance(7),
            ignore_lease: self.chance(7),
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.span(60);
        DeleteRangeRequest { key, range_end, prev_kv: self.chance(30) }
    }

    fn compare(&mut self) -> Compare {
        let number = self.rng.random_range(-1..=self.revision + 1);
        let (target, union) = match self.rng.random_range(0..5) {
            0 => (CompareTarget::Version, TargetUnion::Version(number % 4)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(number)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(number)),
            3 => (CompareTarget::Lease, TargetUnion::Lease(self.lease())),
            _ => (CompareTarget::Value, TargetUnion::Value(self.one(VALUES))),
        };
        let (key, range_end) = self.span(70);
        Compare {
            result: self.rng.random_range(0..4),
            target: target as i32,
            key,
            range_end,
            target_union: Some(union),
        }
    }

    fn op(&mut self, depth: u32) -> RequestOp {
        match self.rng.random_range(0..10) {
            0..3 => self.range().op(),
            3..7 => self.put().op(),
            7..9 => self.delete().op(),
            _ if depth > 0 => self.txn(depth - 1).op(),
            _ => self.range().op(),
        }
    }

    /// A transaction with up to `depth` levels of nested ones.
    pub fn txn(&mut self, depth: u32) -> TxnRequest {
        let mut count = |most| self.rng.random_range(0..=most);
        let (compares, success, failure) = (count(2), count(3), count(3));
        let compares = (0..compares).map(|_| self.compare()).collect();
        let success = (0..success).map(|_| self.op(depth)).collect();
        let failure = (0..failure).map(|_| self.op(depth)).collect();
        txn(compares, success, failure)
    }

    /// Any request.
    pub fn call(&mut self) -> Call {
        match self.rng.random_range(0..1000) {
            0..300 => self.put().into(),
            300..400 => self.delete().into(),
            400..550 => self.range().into(),
            550..600 => {
                Call::RangeStream(RangeRequest { sort_order: 0, sort_target: 0, ..self.range() })
            }
            600..900 => self.txn(2).into(),
            900..930 => HashKvRequest { revision: self.some_revision() }.into(),
            930..945 => {
                CompactionRequest { revision: self.compacted_revision(), physical: true }.into()
            }
            945..970 => grant(self.lease().max(1), LEASE_SECS).into(),
            970..980 => LeaseRevokeRequest { id: self.lease() }.into(),
            980..995 => LeaseTimeToLiveRequest { id: self.lease(), keys: true }.into(),
            _ => Call::KeepAlive(self.lease()),
        }
    }

    /// A revision near the current one, but never 0. etcd accepts 0 for the first compaction and
    /// then caches a hash "of revision 0". From then on it returns this hash for every request for
    /// the current revision, which is 0 in the request, whatever is written later.
    fn compacted_revision(&mut self) -> i64 {
        match self.revision - self.rng.random_range(-1..12) {
            0 => 1,
            revision => revision,
        }
    }

    /// A watch that begins now, or at a revision that won't be compacted.
    pub fn watch(&mut self, from: i64) -> WatchCreateRequest {
        let (key, range_end) = self.span(30);
        WatchCreateRequest {
            key,
            range_end,
            start_revision: if self.chance(50) {
                0
            } else {
                self.rng.random_range(from..=self.revision + 10)
            },
            filters: if self.chance(70) { vec![] } else { vec![self.rng.random_range(0..2)] },
            prev_kv: self.chance(50),
            ..Default::default()
        }
    }
}
