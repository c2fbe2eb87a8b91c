//! RangeStream: a range of any size in bounded memory.
//!
//! Each message is read once the previous one has been consumed, so the stream holds one chunk. All
//! chunks are read at one revision. The first has 10 keys, to sample their size; the count then
//! doubles or halves towards the maximum request size or [`CHUNK_BYTES_MAX`]. The index has the
//! sizes of the next values, so no chunk overshoots by much.
//!
//! As in etcd, a sort target without an order sorts each message separately. Unlike in etcd, that
//! loses no keys.
//!
//! Only the last message has the header, `more` and `count`, as etcd's clients expect when they
//! merge chunks. As in Range, `count` covers the whole range, regardless of the limit.

use super::response_budget::{Buffering, Evicted, Reservation};
use super::{Api, blocking_read};
use bytes::{BufMut, Bytes, BytesMut};
use futures::Stream;
use prost::Message as _;
use rusd_api::etcdserverpb as pb;
use rusd_server::Error;
use rusd_server::access::Permit;
use rusd_storage::KeyValue;
use rusd_storage::command::{Range, SortOrder};
use rusd_storage::mvcc::Store;
use std::pin::Pin;
use std::sync::Arc;
use tonic::Status;

/// Number of keys in the first chunk, which samples their size.
const FIRST_CHUNK_KEYS: usize = 10;
/// Maximum bytes of keys and values in a chunk, unless a single key is larger.
const CHUNK_BYTES_MAX: usize = 512 << 10;
/// Memory that a stalled stream holds: one chunk, and the encoded previous one.
const HELD_BYTES: usize = 2 * CHUNK_BYTES_MAX;

/// The messages of a RangeStream.
pub type Chunks = Pin<Box<dyn Stream<Item = Result<pb::RangeStreamResponse, Status>> + Send>>;

