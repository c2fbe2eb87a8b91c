//! Searches keys by what is in their names or values. Everything is read here, so a million keys
//! take a second, where a client would have to fetch them all.
//!
//! ```text
//! begin -> a task with one of the few places
//!            '-> Hunt, on a thread for long work: some tenths of a second at a time
//!                  -> a message -> the client, or the end if it has left or is too slow
//! ```
//!
//! All of it is read at one revision. It is pinned while the hunt works, not while the client takes
//! its time. If a compaction passes that revision in between, the search ends with etcd's error.

mod finds;
mod pace;

use super::range_stream::successor;
use super::recipe::beginning_with;
use super::{Api, blocking};
use crate::access::Credentials;
use crate::pb::inspect::{Found, SearchRequest, SearchResponse};
use crate::server::Error;
use bytes::Bytes;
use finds::{Finds, Part};
use futures::Stream;
use pace::Pace;
use rusd_storage::command::Range;
use rusd_storage::mvcc::Store;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// How many searches a member does at once. They share one core, so more would only be slower.
const SEARCHES: usize = 8;
/// How many results a search has unless it says how many it wants: a few screens full.
const RESULTS: i64 = 100;
/// The most results that a search may want. Nobody reads more, and a script can go on with the next
/// search.
const RESULTS_MAX: i64 = 1000;
/// A search ends when it has worked this long. Its client may go on with the next one, so this is
/// for those who have forgotten that they search.
const WORK_MAX: Duration = Duration::from_secs(30);
/// It also ends when it has read this much, which is twice a store at the default quota.
const READ_BYTES_MAX: u64 = 4 << 30;
/// How often a client hears how far its search is, unless much must be read from disk. To a person
/// that looks like steady progress.
const MESSAGE_EVERY: Duration = Duration::from_millis(200);
/// How many values are looked up on disk at first. They are few, for there may be results soon.
/// Later they are many, because each time nearly every frame has some of them.
const DISK_KEYS: usize = 1 << 10;
/// How many values all searches together look up at once. Each takes 24 bytes until it is read.
const DISK_KEYS_MAX: usize = 1 << 20;
/// How many bytes of values are looked up at once. No result is sent meanwhile, so it is what a
/// usual disk reads in about a second.
const DISK_BYTES_MAX: usize = 512 << 20;
/// If one look-up takes longer than this third of [`WORK_MAX`], values are looked up a few at a
/// time, so that the search still gets somewhere.
const DISK_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a client may take for a message. Meanwhile it holds one of the few [`SEARCHES`].
const PATIENCE: Duration = Duration::from_secs(30);

static PLACES: Semaphore = Semaphore::const_new(SEARCHES);

/// What a client gets of its search.
pub type Answers = Pin<Box<dyn Stream<Item = Result<SearchResponse, Status>> + Send>>;

/// Begins a search. It ends as soon as the answers are dropped.
pub async fn begin(api: &Api, credentials: &Credentials, request: SearchRequest) -> Result<Answers, Status> {
    let left = match request.limit {
        0 => RESULTS,
        limit @ 1..=RESULTS_MAX => limit,
        _ => return Err(Status::invalid_argument(format!("a search gives up to {RESULTS_MAX} results"))),
    };
    api.catch_up(true).await?;
    // The same question as by somebody who wants to read all of these keys.
    let (key, range_end) = beginning_with(&request.prefix);
    let permit = api.access.read(credentials, |permissions| permissions.may_read(&key, &range_end)).await?;
    let place = PLACES.try_acquire().map_err(|_| Status::resource_exhausted("etcdserver: too many requests"))?;
    let key = if request.after.is_empty() { key } else { key.max(successor(&request.after)) };
    let hunt = Hunt {
        store: api.server.state.store(),
        range: Range { key, range_end, ..Range::default() },
        prefix: request.prefix.len(),
        key_part: Part::new(&request.key_part),
        value_part: Part::new(&request.value_part),
        left: usize::try_from(left).expect("it was looked at"),
        disk_keys: DISK_KEYS,
        is_slow: false,
        last: request.after,
        searched: Searched::default(),
    };
    let (sender, messages) = mpsc::channel(1);
    tokio::spawn(async move {
        let _place = place;
        tokio::select! {
            () = run(hunt, &sender) => {}
            () = sender.closed() => {}
        }
    });
    let access = api.access.clone();
    Ok(Box::pin(futures::stream::unfold(Some(messages), move |messages| {
        let access = access.clone();
        async move {
            let mut messages = messages?;
            let message = match messages.recv().await {
                // Permissions that were taken back are noticed before anything leaves.
                Some(Ok(message)) => access.confirm(permit).map(|()| message).map_err(Status::from),
                Some(Err(status)) => Err(status),
                None => Err(Status::resource_exhausted("the search has ended, because its client was too slow")),
            };
            let goes_on = message.as_ref().is_ok_and(|message: &SearchResponse| !message.done);
            Some((message, goes_on.then_some(messages)))
        }
    })))
}

