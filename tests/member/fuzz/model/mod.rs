//! Reference model of etcd's store, as simple as possible: it keeps all versions of all keys, and
//! has no index.
//!
//! It only knows etcd's messages, and nothing of the commands in rusd's log.

mod txn;
mod validate;

use bytes::Bytes;
use prost::Message;
use rusd::pb::etcdserverpb as pb;
use rusd::pb::mvccpb::KeyValue;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
pub const KEY_NOT_FOUND: &str = "etcdserver: key not found";
pub const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
const LEASE_EXISTS: &str = "etcdserver: lease already exists";
const TTL_TOO_LARGE: &str = "etcdserver: too large lease TTL";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const CORRUPT: &str = "etcdserver: corrupt cluster";

/// A response, or the error message.
pub type ModelResult<T> = Result<T, &'static str>;

/// One change of one key.
#[derive(Clone, Debug)]
struct Version {
    main: i64,
    sub: i64,
    /// The key-value after a put; `None` if the key was deleted.
    put: Option<KeyValue>,
}

/// The reference model.
#[derive(Clone, Debug)]
pub struct Model {
    versions: BTreeMap<Bytes, Vec<Version>>,
    pub revision: i64,
    pub compacted: i64,
    /// The granted TTL of each lease, by its id.
    pub leases: BTreeMap<i64, i64>,
    /// The alarms that are on, as (type, member).
    pub alarms: BTreeSet<(i32, u64)>,
    /// How many bytes keys may hold that begin with these prefixes.
    pub limits: BTreeMap<Bytes, u64>,
}

impl Default for Model {
    fn default() -> Self {
        let (versions, leases, alarms, limits) = Default::default();
        Self { versions, revision: 1, compacted: -1, leases, alarms, limits }
    }
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

pub fn within(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    if end.is_empty() { key == start } else { key >= start && (end == [0] || key < end) }
}

/// The changes of one entry. They have the same revision, and later operations of the
/// entry see them.
#[derive(Default)]
struct Changes {
    count: i64,
}

impl Model {
    fn get(&self, key: &[u8], at: i64) -> Option<&KeyValue> {
        self.versions.get(key)?.iter().rev().find(|version| version.main <= at)?.put.as_ref()
    }

    fn keys(&self, start: &[u8], end: &[u8], at: i64) -> Vec<KeyValue> {
        if end.is_empty() {
            return self.get(start, at).cloned().into_iter().collect();
        }
        let found = self
            .versions
            .range::<[u8], _>((Included(start), Unbounded))
            .take_while(|(key, _)| within(key, start, end));
        found.filter_map(|(key, _)| self.get(key, at)).cloned().collect()
    }

    /// All keys that exist.
    pub fn all(&self) -> Vec<KeyValue> {
        self.keys(&[], &[0], i64::MAX)
    }

    fn is_on(&self, kind: pb::AlarmType) -> bool {
        self.alarms.iter().any(|(on, _)| *on == kind as i32)
    }

    /// Refuses what the active alarms forbid. `puts` says whether the request writes a value.
    fn guard(&self, puts: bool) -> ModelResult<()> {
        match () {
            () if self.is_on(pb::AlarmType::Corrupt) => Err(CORRUPT),
            () if puts && self.is_on(pb::AlarmType::Nospace) => Err(NO_SPACE),
            () => Ok(()),
        }
    }

    /// Rejects a change that grows a prefix beyond its size limit. `change` is tried on a copy.
    fn fits(&self, change: impl FnOnce(&mut Self)) -> ModelResult<()> {
        if self.limits.is_empty() {
            return Ok(());
        }
        let mut after = self.clone();
        change(&mut after);
        let size = |model: &Self, prefix: &[u8]| {
            let all = model.all().into_iter().filter(|kv| kv.key.starts_with(prefix));
            all.map(|kv| (kv.key.len() + kv.value.len()) as u64).sum::<u64>()
        };
        let is_full = |(prefix, most): (&Bytes, &u64)| {
            size(&after, prefix) > *most && size(&after, prefix) > size(self, prefix)
        };
        if self.limits.iter().any(is_full) { Err(NO_SPACE) } else { Ok(()) }
    }

    fn record(&mut self, key: &Bytes, put: Option<KeyValue>, changes: &mut Changes) {
        let version = Version { main: self.revision + 1, sub: changes.count, put };
        self.versions.entry(key.clone()).or_default().push(version);
        changes.count += 1;
    }

    fn publish(&mut self, changes: &Changes) -> i64 {
        self.revision += i64::from(changes.count > 0);
        self.revision
    }

