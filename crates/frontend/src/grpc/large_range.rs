//! The slow path for ranges: large ones, those that read from disk, and sorted or filtered ones.
//!
//! A large range in key order is streamed as it is read. gRPC prefixes a message with its length,
//! so a scan of the in-memory index measures it first. It is then read, encoded and sent in chunks:
//! a LIST of any size needs only a few chunks of memory, and its first bytes are sent immediately.
//! Concatenated protobuf messages merge into one, so each chunk is encoded as its own
//! `RangeResponse`.
//!
//! A sorted or filtered range must be read in full first. It waits for enough memory, and is then
//! also sent in chunks, so that it is never held twice.

use super::response_budget::{Buffering, Evicted, LARGE_BYTES, Reservation};
use super::send_timeout::{Abandoned, SendTimeout};
use super::{Api, Budgets, blocking_read, response_size, with_reservation};
use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use prost::Message as _;
use prost::encoding::{encoded_len_varint, key_len};
use rusd_api::etcdserverpb as pb;
use rusd_storage::KeyValue;
use rusd_storage::command::Range;
use rusd_storage::mvcc::{KvShape, MIN_READ_BATCH_BYTES, RangeListing};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{mpsc, oneshot};
use tonic::{Response, Status};

/// Chunks encoded ahead of the client, so that reading and sending overlap.
const CHUNKS_AHEAD: usize = 2;
/// Target size of a chunk.
const CHUNK_BYTES: usize = 256 << 10;
/// Memory held per response: two chunks in transit, those encoded ahead, and one being built from
/// data read from disk.
const HELD_BYTES: usize = (CHUNKS_AHEAD + 3) * CHUNK_BYTES + MIN_READ_BATCH_BYTES;
/// A paginated response up to this size is buffered, so that the likely next page is read ahead
/// with it (`mvcc/readahead.rs`).
const PAGE_BYTES: usize = 16 << 20;
/// Only small values are read ahead. So a page with more bytes than this for each key of its limit
/// is streamed, and the client receives its beginning while the rest is read.
const PAGE_BYTES_PER_KEY: usize = 4 << 10;
/// A gRPC message starts with a compression flag (0 here) and its length.
const PREFIX_BYTES: usize = 5;

/// Receives the chunks of one response.
pub struct ChunkReceiver {
    /// The sender empties it after a failure, because a client that has stalled never would.
    chunks: Arc<Mutex<mpsc::Receiver<Bytes>>>,
    /// Why the chunks end early. It has its own channel, because their queue may be full.
    failure: oneshot::Receiver<Status>,
    left: u64,
}

/// The response to a range request.
pub enum RangeOutput {
    /// A fully buffered message.
    Whole(Response<pb::RangeResponse>),
    /// A message that is sent while it is read.
    Chunked(ChunkReceiver),
}

impl ChunkReceiver {
    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// The rest cannot be read, or the client was too slow.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let polled = self.chunks.lock().poll_recv(cx);
        polled.map(|chunk| match chunk {
            Some(chunk) if chunk.len() as u64 <= self.left => {
                self.left -= chunk.len() as u64;
                Some(Ok(chunk))
            }
            None if self.left == 0 => None,
            _ => Some(Err(self.failure.try_recv().unwrap_or_else(|_| {
                Status::unavailable("the range could not be read to its end")
            }))),
        })
    }
}

/// The size of a response.
#[derive(Clone, Copy, Debug, Default)]
struct ResponseSize {
    keys: i64,
    bytes: usize,
    /// The largest key-value pair. A chunk may exceed its target by this much.
    longest: usize,
}

impl ResponseSize {
    fn add(&mut self, shape: &KvShape) {
        let length = field_len(shape);
        (self.keys, self.bytes, self.longest) =
            (self.keys + 1, self.bytes + length, self.longest.max(length));
    }

