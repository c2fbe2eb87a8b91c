//! The gRPC peer service. Each handler admits the caller, decodes the request, passes it to
//! openraft or to the member, and encodes the response.

use crate::append_window::{self, AppendWindow};
use crate::channel::{PeerLinks, TrafficClass};
use crate::election::{Action, Event, Round};
use crate::inbound_traffic::InboundMeter;
use crate::local_member::LocalMember;
use crate::membership::{self, Acknowledged, FencingReason, MemberBinding, Rejection, Verdict};
use crate::pb::raft_internal_server::{RaftInternal, RaftInternalServer};
use crate::peer_admission::{self, LogRateLimiter};
use crate::timeouts::BACKLOG_TIMEOUT;
use crate::transfer::{self, PartialSnapshot, ReceiveContext};
use crate::tunnel::{self, InboundConnection, SendHalf};
use crate::{Caller, PeerMetrics, RECEIVE_LIMIT_BYTES, Raft, caller, checksum, codec, pb, voting};
use futures::{Stream, StreamExt, future, stream};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::Mutex;
use rusd_storage::command::{is_intact, state};
use rusd_storage::engine::Engine;
use rusd_storage::raft::types::{TypeConfig, Vote};
use rusd_storage::raft::{LeaderLogClaim, LogStore};
use rusd_storage::types::LogPosition;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

/// Maximum number of batches of one forward stream that wait for their entries. Beyond that the
/// stream isn't read (backpressure).
const MAX_PENDING_FORWARD_BATCHES: usize = 64;

struct ServiceState {
    links: Arc<PeerLinks>,
    raft: Raft,
    local: Arc<dyn LocalMember>,
    engine: Engine,
    log: LogStore,
    log_limiter: LogRateLimiter,
    installing: Arc<Semaphore>,
    partial: PartialSnapshot,
}

