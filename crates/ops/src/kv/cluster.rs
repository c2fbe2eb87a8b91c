//! Paginated MVCC reads at fixed revisions, so that concurrent writes do not affect the result.

use super::backoff::is_transient;
use super::range::KeyRange;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use rusd_client::pb::request_op::Request;
use rusd_client::pb::response_op::Response;
use rusd_client::pb::{
    KeyValue, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse,
    RequestOp, StatusRequest, StatusResponse, TxnRequest, TxnResponse, WatchCreateRequest,
};
use rusd_ctl::args::Arg;
use rusd_ctl::client::{COMPACTED, Client, Method, RpcError, TOO_MANY_OPS, Watcher, method};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::settings::Settings;
use rusd_gocompat::format_duration;
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use tonic::Code;

/// Keys per page of a keys-only range request.
const PAGE_KEYS: i64 = 1000;
/// etcd's default for `--max-txn-ops`.
pub const DEFAULT_MAX_TXN_OPS: usize = 128;
/// Capacity of the lease cache. Each lookup costs an RPC.
const MAX_CACHED_LEASES: usize = 100_000;

/// The slowest link that a request must cross, which is 400 kbit/s.
const SLOWEST_BYTES_PER_SEC: f64 = 50_000.0;
/// A link is slow, and not silent, while this much arrives within each timeout.
pub const FLOWING_BYTES: u64 = 32 << 10;
/// A call ends after this many timeouts, even if other responses keep arriving.
const TIMEOUTS_MAX: u32 = 100;
/// Single keys that are read at once, where a transaction is not safe.
const CONCURRENT_READS: usize = 16;

/// A running cluster.
pub struct Cluster {
    pub client: Client,
    pub settings: Settings,
    /// Lowered when the server rejects a transaction for too many operations.
    pub max_txn_ops: Cell<usize>,
    /// Cache of whether each lease is alive.
    leases: RefCell<HashMap<i64, bool>>,
    /// When the largest request in flight has crossed the slowest link.
    sent_by: Cell<Instant>,
    reads_in_transactions: OnceCell<bool>,
}

impl Cluster {
    pub fn new(client: Client, settings: &Settings) -> Self {
        Self {
            client,
            settings: settings.clone(),
            max_txn_ops: Cell::new(DEFAULT_MAX_TXN_OPS),
            leases: RefCell::default(),
            sent_by: Cell::new(Instant::now()),
            reads_in_transactions: OnceCell::new(),
        }
    }

