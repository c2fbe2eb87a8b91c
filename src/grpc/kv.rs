//! The KV service: ranges, puts, deletions, txns and compactions.

// Every call allocates and copies its future, with all that it might ever wait for. `clippy.toml`
// says how large that may be.
#![warn(clippy::large_futures)]

use super::answer_memory::{LARGE_BYTES, Reserved};
use super::listing::{self, RangeAnswer};
use super::{Api, blocking, holding, range_stream, reading, status, steps, unpack, weight};
use crate::access::Credentials;
use crate::allowance;
use crate::pb::etcdserverpb as pb;
use crate::server::Error;
use crate::server::requests::quota;
use pb::kv_server::Kv;
use rusd_storage::KeyValue;
use rusd_storage::Rejection;
use rusd_storage::apply::Outlook;
use rusd_storage::command::{self, Compact, DeleteRange, Put, Range, proposal::Command};
use rusd_storage::raft::aside;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};

/// A txn with more operations than this takes milliseconds at each step, so other requests must not
/// wait behind it on the same thread.
const OPERATIONS_MANY: usize = 1000;

/// A physical compaction waits this long, at most, for the watch hub to read what it would erase.
/// The hub needs but a moment, unless something is wrong with it.
const HUB_WAIT: Duration = Duration::from_secs(5);
/// How often a physical compaction looks whether the hub has read that.
const HUB_LOOK: Duration = Duration::from_millis(1);

/// How many bytes of old values a txn may write again (`ignore_value`). This is checked before the
/// txn is proposed, because in the log it must mean the same to all members, whatever memory they
/// have.
static REWRITTEN_MAX: LazyLock<usize> = LazyLock::new(|| (allowance::memory_bytes() / 16).clamp(16 << 20, 256 << 20) as usize);

#[tonic::async_trait]
impl Kv for Api {
    /// Puts every answer together. Ranges that come over gRPC go through `range.rs` instead, which
    /// sends large answers while they are read.
    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        match self.find(request, false).await? {
            RangeAnswer::Whole(response) => Ok(response),
            RangeAnswer::InPieces(_) => Err(Status::internal("pieces that nobody asked for")),
        }
    }

    type RangeStreamStream = range_stream::Chunks;

    async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Result<Response<Self::RangeStreamStream>, Status> {
        let step = steps::range_stream(&request);
        let (credentials, request) = unpack(request);
        let serializable = request.serializable;
        let range = Range::try_from(request)?;
        range_stream::check(&range)?;
        self.catch_up(serializable).await?;
        let permit = self.access.read(&credentials, |may| may.may_read(&range.key, &range.range_end)).await?;
        self.server.measures.keys.ranges.inc();
        let chunks = range_stream::chunks(self.clone(), range, permit);
        Ok(Response::new(if step.is_some() { Box::pin(steps::during(step, chunks)) } else { chunks }))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let _step = steps::put(&request);
        let (credentials, request) = unpack(request);
        match self.propose_reserving(Command::Put(Put::try_from(request)?), &credentials).await? {
            (command::Response::Put { revision, prev_kv }, reserved) => {
                Ok(holding(crate::pb::put_response(self.header(revision), prev_kv), reserved))
            }
            (other, _) => Err(status::unexpected(&other)),
        }
    }

    async fn delete_range(&self, request: Request<pb::DeleteRangeRequest>) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let _step = steps::delete_range(&request);
        let (credentials, request) = unpack(request);
        match self.propose_reserving(Command::DeleteRange(DeleteRange::try_from(request)?), &credentials).await? {
            (command::Response::DeleteRange { revision, deleted, prev_kvs }, reserved) => {
                let convert = || prev_kvs.into_iter().map(Into::into).collect();
                let prev_kvs = if deleted > OPERATIONS_MANY as i64 { aside(convert) } else { convert() };
                Ok(holding(pb::DeleteRangeResponse { header: self.header(revision), deleted, prev_kvs }, reserved))
            }
            (other, _) => Err(status::unexpected(&other)),
        }
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let _step = steps::txn(&request);
        let (credentials, request) = unpack(request);
        if !has_many(&request) {
            return self.answer_txn(request, &credentials).await;
        }
        let mut answer = Box::pin(self.answer_txn(request, &credentials));
        std::future::poll_fn(|cx| aside(|| answer.as_mut().poll(cx))).await
    }

    async fn compact(&self, request: Request<pb::CompactionRequest>) -> Result<Response<pb::CompactionResponse>, Status> {
        let _step = steps::compact(&request);
        let (credentials, request) = unpack(request);
        self.access.must_be_root(&credentials).await?;
        let answer = self.propose(Command::Compact(Compact { revision: request.revision }), &credentials).await;
        if request.physical {
            // Even if this compaction was refused, an earlier one may still be running, and that is
            // waited for.
            self.compact_physically().await?;
        }
        answer?;
        Ok(Response::new(pb::CompactionResponse { header: self.header(0) }))
    }
}

