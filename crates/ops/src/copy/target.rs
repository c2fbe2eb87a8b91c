//! Writes to the target. Each transaction also writes the record, and requires that neither the
//! record nor the owner key has changed. That gives three guarantees:
//!
//! - The record always describes the keys, wherever the copier is killed.
//! - A copier cannot write after another one has claimed the range.
//! - A transaction whose response was lost cannot be applied after a later one.

use super::guard::{self, Guard};
use super::side::Side;
use super::space::{self, Space};
use super::{RETRY_DELAY, Step, Stop};
use crate::kv::copy_record::{BOOKKEEPING, RECORDS, Record, owner_key, record_key};
use crate::kv::range::KeyRange;
use crate::undo::write::is_too_large;
use prost::Message;
use rusd_client::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use rusd_client::pb::request_op::Request;
use rusd_client::pb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};
use rusd_ctl::client::{RpcError, TOO_MANY_OPS, method, prefix_end};
use rusd_gocompat::quote;
use tokio::time::{Instant, sleep};

/// A larger transaction of the source is split. etcd recommends no larger requests.
const TXN_BYTES_MAX: usize = 10 << 20;
/// What fits into the default of `--max-request-bytes`, beside the record and the compares.
const DEFAULT_TXN_BYTES: usize = (3 << 19) - 4096;
/// Independent changes are combined up to this size. Larger transactions would delay other clients.
const BATCH: TxnLimit = TxnLimit { ops: 500, bytes: 1 << 20 };
/// A batch may have this size before the room is known, or if there is little.
const UNCHECKED_BYTES: u64 = 256 << 10;
/// Roughly what a key takes in a store beside its name and value.
const KEY_OVERHEAD_BYTES: u64 = 64;
/// How often the last transaction is sent. Writers may be waiting for it.
const FINISH_ATTEMPTS: u32 = 5;
/// What is known if the last transaction has had no response.
pub const UNFINISHED: &str = "All keys are copied, but the target may or may not still be a \
    mirror. `rusd copy --promote --dry-run` shows which";

/// The size of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct TxnLimit {
    pub ops: usize,
    pub bytes: usize,
}

/// A range on the target that this copier has claimed.
pub struct Target<'a> {
    pub side: &'a Side<'a>,
    pub prefix: &'a [u8],
    pub record: Record,
    /// Whether the range had no keys when it was claimed.
    pub was_empty: bool,
    space: Space,
    /// The revisions at which the record and the owner key were written last.
    pub written_at: i64,
    claimed_at: i64,
    pub committed_at: Instant,
    /// Lowered when the target rejects a request as too large.
    max_bytes: usize,
    /// Watches for other writers, if that is wanted.
    guard: Option<Guard<'a>>,
}

/// The record of a range, as it was found before the claim.
pub struct Found {
    pub record: Option<Record>,
    /// The revision at which it was created; 0 without one.
    created_at: i64,
    /// The revision of the last claim; 0 without one.
    claimed_at: i64,
    /// Whether the plan relies on the range having no keys.
    pub is_empty: bool,
    /// The target's revision before it was read.
    pub read_at: i64,
}

/// Reads the record of a range.
///
/// # Errors
/// Another copy covers a part of the range.
pub async fn find(side: &Side<'_>, prefix: &[u8]) -> Step<Found> {
    let read_at = side.revision().await?;
    let claimed_at = side.get(&owner_key(prefix), 0).await?.map_or(0, |kv| kv.mod_revision);
    let mut found = Found { record: None, created_at: 0, claimed_at, is_empty: false, read_at };
    let mut records = side.list_bookkeeping(RECORDS);
    while let Some(kv) = records.next().await? {
        let other = kv.key.strip_prefix(RECORDS).unwrap_or_default();
        if other == prefix {
            found.record = Some(Record::read(&kv)?);
            found.created_at = kv.create_revision;
        } else if other.starts_with(prefix) || prefix.starts_with(other) {
            return Err(Stop::Refused(format!(
                "the target has an unfinished copy of {}, which overlaps this one. Give the same \
                 --prefix, or end that copy with --promote or --abandon",
                KeyRange::prefixed(other).described
            )));
        }
    }
    Ok(found)
}

