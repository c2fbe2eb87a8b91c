//! Server-side substring search over keys and values. It scans a million keys in a second, where a
//! client would have to fetch them all.
//!
//! ```text
//! begin -> a task that holds one of a few permits
//!            '-> SearchScan, on a blocking thread: a few hundred ms at a time
//!                  -> a message -> the client; ends if it disconnects or is too slow
//! ```
//!
//! The whole search reads one revision, which is pinned while scanning but not while waiting for
//! the client. If it is compacted in between, the search fails with etcd's error.

mod matches;
mod throttle;

use super::budgets::{Budgets, CONCURRENT_SEARCHES_MAX};
use super::range_stream::successor;
use super::recipe::prefix_range;
use super::{Api, blocking};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use matches::{Matches, Pattern};
use rusd_api::inspect::{Found, SearchRequest, SearchResponse};
use rusd_server::Error;
use rusd_server::access::Credentials;
use rusd_storage::command::Range;
use rusd_storage::mvcc::Store;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use throttle::SearchThrottle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Default number of results: a few screens.
const DEFAULT_LIMIT: i64 = 100;
/// Maximum number of results. A script can paginate for more.
const RESULTS_MAX: i64 = 1000;
/// A search ends after this much work, which bounds abandoned searches. The client can resume it
/// with a new request.
const WORK_TIME_MAX: Duration = Duration::from_secs(30);
/// It also ends after reading this much: twice the default quota.
const READ_BYTES_MAX: u64 = 4 << 30;
/// Interval between progress messages, unless much is read from disk. It looks like steady progress
/// to a user.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Initial batch size for disk reads. It is small, because results may come early. Later batches
/// are large, because each one touches nearly every frame.
const DISK_KEYS: usize = 1 << 10;
/// Maximum batched values across all searches. Each takes 24 bytes until it is read.
const DISK_KEYS_MAX: usize = 1 << 20;
/// Maximum bytes per batch. No results are sent during a batch, so this is about a second of a
/// typical disk.
const DISK_BYTES_MAX: usize = 512 << 20;
/// If a batch takes longer than this (a third of [`WORK_TIME_MAX`]), the search falls back to small
/// batches so that it still makes progress.
const DISK_TIME_MAX: Duration = Duration::from_secs(10);
/// Time that a client gets to read a message. Meanwhile it holds one of the
/// [`CONCURRENT_SEARCHES_MAX`] permits.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// The response stream of a search.
pub type SearchResponses = Pin<Box<dyn Stream<Item = Result<SearchResponse, Status>> + Send>>;

/// Starts a search. Dropping the stream cancels it.
pub async fn begin(
    api: &Api,
    credentials: &Credentials,
    request: SearchRequest,
) -> Result<SearchResponses, Status> {
    let left = match request.limit {
        0 => DEFAULT_LIMIT,
        limit @ 1..=RESULTS_MAX => limit,
        _ => {
            return Err(Status::invalid_argument(format!(
                "invalid limit: a search returns up to {RESULTS_MAX} results"
            )));
        }
    };
    api.read_barrier(true, 0).await?;
    // Require read permission for the whole prefix.
    let (key, range_end) = prefix_range(&request.prefix);
    let permit = api.access.read_keys(credentials, &[(&key, &range_end)]).await?;
    let search_permit = Arc::clone(&api.budgets.searches)
        .try_acquire_owned()
        .map_err(|_| Status::resource_exhausted("etcdserver: too many requests"))?;
    let key = if request.after.is_empty() { key } else { key.max(successor(&request.after)) };
    let scan = SearchScan {
        budgets: api.budgets.clone(),
        store: api.server.state.store(),
        range: Range { key, range_end, ..Range::default() },
        prefix: request.prefix.len(),
        key_part: Pattern::new(&request.key_part),
        value_part: Pattern::new(&request.value_part),
        left: usize::try_from(left).expect("checked above"),
        disk_keys: DISK_KEYS,
        is_slow: false,
        last: request.after,
        searched: ScanStats::default(),
    };
    let (sender, messages) = mpsc::channel(1);
    tokio::spawn(async move {
        let _place = search_permit;
        tokio::select! {
            () = run(scan, &sender) => {}
            () = sender.closed() => {}
        }
    });
    let access = api.access.clone();
    let responses = futures::stream::unfold(Some(messages), move |messages| {
        let access = access.clone();
        async move {
            let mut messages = messages?;
            let message = match messages.recv().await {
                // Check for revoked permissions before each message.
                Some(Ok(message)) => access.confirm(permit).map(|()| message).map_err(Status::from),
                Some(Err(status)) => Err(status),
                None => Err(Status::resource_exhausted("search aborted: its client was too slow")),
            };
            let should_continue =
                message.as_ref().is_ok_and(|message: &SearchResponse| !message.done);
            Some((message, should_continue.then_some(messages)))
        }
    });
    Ok(Box::pin(responses.fuse()))
}