    fn is_large(&self) -> bool {
        // A client cannot read a larger message; the buffered path returns that error.
        (LARGE_BYTES..i32::MAX as usize - LARGE_BYTES).contains(&self.bytes)
    }
}

/// Where keys come from.
enum KeySource {
    Store(RangeListing),
    /// Keys already read for sorting or filtering.
    Memory(std::vec::IntoIter<KeyValue>),
}

impl KeySource {
    /// Returns the keys of the next chunk; empty at the end.
    fn next(&mut self) -> Result<Vec<KeyValue>, rusd_server::Error> {
        let Self::Memory(kvs) = self else {
            let Self::Store(listing) = self else { return Ok(Vec::new()) };
            return Ok(listing.next(CHUNK_BYTES)?);
        };
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some(kv) = kvs.next()
        {
            bytes += kv.key.len() + kv.value.len();
            taken.push(kv);
        }
        Ok(taken)
    }
}

/// A response's fields other than its keys.
struct RangeMetadata {
    revision: i64,
    count: i64,
    more: bool,
}

/// Serves a range that is large, on disk, sorted or filtered. Without `allow_chunked` a large
/// response is buffered too.
pub async fn find(api: &Api, range: Range, allow_chunked: bool) -> Result<RangeOutput, Status> {
    let store = api.server.state.store();
    if range.count_only {
        let result = blocking_read(&api.budgets, move || Ok(store.range(&range)?)).await?;
        return Ok(RangeOutput::Whole(Response::new(pb::RangeResponse {
            header: api.header(result.revision),
            ..result.into()
        })));
    }
    // To sort or filter a range, all its keys must be read, whatever the limit.
    let whole = range.is_sorted() || range.is_filtered();
    let as_read = !range.keys_only && !whole;
    let (wanted, limit) =
        (Range { limit: if whole { 0 } else { range.limit }, ..range.clone() }, range.limit);
    let large = if as_read { streamed_bytes_min(range.limit) } else { usize::MAX };
    let measured_store = store.clone();
    let measure = move || {
        if whole {
            return Ok((
                None,
                ResponseSize {
                    bytes: response_size::of_search(&measured_store, &wanted, limit, usize::MAX),
                    ..ResponseSize::default()
                },
            ));
        }
        let bytes = measured_store.estimate_bytes(&wanted, large);
        if bytes < large {
            return Ok((None, ResponseSize { bytes, ..ResponseSize::default() }));
        }
        let mut size = ResponseSize::default();
        let listing = measured_store.listing(&wanted, &mut |shape| size.add(&shape))?;
        Ok((Some(listing), size))
    };
    // Measure a single key inline, so that only the read goes to another thread.
    let single_key_bytes =
        range.range_end.is_empty().then(|| store.estimate_bytes(&range, usize::MAX));
    let (listing, size) = match single_key_bytes {
        Some(bytes) => (None, ResponseSize { keys: 1, bytes, longest: bytes }),
        None => blocking_read(&api.budgets, measure).await?,
    };
    if let Some(listing) = listing {
        if allow_chunked && size.is_large() {
            let reserved = api
                .reserve_for(Buffering::Chunked, HELD_BYTES + (CHUNKS_AHEAD + 3) * size.longest)
                .await?;
            let metadata = RangeMetadata {
                revision: listing.revision(),
                count: listing.count(),
                more: size.keys < listing.count(),
            };
            return Ok(RangeOutput::Chunked(send_chunked(
                api,
                KeySource::Store(listing),
                size,
                &metadata,
                reserved,
            )));
        }
        if size.bytes > i32::MAX as usize {
            // grpc-go's message, as in etcd.
            let message = format!(
                "grpc: trying to send message larger than max ({} vs. {})",
                size.bytes,
                i32::MAX
            );
            return Err(Status::resource_exhausted(message));
        }
    }
    let reserved = api.reserve_for(Buffering::Whole, size.bytes).await?;
    let read = move || {
        let mut result = store.range(&range)?;
        let mut size = ResponseSize::default();
        result.kvs.iter().for_each(|kv| size.add(&KvShape::of(kv)));
        let large =
            (allow_chunked && size.is_large()).then(|| (std::mem::take(&mut result.kvs), size));
        Ok((result.revision, pb::RangeResponse::from(result), large))
    };
    let (revision, rest, large) = blocking_read(&api.budgets, read).await?;
    Ok(match large {
        Some((kvs, size)) => {
            let metadata = RangeMetadata { revision, count: rest.count, more: rest.more };
            RangeOutput::Chunked(send_chunked(
                api,
                KeySource::Memory(kvs.into_iter()),
                size,
                &metadata,
                reserved,
            ))
        }
        None => RangeOutput::Whole(with_reservation(
            pb::RangeResponse { header: api.header(revision), ..rest },
            Some(reserved),
        )),
    })
}

