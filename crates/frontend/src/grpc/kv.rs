//! The KV service: ranges, puts, deletions, txns and compactions.

// Every RPC allocates and copies its whole future. `clippy.toml` sets the size limit.
#![warn(clippy::large_futures)]

use super::large_range::{self, RangeOutput};
use super::response_budget::{LARGE_BYTES, Reservation};
use super::{
    Api, blocking, blocking_read, child_spans, range_stream, response_size, status, unpack,
    with_reservation,
};
use crate::small_calls::leave_connection;
use pb::kv_server::Kv;
use rusd_api::etcdserverpb as pb;
use rusd_server::Error;
use rusd_server::access::Credentials;
use rusd_server::continuous::is_hold_ending;
use rusd_server::limits::PendingDeletes;
use rusd_server::requests::principal::Principal;
use rusd_server::requests::propose::PendingProposal;
use rusd_server::requests::quota;
use rusd_storage::KeyValue;
use rusd_storage::Rejection;
use rusd_storage::apply::ranges;
use rusd_storage::command::{
    self, Compact, DeleteRange, MemberRole, Put, Range, proposal::Command,
};
use rusd_storage::raft::run_blocking;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};

/// A txn with more operations takes milliseconds per step, so it must not block other requests on
/// its thread.
const LARGE_TXN_OPS: usize = 1000;
/// A response is estimated in its connection's task up to this size. That covers a large pod, and
/// at most 2,000 keys.
const INLINE_ESTIMATE_BYTES: usize = 64 << 10;

/// How long a physical compaction waits for the watch dispatcher to read the events that it would
/// erase. A healthy dispatcher needs far less.
const HUB_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for a reader that makes no progress. That may be the caller itself.
const STALLED_READER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often it polls both.
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long it waits for continuous backup to upload them; `etcdctl` gives up after 5 s.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(3);
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[tonic::async_trait]
impl Kv for Api {
    /// Always buffers the whole response. Ranges over gRPC go through `range.rs` instead, which
    /// streams large responses as they are read.
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        match self.serve_range(request, false).await? {
            RangeOutput::Whole(response) => Ok(response),
            RangeOutput::Chunked(_) => Err(Status::internal("unexpected chunked response")),
        }
    }

    type RangeStreamStream = range_stream::Chunks;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let step = child_spans::range_stream(&request);
        let (credentials, request) = unpack(request);
        let serializable = request.serializable;
        let range = Range::try_from(request)?;
        range_stream::check(&range)?;
        let barrier = self.read_barrier(serializable, range.revision).await;
        barrier.map_err(|status| range_stream::refusal(&self.server, &range, status))?;
        let permit = self.access.read_keys(&credentials, &[(&range.key, &range.range_end)]).await?;
        self.server.measures.keys.ranges.inc();
        let chunks = range_stream::chunks(self.clone(), range, permit);
        Ok(Response::new(if step.is_some() {
            Box::pin(child_spans::during(step, chunks))
        } else {
            chunks
        }))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        let _step = child_spans::put(&request).map(Box::new);
        let deadline = deadline_of(&request);
        let (credentials, request) = unpack(request);
        match self
            .propose_reserving(Command::Put(Put::try_from(request)?), &credentials, deadline)
            .await?
        {
            (command::Response::Put { revision, prev_kv }, reserved) => Ok(with_reservation(
                rusd_api::put_response(self.header(revision), prev_kv),
                reserved,
            )),
            (other, _) => Err(status::unexpected(&other)),
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let _step = child_spans::delete_range(&request).map(Box::new);
        let deadline = deadline_of(&request);
        let (credentials, request) = unpack(request);
        match self
            .propose_reserving(
                Command::DeleteRange(DeleteRange::try_from(request)?),
                &credentials,
                deadline,
            )
            .await?
        {
            (command::Response::DeleteRange { revision, deleted, prev_kvs }, reserved) => {
                let convert = || prev_kvs.into_iter().map(Into::into).collect();
                let prev_kvs = run_if_large(deleted > LARGE_TXN_OPS as i64, convert).await;
                Ok(with_reservation(
                    pb::DeleteRangeResponse { header: self.header(revision), deleted, prev_kvs },
                    reserved,
                ))
            }
            (other, _) => Err(status::unexpected(&other)),
        }
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let _step = child_spans::txn(&request).map(Box::new);
        let deadline = deadline_of(&request);
        let (credentials, request) = unpack(request);
        if !is_large_txn(&request) {
            return self.serve_txn(request, &credentials, deadline).await;
        }
        leave_connection().await;
        let mut outcome = Box::pin(self.serve_txn(request, &credentials, deadline));
        std::future::poll_fn(|cx| run_blocking(|| outcome.as_mut().poll(cx))).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let _step = child_spans::compact(&request);
        let (credentials, request) = unpack(request);
        self.access.require_root(&credentials).await?;
        let outcome = self
            .propose(Command::Compact(Compact { revision: request.revision }), &credentials)
            .await;
        if request.physical {
            // Wait even if this compaction was rejected: an earlier one may still be running.
            self.compact_physically(true).await?;
        }
        outcome?;
        Ok(Response::new(pb::CompactionResponse { header: self.header(0) }))
    }
}

