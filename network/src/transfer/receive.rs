//! The receiving side of a snapshot transfer: verifies the chunks and writes them to disk.

use super::expiring::discard;
use super::progress_log::ReceiveProgress;
use super::{MAX_BUFFERED_CHUNKS, MAX_COMPRESSED_CHUNK_BYTES, PartialSnapshot, Snapshot};
use crate::{PeerMetrics, codec, pb};
use bytes::Bytes;
use pb::snapshot_part::Part;
use rusd_storage::engine::{Engine, MARGIN_BYTES};
use rusd_storage::progress::ProgressTracker;
use rusd_storage::raft::types::{LogId, Vote, position};
use rusd_storage::transfer::{Receiver, unpacked_len};
use rusd_storage::{StorageError, compression};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::{Status, Streaming};

/// What is needed to receive a snapshot.
pub struct ReceiveContext<'a> {
    /// Id of the sender.
    pub from: u64,
    /// Progress of the transfer.
    pub progress: &'a ProgressTracker,
    /// Holds the partial Db.
    pub engine: &'a Engine,
    /// Keeps the part that an interrupted transfer leaves.
    pub partial: &'a PartialSnapshot,
    /// The counters of the sender.
    pub metrics: &'a PeerMetrics,
    /// A transfer that makes no progress for this long is aborted.
    pub idle_timeout: Duration,
}

/// Receives a whole snapshot, verified and durable. Returns `None` if `accept` rejects the sender;
/// it is called at the start, and again when the snapshot is complete. The part received before an
/// interruption is kept, so this must not be cancelled when the sender disconnects.
pub async fn receive(
    mut parts: Streaming<pb::SnapshotPart>,
    context: ReceiveContext<'_>,
    accept: impl Fn(&Vote, Option<LogId>) -> bool,
) -> Result<Option<(Vote, Snapshot)>, Status> {
    let mut active = context.partial.start_transfer();
    let first = active.next(&mut parts, context.idle_timeout).await?.and_then(|part| part.part);
    let Some(Part::Head(head)) = first else {
        return Err(Status::invalid_argument("a snapshot must begin with its header"));
    };
    let (size_bytes, pruned, resumes) = (head.bytes, head.pruned, head.resumes);
    // The size that a compressing sender reports applies only if this member compresses too.
    let is_like_sender = context.engine.compresses() && head.stored_bytes > 0;
    let disk_bytes = if is_like_sender { head.stored_bytes } else { size_bytes };
    let (vote, meta) = codec::head_from(head)?;
    if !accept(&vote, meta.last_log_id) {
        return Ok(None);
    }
    active.set_sender(vote);
    let receiver = context.begin(disk_bytes, resumes).await?;
    let index = meta.last_log_id.as_ref().map_or(0, |last| last.index + 1);
    let mut progress_log =
        ReceiveProgress::begin(context.progress, context.from, index, receiver.bytes(), size_bytes);
    let writer = ChunkWriter::start(receiver);
    let keep = async |writer: ChunkWriter| {
        let receiver = writer.end().await?;
        if pruned {
            context.partial.keep(receiver).await
        } else {
            discard(receiver)
        }
        Ok::<_, Status>(())
    };
    let (mut chunks, mut bytes) = (0, 0);
    loop {
        let part = match active.next(&mut parts, context.idle_timeout).await {
            Ok(Some(part)) => part.part,
            broken => {
                keep(writer).await?;
                return Err(broken
                    .err()
                    .unwrap_or_else(|| Status::aborted("the snapshot ended early")));
            }
        };
        match part {
            Some(Part::Chunk(chunk)) => {
                (chunks, bytes) = (chunks + 1, bytes + chunk.data.len() as u64);
                progress_log.advance(declared_bytes(&chunk));
                if !writer.take(chunk).await {
                    break;
                }
            }
            Some(Part::End(end)) if (end.chunks, end.bytes) == (chunks, bytes) => break,
            part => {
                discard(writer.end().await?);
                return Err(Status::invalid_argument(match part {
                    None => "an unknown snapshot part",
                    Some(_) => "snapshot parts are missing or out of order",
                }));
            }
        }
    }
    progress_log.arrived();
    // The sender may have been deposed meanwhile. openraft would then drop the snapshot, but the
    // new leader can resume it.
    if !accept(&vote, meta.last_log_id) {
        keep(writer).await?;
        return Ok(None);
    }
    let receiver = writer.end().await?;
    let contained = receiver.progress().position;
    let snapshot = blocking(move || receiver.finish()).await?;
    // The state machine would reject it too, but any error there is fatal to this member.
    if meta.last_log_id.as_ref().map(position).unwrap_or_default() != contained {
        discard(snapshot);
        return Err(Status::invalid_argument(
            "snapshot header and content have different log positions",
        ));
    }
    progress_log.saved();
    Ok(Some((vote, Snapshot { meta, snapshot })))
}