    /// Sends a request. A megabyte takes 16 s at 500 kbit/s, and all calls of the connection wait
    /// behind it. So `--command-timeout` counts only while the link carries no data.
    pub async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: impl Message,
    ) -> Result<A, RpcError> {
        let sending = Duration::from_secs_f64(request.encoded_len() as f64 / SLOWEST_BYTES_PER_SEC);
        let sent_by = Instant::now() + sending;
        self.sent_by.set(self.sent_by.get().max(sent_by));
        let mut call = std::pin::pin!(self.client.call(method, request, None));
        for _ in 0..TIMEOUTS_MAX {
            let (received, began) = (self.client.received_bytes(), Instant::now());
            if let Ok(result) = timeout(self.settings.command_timeout, &mut call).await {
                if self.sent_by.get() == sent_by {
                    self.sent_by.set(began);
                }
                return result;
            }
            let is_sending = self.sent_by.get() > began + self.settings.command_timeout / 2;
            if !is_sending && self.client.received_bytes() - received < FLOWING_BYTES {
                break;
            }
        }
        self.client.fail_over();
        Err(self.client.timed_out())
    }

    /// Before 3.5.7, etcd can crash if a transaction that only reads is cancelled, as by Ctrl-C.
    async fn reads_in_transactions(&self) -> Result<bool, RpcError> {
        let ask = async || match self.call::<StatusResponse>(method::STATUS, StatusRequest {}).await
        {
            Ok(status) => Ok(!is_older(&status.version, [3, 5, 7])),
            // Those releases show their status to every user.
            Err(failure) if !is_transient(&failure) => Ok(true),
            Err(failure) => Err(failure),
        };
        self.reads_in_transactions.get_or_try_init(ask).await.copied()
    }

    /// Returns the current revision. Reads only within `keys`, so it needs no further permission.
    pub async fn current_revision(&self, keys: &KeyRange) -> Outcome<i64> {
        let request = RangeRequest { limit: 1, ..self.page_request(keys.key.clone(), keys, 0) };
        match self.client.range(request, self.settings.deadline()).await {
            Ok(response) => Ok(response.header.map_or(0, |header| header.revision)),
            // This is the first RPC, so a wrong endpoint is more likely than a slow one.
            Err(failure) if failure.is_timeout => {
                let (endpoints, waited) = (
                    self.client.endpoints().join(", "),
                    format_duration(self.settings.command_timeout),
                );
                fail(
                    FAILED,
                    format!("no response from {endpoints} within {waited}: {}", failure.reason()),
                )
            }
            Err(failure) => Err(failure.into()),
        }
    }

    fn page_request(&self, key: Arg, keys: &KeyRange, revision: i64) -> RangeRequest {
        RangeRequest {
            key,
            range_end: keys.end.clone(),
            revision,
            limit: PAGE_KEYS,
            keys_only: true,
            ..RangeRequest::default()
        }
    }

    /// Reads individual keys at a revision; 0 is the current one.
    pub async fn read(
        &self,
        keys: &[&[u8]],
        revision: i64,
    ) -> Result<Vec<Option<KeyValue>>, RpcError> {
        self.read_each(&Vec::from_iter(keys.iter().map(|key| (*key, revision)))).await
    }

    /// Reads individual keys, each at its own revision.
    pub async fn read_each(
        &self,
        keys: &[(&[u8], i64)],
    ) -> Result<Vec<Option<KeyValue>>, RpcError> {
        let range = |&(key, revision): &(&[u8], i64)| RangeRequest {
            key: key.to_vec(),
            revision,
            ..RangeRequest::default()
        };
        if !self.reads_in_transactions().await? {
            let read = |key| self.call::<RangeResponse>(method::RANGE, range(key));
            let responses = stream::iter(keys).map(read).buffered(CONCURRENT_READS);
            return responses.map_ok(|mut response| response.kvs.pop()).try_collect().await;
        }
        let mut found = Vec::with_capacity(keys.len());
        while found.len() < keys.len() {
            let rest = &keys[found.len()..];
            let chunk = &rest[..self.max_txn_ops.get().min(rest.len())];
            let range_op = |key| RequestOp { request: Some(Request::RequestRange(range(key))) };
            let request = TxnRequest {
                success: chunk.iter().map(range_op).collect(),
                ..TxnRequest::default()
            };
            match self.call(method::TXN.idempotent(), request).await {
                Ok(response) => found.extend(range_results(response, chunk.len())?),
                Err(failure) if failure.is(TOO_MANY_OPS) && chunk.len() > 1 => {
                    self.max_txn_ops.set(chunk.len() / 2)
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(found)
    }

    /// Whether a lease is alive.
    pub async fn is_lease_alive(&self, id: i64) -> Result<bool, RpcError> {
        let known = self.leases.borrow().get(&id).copied();
        if let Some(is_lease_alive) = known {
            return Ok(is_lease_alive);
        }
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let response: Result<LeaseTimeToLiveResponse, RpcError> =
            self.client.call(method::LEASE_TIME_TO_LIVE, request, self.settings.deadline()).await;
        let is_lease_alive = match response {
            Ok(response) => response.ttl >= 0,
            Err(failure) if failure.is(rusd_ctl::client::LEASE_NOT_FOUND) => false,
            // Permissions on a lease's keys are checked only if the lease exists.
            Err(failure) if failure.is(rusd_ctl::client::PERMISSION_DENIED) => true,
            Err(failure) => return Err(failure),
        };
        let mut leases = self.leases.borrow_mut();
        if leases.len() >= MAX_CACHED_LEASES {
            leases.clear();
        }
        leases.insert(id, is_lease_alive);
        Ok(is_lease_alive)
    }

    /// Clears the lease cache, after a lease turned out to have expired.
    pub fn clear_lease_cache(&self) {
        self.leases.borrow_mut().clear();
    }

    /// Returns the compaction revision, given a revision below it. No RPC reports it, but a watch
    /// that starts too early is cancelled with it.
    pub async fn oldest_revision(&self, keys: &KeyRange, compacted: i64) -> Option<i64> {
        let request = WatchCreateRequest {
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            start_revision: compacted.max(1),
            ..WatchCreateRequest::default()
        };
        let mut watching = Watcher::new(&self.client, false).watch(request).await;
        let update = timeout(self.settings.command_timeout, watching.next()).await.ok()??;
        Some(update.compact_revision).filter(|revision| *revision > 0)
    }

    /// Fails a command that needs a compacted revision, naming the oldest available one.
    pub async fn fail_compacted<T>(&self, keys: &KeyRange, revision: i64) -> Outcome<T> {
        let oldest_revision = match self.oldest_revision(keys, revision).await {
            Some(oldest_revision) => format!("the oldest available revision is {oldest_revision}"),
            None => "later revisions may still be available".into(),
        };
        fail(
            FAILED,
            format!(
                "revision {revision} was compacted: {oldest_revision}. Older data exists only \
                 in backups; restore keys from one with `rusd snapshot get BACKUP --prefix=... \
                 --put`, or add --backup=URL for a continuous one"
            ),
        )
    }
}

/// Whether a version such as `3.5.0-rc.1` is known to come before a release.
pub fn is_older(version: &str, release: [u32; 3]) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    numbers.len() >= 3 && numbers[..3] < release[..]
}

fn range_results(
    response: TxnResponse,
    requested: usize,
) -> Result<impl Iterator<Item = Option<KeyValue>>, RpcError> {
    if response.responses.len() != requested {
        let text = format!(
            "the server returned {} responses to {requested} requests",
            response.responses.len()
        );
        return Err(RpcError::new(Code::Internal, text));
    }
    Ok(response.responses.into_iter().map(|response| match response.response {
        Some(Response::ResponseRange(mut response)) => response.kvs.pop(),
        _ => None,
    }))
}

/// Iterates over a range at one revision, in key order and without values, one page in memory at a
/// time.
pub struct Pages<'a> {
    cluster: &'a Cluster,
    keys: &'a KeyRange,
    revision: i64,
    /// Start key of the next page; `None` after the last.
    next: Option<Arg>,
    page: VecDeque<KeyValue>,
}

impl<'a> Pages<'a> {
    pub fn new(cluster: &'a Cluster, keys: &'a KeyRange, revision: i64) -> Self {
        Self { cluster, keys, revision, next: Some(keys.key.clone()), page: VecDeque::new() }
    }

    /// Returns the next key without consuming it.
    pub async fn peek(&mut self) -> Outcome<Option<&KeyValue>> {
        while self.page.is_empty()
            && let Some(key) = self.next.take()
        {
            let request = self.cluster.page_request(key, self.keys, self.revision);
            let response =
                match self.cluster.client.range(request, self.cluster.settings.deadline()).await {
                    Err(failure) if failure.is(COMPACTED) => {
                        return self.cluster.fail_compacted(self.keys, self.revision).await;
                    }
                    response => response?,
                };
            self.next = response
                .kvs
                .last()
                .filter(|_| response.more)
                .map(|last| [&last.key[..], &[0]].concat());
            self.page.extend(response.kvs);
        }
        Ok(self.page.front())
    }

    pub fn take(&mut self) -> Option<KeyValue> {
        self.page.pop_front()
    }
}