    /// Serves a range. `current` is the revision that a request without one reads at.
    fn range_at(&self, request: &pb::RangeRequest, current: i64) -> ModelResult<pb::RangeResponse> {
        let at = if request.revision <= 0 { current } else { request.revision };
        if at > current {
            return Err(FUTURE);
        }
        if at < self.compacted {
            return Err(COMPACTED);
        }
        let mut kvs = self.keys(&request.key, &request.range_end, at);
        let count = kvs.len() as i64;
        if request.count_only {
            return Ok(pb::RangeResponse { header: header(current), count, ..Default::default() });
        }
        let limit =
            usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let bounds = (
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        );
        let default_order =
            request.sort_order == 0 || (request.sort_order == 1 && request.sort_target == 0);
        if bounds == (0, 0, 0, 0) && default_order {
            kvs.truncate(limit.saturating_add(1));
        }
        let least = |bound: i64, revision: i64| bound == 0 || revision >= bound;
        let most = |bound: i64, revision: i64| bound == 0 || revision <= bound;
        kvs.retain(|kv| least(bounds.0, kv.mod_revision) && most(bounds.1, kv.mod_revision));
        kvs.retain(|kv| least(bounds.2, kv.create_revision) && most(bounds.3, kv.create_revision));
        match request.sort_target {
            0 => {}
            1 => kvs.sort_by_key(|kv| kv.version),
            2 => kvs.sort_by_key(|kv| kv.create_revision),
            3 => kvs.sort_by_key(|kv| kv.mod_revision),
            _ => kvs.sort_by(|a, b| a.value.cmp(&b.value)),
        }
        if request.sort_order == 2 {
            // Keys that are equal in the sorted field keep their order.
            kvs = descending(kvs, request.sort_target);
        }
        let more = kvs.len() > limit;
        kvs.truncate(limit);
        if request.keys_only {
            for kv in &mut kvs {
                kv.value = Bytes::new();
            }
        }
        Ok(pb::RangeResponse { header: header(current), kvs, more, count })
    }

    pub fn range(&self, request: &pb::RangeRequest) -> ModelResult<pb::RangeResponse> {
        validate::range(request)?;
        self.range_at(request, self.revision)
    }

    /// Checks that the lease exists, and that the key exists if the put keeps its value or lease.
    fn may_put(&self, request: &pb::PutRequest) -> ModelResult<()> {
        if request.lease != 0 && !self.leases.contains_key(&request.lease) {
            return Err(LEASE_NOT_FOUND);
        }
        let keeps = request.ignore_value || request.ignore_lease;
        if keeps && self.get(&request.key, i64::MAX).is_none() {
            Err(KEY_NOT_FOUND)
        } else {
            Ok(())
        }
    }

    fn put_in(&mut self, request: &pb::PutRequest, changes: &mut Changes) -> pb::PutResponse {
        let before = self.get(&request.key, i64::MAX).cloned();
        let main = self.revision + 1;
        let kept = before.clone().unwrap_or_default();
        let kv = KeyValue {
            key: request.key.clone(),
            value: if request.ignore_value { kept.value } else { request.value.clone() },
            lease: if request.ignore_lease { kept.lease } else { request.lease },
            create_revision: before.as_ref().map_or(main, |kv| kv.create_revision),
            mod_revision: main,
            version: kept.version + 1,
        };
        self.record(&request.key, Some(kv), changes);
        pb::PutResponse { header: header(main), prev_kv: before.filter(|_| request.prev_kv) }
    }

    pub fn put(&mut self, request: &pb::PutRequest) -> ModelResult<pb::PutResponse> {
        validate::put(request)?;
        self.guard(true)?;
        self.may_put(request)?;
        self.fits(|model| drop(model.put_in(request, &mut Changes::default())))?;
        let mut changes = Changes::default();
        let response = self.put_in(request, &mut changes);
        self.publish(&changes);
        Ok(response)
    }

    fn delete_in(
        &mut self,
        request: &pb::DeleteRangeRequest,
        changes: &mut Changes,
    ) -> pb::DeleteRangeResponse {
        let gone = self.keys(&request.key, &request.range_end, i64::MAX);
        gone.iter().for_each(|kv| self.record(&kv.key, None, changes));
        let deleted = gone.len() as i64;
        let revision = self.revision + i64::from(changes.count > 0);
        pb::DeleteRangeResponse {
            header: header(revision),
            deleted,
            prev_kvs: if request.prev_kv { gone } else { Vec::new() },
        }
    }

    pub fn delete_range(
        &mut self,
        request: &pb::DeleteRangeRequest,
    ) -> ModelResult<pb::DeleteRangeResponse> {
        validate::delete(request)?;
        self.guard(false)?;
        let mut changes = Changes::default();
        let response = self.delete_in(request, &mut changes);
        self.publish(&changes);
        Ok(response)
    }

    pub fn compact(
        &mut self,
        request: &pb::CompactionRequest,
    ) -> ModelResult<pb::CompactionResponse> {
        self.guard(false)?;
        match request.revision {
            revision if revision <= self.compacted => return Err(COMPACTED),
            revision if revision > self.revision => return Err(FUTURE),
            revision => self.compacted = revision,
        }
        Ok(pb::CompactionResponse { header: header(self.revision) })
    }