/// Writes chunks on a dedicated thread, which needn't be woken for each of them.
pub(super) struct ChunkWriter {
    chunks: mpsc::Sender<pb::SnapshotChunk>,
    thread: JoinHandle<Result<Receiver, Status>>,
}

impl ChunkWriter {
    pub(super) fn start(mut receiver: Receiver) -> Self {
        let (chunks, mut queue) = mpsc::channel::<pb::SnapshotChunk>(MAX_BUFFERED_CHUNKS);
        let thread = tokio::task::spawn_blocking(move || {
            let mut group = Vec::new();
            // Taking all at once wakes the connection once for all of them.
            while queue.blocking_recv_many(&mut group, MAX_BUFFERED_CHUNKS) > 0 {
                for chunk in group.drain(..) {
                    receiver.chunk(decode_chunk(chunk)?).map_err(failed)?;
                    super::yield_cpu();
                }
            }
            Ok(receiver)
        });
        Self { chunks, thread }
    }

    /// Returns false if an earlier chunk failed; [`Self::end`] returns the error.
    pub(super) async fn take(&self, chunk: pb::SnapshotChunk) -> bool {
        self.chunks.send(chunk).await.is_ok()
    }

    /// Returns the receiver once it has written all chunks.
    pub(super) async fn end(self) -> Result<Receiver, Status> {
        drop(self.chunks);
        self.thread
            .await
            .unwrap_or_else(|_| Err(Status::internal("failed to receive the snapshot")))
    }
}

/// The uncompressed size of a chunk, for reports of progress.
pub(super) fn declared_bytes(chunk: &pb::SnapshotChunk) -> u64 {
    let declared = if chunk.compressed { compression::plain_len } else { unpacked_len };
    declared(&chunk.data).unwrap_or(chunk.data.len()) as u64
}

fn decode_chunk(chunk: pb::SnapshotChunk) -> Result<Bytes, Status> {
    if crc32c::crc32c(&chunk.data) != chunk.crc32c {
        return Err(Status::data_loss("snapshot chunk checksum mismatch"));
    }
    if !chunk.compressed {
        return Ok(chunk.data);
    }
    compression::decompress(&chunk.data, MAX_COMPRESSED_CHUNK_BYTES)
        .map(Bytes::from)
        .ok_or_else(|| Status::data_loss("snapshot chunk cannot be decompressed"))
}

fn failed(error: StorageError) -> Status {
    Status::internal(error.to_string())
}

impl ReceiveContext<'_> {
    /// Returns the part kept from an interrupted transfer, if the sender resumes it. Otherwise
    /// removes that part and starts a new transfer.
    async fn begin(
        &self,
        size_bytes: u64,
        resumes: Option<pb::SnapshotPosition>,
    ) -> Result<Receiver, Status> {
        let engine = self.engine.clone();
        let receiver = match resumes {
            None => {
                let left = self.partial.take();
                let begin = move || {
                    drop(left);
                    Receiver::begin(engine)
                };
                blocking(begin).await?
            }
            Some(wanted) => {
                self.partial.take_exactly(codec::progress_from(wanted)).ok_or_else(|| {
                    Status::failed_precondition(
                        "cannot resume the snapshot transfer: the received part is missing",
                    )
                })?
            }
        };
        if let Some(free) = self.engine.free_bytes()
            && let Err(status) = check_free_space(free, size_bytes, receiver.stored_bytes())
        {
            discard(receiver);
            return Err(status);
        }
        if resumes.is_some() {
            self.metrics.received_snapshots.resumed.inc();
            tracing::info!(
                revision = receiver.progress().revision,
                spared_bytes = receiver.bytes(),
                "snapshot transfer resumed"
            );
        }
        Ok(receiver)
    }
}

