//! Cluster overview: each member's Raft progress and store size, fetched on demand and cached for a
//! few seconds.
//!
//! ```text
//! request -> if the cache is stale, a task queries all peers in parallel
//!         -> the cached responses, once all peers have responded or the wait times out
//! ```
//!
//! So a slow member does not block the caller, which sees that member's previous response.

use crate::server::Server;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use rusd_network::{CallError, Client, PeerLinks, TrafficClass, pb};
use rusd_storage::raft::run_blocking;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

/// How long a caller waits for peers. A healthy peer takes a few milliseconds.
const WAIT_TIMEOUT: Duration = Duration::from_millis(120);
/// Minimum interval between refreshes, so that ten open web UIs cost no more than one.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of the Describe RPC. A refresh finishes before the next one starts.
const RPC_TIMEOUT: Duration = REFRESH_INTERVAL;
/// How long a response is used if no newer one arrives. The web UI polls every few seconds.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// Member status by id.
type Descriptions = HashMap<u64, pb::DescribeResponse>;

/// The peers' recent responses.
#[derive(Default)]
pub struct PeerStatusCache {
    responses: Arc<Mutex<HashMap<u64, (Instant, pb::DescribeResponse)>>>,
    newest: Mutex<Option<Refresh>>,
}

/// One parallel query of all peers.
struct Refresh {
    began: Instant,
    /// Cancelled when every peer has responded or timed out.
    done: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

/// Returns the status of this member and of every peer that has responded recently.
pub async fn describe_members(server: &Server) -> Descriptions {
    let done = {
        let mut newest = server.peer_status.newest.lock();
        match &*newest {
            Some(refresh) if refresh.began.elapsed() < REFRESH_INTERVAL => refresh.done.clone(),
            _ => newest.insert(start_refresh(server)).done.clone(),
        }
    };
    // Late peers are reported from the cache.
    let _ = tokio::time::timeout(WAIT_TIMEOUT, done.cancelled()).await;
    let presence = server.members.presence();
    let mut descriptions = Descriptions::new();
    server.peer_status.responses.lock().retain(|id, (at, response)| {
        let is_new = at.elapsed() < CACHE_TTL;
        if is_new && presence.seen(*id).is_some() {
            descriptions.insert(*id, response.clone());
        }
        is_new
    });
    descriptions.insert(server.identity.member_id, run_blocking(|| describe(server)));
    descriptions
}

/// Starts querying the peers that respond to pings.
fn start_refresh(server: &Server) -> Refresh {
    let (me, presence) = (server.identity.member_id, server.members.presence());
    let others = server
        .state
        .members()
        .into_iter()
        .map(|member| member.id)
        .filter(|id| *id != me && presence.seen(*id).is_some());
    let (links, responses) =
        (server.consensus.links().clone(), server.peer_status.responses.clone());
    let mut requests: FuturesUnordered<_> =
        others.map(|id| describe_peer(links.clone(), id)).collect();
    let (began, done) = (Instant::now(), CancellationToken::new());
    let end = done.clone().drop_guard();
    let task = tokio::spawn(async move {
        let _end = end;
        while let Some((id, response)) = requests.next().await {
            if let Some(response) = response {
                responses.lock().insert(id, (Instant::now(), response));
            }
        }
    });
    Refresh { began, done, _task: AbortOnDropHandle::new(task) }
}

/// Queries one member; `None` if it does not respond.
async fn describe_peer(links: Arc<PeerLinks>, id: u64) -> (u64, Option<pb::DescribeResponse>) {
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
    }
}