    pub fn grant(
        &mut self,
        request: &pb::LeaseGrantRequest,
    ) -> ModelResult<pb::LeaseGrantResponse> {
        self.guard(true)?;
        if request.ttl > 9_000_000_000 {
            return Err(TTL_TOO_LARGE);
        }
        if self.leases.contains_key(&request.id) {
            return Err(LEASE_EXISTS);
        }
        self.leases.insert(request.id, request.ttl);
        Ok(pb::LeaseGrantResponse {
            header: header(self.revision),
            id: request.id,
            ttl: request.ttl,
            error: String::new(),
        })
    }

    /// The keys that are attached to a lease.
    pub fn leased(&self, id: i64) -> Vec<Bytes> {
        self.all().into_iter().filter(|kv| kv.lease == id).map(|kv| kv.key).collect()
    }

    pub fn revoke(
        &mut self,
        request: &pb::LeaseRevokeRequest,
    ) -> ModelResult<pb::LeaseRevokeResponse> {
        self.guard(false)?;
        self.leases.remove(&request.id).ok_or(LEASE_NOT_FOUND)?;
        let mut changes = Changes::default();
        // A key may hold the id of a lease that is gone. But if the lease exists, the key is
        // attached to it.
        self.leased(request.id).iter().for_each(|key| self.record(key, None, &mut changes));
        Ok(pb::LeaseRevokeResponse { header: header(self.publish(&changes)) })
    }

    pub fn alarm(&mut self, request: &pb::AlarmRequest) -> ModelResult<pb::AlarmResponse> {
        let alarm = (request.alarm, request.member_id);
        let touched = match request.action {
            1 if request.alarm != 0 => {
                self.alarms.insert(alarm);
                true
            }
            2 => self.alarms.remove(&alarm),
            _ => false,
        };
        let alarms = if touched {
            vec![pb::AlarmMember { member_id: request.member_id, alarm: request.alarm }]
        } else {
            Vec::new()
        };
        Ok(pb::AlarmResponse { header: header(self.revision), alarms })
    }

    /// All changes since the compact revision in order, as a watcher sees them: key, value (`None`
    /// for a delete), revision.
    pub fn events(&self) -> Vec<(Bytes, Option<Bytes>, i64)> {
        let mut events = self.all_events();
        events.retain(|event| event.2 > self.compacted);
        events
    }

    /// All changes since the beginning.
    pub fn all_events(&self) -> Vec<(Bytes, Option<Bytes>, i64)> {
        self.changes()
            .into_iter()
            .map(|(key, version)| (key, version.put.map(|kv| kv.value), version.main))
            .collect()
    }

    fn changes(&self) -> Vec<(Bytes, Version)> {
        let each = |(key, versions): (&Bytes, &Vec<Version>)| {
            versions.iter().map(|version| (key.clone(), version.clone())).collect::<Vec<_>>()
        };
        let mut changes: Vec<_> = self.versions.iter().flat_map(each).collect();
        changes.sort_by_key(|(_, version)| (version.main, version.sub));
        changes
    }

    /// etcd's HashKV of the newest revision: the crc32c of everything that etcd's store holds after
    /// the compaction.
    pub fn hash(&self) -> u32 {
        let newest = |key: &Bytes, upto: i64| {
            self.versions[key]
                .iter()
                .rev()
                .find(|version| version.main <= upto)
                .map(|found| (found.main, found.sub))
        };
        let anything_lives = !self.all().is_empty();
        let mut hash = crc32c::crc32c(b"key");
        for (key, version) in self.changes() {
            let at = (version.main, version.sub);
            let compacted = version.main <= self.compacted;
            let erased = compacted
                && (newest(&key, self.compacted) != Some(at)
                    || (version.put.is_none() && version.main < self.compacted));
            let kept = !anything_lives
                || (newest(&key, self.revision) == Some(at) && version.put.is_some());
            let tombstone_there = version.put.is_none() && version.main == self.compacted;
            if erased || (compacted && !kept) || tombstone_there {
                continue;
            }
            let mark: &[u8] = if version.put.is_none() { b"t" } else { b"" };
            let kv = version.put.unwrap_or(KeyValue { key, ..Default::default() });
            for part in [
                &version.main.to_be_bytes()[..],
                b"_",
                &version.sub.to_be_bytes(),
                mark,
                &kv.encode_to_vec(),
            ] {
                hash = crc32c::crc32c_append(hash, part);
            }
        }
        hash
    }
}

fn descending(mut kvs: Vec<KeyValue>, target: i32) -> Vec<KeyValue> {
    match target {
        0 => kvs.reverse(),
        1 => kvs.sort_by_key(|kv| std::cmp::Reverse(kv.version)),
        2 => kvs.sort_by_key(|kv| std::cmp::Reverse(kv.create_revision)),
        3 => kvs.sort_by_key(|kv| std::cmp::Reverse(kv.mod_revision)),
        _ => kvs.sort_by(|a, b| b.value.cmp(&a.value)),
    }
    kvs
}