/// The peer service. Cheap to clone.
#[derive(Clone)]
pub struct Service(Arc<ServiceState>);

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn fatal(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

impl Service {
    /// Serves a running openraft.
    pub fn new(
        links: Arc<PeerLinks>,
        raft: Raft,
        local: Arc<dyn LocalMember>,
        engine: Engine,
        log: LogStore,
    ) -> Self {
        let (installing, partial) = (Arc::new(Semaphore::new(1)), PartialSnapshot::default());
        Self(Arc::new(ServiceState {
            links,
            raft,
            local,
            engine,
            log,
            log_limiter: LogRateLimiter::default(),
            installing,
            partial,
        }))
    }

    /// Wraps the service for a tonic router.
    pub fn into_server(self) -> InboundMeter<RaftInternalServer<Self>> {
        let links = self.0.links.clone();
        let server = RaftInternalServer::new(self)
            .max_decoding_message_size(RECEIVE_LIMIT_BYTES)
            .max_encoding_message_size(RECEIVE_LIMIT_BYTES);
        InboundMeter::new(server, links)
    }

    /// The same as routes, which are compiled here and not in the caller's crate.
    pub fn into_routes(self) -> tonic::service::Routes {
        tonic::service::Routes::new(self.into_server())
    }
}

impl ServiceState {
    /// Admits only members, so that no other caller's request reaches openraft.
    fn admit<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        if !checksum::is_metadata_intact(request.metadata(), caller::KEY) {
            return Err(checksum::damaged("identity"));
        }
        let Some(caller) = Caller::from_metadata(request.metadata()) else {
            if self.log_limiter.allow(0, "anonymous") {
                tracing::warn!(remote = ?request.remote_addr(), "rejected a peer RPC without an identity header");
            }
            return Err(Status::unauthenticated("not a peer of rusd"));
        };
        self.check_admission(&caller)?;
        Ok(caller)
    }

    /// Admits only a data dir that has joined this history. A caller without a state cannot tell
    /// histories apart itself.
    fn admit_joined<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let caller = self.admit(request)?;
        match self.links.roster.record(caller.member_id) {
            MemberBinding::Member(bound @ 1..) if bound == caller.data_dir_id => Ok(caller),
            _ => Err(Status::permission_denied("this data dir has not joined the cluster")),
        }
    }

    fn check_admission(&self, caller: &Caller) -> Result<(), Status> {
        // A fenced member must not vote or acknowledge: it has lost durable state, or belongs to
        // another cluster.
        if self.links.fenced.is_set() {
            return Err(Status::unavailable("this member is leaving"));
        }
        let me = self.links.me();
        let verdict = membership::admit(&me, caller, self.links.roster.record(caller.member_id));
        if verdict == Verdict::Welcome {
            return Ok(());
        }
        if Rejection::by(caller, verdict).is_conflict(&me) {
            self.links.conflicts.record(caller.member_id);
        }
        if let Some(implied) = Rejection::implied_by(caller, verdict) {
            self.links.set_rejection(caller.member_id, Some(implied));
        }
        if self.log_limiter.allow(caller.member_id, peer_admission::name_and_message(verdict).0) {
            let (peer, cluster) =
                (format!("{:x}", caller.member_id), format!("{:x}", caller.cluster_id));
            tracing::warn!(peer, cluster, ?verdict, "rejected an RPC from a peer");
        }
        Err(peer_admission::rejection_status(&Rejection::by(&me, verdict)))
    }

    /// Logs an invalid message from an admitted member.
    fn log_rejected(&self, caller: &Caller, what: &'static str, status: &Status) {
        if self.log_limiter.allow(caller.member_id, what) {
            tracing::warn!(
                peer = format!("{:x}", caller.member_id),
                "rejected {what}: {}",
                status.message()
            );
        }
    }

    /// Fences this member if its log lacks entries that it acknowledged to this leader. The request
    /// must not reach openraft, whose leader asserts that no log shrinks.
    fn check_not_rolled_back(
        &self,
        vote: &Vote,
        acknowledged: Option<state::LogPosition>,
    ) -> Result<(), Status> {
        let Some(state::LogPosition { term, index }) = acknowledged else { return Ok(()) };
        let (bounds, floor) = self.log.bounds();
        let lost = Acknowledged::fence(
            LogPosition { term, index },
            bounds.map(|(_, last)| last).max(floor),
        );
        let Some(reason) = lost.filter(|_| is_current(vote, self.local.vote())) else {
            return Ok(());
        };
        self.links.fenced.set(reason);
        Err(Status::unavailable("this member has lost entries that it had acknowledged"))
    }

    /// Rejects a leader that lacks entries committed here, and fences this member: it may have the
    /// only copy.
    fn check_not_diverged(&self, vote: &Vote, claim: LeaderLogClaim<'_>) -> Result<(), Status> {
        // Read the commit position before the vote, so the vote is at least that of the leader that
        // committed it.
        let Some(committed) = self.log.contradicted(claim) else { return Ok(()) };
        if !is_current(vote, self.local.vote()) {
            return Ok(());
        }
        self.links.fenced.set(FencingReason::Diverged(committed));
        Err(Status::unavailable("this member has committed entries that the leader doesn't have"))
    }

    /// Validates a vote request before it reaches openraft. An empty member that waits for existing
    /// data must not help members that are unaware of it to bootstrap an empty cluster.
    fn vote_request_from(
        &self,
        caller: &Caller,
        message: pb::VoteRequest,
    ) -> Result<VoteRequest<TypeConfig>, Status> {
        let vote_request = codec::vote_request_from(message)?;
        check_sender(caller, &vote_request.vote, &*self.local)?;
        if !membership::votes_for(
            self.links.roster.follows(),
            vote_request.last_log_id.map(|last| last.index),
        ) {
            return Err(Status::unavailable("this member is waiting for another member's data"));
        }
        Ok(vote_request)
    }

    /// Validates an append before it reaches openraft.
    fn append_from(
        &self,
        caller: &Caller,
        message: pb::AppendRequest,
    ) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        let acknowledged = message.acknowledged;
        let request = codec::append_from(message)?;
        check_sender(caller, &request.vote, &*self.local)?;
        let (previous, committed) = (request.prev_log_id, request.leader_commit);
        self.check_not_diverged(
            &request.vote,
            LeaderLogClaim { previous, committed, entries: &request.entries },
        )?;
        self.check_not_rolled_back(&request.vote, acknowledged)?;
        Ok(request)
    }

    /// Records a message of a leader, which counts as arriving `slack` later too.
    fn contact(&self, vote: &Vote, slack: Duration) {
        let (leader, term) = (vote.leader_id.voted_for, vote.leader_id.term);
        let is_reachable = self.links.metrics(leader).active.load(Relaxed);
        let action =
            self.links.elections.step(Event::LeaderMessage { leader, term, slack, is_reachable });
        // A member that is far behind may not know the leader's URLs yet.
        if action == Some(Action::Distrust) && self.links.table.ids().contains(&leader) {
            tracing::warn!(
                leader = format!("{leader:x}"),
                "the leader sends heartbeats but does not respond to pings; it is replaced if a \
                 quorum agrees. Check the network and the leader's peer URLs"
            );
        }
        if is_current(vote, self.local.vote()) {
            self.links.leader_heard.touch_ahead(slack);
        }
    }

    async fn respond_to_candidate(
        &self,
        round: Round,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let (caller, message) = (self.admit(&request)?, request.into_inner());
        let request = self.vote_request_from(&caller, message)?;
        let standing = self.links.roster.standing();
        let response = voting::respond(&self.raft, &self.links, round, message, request).await;
        Ok(Response::new(codec::vote_response_to(&response.map_err(fatal)?, standing)))
    }

    /// Receives and installs a snapshot. Returns the vote for the response. Only one call may run
    /// at a time.
    async fn receive_snapshot(
        &self,
        caller: &Caller,
        parts: Streaming<pb::SnapshotPart>,
    ) -> Result<Vote, Status> {
        let metrics = self.links.metrics(caller.member_id);
        let (from, headway, idle) = (
            caller.member_id,
            &self.links.receiving,
            self.links.timeouts.stall.max(BACKLOG_TIMEOUT),
        );
        let context = ReceiveContext {
            from,
            progress: headway,
            engine: &self.engine,
            partial: &self.partial,
            metrics: &metrics,
            idle_timeout: idle,
        };
        let offered = Mutex::new(None);
        let accept = |vote: &Vote, last| {
            *offered.lock() = Some(*vote);
            let agrees = || {
                self.check_not_diverged(
                    vote,
                    LeaderLogClaim { previous: last, ..LeaderLogClaim::default() },
                )
                .is_ok()
            };
            check_sender(caller, vote, &*self.local).is_ok()
                && is_current(vote, self.local.vote())
                && agrees()
        };
        let receiving = transfer::receive(parts, context, accept);
        let received = metrics
            .received_snapshots
            .measured(receiving)
            .await
            .inspect_err(|status| self.log_rejected(caller, "a snapshot", status))?;
        match (received, self.local.vote()) {
            (Some((vote, snapshot)), own) if is_current(&vote, own) => {
                self.contact(&vote, Duration::ZERO);
                Ok(self.raft.install_full_snapshot(vote, snapshot).await.map_err(fatal)?.vote)
            }
            // The sender was deposed, and learns that from our vote.
            (received, Some(own))
                if offered.lock().is_some_and(|vote| !is_current(&vote, Some(own))) =>
            {
                transfer::discard(received);
                Ok(own)
            }
            // openraft's leader would take any other vote for a success.
            (received, _) => {
                transfer::discard(received);
                Err(Status::unavailable("the snapshot was not accepted"))
            }
        }
    }
}

