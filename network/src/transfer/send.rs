//! The sending side of a snapshot transfer: queries the receiver's progress, then streams the rest.

use super::{
    ExpiringSlot, MAX_BUFFERED_CHUNKS, MAX_COMPRESSED_CHUNK_BYTES, RESUME_WINDOW, Snapshot,
};
use crate::channel::{Client, PeerLinks};
use crate::timeouts::BACKLOG_TIMEOUT;
use crate::{codec, pb};
use bytes::Bytes;
use futures::{Stream, StreamExt, future, stream};
use parking_lot::Mutex;
use pb::snapshot_part::Part;
use rusd_storage::compression;
use rusd_storage::raft::types::Vote;
use rusd_storage::transfer::{Outgoing, Progress, SnapshotGuard, SnapshotPayload, unpacked_len};
use rusd_storage::types::LogPosition;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Status};

/// The progress value once everything has been passed to the connection.
const END: u64 = u64::MAX;

/// Counts what is passed to the connection.
#[derive(Default)]
pub(super) struct SentCounter {
    chunks: u64,
    bytes: u64,
    progress: Arc<AtomicU64>,
}

impl SentCounter {
    fn count(&mut self, chunk: Option<pb::SnapshotChunk>) -> Part {
        let Some(chunk) = chunk else {
            self.progress.store(END, Relaxed);
            return Part::End(pb::SnapshotEnd { chunks: self.chunks, bytes: self.bytes });
        };
        self.chunks += 1;
        self.bytes += chunk.data.len() as u64;
        self.progress.store(self.chunks, Relaxed);
        Part::Chunk(chunk)
    }
}

/// Sends the whole snapshot, or what the receiver lacks of it. Returns the receiver's vote.
pub async fn send(
    links: &PeerLinks,
    target: u64,
    client: Client,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Vote, Status> {
    let SnapshotPayload::Outgoing(outgoing) = snapshot.snapshot else {
        return Err(Status::internal("a received snapshot cannot be forwarded"));
    };
    let head = pb::SnapshotHead {
        bytes: outgoing.size().plain,
        stored_bytes: outgoing.size().stored,
        pruned: outgoing.is_pruned(),
        ..codec::head_to(&vote, &snapshot.meta)
    };
    tracing::info!(
        remote_peer_id = format!("{target:x}"),
        snapshot_index = outgoing.position().index + 1,
        bytes = outgoing.size().plain,
        "sending database snapshot"
    );
    let mut attempt = SendAttempt::new(links, target, &outgoing);
    let is_resumable = outgoing.is_pruned();
    let mut deferred = links.deferred_standbys.subscribe();
    let sending = resume_or_send(links, target, client, vote, outgoing, head, &mut attempt.from);
    let result = tokio::select! {
        biased;
        _ = deferred.wait_for(|ids| ids.contains(&target)) => Err(Status::resource_exhausted(
            "the snapshot for this standby holds back space that the leader needs",
        )),
        result = sending => result,
    };
    match &result {
        Ok(_) => attempt.hold.record_outcome(true),
        Err(status) if is_refusal(status) => {}
        Err(_) if is_resumable => attempt.keep_for_resume(links, target),
        Err(_) if attempt.from.is_some() => attempt.hold.record_outcome(false),
        Err(_) => {}
    }
    result
}

/// Whether the receiver has rejected the snapshot, so that resuming it would not help.
fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::ResourceExhausted | Code::DataLoss | Code::InvalidArgument | Code::FailedPrecondition
    )
}

async fn resume_or_send(
    links: &PeerLinks,
    target: u64,
    client: Client,
    vote: Vote,
    mut outgoing: Outgoing,
    mut head: pb::SnapshotHead,
    from: &mut Option<i64>,
) -> Result<Vote, Status> {
    let held = query_progress(links, target, client.clone(), &vote).await?;
    if held.applied.is_some_and(|applied| applied >= outgoing.position()) {
        // The snapshot was installed, and the connection broke before the response.
        return Ok(vote);
    }
    let resumed = held.progress.filter(|held| outgoing.resume(held));
    *from = Some(resumed.map_or(0, |held| held.revision));
    head.resumes = resumed.as_ref().map(codec::progress_to);
    outgoing.pack_frames(held.accepts_packed);
    send_parts(links, target, client, outgoing, head, held.accepts_compressed).await
}

/// What the receiver reports before it is sent a snapshot.
#[derive(Default)]
struct ReceiverState {
    progress: Option<Progress>,
    applied: Option<LogPosition>,
    accepts_compressed: bool,
    accepts_packed: bool,
}

/// Queries what the receiver has. An older release lacks this RPC, and counts as having nothing.
async fn query_progress(
    links: &PeerLinks,
    target: u64,
    mut client: Client,
    vote: &Vote,
) -> Result<ReceiverState, Status> {
    let request =
        links.request(target, pb::SnapshotProgressRequest { vote: Some(codec::vote_to(vote)) });
    // The receiver may first have to clean up a transfer whose connection is gone.
    let timeout = links.timeouts.stall.saturating_mul(2);
    let response = tokio::time::timeout(timeout, client.snapshot_progress(request)).await;
    match response
        .map_err(|_| Status::deadline_exceeded(format!("no response within {timeout:?}")))?
    {
        Ok(response) => {
            let response = response.into_inner();
            let applied = response.applied.map(|at| LogPosition { term: at.term, index: at.index });
            Ok(ReceiverState {
                progress: response.held.map(codec::progress_from),
                applied,
                accepts_compressed: response.accepts_compressed,
                accepts_packed: response.accepts_packed,
            })
        }
        Err(status) if status.code() == Code::Unimplemented => Ok(ReceiverState::default()),
        Err(status) => Err(status),
    }
}