impl<'a> Target<'a> {
    /// Becomes the only writer of the range. A `fresh` record replaces the one that was found.
    pub async fn claim(
        side: &'a Side<'a>,
        prefix: &'a [u8],
        found: &Found,
        fresh: Option<Record>,
    ) -> Step<Self> {
        if found.record.as_ref().is_some_and(Record::is_mirror) {
            space::relieve(side).await?;
        }
        let created = |result: CompareResult, key: &[u8], end: Vec<u8>, revision| Compare {
            result: result.into(),
            target: CompareTarget::Create.into(),
            key: key.to_vec(),
            range_end: end,
            target_union: Some(TargetUnion::CreateRevision(revision)),
        };
        let mut success = vec![put(owner_key(prefix), Vec::new(), 0)];
        success.extend(fresh.map(|record| put(record_key(prefix), record.encode_to_vec(), 0)));
        let mut compare = vec![
            // A claim whose response was lost must not be applied after the next one.
            unchanged(owner_key(prefix), found.claimed_at),
            created(CompareResult::Equal, &record_key(prefix), Vec::new(), found.created_at),
            created(CompareResult::Less, RECORDS, prefix_end(RECORDS), found.read_at + 1),
        ];
        if found.is_empty {
            let KeyRange { key, end, .. } = side.keys;
            compare.push(created(CompareResult::Less, key, end.clone(), found.read_at + 1));
        }
        let request = TxnRequest { compare, success, failure: Vec::new() };
        let response: TxnResponse = side.call(method::TXN, &request).await?;
        if !response.succeeded {
            return Err(Stop::Retry("the target has changed since the plan was made".into()));
        }
        Ok(Self {
            side,
            prefix,
            record: Record::default(),
            was_empty: found.is_empty,
            space: Space::new(found.read_at),
            written_at: 0,
            committed_at: Instant::now(),
            claimed_at: response.header.unwrap_or_default().revision,
            max_bytes: TXN_BYTES_MAX,
            guard: None,
        })
    }

    /// Reads the record. It must be called after the claim, and after each failure.
    pub async fn reload(&mut self) -> Step {
        self.guard = None;
        let keys = [owner_key(self.prefix), record_key(self.prefix)];
        let found = self.side.read(&[&keys[0], &keys[1]], 0).await;
        match &found.map_err(|failure| self.side.stop(failure))?[..] {
            [Some(owner), Some(record)] if owner.mod_revision == self.claimed_at => {
                self.record = Record::read(record)?;
                self.written_at = record.mod_revision;
                Ok(())
            }
            _ => Err(taken_over()),
        }
    }

    /// The largest transaction. Nested transactions share the operations that their parent leaves
    /// unused, so 4,032 changes fit into the default limit of 128.
    pub fn limit(&self) -> TxnLimit {
        let max_ops = self.side.cluster.max_txn_ops.get();
        let half = max_ops / 2;
        let ops = (half.saturating_sub(1) * half).max(max_ops.saturating_sub(1)).max(1);
        TxnLimit { ops, bytes: self.max_bytes }
    }

    /// The size up to which independent changes are combined.
    pub fn batch_limit(&self) -> TxnLimit {
        let limit = self.limit();
        TxnLimit { ops: limit.ops.min(BATCH.ops), bytes: limit.bytes.min(BATCH.bytes) }
    }

    /// Applies independent changes in as many transactions as they need. The record stays as it
    /// is, so it must also be true while only some of them are applied.
    pub async fn commit_all(&mut self, ops: Vec<RequestOp>) -> Step {
        let limit = self.batch_limit();
        let mut batch = Vec::new();
        let (mut bytes, mut stored) = (0, 0);
        for op in ops {
            let (size, growth) = (op.encoded_len(), self.growth(&op));
            let is_full = batch.len() == limit.ops
                || bytes + size > limit.bytes
                || stored + growth > self.space.credit.max(UNCHECKED_BYTES);
            if !batch.is_empty() && is_full {
                self.commit(std::mem::take(&mut batch)).await?;
                (bytes, stored) = (0, 0);
            }
            (bytes, stored) = (bytes + size, stored + growth);
            batch.push(op);
        }
        if batch.is_empty() { Ok(()) } else { self.commit(batch).await }
    }

    /// What an operation may add to the target's size.
    fn growth(&self, op: &RequestOp) -> u64 {
        let Some(Request::RequestPut(put)) = &op.request else { return 0 };
        // A copy that has stopped short of the quota must still be able to end.
        if put.key.starts_with(BOOKKEEPING) {
            return 0;
        }
        let value =
            if put.ignore_value { self.record.largest_bytes } else { put.value.len() as u64 };
        put.key.len() as u64 + value + KEY_OVERHEAD_BYTES
    }

    /// Makes sure that the target has room. A restore never compacts the cluster's own history.
    async fn reserve(&mut self, ops: &[RequestOp]) -> Step {
        let bytes = ops.iter().map(|op| self.growth(op)).sum();
        // A mirror that has stopped short of the quota must still be able to get real leases.
        let is_urgent = ops.iter().all(|op| matches!(&op.request, Some(Request::RequestPut(put)) if put.ignore_value && !put.ignore_lease));
        let reserved = self.space.reserve(self.side, bytes, is_urgent).await;
        if matches!(reserved, Err(Stop::Full(_))) && self.record.is_mirror() {
            self.compact(self.written_at, true).await?;
            return self.space.reserve(self.side, bytes, is_urgent).await;
        }
        reserved
    }

