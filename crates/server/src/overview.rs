//! Cluster overview: each member's Raft progress, store size and health metrics, fetched on demand
//! and cached for a few seconds.
//!
//! ```text
//! request -> if the cache is stale, a task queries all peers in parallel
//!         -> the cached responses, once all peers have responded or the wait times out
//! ```
//!
//! So a slow member does not block the caller, which sees that member's previous response.

use crate::Server;
use crate::verdict::etcd;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use rusd_network::prober::clock_millis;
use rusd_network::{CallError, Client, PeerLinks, TrafficClass, pb};
use rusd_storage::command::MemberRecord;
use rusd_storage::raft::run_blocking;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

/// How long a caller waits for peers. A healthy peer takes a few milliseconds.
const WAIT_TIMEOUT: Duration = Duration::from_millis(120);
/// The same while a peer has no cached response, and would be reported as down.
const FIRST_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum interval between refreshes, so that ten open web UIs cost no more than one.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of the Describe RPC. A refresh finishes before the next one starts.
const RPC_TIMEOUT: Duration = REFRESH_INTERVAL;
/// How long a response is used if no newer one arrives. The web UI polls every few seconds.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// Member status by id.
pub type Descriptions = HashMap<u64, Description>;

/// A member's response, and what follows from its timing.
#[derive(Clone, Debug)]
pub struct Description {
    /// What the member reported.
    pub response: pb::DescribeResponse,
    /// Entries that were committed at the previous refresh, and that it has not applied.
    pub behind_entries: Option<u64>,
    /// Lower and upper bound of its clock's offset from this member's, in seconds.
    pub clock: Option<(f64, f64)>,
}

impl Description {
    fn new(response: pb::DescribeResponse, expected: Option<u64>, sent_millis: u64) -> Self {
        let offset = |own: u64| (response.clock_millis as f64 - own as f64) / 1000.0;
        let expected = expected.filter(|_| !response.rusd_version.is_empty());
        Self {
            behind_entries: expected.map(|index| index.saturating_sub(response.applied_index)),
            clock: (response.clock_millis > 0)
                .then(|| (offset(clock_millis()), offset(sent_millis))),
            response,
        }
    }
}

/// The peers' recent responses.
pub struct PeerStatusCache {
    responses: Arc<Mutex<HashMap<u64, (Instant, Description)>>>,
    newest: Mutex<Option<Refresh>>,
    render_metrics: fn(&Server) -> String,
}

impl PeerStatusCache {
    /// `render_metrics` supplies the metrics of this member's own responses.
    pub fn new(render_metrics: fn(&Server) -> String) -> Self {
        Self { responses: Arc::default(), newest: Mutex::default(), render_metrics }
    }
}

/// One parallel query of all peers.
struct Refresh {
    began: Instant,
    /// This member's commit index at that time.
    committed: u64,
    /// That of the previous refresh, which healthy members have applied since.
    expected: Option<u64>,
    /// Cancelled when every peer has responded or timed out.
    done: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

/// Returns the status of this member and of every peer that has responded recently.
pub async fn describe_members(server: &Server) -> Descriptions {
    let (done, expected) = {
        let mut newest = server.peer_status.newest.lock();
        let refresh = match newest.take().filter(|refresh| refresh.began.elapsed() < CACHE_TTL) {
            Some(refresh) if refresh.began.elapsed() < REFRESH_INTERVAL => refresh,
            previous => start_refresh(server, previous.map(|refresh| refresh.committed)),
        };
        let refresh = newest.insert(refresh);
        (refresh.done.clone(), refresh.expected)
    };
    let is_awaited = |id: u64| {
        let received = server.peer_status.responses.lock().get(&id).map(|(at, _)| *at);
        is_queried(server, id) && received.is_none_or(|at| at.elapsed() + WAIT_TIMEOUT >= CACHE_TTL)
    };
    let is_first =
        !server.state.all_members(|it| !it.role().may_be_awaited() || !is_awaited(it.id));
    // Late peers are reported from the cache.
    let timeout = if is_first { FIRST_WAIT_TIMEOUT } else { WAIT_TIMEOUT };
    let _ = tokio::time::timeout(timeout, done.cancelled()).await;
    let mut descriptions = Descriptions::new();
    server.peer_status.responses.lock().retain(|id, (at, response)| {
        let is_new = at.elapsed() < CACHE_TTL;
        if is_new && is_queried(server, *id) {
            descriptions.insert(*id, response.clone());
        }
        is_new
    });
    let sent_millis = clock_millis();
    let own = Description::new(run_blocking(|| describe(server)), expected, sent_millis);
    descriptions.insert(server.identity.member_id, own);
    descriptions
}

/// Whether this is a peer that responds to pings, or an etcd, which gets none.
fn is_queried(server: &Server, id: u64) -> bool {
    id != server.identity.member_id
        && (server.verdict.is_some() || server.members.presence().seen(id).is_some())
}

fn start_refresh(server: &Server, expected: Option<u64>) -> Refresh {
    let others = server.state.members().into_iter().filter(|member| is_queried(server, member.id));
    let links = server.consensus.links();
    let responses = server.peer_status.responses.clone();
    let are_etcd = server.verdict.is_some();
    let mut requests: FuturesUnordered<_> =
        others.map(|member| describe_peer(links.clone(), member, are_etcd)).collect();
    let expected_of_peers = expected.filter(|_| !are_etcd);
    let began = Instant::now();
    let sent_millis = clock_millis();
    let done = CancellationToken::new();
    let end = done.clone().drop_guard();
    let task = tokio::spawn(async move {
        let _end = end;
        while let Some((id, response)) = requests.next().await {
            if let Some(response) = response {
                responses.lock().insert(
                    id,
                    (Instant::now(), Description::new(response, expected_of_peers, sent_millis)),
                );
            }
        }
    });
    let committed = server.consensus.status().committed;
    Refresh { began, committed, expected, done, _task: AbortOnDropHandle::new(task) }
}

/// Queries one member; `None` if it does not respond. An etcd reports only its version.
async fn describe_peer(
    links: Arc<PeerLinks>,
    member: MemberRecord,
    is_etcd: bool,
) -> (u64, Option<pb::DescribeResponse>) {
    let id = member.id;
    if is_etcd {
        let describe = |rusd_version| pb::DescribeResponse { rusd_version, ..Default::default() };
        return (id, etcd::version(&links.dialer, &member).await.map(describe));
    }
    let send = |mut client: Client, request| async move { client.describe(request).await };
    let response = match links
        .call(id, TrafficClass::Read, Some(RPC_TIMEOUT), pb::DescribeRequest {}, send)
        .await
    {
        Ok(response) => Some(response),
        // An older release: it is up, and nothing more is known.
        Err(CallError::Failed(status)) if status.code() == Code::Unimplemented => {
            Some(pb::DescribeResponse::default())
        }
        Err(_) => None,
    };
    (id, response)
}

/// Returns this member's status. Scans the frame table, which takes a few milliseconds for a
/// million frames.
pub fn describe(server: &Server) -> pb::DescribeResponse {
    let (raft, sizes) = (server.consensus.status(), server.state.sizes());
    pb::DescribeResponse {
        rusd_version: env!("CARGO_PKG_VERSION").into(),
        applied_index: raft.applied,
        committed_index: raft.committed,
        held_bytes: sizes.held,
        live_bytes: sizes.live,
        metrics: (server.peer_status.render_metrics)(server),
        clock_millis: clock_millis(),
    }
}
