//! What members tell of themselves to whoever looks at the cluster: how far each is, and how large
//! its store. They are asked when somebody looks, and at most every few seconds.
//!
//! ```text
//! told -> a round, if the last one is old: a task that asks all others at once
//!      -> what has been answered lately, as soon as all have answered or it takes too long
//! ```
//!
//! So whoever looks waits for no slow member, and still sees what it has answered the last time.

use crate::server::Server;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use rusd_network::{CallError, Client, Links, Purpose, pb};
use rusd_storage::raft::aside;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

/// How long somebody who looks waits for other members. A healthy one takes some milliseconds.
const PATIENCE: Duration = Duration::from_millis(120);
/// So long answers are used again. A page that is open in ten browsers costs no more than in one.
const ROUND_EVERY: Duration = Duration::from_secs(2);
/// How long a member may take to answer. A round ends before the next one begins.
const TIMEOUT: Duration = ROUND_EVERY;
/// How long an answer counts if no newer one has come. A page asks every few seconds.
const LATELY: Duration = Duration::from_secs(10);

/// What members have told, by their ids.
type Descriptions = HashMap<u64, pb::DescribeResponse>;

/// What the other members have told lately.
#[derive(Default)]
pub struct Others {
    answers: Arc<Mutex<HashMap<u64, (Instant, pb::DescribeResponse)>>>,
    newest: Mutex<Option<Round>>,
}

/// One question to all other members.
struct Round {
    began: Instant,
    /// Is cancelled when each has answered, or has had enough time.
    over: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

/// Returns what each member tells of itself that has answered lately, this one included.
pub async fn ask_members(server: &Server) -> Descriptions {
    let over = {
        let mut newest = server.others.newest.lock();
        match &*newest {
            Some(round) if round.began.elapsed() < ROUND_EVERY => round.over.clone(),
            _ => newest.insert(begin(server)).over.clone(),
        }
    };
    // Who is late is told as it was.
    let _ = tokio::time::timeout(PATIENCE, over.cancelled()).await;
    let presence = server.members.presence();
    let mut told = Descriptions::new();
    server.others.answers.lock().retain(|id, (at, answer)| {
        let is_new = at.elapsed() < LATELY;
        if is_new && presence.seen(*id).is_some() {
            told.insert(*id, answer.clone());
        }
        is_new
    });
    told.insert(server.identity.member_id, aside(|| describe(server)));
    told
}

/// Begins to ask the other members, but for those that don't even answer pings.
fn begin(server: &Server) -> Round {
    let (me, presence) = (server.identity.member_id, server.members.presence());
    let others = server.state.members().into_iter().map(|member| member.id).filter(|id| *id != me && presence.seen(*id).is_some());
    let (links, answers) = (server.consensus.links().clone(), server.others.answers.clone());
    let mut asked: FuturesUnordered<_> = others.map(|id| ask(links.clone(), id)).collect();
    let (began, over) = (Instant::now(), CancellationToken::new());
    let end = over.clone().drop_guard();
    let task = tokio::spawn(async move {
        let _end = end;
        while let Some((id, answer)) = asked.next().await {
            if let Some(answer) = answer {
                answers.lock().insert(id, (Instant::now(), answer));
            }
        }
    });
    Round { began, over, _task: AbortOnDropHandle::new(task) }
}

/// Asks one member; `None` if there is no answer.
async fn ask(links: Arc<Links>, id: u64) -> (u64, Option<pb::DescribeResponse>) {
    let ask = |mut client: Client, request| async move { client.describe(request).await };
    let answer = match links.call(id, Purpose::Read, Some(TIMEOUT), pb::DescribeRequest {}, ask).await {
        Ok(answer) => Some(answer),
        // An older release. It is there, and that is all that is known.
        Err(CallError::Failed(status)) if status.code() == Code::Unimplemented => Some(pb::DescribeResponse::default()),
        Err(_) => None,
    };
    (id, answer)
}

/// What this member tells of itself. It goes through the table of frames, which takes some
/// milliseconds if there are a million.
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
