//! openraft's `RaftNetworkV2` for one peer. Appends are pipelined over a bidirectional stream.
//! Heartbeats are unary and use their own channel, so that they neither queue behind an append nor
//! pay for opening a stream.

use crate::channel::{Client, PeerLinks, TrafficClass};
use crate::codec::Malformed;
use crate::common_log::CommonLog;
use crate::election::Round;
use crate::membership::Acknowledged;
use crate::{PeerMetrics, codec, pb, transfer, voting};
use anyerror::AnyError;
use futures::{Stream, StreamExt, future, stream};
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkV2};
use parking_lot::Mutex;
use rusd_storage::raft::types::{TypeConfig, Vote, position};
use rusd_storage::transfer::SnapshotPayload;
use rusd_storage::types::LogPosition;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

/// A connection to one peer for one traffic class.
pub struct Connection {
    links: Arc<PeerLinks>,
    target: u64,
    purpose: TrafficClass,
    metrics: Arc<PeerMetrics>,
    acknowledged: Arc<Mutex<Acknowledged>>,
}

/// The highest log indexes that an append stream has carried.
#[derive(Default)]
struct Sent {
    last: AtomicU64,
    last_delta: AtomicU64,
}

fn unreachable(reason: impl ToString) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(reason)))
}

impl Connection {
    /// Creates a connection to `target`. Its URLs are looked up for each RPC.
    pub fn new(links: Arc<PeerLinks>, target: u64, purpose: TrafficClass) -> Self {
        let (metrics, acknowledged) = (links.metrics(target), links.acknowledged(target));
        Self { links, target, purpose, metrics, acknowledged }
    }