/// Runs `work`. If it is large, it delays neither the connection nor the thread's other tasks.
async fn run_if_large<T>(is_large: bool, work: impl FnOnce() -> T) -> T {
    if !is_large {
        return work();
    }
    leave_connection().await;
    run_blocking(work)
}

/// Estimates the size of these keys in a response.
fn estimated_size(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(|kv| kv.key.len() + kv.value.len() + 32).sum()
}

/// Counts the keys that the operations of a txn return.
fn count_keys(responses: &[command::Response]) -> usize {
    let keys = |response: &command::Response| match response {
        command::Response::Range(result) => result.kvs.len(),
        command::Response::Put { prev_kv, .. } => usize::from(prev_kv.is_some()),
        command::Response::DeleteRange { prev_kvs, .. } => prev_kvs.len(),
        command::Response::Txn { responses, .. } => count_keys(responses),
        _ => 0,
    };
    responses.iter().map(keys).sum()
}

/// Whether a txn has more operations than [`LARGE_TXN_OPS`].
fn is_large_txn(txn: &pb::TxnRequest) -> bool {
    fn count(txn: &pb::TxnRequest, counted: usize) -> usize {
        let operations = txn.success.iter().chain(&txn.failure);
        let counted = counted + txn.compare.len() + txn.success.len() + txn.failure.len();
        operations.fold(counted, |counted, op| match &op.request {
            Some(pb::request_op::Request::RequestTxn(nested)) if counted <= LARGE_TXN_OPS => {
                count(&nested.0, counted)
            }
            _ => counted,
        })
    }
    count(txn, 0) > LARGE_TXN_OPS
}

fn deadline_of<T>(request: &Request<T>) -> Option<tokio::time::Instant> {
    super::deadline::of(request.metadata().as_ref()).ok().flatten()
}

/// A write that may be proposed.
struct CheckedWrite {
    command: Command,
    principal: Principal,
    deletes: PendingDeletes,
    reserved: Option<Arc<Reservation>>,
}

impl Api {
    /// Reserves memory for a command's response, then proposes it. If none is available, the
    /// command is rejected and nothing is written.
    fn propose_reserving(
        &self,
        command: Command,
        credentials: &Credentials,
        deadline: Option<tokio::time::Instant>,
    ) -> impl Future<Output = Result<(command::Response, Option<Arc<Reservation>>), Status>> {
        // The checks seldom wait. In a box they do not enlarge the future that waits for the log.
        let checks = Box::pin(self.check_write(command, credentials));
        async move {
            let CheckedWrite { command, principal, deletes, reserved } = checks.await?;
            let pending = PendingProposal::until(deadline);
            let response = self.server.propose.submit_tracked(command, &principal, pending).await?;
            credentials.audit(|call| call.applied(&response));
            deletes.charge(&response);
            Ok((response, reserved))
        }
    }

    /// Checks permissions, limits and the quota, and reserves memory for the response.
    async fn check_write(
        &self,
        mut command: Command,
        credentials: &Credentials,
    ) -> Result<CheckedWrite, Status> {
        let principal = self.access.write(credentials, &command).await?;
        let deletes = rusd_server::limits::admit(&self.server, &command)?;
        command = rusd_server::limits::with_overdraft(&self.server, command);
        quota::admit(&self.server, quota::cost(&command)).await?;
        let store = self.server.state.store();
        let rewritten_max = self.budgets.rewritten_bytes_max;
        if let Command::Txn(txn) = &command
            && response_size::rewritten(&store, txn, rewritten_max) >= rewritten_max
        {
            return Err(Error::RequestTooLarge.into());
        }
        // The more keys there are to count, the further the counting moves from other requests.
        let mut bytes = response_size::of_command(&store, &command, INLINE_ESTIMATE_BYTES);
        if bytes >= INLINE_ESTIMATE_BYTES {
            leave_connection().await;
            bytes = response_size::of_command(&store, &command, LARGE_BYTES);
        }
        if bytes >= LARGE_BYTES {
            (command, bytes) = Box::pin(blocking_read(&self.budgets, move || {
                let bytes = response_size::of_command(&store, &command, usize::MAX);
                Ok((command, bytes))
            }))
            .await?;
        }
        let reserved = self.reserve(bytes).await?;
        Ok(CheckedWrite { command, principal, deletes, reserved })
    }