    /// Compacts a mirror, if that is due.
    pub async fn trim_history(&mut self) -> Step {
        let Some(revision) = self.space.due_compaction(self.written_at) else { return Ok(()) };
        self.compact(revision, false).await
    }

    async fn compact(&mut self, revision: i64, physical: bool) -> Step {
        // The guard must have passed what is compacted.
        self.check_guard(Some(revision)).await?;
        self.check_claim().await?;
        self.side.compact_if_alone(revision, physical).await.map(drop)
    }

    /// Fails if another command has taken the range.
    pub async fn check_claim(&self) -> Step {
        let owner = self.side.get(&owner_key(self.prefix), 0).await?;
        if owner.is_some_and(|kv| kv.mod_revision == self.claimed_at) {
            Ok(())
        } else {
            Err(taken_over())
        }
    }

    /// Applies changes and writes `self.record`, atomically.
    pub async fn commit(&mut self, ops: Vec<RequestOp>) -> Step {
        self.reserve(&ops).await?;
        let record = put(record_key(self.prefix), self.record.encode_to_vec(), 0);
        self.send(record, ops).await?;
        if let Some(guard) = &mut self.guard {
            guard.note_commit(self.written_at);
        }
        self.check_guard(None).await
    }

    /// Fails if the range has changed since the record was written. From then on, each commit also
    /// checks for other writers.
    pub async fn start_guard(&mut self) -> Step {
        if !self.record.foreign_key.is_empty() {
            return Err(foreign_write(&self.record));
        }
        match guard::start(self.side, self.written_at, self.record.has_real_leases).await? {
            (_, Some(key)) => return self.refuse_foreign(key).await,
            (guard, None) => self.guard = Some(guard),
        }
        Ok(())
    }

    /// Waits until the guard has seen the last commit. No later deletion is taken for an expiry.
    pub async fn settle_guard(&mut self) -> Step {
        self.check_guard(Some(self.written_at)).await?;
        if let Some(guard) = &mut self.guard {
            guard.allows_deletions = false;
        }
        Ok(())
    }

    /// Fails if the guard has seen another writer. With a revision, it first waits until the guard
    /// has seen everything up to it.
    pub async fn check_guard(&mut self, revision: Option<i64>) -> Step {
        let Some(guard) = &mut self.guard else { return Ok(()) };
        let Some(key) = guard.foreign_key(revision).await? else { return Ok(()) };
        if self.record.has_real_leases && self.side.get(&key, 0).await?.is_none() {
            return Err(Stop::Retry("a lease has expired on the target".into()));
        }
        self.refuse_foreign(key).await
    }

    /// Records that someone else has changed a key, and stops. If that was another copier, or a
    /// transaction of this one whose response was lost, the record cannot be written, and the
    /// error says so instead.
    pub async fn refuse_foreign(&mut self, key: Vec<u8>) -> Step {
        // The record in memory may describe changes that are not written yet.
        let written_at = self.written_at;
        self.reload().await?;
        self.written_at = written_at;
        self.record.foreign_key = key;
        let record = put(record_key(self.prefix), self.record.encode_to_vec(), 0);
        self.send(record, Vec::new()).await?;
        Err(foreign_write(&self.record))
    }

    /// Removes the bookkeeping. From then on the keys belong to the target's clients.
    pub async fn finish(&mut self) -> Step {
        let work = self.record.work_prefix();
        let others =
            vec![delete(owner_key(self.prefix)), delete_range(work.clone(), prefix_end(&work))];
        let has_keys = self.record.revision > 0 && !self.record.newest_key.is_empty();
        let mut attempts = 0;
        loop {
            let sent = self.send(delete(record_key(self.prefix)), others.clone()).await;
            let Err(stop) = sent else { return Ok(()) };
            // The response may be lost. Only a copier that has finished removes the record.
            let record = self.side.get(&record_key(self.prefix), 0).await;
            attempts += 1;
            match (record, stop) {
                // The first request had a response, so another command has removed it.
                (_, stop @ Stop::Refused(_)) if attempts == 1 => return Err(stop),
                // `--abandon` removes the record too, but with the keys.
                (Ok(None), _) if has_keys && self.side.count(0).await? == 0 => {
                    return Err(taken_over());
                }
                (Ok(None), _) => return Ok(()),
                (_, Stop::Retry(_)) if attempts < FINISH_ATTEMPTS => sleep(RETRY_DELAY).await,
                (Err(_), Stop::Retry(reason)) => {
                    return Err(Stop::Failed(format!("{reason}. {UNFINISHED}")));
                }
                (_, stop) => return Err(stop),
            }
        }
    }