/// Rejects requests whose vote names a member other than the caller. openraft would treat a vote in
/// this member's name as its own.
///
/// Also rejects terms that are billions ahead.
fn check_sender(caller: &Caller, vote: &Vote, local: &dyn LocalMember) -> Result<(), Status> {
    if vote.leader_id.voted_for != caller.member_id {
        return Err(Status::invalid_argument("a vote in the name of another member"));
    }
    Ok(codec::check_term_jump(vote, local.vote())?)
}

/// Whether the sender isn't known to be deposed.
fn is_current(vote: &Vote, own: Option<Vote>) -> bool {
    own.is_none_or(|own| *vote >= own)
}

/// Splits a stream into its messages and its failure, which is known once they have ended.
fn until_failure<M>(
    messages: impl Stream<Item = Result<M, Status>>,
) -> (impl Stream<Item = M>, impl Stream<Item = Status>) {
    let failure = Arc::new(Mutex::new(None));
    let messages = messages.scan(failure.clone(), |failure, message| {
        future::ready(message.map_err(|status| *failure.lock() = Some(status)).ok())
    });
    (messages, stream::iter(std::iter::from_fn(move || failure.lock().take())))
}

/// Keeps out an entry that was damaged in the leader's memory.
fn check_entries(message: Result<pb::AppendRequest, Status>) -> Result<pb::AppendRequest, Status> {
    let message = message?;
    let are_intact =
        message.entries.iter().filter_map(|entry| entry.command.as_deref()).all(is_intact);
    if are_intact { Ok(message) } else { Err(checksum::damaged("log entry")) }
}