    async fn serve_txn(
        &self,
        request: pb::TxnRequest,
        credentials: &Credentials,
        deadline: Option<tokio::time::Instant>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let reads = reads_only(&request);
        let txn = rusd_api::txn(request, self.server.config.max_txn_ops)?;
        let (response, reserved) = match reads {
            Some(ReadOnlyTxn { serializable }) => {
                let newest = ranges(&txn.success)
                    .chain(ranges(&txn.failure))
                    .fold(0, |newest, range| range.revision.max(newest));
                self.read_barrier(serializable, newest).await?;
                leave_connection().await;
                self.server
                    .requests
                    .read_only_txn()
                    .ended(Box::pin(self.local_txn(txn, credentials)).await)?
            }
            None => self.propose_reserving(Command::Txn(txn), credentials, deadline).await?,
        };
        match response {
            command::Response::Txn { revision, succeeded, responses } => {
                let keys = count_keys(&responses);
                // A compare-and-swap reserves for its failure branch, which seldom runs.
                let reserved = reserved.filter(|_| keys > 0);
                let convert = || responses.into_iter().map(rusd_api::txn_op).collect();
                let responses = run_if_large(keys > LARGE_TXN_OPS, convert).await;
                Ok(with_reservation(
                    pb::TxnResponse { header: self.header(revision), succeeded, responses },
                    reserved,
                ))
            }
            other => Err(status::unexpected(&other)),
        }
    }

    /// Serves a range. A large response is chunked if the caller allows it.
    pub(super) async fn serve_range(
        &self,
        request: Request<pb::RangeRequest>,
        allow_chunked: bool,
    ) -> Result<RangeOutput, Status> {
        let _step = child_spans::range(&request).map(Box::new);
        let (credentials, request) = unpack(request);
        let serializable = request.serializable;
        let range = Range::try_from(request)?;
        if !range.range_end.is_empty() {
            leave_connection().await;
        }
        let requests = &self.server.requests;
        let whole = requests.range().of(&range.key, &range.range_end);
        let caught_up = self.read_barrier(serializable, range.revision).await;
        let outcome = match caught_up {
            Ok(()) => {
                requests.reading().ended(self.read_range(range, &credentials, allow_chunked).await)
            }
            Err(status) => Err(status),
        };
        whole.ended(outcome)
    }

    async fn read_range(
        &self,
        range: Range,
        credentials: &Credentials,
        allow_chunked: bool,
    ) -> Result<RangeOutput, Status> {
        let permit = self.access.read_keys(credentials, &[(&range.key, &range.range_end)]).await?;
        self.server.measures.keys.ranges.inc();
        let store = self.server.state.store();
        if !store.should_read_inline(&range) {
            leave_connection().await;
            let found = Box::pin(large_range::find(self, range, allow_chunked)).await;
            self.access.confirm(permit)?;
            return found;
        }
        let result = store.range(&range).map_err(Error::from)?;
        self.access.confirm(permit)?;
        let reserved = self.reserve(estimated_size(&result.kvs)).await?;
        Ok(RangeOutput::Whole(with_reservation(
            pb::RangeResponse { header: self.header(result.revision), ..result.into() },
            reserved,
        )))
    }

    /// Waits until the local state is fresh enough for a read at `revision`. Fails if it is known
    /// to be corrupt, or for a linearizable read on a learner that is no standby or canary.
    pub(super) async fn read_barrier(
        &self,
        serializable: bool,
        revision: i64,
    ) -> Result<(), Status> {
        if self.server.local_corruption.is_corrupt() {
            return Err(Error::from(Rejection::Corrupt).into());
        }
        if serializable {
            return Ok(self.catch_up_to(revision).await?);
        }
        match self.server.consensus.role() {
            MemberRole::Learner => Err(status::not_for_learner()),
            MemberRole::Voter
            | MemberRole::PendingVoter
            | MemberRole::Standby
            | MemberRole::Canary => Ok(self.server.read.linearizable().await?),
        }
    }

    /// Waits until this member has `revision`, or is sure that no member had it when the call was
    /// made. Only then is it a future revision.
    pub(super) async fn catch_up_to(&self, revision: i64) -> Result<(), Error> {
        if revision <= 0 || revision <= self.server.state.store().revision() {
            return Ok(());
        }
        // Boxed, because it is rare and would enlarge the future of every read.
        Box::pin(async {
            let mut published = self.server.state.revision();
            tokio::select! {
                _ = published.wait_for(|published| *published >= revision) => Ok(()),
                confirmed = self.server.read.linearizable() => confirmed,
            }
        })
        .await
    }

