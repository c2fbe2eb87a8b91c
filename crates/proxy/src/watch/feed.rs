//! The task that keeps one watch open on some member, until it has no subscribers.

use super::batch::Batch;
use super::group::{Group, Position, Subscription};
use super::output::NO_WATCH_ID;
use super::queue::{Queue, Update};
use crate::member_stream::{MemberStream, Step};
use crate::paths;
use crate::status::{INVALID_TOKEN, login_error};
use rusd_api::etcdserverpb::watch_request::RequestUnion;
use rusd_api::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;
use tonic::metadata::MetadataMap;

/// A move needs a token that is still valid, so a watch sits out a short stall.
const FAILOVER_GRACE: Duration = Duration::from_secs(2);
/// An idle feed asks for progress, or it would resume at a revision that is long compacted.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// A member ignores progress requests while the watch catches up, so they are repeated.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a feed waits for its only subscriber before it detaches it. Meanwhile its unread data
/// count against a connection that all clients share.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(1);
/// All fragments of a response together may be as large as one gRPC message.
const MAX_BATCH_BYTES: usize = i32::MAX as usize;

/// The revision at which a feed begins.
#[derive(Clone, Copy)]
pub enum Start {
    /// That of a client's request.
    Create(i64),
    /// The next one of a detached subscriber.
    Resume(i64),
}

/// Gives a subscriber a feed of its own.
pub fn spawn(
    subscription: &Subscription,
    queue: Arc<Queue>,
    metadata: Arc<MetadataMap>,
    start: Start,
) {
    let (Start::Create(next) | Start::Resume(next)) = start;
    let (id, woken) = subscription.add_feed(queue, next);
    let group = subscription.group.clone();
    let cluster = group.watches.cluster.clone();
    let feed = Feed {
        id,
        group,
        member: MemberStream::new(cluster, paths::WATCH, metadata, FAILOVER_GRACE),
        position: Position { start: next, complete_from: next, next },
        is_established: matches!(start, Start::Resume(_)),
        created_at: None,
        compact_revision: 0,
        batch: Batch::default(),
        awaits_progress: false,
        ask_at: Instant::now(),
    };
    tokio::spawn(feed.run(woken));
}

struct Feed {
    id: u64,
    group: Arc<Group>,
    member: MemberStream<WatchRequest, WatchResponse>,
    position: Position,
    /// Whether the client has its create response.
    is_established: bool,
    /// The revision of the current member when it created the watch.
    created_at: Option<i64>,
    /// The last one that a member has reported.
    compact_revision: i64,
    /// The fragments so far.
    batch: Batch,
    awaits_progress: bool,
    /// When to send the next progress request.
    ask_at: Instant,
}

impl Feed {
    async fn run(mut self, mut woken: mpsc::Receiver<()>) {
        let last = loop {
            tokio::select! {
                biased;
                wake = woken.recv() => match wake {
                    Some(()) => self.ask_if_wanted(),
                    None => return,
                },
                () = sleep_until(self.ask_at), if self.created_at.is_some() => {
                    let is_wanted = self.group.take_progress_requests(self.id);
                    self.ask(is_wanted);
                }
                step = self.member.next() => match step {
                    Ok(Step::Opened) => self.create(),
                    Ok(Step::Response(response)) => {
                        if let Break(last) = self.handle(response).await {
                            break last;
                        }
                    }
                    Err(status) => break Update::Failed(status),
                },
            }
        };
        self.group.end(self.id, &last);
    }

    fn create(&mut self) {
        self.group.set_unsynced(self.id);
        self.created_at = None;
        self.awaits_progress = false;
        self.batch = Batch::default();
        // A watch resumes one revision early, because the next one may not exist yet. Until it
        // does, the member would report no progress.
        let next = self.position.next;
        let overlaps = self.is_established && next > self.compact_revision.max(1);
        let start_revision = next - i64::from(overlaps);
        self.position.start = start_revision;
        let create = WatchCreateRequest { start_revision, ..self.group.request.clone() };
        self.member.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    }