fn busy() -> Status {
    Status::unavailable("another snapshot is being received")
}

/// Owned by an append stream; signals on drop that the stream has closed.
struct AppendStreamGuard {
    links: Arc<PeerLinks>,
    open: Option<Arc<()>>,
}

impl AppendStreamGuard {
    fn new(links: Arc<PeerLinks>, leader: &PeerMetrics) -> Self {
        let open = Arc::new(());
        *leader.append_stream.lock() = Arc::downgrade(&open);
        Self { links, open: Some(open) }
    }
}

impl Drop for AppendStreamGuard {
    fn drop(&mut self) {
        self.open.take();
        self.links.appends_ended.send_modify(|count| *count += 1);
    }
}

/// Repeats peer admission for a long-lived stream whenever the membership or the peer table
/// changes.
struct StreamAdmission {
    /// Weak, because the service owns a tunnel's stream until that is taken.
    parts: std::sync::Weak<ServiceState>,
    caller: Caller,
    seen: (u64, u64),
    table: tokio::sync::watch::Receiver<u64>,
}

impl StreamAdmission {
    fn new(parts: &Arc<ServiceState>, caller: Caller) -> Self {
        let table = parts.links.table.watch();
        let seen = (parts.links.roster.generation(), *table.borrow());
        Self { parts: Arc::downgrade(parts), caller, seen, table }
    }

    fn is_admitted(&mut self) -> bool {
        let Some(parts) = self.parts.upgrade() else { return false };
        if parts.links.fenced.is_set() {
            return false;
        }
        let now = (parts.links.roster.generation(), *self.table.borrow());
        if now == self.seen {
            return true;
        }
        self.seen = now;
        // The caller's membership position dates from when the stream was opened, and may be stale.
        // So it may wrongly be rejected as `Stranger`.
        // Nor is a rejection recorded. That would count as a sign of life, but this may be a write
        // to a caller that is long dead.
        let record = parts.links.roster.record(self.caller.member_id);
        membership::admit(&parts.links.me(), &self.caller, record) == Verdict::Welcome
    }
}

#[tonic::async_trait]
impl RaftInternal for Service {
    type AppendEntriesStream = ResponseStream<pb::AppendResponse>;
    type ForwardStream = ResponseStream<pb::ForwardResponse>;
    type FetchStateStream = ResponseStream<pb::SnapshotPart>;
    type TunnelStream = ResponseStream<pb::TunnelData>;