    /// Makes one RPC and counts its outcome. Only an RPC with a `timeout` is small, and uses the
    /// heartbeat channel, where it doesn't queue behind entries.
    async fn call<Q, A, F>(
        &self,
        timeout: Option<Duration>,
        message: Q,
        call: impl FnOnce(Client, Request<Q>) -> F,
    ) -> Result<A, RPCError<TypeConfig>>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let purpose = if timeout.is_some() { TrafficClass::Heartbeat } else { self.purpose };
        let response = self.links.call(self.target, purpose, timeout, message, call).await;
        self.metrics.outcome(response.is_ok());
        response.map_err(unreachable)
    }

    /// Returns how much of the log the peer is known to have. Verifies a guess first, if that may
    /// save entries of `request`.
    async fn common_log(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<CommonLog, RPCError<TypeConfig>> {
        let known = self.links.common_logs.lock().get(&self.target).copied().unwrap_or_default();
        let Some(test) = known.test(request) else { return Ok(known) };
        let (term, last) = (test.vote.leader_id.term, test.prev_log_id);
        let known = match (
            self.append_entries(test, RPCOption::new(self.links.timeouts.stall)).await?,
            last,
        ) {
            (Ok(_), Some(last)) => {
                self.acknowledged.lock().record(term, position(&last));
                CommonLog::Confirmed(term, last)
            }
            _ => CommonLog::Unknown,
        };
        self.links.common_logs.lock().insert(self.target, known);
        Ok(known)
    }

    /// Follows the responses of an append stream. An older release rejects a delta by closing the
    /// stream. Without an error, openraft would resend that entry forever and never purge it.
    fn fail_if_delta_rejected(
        &self,
        term: u64,
        sent: Arc<Sent>,
    ) -> BoxStream<'static, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>> {
        let acknowledged = self.acknowledged.clone();
        let verdict = future::lazy(move |_| {
            let last = acknowledged.lock().in_term(term).map_or(0, |last| last.index);
            let is_rejected = last < sent.last_delta.load(Relaxed);
            is_rejected.then(|| Err(unreachable("the member has not accepted a delta")))
        });
        Box::pin(stream::once(verdict).filter_map(future::ready))
    }

    /// The outgoing half of the append stream. Encodes requests until the route is `replaced`.
    fn outgoing<S>(
        metrics: Arc<PeerMetrics>,
        replaced: CancellationToken,
        mut acknowledged: Option<LogPosition>,
        sent: Arc<Sent>,
        input: S,
    ) -> impl Stream<Item = pb::AppendRequest> + Send + 'static
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // This closes the stream even while it is idle.
        input.take_until(Box::pin(replaced.cancelled_owned())).map(move |request| {
            let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
            let last = last.map_or(0, |last| last.index);
            sent.last.fetch_max(last, Relaxed);
            metrics.last_sent_index.fetch_max(last, Relaxed);
            // Only the first request carries the acknowledged position: the peer can lose that only
            // across a restart, which closes the stream.
            let message = codec::append_to(request, acknowledged.take());
            if let Some(at) = message.entries.iter().rev().find_map(|entry| entry.delta_position) {
                sent.last_delta.fetch_max(at.index, Relaxed);
            }
            message
        })
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = SnapshotPayload;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.metrics.heartbeat_sent.touch();
        let send = |mut client: Client, request| async move { client.heartbeat(request).await };
        let acknowledged = self.acknowledged.lock().in_term(rpc.vote.leader_id.term);
        debug_assert!(rpc.entries.is_empty(), "entries are sent on the append stream");
        let previous = rpc.prev_log_id;
        let response =
            self.call(Some(option.hard_ttl()), codec::append_to(rpc, acknowledged), send).await?;
        let response = codec::append_response_from(response, previous)?;
        match &response {
            Err(AppendError::HigherVote(vote)) => self.links.check_vote(vote)?,
            _ => self.metrics.followed.touch(),
        }
        Ok(response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>,
            RPCError<TypeConfig>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // openraft's stream panics if it is polled after its end.
        let mut input = input.fuse();
        if self.purpose == TrafficClass::Heartbeat {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let Some(mut first) = input.next().await else {
                return Ok(Box::pin(stream::empty()) as BoxStream<'s, _>);
            };
            // Any message would delay the followers' election.
            if self.links.elections.read(|it| it.is_giving_way(Instant::now())) {
                return Err(unreachable("this leader gives way"));
            }
            if self.common_log(&first).await?.trim(&mut first) {
                return Ok(Box::pin(stream::once(future::ready(Ok(Ok(first.prev_log_id)))))
                    as BoxStream<'s, _>);
            }
            let term = first.vote.leader_id.term;
            let input = stream::once(future::ready(first)).chain(input);
            // Get the token before the client. If it were newer, the stream would stay on an old
            // route.
            let (_, replaced) =
                self.links.route(self.target, self.purpose).map_err(unreachable)?.current();
            let open =
                |mut client: Client, request| async move { client.append_entries(request).await };
            // The stream has no timeout, since even its headers may queue behind entries of an
            // earlier stream. It closes with the connection.
            let sent = Arc::new(Sent::default());
            let acknowledged = self.acknowledged.lock().in_term(term);
            let outgoing = Self::outgoing(
                self.metrics.clone(),
                replaced.clone(),
                acknowledged,
                sent.clone(),
                input,
            );
            let responses = tokio::select! {
                responses = self.call(None, outgoing, open) => responses?,
                () = replaced.cancelled() => return Err(unreachable("the route has changed")),
            };
            let (links, target, metrics, acknowledged) =
                (self.links.clone(), self.target, self.metrics.clone(), self.acknowledged.clone());
            let end = self.fail_if_delta_rejected(term, sent.clone());
            let responses = responses.map(move |response| match response {
                Ok(message) => {
                    let response = codec::stream_response_from(message)?;
                    match &response {
                        // Every acknowledgement counts towards the quorum.
                        Ok(Some(last)) if last.index > sent.last.load(Relaxed) => {
                            return Err(
                                Malformed("acknowledgement of entries that were not sent").into()
                            );
                        }
                        Ok(Some(last)) => {
                            acknowledged.lock().record(term, position(last));
                            metrics.followed.touch();
                        }
                        Err(AppendError::HigherVote(vote)) => links.check_vote(vote)?,
                        _ => {}
                    }
                    Ok(response)
                }
                Err(status) => {
                    metrics.outcome(false);
                    links.record_failure(target, &status);
                    links.reconnect_if_damaged(target, TrafficClass::Append, &status);
                    Err(unreachable(status))
                }
            });
            Ok(Box::pin(responses.chain(end)) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let guess = |voters| {
            self.links.common_logs.lock().insert(
                self.target,
                CommonLog::guess(rpc.vote.leader_id.term, rpc.last_log_id, voters),
            )
        };
        guess(None);
        let asking = voting::request(&self.links, self.target, Round::Vote, &rpc, Duration::ZERO);
        let (response, _) = asking.await.map_err(unreachable)?;
        guess(response.last_log_id);
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotPayload>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let unreachable = |reason: String| {
            StreamingError::Unreachable(Unreachable::new(&AnyError::error(reason)))
        };
        // A member that differs keeps its vote, so it can win an election. Its log is right, but
        // copies of its state could become the majority.
        if self.links.has_diverged.load(Relaxed) {
            let reason = "this leader sends no snapshot, because its data differs from the \
                majority's; the peer waits for another leader";
            tracing::warn!(remote_peer_id = format!("{:x}", self.target), "{reason}");
            return Err(unreachable(reason.into()));
        }
        let client = self
            .links
            .client(self.target, self.purpose)
            .map_err(|error| unreachable(error.to_string()))?;
        let sending = self.metrics.sent_snapshots.measured(transfer::send(
            &self.links,
            self.target,
            client,
            vote,
            snapshot,
        ));
        let result = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            result = sending => result,
        };
        match result {
            Ok(vote) => {
                self.links.check_vote(&vote).map_err(|error| unreachable(error.to_string()))?;
                tracing::info!(
                    remote_peer_id = format!("{:x}", self.target),
                    "sent database snapshot"
                );
                Ok(SnapshotResponse::new(vote))
            }
            Err(status) => {
                self.links.record_failure(self.target, &status);
                self.links.reconnect_if_damaged(self.target, self.purpose, &status);
                let remote_peer_id = format!("{:x}", self.target);
                tracing::warn!(
                    remote_peer_id,
                    error = status.message(),
                    "failed to send database snapshot"
                );
                Err(unreachable(status.to_string()))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let send =
            |mut client: Client, request| async move { client.transfer_leader(request).await };
        let response = codec::transfer_response_from(
            self.call(Some(option.hard_ttl()), codec::transfer_to(&req), send).await?,
        )?;
        if let Err(TransferLeaderError::VoteChanged { actual, .. }) = &response {
            self.links.check_vote(actual)?;
        }
        Ok(response)
    }
}