    /// Breaks with the last update of the feed.
    async fn handle(&mut self, response: WatchResponse) -> ControlFlow<Update> {
        if response.canceled {
            return self.on_canceled(response);
        }
        if response.created {
            self.on_created(response);
        } else if response.events.is_empty() {
            self.on_progress(&response);
        } else {
            let is_whole = !response.fragment;
            self.batch.push(response);
            if is_whole {
                self.deliver().await;
            } else if self.batch.bytes > MAX_BATCH_BYTES {
                let status = Status::resource_exhausted("a watch response is larger than 2 GiB");
                return Break(Update::Failed(status));
            }
        }
        let is_synced = self.created_at.is_some_and(|revision| self.position.next > revision);
        if is_synced {
            self.group.set_synced(self.id, self.position);
        }
        if !self.awaits_progress {
            let delay = if is_synced { IDLE_INTERVAL } else { PROGRESS_RETRY_INTERVAL };
            self.ask_at = Instant::now() + delay;
        }
        Continue(())
    }

    fn on_created(&mut self, response: WatchResponse) {
        let revision = response.header.unwrap_or_default().revision;
        self.created_at = Some(revision);
        self.member.token_accepted();
        if self.position.next == 0 {
            self.position.next = revision.saturating_add(1);
            self.position.complete_from = self.position.next;
        }
        if !self.is_established {
            self.is_established = true;
            self.group.broadcast(self.id, &Update::Created(response));
        }
        self.ask_if_wanted();
    }

    fn on_canceled(&mut self, response: WatchResponse) -> ControlFlow<Update> {
        let login_error = login_error(&response.cancel_reason);
        if login_error == Some(INVALID_TOKEN) && self.member.try_token_elsewhere() {
            return Continue(());
        }
        if !self.is_established {
            return Break(Update::Created(response));
        }
        // A stream cannot change its token. On this code clients log in again and resume.
        if let Some(error) = login_error {
            return Break(Update::Failed(Status::unavailable(error)));
        }
        // Only the overlap is compacted.
        if response.compact_revision > self.compact_revision
            && response.compact_revision <= self.position.next
        {
            self.compact_revision = response.compact_revision;
            self.member.reopen();
            return Continue(());
        }
        Break(Update::Canceled(WatchResponse { created: false, ..response }))
    }

    fn on_progress(&mut self, response: &WatchResponse) {
        let header = response.header.unwrap_or_default();
        self.position.next = self.position.next.max(header.revision.saturating_add(1));
        if response.watch_id == NO_WATCH_ID {
            self.awaits_progress = false;
            self.group.answer_progress_requests(self.id, header);
            self.ask_if_wanted();
        } else {
            self.group.broadcast(self.id, &Update::Idle(header));
        }
    }

    async fn deliver(&mut self) {
        let batch = Arc::new(std::mem::take(&mut self.batch));
        if batch.last_revision < self.position.next {
            return;
        }
        if let Some(queue) = self.group.blocking_queue(self.id) {
            // If it is still full then, the delivery detaches the subscriber.
            let _ = timeout(BACKPRESSURE_TIMEOUT, queue.wait_for_room()).await;
        }
        self.group.deliver(self.id, &batch, self.position.next);
        self.position.next = batch.last_revision.saturating_add(1);
        self.position.complete_from = self.position.next;
    }

    fn ask_if_wanted(&mut self) {
        if self.awaits_progress {
            self.ask_at = self.ask_at.min(Instant::now() + PROGRESS_RETRY_INTERVAL);
        } else if self.created_at.is_some() && self.group.take_progress_requests(self.id) {
            self.ask(true);
        }
    }

    fn ask(&mut self, is_wanted: bool) {
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        self.member.send(WatchRequest { request_union: Some(request) });
        self.awaits_progress = true;
        let delay = if is_wanted { PROGRESS_RETRY_INTERVAL } else { IDLE_INTERVAL };
        self.ask_at = Instant::now() + delay;
    }
}