/// Returns about how many bytes these keys take in an answer.
fn weight_of(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(|kv| kv.key.len() + kv.value.len() + 32).sum()
}

/// Whether a txn has more operations than [`OPERATIONS_MANY`].
fn has_many(txn: &pb::TxnRequest) -> bool {
    fn count(txn: &pb::TxnRequest, counted: usize) -> usize {
        let operations = txn.success.iter().chain(&txn.failure);
        let counted = counted + txn.compare.len() + txn.success.len() + txn.failure.len();
        operations.fold(counted, |counted, op| match &op.request {
            Some(pb::request_op::Request::RequestTxn(nested)) if counted <= OPERATIONS_MANY => count(&nested.0, counted),
            _ => counted,
        })
    }
    count(txn, 0) > OPERATIONS_MANY
}

impl Api {
    /// Proposes a command after reserving memory for its answer. If there is none, the command is
    /// refused, and nothing was written.
    async fn propose_reserving(
        &self,
        command: Command,
        credentials: &Credentials,
    ) -> Result<(command::Response, Option<Arc<Reserved>>), Status> {
        let who = self.access.principal(credentials).await?;
        match self.server.state.outlook(who.name(), who.auth_revision(), &command) {
            Outlook::Good => {}
            // Whoever will be refused must not cost a walk through the index, nor learn how large
            // is what they may not see.
            Outlook::Bad => return Ok((self.server.propose.submit(command, &who).await?, None)),
            Outlook::Forbidden(rejection) => return Err(Error::from(Rejection::from(rejection)).into()),
        }
        self.server.limits.admit(&command).map_err(Error::from)?;
        quota::admit(&self.server, quota::cost(&command)).await?;
        let store = self.server.state.store();
        if let Command::Txn(txn) = &command
            && weight::rewritten(&store, txn, *REWRITTEN_MAX) >= *REWRITTEN_MAX
        {
            return Err(Error::RequestTooLarge.into());
        }
        let mut bytes = weight::of_command(&store, &command, LARGE_BYTES);
        let mut command = command;
        if bytes >= LARGE_BYTES {
            (command, bytes) = reading(move || {
                let bytes = weight::of_command(&store, &command, usize::MAX);
                Ok((command, bytes))
            })
            .await?;
        }
        let reserved = self.reserve(bytes).await?;
        Ok((self.server.propose.submit(command, &who).await?, reserved))
    }

    async fn answer_txn(&self, request: pb::TxnRequest, credentials: &Credentials) -> Result<Response<pb::TxnResponse>, Status> {
        let reads = reads_only(&request);
        let txn = crate::pb::txn(request, self.server.config.max_txn_ops)?;
        let (response, reserved) = match reads {
            Some(Reads { serializable }) => {
                self.catch_up(serializable).await?;
                self.server.requests.read_only_txn().ended(self.local_txn(txn, credentials).await)?
            }
            None => self.propose_reserving(Command::Txn(txn), credentials).await?,
        };
        match response {
            command::Response::Txn { revision, succeeded, responses } => {
                let convert = || responses.into_iter().map(crate::pb::txn_op).collect();
                // Only an answer that is counted may have many keys.
                let responses = if reserved.is_some() { aside(convert) } else { convert() };
                Ok(holding(pb::TxnResponse { header: self.header(revision), succeeded, responses }, reserved))
            }
            other => Err(status::unexpected(&other)),
        }
    }