/// Searches until the end, an error, or a client timeout.
async fn run(mut scan: SearchScan, messages: &mpsc::Sender<Result<SearchResponse, Status>>) {
    let cancelled = CancellationToken::new();
    // Dropping this future must stop the blocking thread.
    let _gone = cancelled.clone().drop_guard();
    loop {
        let token = cancelled.clone();
        let worked = blocking(move || {
            let message = scan.advance(&token)?;
            Ok((scan, message))
        });
        let (rest, message) = match worked.await {
            Ok((rest, message)) => ((!message.done).then_some(rest), Ok(message)),
            Err(status) => (None, Err(status)),
        };
        let sent = tokio::time::timeout(SEND_TIMEOUT, messages.send(message)).await;
        match rest {
            Some(rest) if matches!(sent, Ok(Ok(()))) => scan = rest,
            _ => return,
        }
    }
}

/// Work done so far.
#[derive(Default)]
struct ScanStats {
    keys: u64,
    bytes: u64,
    took: Duration,
}

/// The state of one search.
struct SearchScan {
    budgets: Arc<Budgets>,
    store: Arc<Store>,
    /// The remaining range. The first step fixes its revision.
    range: Range,
    /// Length of the key prefix, which is not searched.
    prefix: usize,
    key_part: Pattern,
    value_part: Pattern,
    /// Number of results still wanted.
    left: usize,
    /// Size of the next disk batch.
    disk_keys: usize,
    /// Whether the disk was too slow for large batches.
    is_slow: bool,
    /// The last key scanned.
    last: Bytes,
    searched: ScanStats,
}

impl SearchScan {
    /// Scans for a few hundred milliseconds, or longer if much is read from disk, and returns the
    /// matches. Returns none once `cancelled`.
    fn advance(&mut self, cancelled: &CancellationToken) -> Result<SearchResponse, Error> {
        let began = Instant::now();
        let budgets = self.budgets.clone();
        let mut throttle = SearchThrottle::new(&budgets.search_slice, cancelled);
        let mut search = self.store.search(&self.range)?;
        let mut matches = Matches::new(self.left);
        let (prefix, key_part, value_part) =
            (self.prefix, &mut self.key_part, &mut self.value_part);
        let mut wants = |key: &[u8]| key_part.find(&key[prefix..]).is_some();
        while search.rest().is_some() && throttle.should_continue() {
            search.scan_next(&mut wants, &mut |candidate| {
                matches.check(candidate, value_part);
                throttle.yield_if_due();
            });
            // Without a value pattern, every pending key is a match.
            let results = matches.len() + if value_part.is_empty() { search.waiting() } else { 0 };
            let is_batch_full =
                search.waiting() >= self.disk_keys || search.waiting_bytes() >= DISK_BYTES_MAX;
            // With many pending values, each message costs a read of nearly every frame.
            let interval = if search.waiting() < DISK_KEYS {
                PROGRESS_INTERVAL
            } else {
                PROGRESS_INTERVAL * 5
            };
            if results >= self.left
                || matches.is_full()
                || is_batch_full
                || began.elapsed() >= interval
            {
                break;
            }
        }
        let (are_few, is_portion, reading) =
            (self.disk_keys == DISK_KEYS, search.waiting() >= DISK_KEYS, Instant::now());
        let mut should_continue =
            || throttle.should_continue() && (are_few || reading.elapsed() < DISK_TIME_MAX);
        let is_read = search
            .read(&mut |candidate| matches.check(candidate, value_part), &mut should_continue)?;
        self.range.revision = search.revision();
        self.searched.bytes += matches.read_bytes;
        self.searched.took += began.elapsed();
        if !is_read {
            // Retry the same keys.
            (self.disk_keys, self.is_slow) = (DISK_KEYS, true);
            return Ok(self.message(Vec::new(), Some(self.range.key.clone())));
        }
        if is_portion && !self.is_slow {
            self.disk_keys = DISK_KEYS_MAX
                / (CONCURRENT_SEARCHES_MAX - budgets.searches.available_permits()).max(1);
        }
        self.searched.keys += search.keys() as u64;
        let (found, is_cut) = matches.into_found();
        let rest = match found.last().filter(|_| is_cut) {
            Some(last) => {
                self.last = last.key.clone();
                Some(successor(&last.key))
            }
            None => {
                if !search.last().is_empty() {
                    self.last = Bytes::copy_from_slice(search.last());
                }
                search.rest().cloned()
            }
        };
        Ok(self.message(found, rest))
    }

    /// Builds a response. The search resumes at `rest`, unless it is complete or has hit a limit.
    fn message(&mut self, found: Vec<Found>, rest: Option<Bytes>) -> SearchResponse {
        self.left -= found.len();
        let is_enough = self.left == 0
            || self.searched.took >= WORK_TIME_MAX
            || self.searched.bytes >= READ_BYTES_MAX;
        // Until a key has been scanned there is no cursor to resume from.
        let done = rest.is_none() || is_enough && !self.last.is_empty();
        let next = if done && rest.is_some() { self.last.clone() } else { Bytes::new() };
        self.range.key = rest.unwrap_or_default();
        let (searched_keys, searched_bytes) = (self.searched.keys, self.searched.bytes);
        SearchResponse {
            revision: self.range.revision,
            found,
            searched_keys,
            searched_bytes,
            done,
            next,
        }
    }
}