    async fn append_entries(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<Self::AppendEntriesStream>, Status> {
        let caller = self.0.admit(&request)?;
        let (parts, metrics) = (self.0.clone(), self.0.links.metrics(caller.member_id));
        let mut admission = StreamAdmission::new(&self.0, caller);
        let ends = AppendStreamGuard::new(self.0.links.clone(), &metrics);
        let (messages, failure) = until_failure(request.into_inner().map(check_entries));
        let messages = append_window::merge(messages);
        let (mut window, messages) = AppendWindow::limit(messages, self.0.engine.memory_bytes());
        let input =
            messages.take_while(move |_| future::ready(admission.is_admitted())).scan(ends, {
                move |_, message| {
                    let request = parts.append_from(&caller, message);
                    match &request {
                        Ok(request) => parts.contact(&request.vote, Duration::ZERO),
                        Err(error) => {
                            metrics.received_failures.fetch_add(1, Relaxed);
                            tracing::warn!(
                                peer = format!("{:x}", caller.member_id),
                                "closed an append stream: {}",
                                error.message()
                            );
                        }
                    }
                    future::ready(request.ok())
                }
            });
        let mut acknowledged = None;
        let responses = self.0.raft.stream_append(input).filter_map(move |response| {
            window.answered();
            // A request that only advances the commit position needs no acknowledgement.
            let is_news = match &response {
                Ok(Ok(last)) => acknowledged.replace(*last) != Some(*last),
                _ => true,
            };
            future::ready(is_news.then(|| response.map(codec::stream_response_to).map_err(fatal)))
        });
        Ok(Response::new(Box::pin(responses.chain(failure.map(Err)))))
    }

    async fn heartbeat(
        &self,
        request: Request<pb::AppendRequest>,
    ) -> Result<Response<pb::AppendResponse>, Status> {
        let caller = self.0.admit(&request)?;
        let request = self.0.append_from(&caller, request.into_inner());
        let request =
            request.inspect_err(|status| self.0.log_rejected(&caller, "a heartbeat", status))?;
        self.0.contact(&request.vote, Duration::ZERO);
        let response = self.0.raft.append_entries(request).await.map_err(fatal)?;
        Ok(Response::new(codec::append_response_to(response)))
    }

    async fn request_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        self.0.respond_to_candidate(Round::Vote, request).await
    }

