//! The changes of a range, from a watch. Unlike the client's watcher it does not reconnect, because
//! the cluster that answers after an outage may have another history.

use super::side::{Side, is_oversized};
use super::{Step, Stop};
use crate::kv::cluster::FLOWING_BYTES;
use crate::kv::copy_record::BOOKKEEPING;
use crate::kv::range::KeyRange;
use futures::channel::mpsc::{Sender, channel};
use futures::{FutureExt, StreamExt, stream};
use rusd_client::pb::watch_request::RequestUnion;
use rusd_client::pb::{
    Event, KeyValue, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use rusd_ctl::client::{Code, Responses, RpcError, method};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait for a response before progress is requested again.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A watch that answers no progress request for this long is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often progress is requested before a copy, each time beside a read that succeeds.
const PROGRESS_ATTEMPTS: u32 = 100;
/// Responses are read ahead up to this size.
const READ_AHEAD_BYTES: usize = 1 << 20;
/// The encoding of an operation beyond its key and value, at most.
const OP_OVERHEAD_BYTES: usize = 28;

/// A watch, and the events that have arrived.
pub struct Feed<'a> {
    side: &'a Side<'a>,
    requests: Sender<WatchRequest>,
    responses: Responses<WatchResponse>,
    after: i64,
    is_created: bool,
    events: VecDeque<Event>,
    bytes: usize,
    /// All events up to this revision have arrived.
    pub complete: i64,
    /// How long the caller has waited since the last response.
    waited: Duration,
    /// The bytes that the client had received when that wait began.
    received: u64,
    has_reported_progress: bool,
}

impl<'a> Feed<'a> {
    /// Watches the changes after a revision that the cluster has reached.
    pub async fn open(side: &'a Side<'a>, after: i64, prev_kv: bool) -> Step<Self> {
        let create = RequestUnion::CreateRequest(WatchCreateRequest {
            key: side.keys.key.clone(),
            range_end: side.keys.end.clone(),
            // Not the next revision: etcd reports no progress for a watch in the future, and old
            // releases drop a deletion at the compact revision.
            start_revision: after + i64::from(side.has_overflowed.get()),
            prev_kv,
            // etcd takes quadratic time to cut a response into fragments.
            fragment: !side.is_etcd().await?,
            ..WatchCreateRequest::default()
        });
        let (requests, later) = channel(1);
        let all = stream::iter([WatchRequest { request_union: Some(create) }]).chain(later);
        let deadline = side.cluster.settings.deadline();
        let opened = side.cluster.client.stream(method::WATCH, all, true, deadline).await;
        Ok(Self {
            side,
            requests,
            responses: opened.map_err(|failure| side.stop(failure))?,
            after,
            is_created: false,
            events: VecDeque::new(),
            bytes: 0,
            complete: after,
            waited: Duration::ZERO,
            received: 0,
            has_reported_progress: false,
        })
    }

    /// The events that have arrived, oldest first.
    pub fn events(&self) -> &VecDeque<Event> {
        &self.events
    }

    /// Removes the oldest event.
    pub fn pop(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        self.bytes -= event_bytes(&event);
        Some(event)
    }

    /// Asks the cluster to confirm that nothing more has happened.
    pub fn request_progress(&mut self) {
        // etcd holds back the events of a watch that it has not announced, but not its progress.
        if !self.is_created {
            return;
        }
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        // A full queue holds such a request already, and a closed one shows in the responses.
        let _ = self.requests.try_send(WatchRequest { request_union: Some(request) });
    }

    /// Waits up to `limit` for a response, and also takes those that are ready.
    pub async fn receive(&mut self, limit: Duration) -> Step {
        match timeout(limit, self.responses.message()).await {
            Ok(response) => self.accept(response)?,
            Err(_) => self.waited += limit,
        }
        // On a slow link, one response may take longer than the timeout.
        let received = self.side.cluster.client.received_bytes();
        let is_in_future = self.side.has_overflowed.get() && self.side.highest_seen() <= self.after;
        if self.waited.is_zero() || is_in_future || received - self.received > 2 * FLOWING_BYTES {
            (self.waited, self.received) = (Duration::ZERO, received);
        }
        if self.waited > STALL_TIMEOUT {
            self.responses.abandon();
            return Err(self.side.stop(RpcError::new(Code::Unavailable, "its watch is silent")));
        }
        self.receive_ready()
    }

    /// Takes the responses that have arrived.
    pub fn receive_ready(&mut self) -> Step {
        while self.bytes < READ_AHEAD_BYTES
            && let Some(response) = self.responses.message().now_or_never()
        {
            self.accept(response)?;
        }
        Ok(())
    }

    fn accept(&mut self, response: Result<Option<WatchResponse>, RpcError>) -> Step {
        // Whatever has ended the watch, a new one may work. If not, the reads before it say why.
        let ended = |reason: &str| {
            self.side.stop(RpcError::new(Code::Unavailable, format!("its watch ended: {reason}")))
        };
        let response = match response {
            Ok(Some(response)) if response.compact_revision > 0 => return Err(Stop::Compacted),
            Ok(Some(response)) if response.canceled => return Err(ended(&response.cancel_reason)),
            Ok(Some(response)) => response,
            Ok(None) => return Err(ended("the stream was closed")),
            Err(failure) if is_oversized(&failure) => {
                self.side.has_overflowed.set(true);
                return Err(Stop::Compacted);
            }
            Err(failure) => return Err(ended(&failure.reason())),
        };
        self.waited = Duration::ZERO;
        self.has_reported_progress |= response.events.is_empty() && !response.created;
        self.is_created |= response.created;
        let complete = match response.events.last().map(revision) {
            // The rest of that revision may be in the next fragment.
            Some(last) if response.fragment => last - 1,
            Some(last) => last,
            None if response.created => 0,
            None => response.header.unwrap_or_default().revision,
        };
        self.complete = self.complete.max(complete);
        for event in response.events {
            let is_copied = event.kv.as_ref().is_some_and(|kv| !kv.key.starts_with(BOOKKEEPING));
            if is_copied && revision(&event) > self.after {
                self.bytes += event_bytes(&event);
                self.events.push_back(event);
            }
        }
        Ok(())
    }
}

/// Refuses an endpoint that serves reads, but answers no request for a watch's progress.
pub async fn check_progress(side: &Side<'_>) -> Step {
    // rusd's proxy passes these requests on, and etcd's offers none of rusd's calls.
    if !side.is_etcd().await? {
        return Ok(());
    }
    let one_key =
        KeyRange { key: side.keys.key.clone(), end: Vec::new(), described: String::new() };
    let side = side.over(&one_key);
    let mut feed = Feed::open(&side, side.revision().await?, false).await?;
    for _ in 0..PROGRESS_ATTEMPTS {
        feed.request_progress();
        feed.receive(5 * POLL_INTERVAL).await?;
        if feed.has_reported_progress {
            return Ok(());
        }
        while feed.pop().is_some() {}
        side.revision().await?;
    }
    Err(Stop::Failed(format!(
        "{} does not report the progress of a watch, so the copy could not prove that it is \
         current. If that is `etcd grpc-proxy`, give the members' own addresses",
        side.address()
    )))
}

pub fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// What an event adds to a transaction, at most.
pub fn event_bytes(event: &Event) -> usize {
    let bytes = |kv: &KeyValue| kv.key.len() + kv.value.len() + OP_OVERHEAD_BYTES;
    event.kv.iter().chain(&event.prev_kv).map(bytes).sum()
}