async fn send_parts(
    links: &PeerLinks,
    target: u64,
    mut client: Client,
    outgoing: Outgoing,
    head: pb::SnapshotHead,
    may_compress: bool,
) -> Result<Vote, Status> {
    let progress = Arc::new(AtomicU64::new(0));
    let sent = SentCounter { chunks: 0, bytes: 0, progress: progress.clone() };
    let call =
        client.install_snapshot(links.request(target, parts(outgoing, head, sent, may_compress)));
    let response = tokio::select! {
        response = call => response?,
        () = stalled(progress, links.timeouts.stall.max(BACKLOG_TIMEOUT)) => return Err(Status::deadline_exceeded("the transfer makes no progress")),
    };
    codec::vote_from(response.into_inner().vote).map_err(Status::from)
}

struct InFlight(Arc<AtomicUsize>);

impl InFlight {
    fn new(links: &PeerLinks) -> Self {
        links.snapshots_in_flight.fetch_add(1, Relaxed);
        Self(links.snapshots_in_flight.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// The sender's state of interrupted transfers, by receiver.
#[derive(Default)]
pub struct InterruptedSends(Mutex<HashMap<u64, ExpiringSlot<SendAttempt>>>);

/// An attempt to send a snapshot. While it is kept after an interruption, the next attempt finds
/// the same snapshot, and the log after it.
struct SendAttempt {
    hold: SnapshotGuard,
    _in_flight: InFlight,
    position: LogPosition,
    /// The last revision that the receiver had when this attempt began to send; `None` before.
    from: Option<i64>,
    /// The last revision that the receiver had in an earlier attempt.
    reached: Option<i64>,
    /// If this attempt gets no further than the previous one, the snapshot is kept until this
    /// deadline.
    until: Instant,
}

impl SendAttempt {
    fn new(links: &PeerLinks, target: u64, outgoing: &Outgoing) -> Self {
        let (hold, in_flight, position) =
            (outgoing.hold(), InFlight::new(links), outgoing.position());
        let before = links
            .interrupted
            .0
            .lock()
            .get(&target)
            .and_then(ExpiringSlot::take)
            .filter(|before| before.position == position);
        let (reached, until) = before.map_or((None, Instant::now()), |before| {
            (before.from.or(before.reached), before.until)
        });
        Self { hold, _in_flight: in_flight, position, from: None, reached, until }
    }

    /// Keeps the snapshot for the next attempt, but not indefinitely if the receiver makes no
    /// progress.
    fn keep_for_resume(mut self, links: &PeerLinks, target: u64) {
        let now = Instant::now();
        // A restarted receiver starts over. That counts as a change too.
        if self.from.is_some() && self.from != self.reached {
            self.until = now + RESUME_WINDOW;
        }
        let ttl = self.until.saturating_duration_since(now);
        if !ttl.is_zero() {
            links.interrupted.0.lock().entry(target).or_default().put(self, ttl);
        }
    }
}

/// Resolves once the connection has accepted nothing for `idle_timeout`, as when the receiver's
/// disk hangs.
async fn stalled(progress: Arc<AtomicU64>, idle_timeout: Duration) {
    let mut seen = 0;
    loop {
        tokio::time::sleep(idle_timeout).await;
        let now = progress.load(Relaxed);
        if now == seen {
            return;
        }
        seen = now;
    }
}

pub(super) fn parts(
    outgoing: Outgoing,
    head: pb::SnapshotHead,
    mut sent: SentCounter,
    may_compress: bool,
) -> impl Stream<Item = pb::SnapshotPart> + Send + 'static {
    let (read, mut groups) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || read_ahead(outgoing, may_compress, &read));
    let head = stream::once(future::ready(part(Part::Head(head))));
    // If a chunk can't be read, the stream closes without its end marker, so the receiver installs
    // nothing.
    let chunks = stream::poll_fn(move |cx| groups.poll_recv(cx)).flat_map(stream::iter);
    head.chain(chunks.map(move |chunk| part(sent.count(chunk)))).fuse()
}

/// Reads all chunks ahead, and sends `None` after the last one. Stops early if the channel is
/// closed. It sends them in groups, because waking the connection costs as much as a chunk.
fn read_ahead(
    mut outgoing: Outgoing,
    may_compress: bool,
    read: &mpsc::Sender<Vec<Option<pb::SnapshotChunk>>>,
) {
    let mut group = Vec::new();
    loop {
        let chunk = match outgoing.next_chunk() {
            Ok(chunk) => chunk.map(|data| encode_chunk(data, may_compress)),
            Err(error) => return tracing::error!("failed to read the snapshot: {}", error.fault()),
        };
        let is_end = chunk.is_none();
        group.push(chunk);
        super::yield_cpu();
        let is_due = is_end || group.len() == MAX_BUFFERED_CHUNKS;
        let is_closed = is_due && read.blocking_send(std::mem::take(&mut group)).is_err();
        if is_closed || is_end {
            return;
        }
    }
}

fn encode_chunk(plain: Bytes, may_compress: bool) -> pb::SnapshotChunk {
    // Only the image of millions of leases makes a larger chunk.
    let may_compress =
        may_compress && plain.len() <= MAX_COMPRESSED_CHUNK_BYTES && unpacked_len(&plain).is_none();
    let block = may_compress.then(|| compression::compress(&plain)).flatten();
    let (compressed, data) = (block.is_some(), block.map_or(plain, Bytes::from));
    pb::SnapshotChunk { crc32c: crc32c::crc32c(&data), data, compressed }
}

fn part(part: Part) -> pb::SnapshotPart {
    pb::SnapshotPart { part: Some(part) }
}
