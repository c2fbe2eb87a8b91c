//! State transfer for a repair: the receiver asks, any healthy member sends, and openraft is not
//! involved. It is not resumed.

use super::receive::{ChunkWriter, blocking, check_free_space, declared_bytes};
use super::send::{SentCounter, parts};
use crate::channel::{PeerLinks, TrafficClass};
use crate::pb::{self, snapshot_part::Part};
use futures::stream::{self, BoxStream, StreamExt};
use rusd_storage::engine::Engine;
use rusd_storage::progress::ProgressTracker;
use rusd_storage::transfer::{Outgoing, Received, Receiver, SnapshotPayload};
use std::time::Duration;
use tonic::Status;

/// Another donor is better than one that sends no chunk for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The response to `FetchState`. A receiver that stops reading is dropped, since it pins history.
pub fn donate(outgoing: Outgoing) -> BoxStream<'static, Result<pb::SnapshotPart, Status>> {
    let size = outgoing.size();
    let head =
        pb::SnapshotHead { bytes: size.plain, stored_bytes: size.stored, ..Default::default() };
    let mut parts = parts(outgoing, head, SentCounter::default(), true).boxed();
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        while let Some(part) = parts.next().await
            && sender.send_timeout(Ok(part), IDLE_TIMEOUT).await.is_ok()
        {}
    });
    stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
}

/// Fetches the state of `donor`, as of `min_index` or later, into a new Db of `engine`.
///
/// # Errors
/// The donor refuses, the transfer fails, or the disk lacks space.
pub async fn fetch_state(
    links: &PeerLinks,
    donor: u64,
    min_index: u64,
    engine: &Engine,
    progress: &ProgressTracker,
) -> Result<Box<Received>, Status> {
    let client = links.client(donor, TrafficClass::Snapshot);
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    let request = links.request(donor, pb::FetchStateRequest { min_index, accepts_packed: true });
    let mut parts = unless_stalled(client.fetch_state(request)).await??.into_inner();
    let Some(Part::Head(head)) = next(&mut parts).await? else {
        return Err(Status::invalid_argument("a snapshot must begin with its header"));
    };
    let disk_bytes = if engine.compresses() { head.stored_bytes } else { head.bytes };
    engine.free_bytes().map_or(Ok(()), |free| check_free_space(free, disk_bytes, 0))?;
    let engine = engine.clone();
    let writer = ChunkWriter::start(blocking(move || Receiver::begin(engine)).await?);
    progress.begin("fetching the state from a peer", 0, head.bytes);
    let mut done = 0;
    let transferred = async {
        while let Some(Part::Chunk(chunk)) = next(&mut parts).await? {
            let bytes = declared_bytes(&chunk);
            done += bytes;
            progress.reached(done, bytes);
            if !writer.take(chunk).await {
                break;
            }
        }
        Ok::<(), Status>(())
    };
    let transferred = transferred.await;
    progress.end();
    let receiver = writer.end().await?;
    if transferred.is_err() || !receiver.is_complete() {
        super::discard(receiver);
        return Err(transferred.err().unwrap_or_else(|| Status::aborted("the state ended early")));
    }
    match blocking(move || receiver.finish()).await? {
        SnapshotPayload::Received(received) => Ok(received),
        _ => Err(Status::internal("failed to receive the state")),
    }
}

async fn next(parts: &mut tonic::Streaming<pb::SnapshotPart>) -> Result<Option<Part>, Status> {
    Ok(unless_stalled(parts.message()).await??.and_then(|part| part.part))
}

async fn unless_stalled<T>(step: impl Future<Output = T>) -> Result<T, Status> {
    let result = tokio::time::timeout(IDLE_TIMEOUT, step).await;
    result.map_err(|_| Status::deadline_exceeded("the transfer makes no progress"))
}