    async fn send(&mut self, first: RequestOp, ops: Vec<RequestOp>) -> Step {
        let count = ops.len();
        let request = TxnRequest {
            compare: vec![
                unchanged(owner_key(self.prefix), self.claimed_at),
                unchanged(record_key(self.prefix), self.written_at),
            ],
            success: nest(first, ops, self.side.cluster.max_txn_ops.get()),
            failure: Vec::new(),
        };
        let bytes = request.encoded_len();
        self.side.pace(bytes).await;
        match self.side.try_call::<_, TxnResponse>(method::TXN, &request).await {
            Ok(response) if response.succeeded => {
                self.written_at = response.header.unwrap_or_default().revision;
                self.committed_at = Instant::now();
                Ok(())
            }
            Ok(_) => {
                self.reload().await?;
                Err(Stop::Retry("the target has applied a write whose response was lost".into()))
            }
            Err(failure) if is_too_large(&failure) => Err(self.shrink(&failure, count, bytes)),
            Err(failure) => Err(self.side.stop(failure)),
        }
    }

    /// Lowers the limits after the target has rejected `count` changes.
    fn shrink(&mut self, failure: &RpcError, count: usize, bytes: usize) -> Stop {
        let max_ops = &self.side.cluster.max_txn_ops;
        if count <= 1 || max_ops.get() <= 2 {
            return Stop::Failed(format!(
                "the target rejects a request of {bytes} bytes with one key: {}. Raise its \
                 --max-request-bytes or --max-txn-ops",
                failure.reason()
            ));
        }
        if failure.is(TOO_MANY_OPS) {
            max_ops.set(max_ops.get() / 2);
        } else if self.max_bytes.min(bytes) > DEFAULT_TXN_BYTES {
            self.max_bytes = DEFAULT_TXN_BYTES;
        } else {
            self.max_bytes = self.max_bytes.min(bytes) / 2;
        }
        Stop::Retry(format!("the target needs smaller transactions ({})", failure.reason()))
    }
}

fn taken_over() -> Stop {
    Stop::Refused(
        "this copier has stopped, because another `rusd copy` has taken over the range. That is \
         expected after a cut-over or a promotion. Otherwise the target may have been restored"
            .into(),
    )
}

/// The error for a record with a foreign key.
pub fn foreign_write(record: &Record) -> Stop {
    Stop::Refused(format!(
        "{} was changed on the target, and not by the copier, so clients may be using the target. \
         To keep its keys, run `rusd copy --promote`. To overwrite them, add --replace",
        quote(&record.foreign_key)
    ))
}

fn unchanged(key: Vec<u8>, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key,
        range_end: Vec::new(),
        target_union: Some(TargetUnion::ModRevision(revision)),
    }
}

/// Arranges operations so that no level of the transaction exceeds `max_ops`.
fn nest(first: RequestOp, ops: Vec<RequestOp>, max_ops: usize) -> Vec<RequestOp> {
    let mut outer = vec![first];
    if ops.len() < max_ops {
        outer.extend(ops);
        return outer;
    }
    let mut ops = ops.into_iter().peekable();
    while ops.peek().is_some() {
        let success = ops.by_ref().take((max_ops / 2).max(1)).collect();
        let inner = TxnRequest { success, ..TxnRequest::default() };
        outer.push(RequestOp { request: Some(Request::RequestTxn(inner)) });
    }
    outer
}

pub fn put(key: Vec<u8>, value: Vec<u8>, lease: i64) -> RequestOp {
    let request = PutRequest { key, value, lease, ..PutRequest::default() };
    RequestOp { request: Some(Request::RequestPut(request)) }
}

/// Gives a key a new revision without sending its value. It keeps its lease, unless one is given.
pub fn touch(key: Vec<u8>, lease: Option<i64>) -> RequestOp {
    let request = PutRequest {
        key,
        lease: lease.unwrap_or(0),
        ignore_value: true,
        ignore_lease: lease.is_none(),
        ..PutRequest::default()
    };
    RequestOp { request: Some(Request::RequestPut(request)) }
}

pub fn delete(key: Vec<u8>) -> RequestOp {
    delete_range(key, Vec::new())
}

fn delete_range(key: Vec<u8>, range_end: Vec<u8>) -> RequestOp {
    let request = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
    RequestOp { request: Some(Request::RequestDeleteRange(request)) }
}