/// The size from which a response in key order is sent while it is read.
fn streamed_bytes_min(limit: i64) -> usize {
    let keys = usize::try_from(limit).unwrap_or(0);
    keys.saturating_mul(PAGE_BYTES_PER_KEY).clamp(LARGE_BYTES, PAGE_BYTES)
}

/// Sends keys as fast as the client reads them.
fn send_chunked(
    api: &Api,
    source: KeySource,
    size: ResponseSize,
    metadata: &RangeMetadata,
    reserved: Arc<Reservation>,
) -> ChunkReceiver {
    let head = pb::RangeResponse { header: api.header(metadata.revision), ..Default::default() };
    let tail =
        pb::RangeResponse { more: metadata.more, count: metadata.count, ..Default::default() };
    let length =
        u32::try_from(head.encoded_len() + size.bytes + tail.encoded_len()).expect("checked above");
    let mut first = BytesMut::with_capacity(PREFIX_BYTES + head.encoded_len());
    first.put_u8(0);
    first.put_u32(length);
    head.encode(&mut first).expect("the buffer has capacity");
    let (first, last) = (first.freeze(), tail.encode_to_vec().into());
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    let chunks = Arc::new(Mutex::new(chunks));
    let queue = Arc::downgrade(&chunks);
    let (end, failure) = oneshot::channel();
    let pinned = match &source {
        KeySource::Store(listing) => Some(listing.compact_revision()),
        KeySource::Memory(_) => None,
    };
    let timeout = SendTimeout::new(api.server.clone(), pinned);
    let budgets = api.budgets.clone();
    tokio::spawn(async move {
        let sent = tokio::select! {
            sent = send(&budgets, source, (first, last), timeout, &reserved, &sender) => sent,
            () = reserved.evicted() => Err(Status::unavailable(Evicted.to_string())),
        };
        if let Err(status) = sent {
            // This fails only if the client is gone.
            let _ = end.send(status);
            if let Some(queue) = queue.upgrade() {
                let mut queue = queue.lock();
                while queue.try_recv().is_ok() {}
            }
        }
        // The receiver looks for the failure once the queue is closed.
        drop(sender);
    });
    ChunkReceiver { chunks, failure, left: u64::from(length) + PREFIX_BYTES as u64 }
}