/// Searches until everything is found, something fails, or the client takes too long.
async fn run(mut hunt: Hunt, messages: &mpsc::Sender<Result<SearchResponse, Status>>) {
    let gone = CancellationToken::new();
    // If this is dropped, the thread that works for it must notice that.
    let _gone = gone.clone().drop_guard();
    loop {
        let token = gone.clone();
        let worked = blocking(move || {
            let message = hunt.go_on(&token)?;
            Ok((hunt, message))
        });
        let (rest, message) = match worked.await {
            Ok((rest, message)) => ((!message.done).then_some(rest), Ok(message)),
            Err(status) => (None, Err(status)),
        };
        let sent = tokio::time::timeout(PATIENCE, messages.send(message)).await;
        match rest {
            Some(rest) if matches!(sent, Ok(Ok(()))) => hunt = rest,
            _ => return,
        }
    }
}

/// How much was searched.
#[derive(Default)]
struct Searched {
    keys: u64,
    bytes: u64,
    took: Duration,
}

/// A search, and how far it is.
struct Hunt {
    store: Arc<Store>,
    /// What is left. The first look decides at which revision it is read.
    range: Range,
    /// So many bytes of each key aren't searched.
    prefix: usize,
    key_part: Part,
    value_part: Part,
    /// How many results are still wanted.
    left: usize,
    /// How many values are looked up on disk the next time.
    disk_keys: usize,
    /// Whether the disk was too slow for many.
    is_slow: bool,
    /// The last key that was looked at.
    last: Bytes,
    searched: Searched,
}

impl Hunt {
    /// Searches for some tenths of a second, or longer if much must be read from disk, and says
    /// what was found. If the client has `gone`, this is nothing.
    fn go_on(&mut self, gone: &CancellationToken) -> Result<SearchResponse, Error> {
        let (began, mut pace) = (Instant::now(), Pace::new(gone));
        let mut search = self.store.search(&self.range)?;
        let mut finds = Finds::new(self.left);
        let (prefix, key_part, value_part) = (self.prefix, &mut self.key_part, &mut self.value_part);
        let mut wants = |key: &[u8]| key_part.find(&key[prefix..]).is_some();
        while search.rest().is_some() && pace.goes_on() {
            search.look(&mut wants, &mut |sight| {
                finds.look_at(sight, value_part);
                pace.rest();
            });
            // Without a part of the value, each of those that wait is a result.
            let results = finds.len() + if value_part.is_empty() { search.waiting() } else { 0 };
            let is_much = search.waiting() >= self.disk_keys || search.waiting_bytes() >= DISK_BYTES_MAX;
            // Where something waits, a message costs a look at nearly every frame.
            let pause = if search.waiting() < DISK_KEYS { MESSAGE_EVERY } else { MESSAGE_EVERY * 5 };
            if results >= self.left || finds.is_full() || is_much || began.elapsed() >= pause {
                break;
            }
        }
        let (are_few, is_portion, reading) = (self.disk_keys == DISK_KEYS, search.waiting() >= DISK_KEYS, Instant::now());
        let mut goes_on = || pace.goes_on() && (are_few || reading.elapsed() < DISK_TIME_MAX);
        let is_read = search.read(&mut |sight| finds.look_at(sight, value_part), &mut goes_on)?;
        self.range.revision = search.revision();
        self.searched.bytes += finds.read_bytes;
        self.searched.took += began.elapsed();
        if !is_read {
            // The same keys come again.
            (self.disk_keys, self.is_slow) = (DISK_KEYS, true);
            return Ok(self.message(Vec::new(), Some(self.range.key.clone())));
        }
        if is_portion && !self.is_slow {
            self.disk_keys = DISK_KEYS_MAX / (SEARCHES - PLACES.available_permits()).max(1);
        }
        self.searched.keys += search.keys() as u64;
        let (found, is_cut) = finds.into_found();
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

    /// Tells what was found. The search goes on at `rest`, unless it is at its end or was enough.
    fn message(&mut self, found: Vec<Found>, rest: Option<Bytes>) -> SearchResponse {
        self.left -= found.len();
        let is_enough = self.left == 0 || self.searched.took >= WORK_MAX || self.searched.bytes >= READ_BYTES_MAX;
        // Without any key there is no place from which the next search could go on.
        let done = rest.is_none() || is_enough && !self.last.is_empty();
        let next = if done && rest.is_some() { self.last.clone() } else { Bytes::new() };
        self.range.key = rest.unwrap_or_default();
        let (searched_keys, searched_bytes) = (self.searched.keys, self.searched.bytes);
        SearchResponse { revision: self.range.revision, found, searched_keys, searched_bytes, done, next }
    }
}