    async fn pre_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        self.0.respond_to_candidate(Round::PreVote, request).await
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotPart>>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        let caller = self.0.admit(&request)?;
        if self.0.local.keeps_state() {
            return Err(Status::unavailable(
                "its data differs from the majority's, and stays until `rusd accept-majority`",
            ));
        }
        let permit = self.0.installing.clone().try_acquire_owned().map_err(|_| busy())?;
        let parts = self.0.clone();
        // This handler is cancelled when its connection closes, but the received part must be kept.
        // So a separate task receives it, and exits when the stream closes.
        let receive_task = tokio::spawn(async move {
            let _one = permit;
            parts.receive_snapshot(&caller, request.into_inner()).await
        });
        let vote = receive_task
            .await
            .map_err(|_| Status::internal("failed to receive the snapshot"))??;
        Ok(Response::new(pb::SnapshotResponse { vote: Some(codec::vote_to(&vote)) }))
    }

    async fn snapshot_progress(
        &self,
        request: Request<pb::SnapshotProgressRequest>,
    ) -> Result<Response<pb::SnapshotProgressResponse>, Status> {
        self.0.admit(&request)?;
        let vote = codec::vote_from(request.into_inner().vote)?;
        if !is_current(&vote, self.0.local.vote()) {
            // A deposed sender finds out when it sends the snapshot.
            return Ok(Response::new(pb::SnapshotProgressResponse::default()));
        }
        self.0.partial.interrupt(&vote);
        let waiting =
            tokio::time::timeout(self.0.links.timeouts.stall, self.0.installing.acquire());
        let _none_under_way = waiting.await.map_err(|_| busy())?.map_err(|_| busy())?;
        let held = self.0.partial.progress().as_ref().map(codec::progress_to);
        let applied =
            self.0.raft.metrics().borrow_watched().last_applied.as_ref().map(codec::log_id_to);
        Ok(Response::new(pb::SnapshotProgressResponse {
            held,
            applied,
            accepts_compressed: true,
            accepts_packed: true,
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferRequest>,
    ) -> Result<Response<pb::TransferResponse>, Status> {
        let caller = self.0.admit(&request)?;
        let request = codec::transfer_from(request.into_inner())?;
        check_sender(&caller, request.from_leader(), &*self.0.local)?;
        let response = self.0.raft.handle_transfer_leader(request).await.map_err(fatal)?;
        Ok(Response::new(codec::transfer_response_to(response)))
    }

    async fn confirm_leader(
        &self,
        request: Request<pb::ConfirmRequest>,
    ) -> Result<Response<pb::ConfirmResponse>, Status> {
        let caller = self.0.admit(&request)?;
        let pb::ConfirmRequest { term, leader, heartbeat, slack_millis } = request.into_inner();
        let max_slack = self.0.links.timeouts.max_slack();
        let granted = self.0.local.confirms(term, leader);
        if heartbeat && leader == caller.member_id {
            let slack = max_slack.min(Duration::from_millis(slack_millis));
            self.0.contact(&Vote::new_committed(term, leader), slack);
        }
        let max_slack_millis = max_slack.as_millis() as u64;
        Ok(Response::new(pb::ConfirmResponse { granted, max_slack_millis }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        let caller = self.0.admit(&request)?;
        let (refusal, index) = match self
            .0
            .local
            .read_index(caller.member_id, request.into_inner().granted_term)
            .await
        {
            Ok(index) => (pb::Refusal::None, index),
            Err(refusal) => (refusal, 0),
        };
        Ok(Response::new(pb::ReadIndexResponse { refusal: refusal as i32, index }))
    }

    async fn forward(
        &self,
        request: Request<Streaming<pb::ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let caller = self.0.admit(&request)?;
        let mut admission = StreamAdmission::new(&self.0, caller);
        let local = self.0.local.clone();
        let (batches, failure) = until_failure(request.into_inner());
        let last_read = Arc::new(AtomicU64::new(0));
        let damage = failure.map({
            let last_read = last_read.clone();
            move |_| {
                Ok(pb::ForwardResponse {
                    refusals: Vec::new(),
                    damaged_after: Some(last_read.load(Relaxed)),
                })
            }
        });
        let responses = batches
            .take_while(move |_| future::ready(admission.is_admitted()))
            .map(move |batch| {
                last_read.store(batch.number, Relaxed);
                let local = local.clone();
                async move { local.propose(batch.proposals).await }
            })
            .buffer_unordered(MAX_PENDING_FORWARD_BATCHES)
            .filter_map(|refusals| {
                future::ready(
                    (!refusals.is_empty())
                        .then_some(Ok(pb::ForwardResponse { refusals, damaged_after: None })),
                )
            });
        Ok(Response::new(Box::pin(responses.chain(damage))))
    }

    async fn tunnel(
        &self,
        request: Request<Streaming<pb::TunnelData>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let caller = self.0.admit(&request)?;
        let links = &self.0.links;
        let number = request.metadata().get(tunnel::CLASS_KEY);
        let number = number.and_then(|number| number.to_str().ok()?.parse().ok());
        let class = TrafficClass::ALL.into_iter().find(|class| Some(*class as u32) == number);
        let class = class.ok_or_else(|| Status::invalid_argument("unknown traffic class"))?;
        let route = links.route(caller.member_id, class).map_err(fatal)?;
        let is_trusted = request.extensions().get().is_some_and(|inbound: &InboundConnection| {
            links.dialer.trusts_inbound(&route.urls, &inbound.remote, inbound.is_tls)
        });
        if !is_trusted {
            let status = Status::permission_denied(
                "the connection has no verified client certificate for the member's peer URL",
            );
            // It matters only while that member cannot be dialed.
            if !links.metrics(caller.member_id).active.load(Relaxed) {
                self.0.log_rejected(&caller, "a reverse tunnel", &status);
            }
            return Err(status);
        }
        let while_admitted = || {
            let mut admission = StreamAdmission::new(&self.0, caller);
            move |_: &Result<pb::TunnelData, Status>| future::ready(admission.is_admitted())
        };
        let (half, outgoing) = SendHalf::new();
        route.offer(half.join(request.into_inner().take_while(while_admitted())));
        Ok(Response::new(Box::pin(outgoing.map(Ok).take_while(while_admitted()))))
    }

    async fn ping(
        &self,
        request: Request<pb::PingRequest>,
    ) -> Result<Response<pb::PingResponse>, Status> {
        let caller = self.0.admit(&request)?;
        Ok(Response::new(self.0.local.ping(caller.member_id)))
    }

    async fn hash(
        &self,
        request: Request<pb::HashQuestion>,
    ) -> Result<Response<pb::HashAnswer>, Status> {
        self.0.admit(&request)?;
        Ok(Response::new(self.0.local.hash(request.into_inner()).await))
    }

    async fn describe(
        &self,
        request: Request<pb::DescribeRequest>,
    ) -> Result<Response<pb::DescribeResponse>, Status> {
        self.0.admit(&request)?;
        Ok(Response::new(self.0.local.describe()))
    }

    async fn backup(
        &self,
        request: Request<pb::BackupReport>,
    ) -> Result<Response<pb::BackupProgress>, Status> {
        self.0.admit(&request)?;
        Ok(Response::new(self.0.local.backup(request.into_inner())))
    }

    async fn change_member(
        &self,
        request: Request<pb::ChangeMemberRequest>,
    ) -> Result<Response<pb::ChangeMemberResponse>, Status> {
        self.0.admit(&request)?;
        Ok(Response::new(self.0.local.change_member(request.into_inner()).await))
    }

    async fn fetch_state(
        &self,
        request: Request<pb::FetchStateRequest>,
    ) -> Result<Response<Self::FetchStateStream>, Status> {
        self.0.admit_joined(&request)?;
        let pb::FetchStateRequest { min_index, accepts_packed } = request.into_inner();
        let state = self.0.local.donate(min_index).await;
        let mut state = state.ok_or_else(|| fatal("the donor's state is damaged or too old"))?;
        state.pack_frames(accepts_packed);
        Ok(Response::new(transfer::donate(state)))
    }

    async fn read_value(
        &self,
        request: Request<pb::ReadValueRequest>,
    ) -> Result<Response<pb::ReadValueResponse>, Status> {
        self.0.admit(&request)?;
        Ok(Response::new(self.0.local.read_value(request.into_inner()).await))
    }

    async fn compare_state(
        &self,
        request: Request<pb::CompareStateRequest>,
    ) -> Result<Response<pb::CompareStateResponse>, Status> {
        self.0.admit(&request)?;
        let would_repair = self.0.local.compare_state().await;
        Ok(Response::new(pb::CompareStateResponse { would_repair }))
    }

    async fn replace(
        &self,
        request: Request<pb::ReplaceRequest>,
    ) -> Result<Response<pb::ReplaceResponse>, Status> {
        // An interrupted replacement may have removed the caller already.
        let removed = Caller::from_metadata(request.metadata()).filter(|caller| {
            let record = self.0.links.roster.record(caller.member_id);
            request.get_ref().new_id != 0
                && membership::admit(&self.0.links.me(), caller, record) == Verdict::Removed
        });
        let caller = removed.map_or_else(|| self.0.admit_joined(&request), Ok)?;
        Ok(Response::new(self.0.local.replace(caller.member_id, request.into_inner()).await?))
    }

    async fn lease_forward(
        &self,
        request: Request<pb::LeaseForwardRequest>,
    ) -> Result<Response<pb::LeaseForwardResponse>, Status> {
        self.0.admit(&request)?;
        Ok(Response::new(self.0.local.leases(request.into_inner()).await?))
    }
}