/// Reads and encodes chunks as fast as the client consumes them.
async fn send(
    budgets: &Budgets,
    mut source: KeySource,
    (first, last): (Bytes, Bytes),
    mut timeout: SendTimeout,
    reserved: &Reservation,
    chunks: &mpsc::Sender<Bytes>,
) -> Result<(), Status> {
    send_chunk(first, &mut timeout, reserved, chunks).await?;
    loop {
        // On a busy machine, switching threads takes far longer than encoding a chunk.
        let is_in_memory = matches!(source, KeySource::Memory(_));
        let read = move || -> Result<_, rusd_server::Error> {
            let kvs = source.next()?;
            let chunk = pb::RangeResponse {
                kvs: kvs.into_iter().map(Into::into).collect(),
                ..Default::default()
            };
            Ok((source, chunk.encode_to_vec()))
        };
        let read = if is_in_memory {
            read().map_err(Status::from)
        } else {
            blocking_read(budgets, read).await
        };
        let (rest, chunk) = read.map_err(|error| aborted(error.message()))?;
        if chunk.is_empty() {
            drop(rest);
            return send_chunk(last, &mut timeout, reserved, chunks).await;
        }
        source = rest;
        if chunk.len() <= 2 * CHUNK_BYTES {
            send_chunk(chunk.into(), &mut timeout, reserved, chunks).await?;
            continue;
        }
        // A stream keeps the part that it is sending, also after an eviction. So a large value is
        // sent in copies, none of which keeps the rest alive.
        for part in chunk.chunks(CHUNK_BYTES) {
            send_chunk(Bytes::copy_from_slice(part), &mut timeout, reserved, chunks).await?;
        }
    }
}

async fn send_chunk(
    chunk: Bytes,
    timeout: &mut SendTimeout,
    reserved: &Reservation,
    chunks: &mpsc::Sender<Bytes>,
) -> Result<(), Status> {
    let length = chunk.len();
    reserved.mark_pending();
    let sent = timeout.send(chunks, chunk, length).await;
    reserved.sent(length);
    sent.map_err(|cause| match cause {
        Abandoned::Disconnected => Status::cancelled(cause.to_string()),
        _ => aborted(&cause.to_string()),
    })
}

fn aborted(error: &str) -> Status {
    tracing::warn!(error, "large range aborted");
    Status::unavailable(format!("large range aborted: {error}"))
}

/// Returns how many bytes a key takes in a `RangeResponse`, with its tag and length.
fn field_len(shape: &KvShape) -> usize {
    let bytes = |length: usize| {
        if length == 0 { 0 } else { 1 + encoded_len_varint(length as u64) + length }
    };
    let number =
        |number: i64| if number == 0 { 0 } else { 1 + encoded_len_varint(number.cast_unsigned()) };
    let numbers = [shape.create_revision, shape.mod_revision, shape.version, shape.lease];
    let message = bytes(shape.key) + bytes(shape.value) + numbers.map(number).iter().sum::<usize>();
    key_len(2) + encoded_len_varint(message as u64) + message
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_api::mvccpb::KeyValue;

    #[test]
    fn only_a_page_of_small_values_is_buffered() {
        let is_streamed = |limit, bytes| bytes >= streamed_bytes_min(limit);
        assert!(is_streamed(500, 500 * 12_000), "a page of pods");
        assert!(!is_streamed(10_000, 10_000 * 600), "a page of small values");
        assert!(!is_streamed(10, 10 * 12_000), "a small response");
        assert!(is_streamed(0, LARGE_BYTES) && is_streamed(-1, LARGE_BYTES), "no limit");
        assert!(is_streamed(i64::MAX, PAGE_BYTES));
    }

    #[test]
    fn field_len_matches_the_encoding() {
        for (key, value, numbers) in [
            ("k", "", [1, 1, 1, 0]),
            ("key", "value", [300, 40_000, 2, -5]),
            ("k", "v", [0, i64::MAX, 0, 7]),
        ] {
            for repeat in [1, 200, 20_000] {
                let (key, value) = (key.repeat(repeat), value.repeat(repeat));
                let [create_revision, mod_revision, version, lease] = numbers;
                let shape = KvShape {
                    key: key.len(),
                    value: value.len(),
                    create_revision,
                    mod_revision,
                    version,
                    lease,
                };
                let kv = KeyValue {
                    key: key.into(),
                    value: value.into(),
                    create_revision,
                    mod_revision,
                    version,
                    lease,
                };
                let response = pb::RangeResponse { kvs: vec![kv], ..Default::default() };
                assert_eq!(field_len(&shape), response.encoded_len());
            }
        }
    }
}