    /// Answers a range, a large one in pieces if the caller can send those.
    pub(super) async fn find(&self, request: Request<pb::RangeRequest>, in_pieces: bool) -> Result<RangeAnswer, Status> {
        let _step = steps::range(&request);
        let (credentials, request) = unpack(request);
        let serializable = request.serializable;
        let range = Range::try_from(request)?;
        let requests = &self.server.requests;
        let whole = requests.range().of(&range.key, &range.range_end);
        let caught_up = self.catch_up(serializable).await;
        let answer = match caught_up {
            Ok(()) => requests.reading().ended(self.read_range(range, &credentials, in_pieces).await),
            Err(status) => Err(status),
        };
        whole.ended(answer)
    }

    async fn read_range(&self, range: Range, credentials: &Credentials, in_pieces: bool) -> Result<RangeAnswer, Status> {
        let permit = self.access.read(credentials, |may| may.may_read(&range.key, &range.range_end)).await?;
        self.server.measures.keys.ranges.inc();
        let store = self.server.state.store();
        if !store.has_at_hand(&range) {
            let found = listing::find(self, range, in_pieces).await;
            self.access.confirm(permit)?;
            return found;
        }
        let result = store.range(&range).map_err(Error::from)?;
        self.access.confirm(permit)?;
        let reserved = self.reserve(weight_of(&result.kvs)).await?;
        Ok(RangeAnswer::Whole(holding(pb::RangeResponse { header: self.header(result.revision), ..result.into() }, reserved)))
    }

    /// Makes sure that the local state is fresh enough for a read, and not proven to be wrong. A
    /// learner serves none that must be linearizable.
    pub(super) async fn catch_up(&self, serializable: bool) -> Result<(), Status> {
        if self.server.own_history.is_wrong() {
            return Err(Error::from(Rejection::Corrupt).into());
        }
        if serializable {
            return Ok(());
        }
        if self.server.consensus.is_learner() {
            return Err(status::not_for_learner());
        }
        Ok(self.server.read.linearizable().await?)
    }

    /// Waits until what compaction hides is gone from this member.
    pub(super) async fn compact_physically(&self) -> Result<(), Status> {
        let (store, batch) = (self.server.state.store(), self.server.config.compaction_batch_limit);
        blocking(move || {
            let began = Instant::now();
            loop {
                while store.compact_some(batch)? {}
                // What the hub hasn't read yet can't be erased.
                if !store.waits_for_hub() || began.elapsed() > HUB_WAIT {
                    return Ok(());
                }
                std::thread::sleep(HUB_LOOK);
            }
        })
        .await
    }
}

/// A txn that only reads, and so needs no log entry.
#[derive(Debug, PartialEq, Eq)]
struct Reads {
    /// Whether all its ranges are serializable. That is also true of a txn without operations.
    serializable: bool,
}

/// Says how a txn reads if it only reads. Returns `None` if any operation of either branch is
/// something else than a range, such as a nested txn.
fn reads_only(request: &pb::TxnRequest) -> Option<Reads> {
    let mut serializable = true;
    for op in request.success.iter().chain(&request.failure) {
        let Some(pb::request_op::Request::RequestRange(range)) = &op.request else { return None };
        serializable &= range.serializable;
    }
    Some(Reads { serializable })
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

    #[test]
    fn which_txns_need_no_log_entry() {
        let kind = |success: Vec<pb::RequestOp>, failure| reads_only(&pb::TxnRequest { compare: vec![], success, failure });
        assert_eq!(kind(vec![], vec![]), Some(Reads { serializable: true }));
        assert_eq!(kind(vec![range(true)], vec![range(true)]), Some(Reads { serializable: true }));
        assert_eq!(kind(vec![range(true)], vec![range(false)]), Some(Reads { serializable: false }));
        assert_eq!(kind(vec![range(true)], vec![op(Request::RequestPut(Default::default()))]), None);
        assert_eq!(kind(vec![op(Request::RequestTxn(Default::default()))], vec![]), None, "a nested txn counts as a write");
        assert_eq!(kind(vec![pb::RequestOp { request: None }], vec![]), None);
    }
}
