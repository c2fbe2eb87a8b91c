//! The Snapshot RPC: streams this member's state as an etcd snapshot file, without blocking other
//! requests.
//!
//! The file is sent in blobs, each with the number of bytes remaining, and a final message has its
//! SHA-256. A dedicated thread generates it, with backpressure from the client.

use super::Api;
use super::send_timeout::SendTimeout;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use rusd_api::etcdserverpb::{ResponseHeader, SnapshotResponse};
use rusd_etcdfiles::bolt::DigestWriter;
use rusd_etcdfiles::bolt::write::WriteError;
use rusd_health::EtcdQuota;
use rusd_server::Error;
use rusd_snapshot::export::{Export, ExportError};
use rusd_storage::transfer::PinnedState;
use std::future::ready;
use std::io::{self, Write};
use std::pin::Pin;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Blob size, as etcd's clients expect it. Only the last blob may be shorter.
const BLOB_BYTES: usize = 32 << 10;
/// Blobs generated ahead of the client, so that reading and sending overlap.
const BLOBS_AHEAD: usize = 16;

type BlobSender = mpsc::Sender<Result<SnapshotResponse, Status>>;
/// The response stream.
pub type SnapshotResponses = Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

/// Starts a snapshot of this member's applied state.
pub async fn stream(api: &Api) -> Result<SnapshotResponses, Status> {
    let permit = api.budgets.snapshots.clone().acquire_owned();
    let permit = tokio::time::timeout(api.server.config.request_timeout(), permit).await;
    let permit = permit.map_err(|_| Error::TooManyRequests)?.expect("never closed");
    let pinned = api.server.consensus.pinned_state().await?;
    let header = api.header_since_v3_8(pinned.revision());
    let timeout = SendTimeout::new(api.server.clone(), Some(pinned.compact_revision()))
        .holding_one_of(api.budgets.snapshots.clone());
    let (sender, receiver) = mpsc::channel(BLOBS_AHEAD);
    // The outcome has its own channel, because the blob queue may be full.
    let (end, ended) = oneshot::channel();
    let (runtime, measures) = (Handle::current(), api.server.measures.clone());
    tokio::task::spawn_blocking(move || {
        let _turn = permit;
        let failure = match send(pinned, header, timeout, &sender, &runtime) {
            Ok((bytes, took)) => {
                measures.snapshots.sent.took(took);
                tracing::info!(
                    bytes,
                    ?took,
                    etcd_quota_backend_bytes = EtcdQuota::for_snapshot(bytes).bytes(),
                    "sent a snapshot to a client"
                );
                None
            }
            Err(error) => {
                tracing::warn!(%error, "failed to send a snapshot to a client");
                Some(status_of(error))
            }
        };
        // This fails only if the client is gone.
        let _ = end.send(failure);
    });
    let last = async { ended.await.unwrap_or_else(|_| Some(Status::internal("snapshot aborted"))) };
    let failure = futures::stream::once(last).filter_map(|failure| ready(failure.map(Err)));
    Ok(Box::pin(ReceiverStream::new(receiver).chain(failure)))
}

fn status_of(error: ExportError) -> Status {
    match error {
        ExportError::Store(error) => Error::Storage(error).into(),
        error => Status::unavailable(error.to_string()),
    }
}

fn send(
    pinned: PinnedState,
    header: Option<ResponseHeader>,
    timeout: SendTimeout,
    sender: &BlobSender,
    runtime: &Handle,
) -> Result<(u64, Duration), ExportError> {
    let began = Instant::now();
    let export = Export::measure(pinned, &|| !sender.is_closed())?;
    let (bytes, version) = (export.bytes(), export.storage_version());
    let blob = Vec::with_capacity(BLOB_BYTES);
    let blobs = BlobWriter { header, sender, runtime, version, left: bytes, timeout, blob };
    let (mut blobs, digest) = export.write(DigestWriter::new(blobs))?.finish();
    blobs.send(digest.to_vec()).map_err(WriteError::Io)?;
    Ok((bytes, began.elapsed()))
}

/// Splits written bytes into blobs, and blocks while the client is behind.
struct BlobWriter<'a> {
    header: Option<ResponseHeader>,
    sender: &'a BlobSender,
    runtime: &'a Handle,
    version: String,
    /// Bytes of the database that aren't sent yet.
    left: u64,
    timeout: SendTimeout,
    blob: Vec<u8>,
}

impl BlobWriter<'_> {
    fn send(&mut self, blob: Vec<u8>) -> io::Result<()> {
        let (header, version) = (self.header, self.version.clone());
        let response = SnapshotResponse {
            header,
            remaining_bytes: self.left,
            blob: Bytes::from(blob),
            version,
        };
        let bytes = response.blob.len();
        let sending = self.timeout.send(self.sender, Ok(response), bytes);
        self.runtime.block_on(sending).map_err(io::Error::other)
    }

    fn send_blob(&mut self) -> io::Result<()> {
        let blob = std::mem::replace(&mut self.blob, Vec::with_capacity(BLOB_BYTES));
        self.left = self.left.saturating_sub(blob.len() as u64);
        self.send(blob)
    }
}

impl Write for BlobWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(BLOB_BYTES - self.blob.len());
        self.blob.extend_from_slice(&bytes[..taken]);
        if self.blob.len() == BLOB_BYTES {
            self.send_blob()?;
        }
        Ok(taken)
    }

    /// Sends the last blob, because it is only called at the end.
    fn flush(&mut self) -> io::Result<()> {
        if self.blob.is_empty() { Ok(()) } else { self.send_blob() }
    }
}