/// Checks that the disk has space for the rest of the snapshot. The sender retries automatically,
/// so space that is freed later is noticed.
pub(super) fn check_free_space(
    free: u64,
    size_bytes: u64,
    received_bytes: u64,
) -> Result<(), Status> {
    let needed = size_bytes
        .saturating_add(size_bytes / 4)
        .saturating_sub(received_bytes)
        .saturating_add(MARGIN_BYTES);
    if size_bytes == 0 || free >= needed {
        return Ok(());
    }
    let mib = |bytes: u64| bytes >> 20;
    let message = format!(
        "not enough disk space: receiving the snapshot needs {} MiB, {} MiB are free; free some \
         space, the transfer is retried",
        mib(needed),
        mib(free)
    );
    tracing::warn!(needed, free, "rejected a snapshot: {message}");
    Err(Status::resource_exhausted(message))
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, Status> {
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(failed(error)),
        Err(_) => Err(Status::internal("failed to receive the snapshot")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use pb::{SnapshotChunk, SnapshotEnd, SnapshotHead, SnapshotPart};
    use rusd_storage::command::state::{LogPosition, StoredMembership};
    use rusd_storage::engine::Options;
    use tonic::codec::{Codec, EncodeBody};
    use tonic_prost::ProstCodec;

    /// The parts of a snapshot of an empty state. Its header says `last`, its content entry 9 of
    /// term 2.
    fn empty(last: LogPosition) -> Streaming<SnapshotPart> {
        let content = [&[1][..], &2_u64.to_le_bytes(), &9_u64.to_le_bytes(), &[0; 4]].concat();
        let chunks = [content, [&[3][..], &[0; 16]].concat()];
        let bytes = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        let chunks = chunks.map(|data| {
            Part::Chunk(SnapshotChunk {
                crc32c: crc32c::crc32c(&data),
                data: data.into(),
                compressed: false,
            })
        });
        let vote = Some(pb::Vote { term: 3, voted_for: 7, committed: true });
        let membership = Some(StoredMembership::default());
        let head = Part::Head(SnapshotHead {
            vote,
            last: Some(last),
            membership,
            ..SnapshotHead::default()
        });
        let parts =
            [head].into_iter().chain(chunks).chain([Part::End(SnapshotEnd { chunks: 2, bytes })]);
        let parts = stream::iter(
            parts.map(|part| Ok(SnapshotPart { part: Some(part) })).collect::<Vec<_>>(),
        );
        let mut codec = ProstCodec::<SnapshotPart, SnapshotPart>::default();
        let body = EncodeBody::new_client(codec.encoder(), parts, None, None);
        Streaming::new_request(codec.decoder(), body, None, None)
    }

    #[tokio::test]
    async fn a_head_that_names_another_position_than_the_content_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let (engine, _) = Engine::open(directory.path(), Options::default(), &mut |_| Ok(()))
            .expect("a new store");
        let (partial, metrics, progress) =
            (PartialSnapshot::default(), PeerMetrics::default(), ProgressTracker::default());
        let refused = Err("snapshot header and content have different log positions".to_owned());
        for (term, index, expected) in [(2, 9, Ok(true)), (2, 8, refused.clone()), (1, 9, refused)]
        {
            let idle_timeout = Duration::from_secs(60);
            let context = ReceiveContext {
                from: 7,
                progress: &progress,
                engine: &engine,
                partial: &partial,
                metrics: &metrics,
                idle_timeout,
            };
            let received = receive(empty(LogPosition { term, index }), context, |_, _| true).await;
            assert_eq!(
                received
                    .map(|snapshot| snapshot.is_some())
                    .map_err(|status| status.message().to_owned()),
                expected
            );
        }
    }

    #[test]
    fn a_compressed_chunk_is_verified_and_bounded() {
        let decode = |data: Vec<u8>| {
            let chunk = SnapshotChunk {
                crc32c: crc32c::crc32c(&data),
                data: data.into(),
                compressed: true,
            };
            decode_chunk(chunk).map(|plain| plain.len()).map_err(|status| status.code())
        };
        let block = |bytes| compression::compress(&vec![7; bytes]).expect("it shrinks");
        assert_eq!(decode(block(MAX_COMPRESSED_CHUNK_BYTES)), Ok(MAX_COMPRESSED_CHUNK_BYTES));
        for malformed in [block(MAX_COMPRESSED_CHUNK_BYTES + 1), block(9000)[..20].to_vec(), vec![]]
        {
            assert_eq!(decode(malformed), Err(tonic::Code::DataLoss));
        }
    }

    #[test]
    fn a_snapshot_that_would_fill_the_disk_is_rejected_with_a_remedy() {
        let gib = 1 << 30;
        assert!(check_free_space(2 * gib, gib, 0).is_ok());
        assert!(
            check_free_space(gib + gib / 4, gib, gib / 2).is_ok(),
            "half of it is there already"
        );
        assert!(check_free_space(0, 0, 0).is_ok(), "a sender that omits the size");
        let refused = check_free_space(gib + gib / 4, gib, 0).expect_err("it would leave nothing");
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert_eq!(
            refused.message(),
            "not enough disk space: receiving the snapshot needs 1312 MiB, 1280 MiB are free; \
             free some space, the transfer is retried"
        );
    }
}