    /// Waits until the compacted revisions are physically removed from this member. Without
    /// `waits_for_readers`, what snapshots and listings hold is left to the background.
    pub(super) async fn compact_physically(&self, waits_for_readers: bool) -> Result<(), Status> {
        let (store, batch) = (self.server.state.store(), self.server.config.compaction_batch_limit);
        let revision = store.compact_revision();
        let released = async {
            while store.waits_for_backup() && is_hold_ending(&self.server) {
                tokio::time::sleep(BACKUP_POLL_INTERVAL).await;
            }
        };
        // What is still held is removed in the background, after its upload.
        let _ = tokio::time::timeout(BACKUP_TIMEOUT, released).await;
        let mut reads = None;
        let mut progressed = Instant::now();
        loop {
            let compacting = store.clone();
            let pause = || std::thread::sleep(COMPACTION_POLL_INTERVAL);
            blocking(move || Ok(compacting.compact_fully(batch, &pause)?)).await?;
            // In this order, because another thread may finish in between.
            let is_pending = store.is_compacting();
            let is_deferred = store.waits_for_backup() || !waits_for_readers;
            if store.is_compacted(revision) || is_deferred && !store.waits_for_hub() {
                return Ok(());
            }
            if !is_pending {
                return Err(Status::unavailable(
                    "compaction failed; the member's log has the cause",
                ));
            }
            if reads != Some(store.blocking_reads()) {
                reads = Some(store.blocking_reads());
                progressed = Instant::now();
            }
            let timeout = if store.waits_for_hub() { HUB_TIMEOUT } else { STALLED_READER_TIMEOUT };
            if progressed.elapsed() > timeout {
                tracing::warn!(
                    revision,
                    "a stalled reader holds compacted revisions; they are removed when it ends"
                );
                return Ok(());
            }
            tokio::time::sleep(COMPACTION_POLL_INTERVAL).await;
        }
    }
}

/// A read-only txn, which needs no log entry.
#[derive(Debug, PartialEq, Eq)]
struct ReadOnlyTxn {
    /// Whether all its ranges are serializable. That is also true of a txn without operations.
    serializable: bool,
}

/// Classifies a read-only txn. Returns `None` if either branch has an operation other than a range,
/// such as a nested txn.
fn reads_only(request: &pb::TxnRequest) -> Option<ReadOnlyTxn> {
    let mut serializable = true;
    for op in request.success.iter().chain(&request.failure) {
        let Some(pb::request_op::Request::RequestRange(range)) = &op.request else { return None };
        serializable &= range.serializable;
    }
    Some(ReadOnlyTxn { serializable })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pb::request_op::Request;

    fn op(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }
    fn range(serializable: bool) -> pb::RequestOp {
        op(Request::RequestRange(pb::RangeRequest { serializable, ..Default::default() }))
    }

    /// A txn whose count is 0 is sent without a reservation.
    #[test]
    fn every_key_of_a_response_is_counted() {
        use command::Response::{DeleteRange, Put, Range, Txn};
        let kvs = |count| vec![KeyValue::default(); count];
        let nested = vec![
            Put { revision: 2, prev_kv: kvs(1).pop() },
            DeleteRange { revision: 2, deleted: 9, prev_kvs: kvs(2) },
            Range(rusd_storage::RangeResult { kvs: kvs(4), ..Default::default() }),
        ];
        let swapped = Put { revision: 2, prev_kv: None };
        assert_eq!(count_keys(std::slice::from_ref(&swapped)), 0);
        assert_eq!(
            count_keys(&[swapped, Txn { revision: 2, succeeded: true, responses: nested }]),
            7
        );
    }

    #[test]
    fn which_txns_need_no_log_entry() {
        let kind = |success: Vec<pb::RequestOp>, failure| {
            reads_only(&pb::TxnRequest { compare: vec![], success, failure })
        };
        assert_eq!(kind(vec![], vec![]), Some(ReadOnlyTxn { serializable: true }));
        assert_eq!(
            kind(vec![range(true)], vec![range(true)]),
            Some(ReadOnlyTxn { serializable: true })
        );
        assert_eq!(
            kind(vec![range(true)], vec![range(false)]),
            Some(ReadOnlyTxn { serializable: false })
        );
        assert_eq!(
            kind(vec![range(true)], vec![op(Request::RequestPut(Default::default()))]),
            None
        );
        assert_eq!(
            kind(vec![op(Request::RequestTxn(Default::default()))], vec![]),
            None,
            "a nested txn counts as a write"
        );
        assert_eq!(kind(vec![pb::RequestOp { request: None }], vec![]), None);
    }
}