/// Rejects options that etcd's RangeStream does not support.
pub fn check(range: &Range) -> Result<(), Status> {
    // As in etcd, a target without an order isn't sorting.
    let ordered = range.sort_order != SortOrder::None as i32;
    if ordered && range.is_sorted() {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if range.is_filtered() {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
}

/// The Go client never repeats this call, so a standby that is behind would fail a list. But
/// kube-apiserver falls back to `Range` for ten minutes if the method is unimplemented.
pub fn refusal(server: &rusd_server::Server, range: &Range, status: Status) -> Status {
    match server.consensus.is_behind() && range.key.starts_with(b"/registry/") {
        true => Status::unimplemented("RangeStream is not served by a standby that is behind"),
        false => status,
    }
}

/// The state of one stream.
struct RangeStreamState {
    api: Api,
    store: Arc<Store>,
    permit: Permit,
    /// The remaining range. The first chunk fixes its revision.
    rest: Range,
    chunk_keys: usize,
    /// Maximum number of keys to send.
    limit: i64,
    sent: i64,
    /// The revision that is read and the number of keys in the range, both known with the first
    /// chunk.
    start: Option<(i64, i64)>,
    /// The memory reservation, made for the first chunk and reused.
    reserved: Option<Arc<Reservation>>,
    /// Size of the last chunk in bytes.
    last: usize,
}

/// Serves a range as a stream. Nothing is read until it is polled.
pub fn chunks(api: Api, range: Range, permit: Permit) -> Chunks {
    let store = api.server.state.store();
    let limit = if range.limit > 0 { range.limit } else { i64::MAX };
    let rest = Range { limit: 0, ..range };
    let progress = RangeStreamState {
        api,
        store,
        permit,
        rest,
        chunk_keys: FIRST_CHUNK_KEYS,
        limit,
        sent: 0,
        start: None,
        reserved: None,
        last: 0,
    };
    Box::pin(futures::stream::try_unfold(Some(progress), |progress| async {
        match progress {
            Some(progress) => Ok(Some(progress.next().await?)),
            None => Ok(None),
        }
    }))
}

impl RangeStreamState {
    /// Returns the next message, and the rest of the stream if there is any.
    async fn next(mut self) -> Result<(pb::RangeStreamResponse, Option<Self>), Status> {
        let reserved = match self.reserved.take() {
            Some(reserved) => reserved,
            None => self.api.reserve_for(Buffering::Chunked, HELD_BYTES).await?,
        };
        reserved.sent(self.last);
        if reserved.is_evicted() {
            return Err(Status::unavailable(Evicted.to_string()));
        }
        let (revision, count, kvs) = self.read().await?;
        // Check for revoked permissions before each chunk. etcd checks only at the end.
        self.api.access.confirm(self.permit)?;
        let (start, count) = *self.start.get_or_insert((revision, count));
        if self.rest.revision <= 0 {
            self.rest.revision = start;
        }
        self.sent += kvs.len() as i64;
        let last = kvs.is_empty() || self.sent >= count.min(self.limit);
        if let Some(last) = kvs.iter().map(|kv| &kv.key).max() {
            self.rest.key = successor(last);
        }
        let mut chunk = pb::RangeResponse {
            kvs: kvs.into_iter().map(Into::into).collect(),
            ..Default::default()
        };
        if last {
            chunk.header = self.api.header(start);
            chunk.count = count;
            chunk.more = !self.rest.count_only && self.sent < count;
            return Ok((pb::RangeStreamResponse { range_response: Some(chunk) }, None));
        }
        self.last = chunk.encoded_len();
        self.chunk_keys = resized(
            self.chunk_keys,
            self.last,
            self.api.server.config.max_request_bytes.min(CHUNK_BYTES_MAX),
        );
        reserved.mark_pending();
        self.reserved = Some(reserved);
        Ok((pb::RangeStreamResponse { range_response: Some(chunk) }, Some(self)))
    }

    /// Returns the store's revision, the number of keys in the remaining range, and the next keys.
    async fn read(&self) -> Result<(i64, i64, Vec<KeyValue>), Status> {
        let left = usize::try_from(self.limit - self.sent).unwrap_or(usize::MAX);
        let keys = self.chunk_keys.min(left);
        if self.store.can_read_inline(&self.rest, keys) {
            return Ok(read(&self.store, &self.rest, keys)?);
        }
        let (store, rest) = (self.store.clone(), self.rest.clone());
        blocking_read(&self.api.budgets, move || {
            read(&store, &rest, store.keys_within(&rest, keys, CHUNK_BYTES_MAX))
        })
        .await
    }
}

fn read(store: &Store, range: &Range, keys: usize) -> Result<(i64, i64, Vec<KeyValue>), Error> {
    if range.count_only {
        let result = store.range(range)?;
        return Ok((result.revision, result.count, Vec::new()));
    }
    let mut cursor = store.cursor(range)?;
    Ok((cursor.revision(), cursor.count(), cursor.next(keys)?))
}

/// The smallest key above `key`.
pub fn successor(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    next.freeze()
}

/// Returns how many keys the next chunk gets: twice as many after a small chunk, half as many after
/// a huge one.
fn resized(keys: usize, bytes: usize, request_bytes_max: usize) -> usize {
    if bytes < request_bytes_max / 2 {
        keys.saturating_mul(2)
    } else if bytes > request_bytes_max.saturating_mul(2) {
        (keys / 2).max(1)
    } else {
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_approach_the_size_of_a_request() {
        assert_eq!(resized(10, 499, 1000), 20);
        assert_eq!(resized(10, 500, 1000), 10);
        assert_eq!(resized(10, 2000, 1000), 10);
        assert_eq!(resized(10, 2001, 1000), 5);
        assert_eq!(resized(1, 2001, 1000), 1);
    }

    #[test]
    fn sorts_and_filters_are_refused() {
        let range = Range { key: "k".into(), range_end: "l".into(), ..Default::default() };
        assert!(check(&range).is_ok());
        assert!(
            check(&Range { sort_order: 1, ..range.clone() }).is_ok(),
            "ascending keys are the natural order"
        );
        assert!(
            check(&Range { sort_target: 3, ..range.clone() }).is_ok(),
            "a target without an order is no sort"
        );
        let status = check(&Range { sort_order: 2, ..range.clone() }).expect_err("descending");
        assert_eq!(
            (status.code(), status.message()),
            (tonic::Code::Unimplemented, "RangeStream does not support custom sort orders")
        );
        let status = check(&Range { min_mod_revision: 5, ..range }).expect_err("filtered");
        assert_eq!(
            (status.code(), status.message()),
            (tonic::Code::Unimplemented, "RangeStream does not support revision filters")
        );
    }
}
