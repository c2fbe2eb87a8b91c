//! One client's watch stream: its requests and its watch IDs. It runs only while the client reads.

use super::feed::{self, Start};
use super::group::{Subscription, Watches};
use super::output::{NO_WATCH_ID, Output};
use super::queue::{Queue, Update};
use crate::Messages;
use crate::status::{INVALID_TOKEN, login_error};
use futures::{StreamExt, stream};
use rusd_api::etcdserverpb::watch_request::RequestUnion;
use rusd_api::etcdserverpb::{WatchRequest, WatchResponse};
use rusd_watch::stream::DUPLICATE_ID;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Serves a stream. The end of the requests does not end it.
pub fn serve(
    watches: Arc<Watches>,
    metadata: Arc<MetadataMap>,
    requests: Messages<WatchRequest>,
) -> Messages<WatchResponse> {
    let session = Session {
        disconnects: watches.cluster.balancer.disconnects(),
        watches,
        metadata,
        requests: requests.fuse(),
        queue: Arc::default(),
        output: Output::default(),
        creating: None,
        subscriptions: HashMap::new(),
        watch_ids: HashMap::new(),
        next_id: 0,
    };
    Box::pin(stream::try_unfold(session, |mut session| async move {
        let next = session.next().await;
        // The client will log in again. etcd's Go client gives up its watches if that fails.
        if next.as_ref().is_err_and(|status| login_error(status.message()).is_some()) {
            let balancer = session.watches.cluster.balancer.clone();
            balancer.wait_for_quorum().await;
        }
        next.map(|response| Some((response, session)))
    }))
}

struct Session {
    watches: Arc<Watches>,
    metadata: Arc<MetadataMap>,
    /// The balancer's count when the stream was opened.
    disconnects: u64,
    requests: stream::Fuse<Messages<WatchRequest>>,
    queue: Arc<Queue>,
    output: Output,
    /// Later requests wait for it, because clients match create responses by their order.
    creating: Option<NewWatch>,
    /// By watch ID. As on a member, a compacted watch keeps its ID until the client cancels it.
    subscriptions: HashMap<i64, Subscription>,
    /// By subscription.
    watch_ids: HashMap<u64, i64>,
    next_id: i64,
}

struct NewWatch {
    subscription: Subscription,
    /// 0 for the next free one.
    watch_id: i64,
    start_revision: i64,
}

impl Session {
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            for id in self.output.to_ask.drain(..) {
                if let Some(subscription) = self.subscriptions.get(&id) {
                    subscription.request_progress();
                }
            }
            if let Some(response) = self.output.ready.pop_front() {
                return Ok(response);
            }
            let give_up = self.output.barrier().map(|(_, time)| time);
            let may_read = self.creating.is_none() && give_up.is_none();
            tokio::select! {
                Some(request) = self.requests.next(), if may_read => self.on_request(request?),
                (subscriber, update) = self.queue.pop() => self.on_update(subscriber, update)?,
                () = sleep_until(give_up.unwrap_or_else(Instant::now)), if give_up.is_some() => {
                    self.output.end_round();
                }
            }
        }
    }

    fn on_request(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let new = NewWatch {
                    watch_id: create.watch_id,
                    start_revision: create.start_revision,
                    subscription: self.watches.subscribe(create, &self.metadata),
                };
                self.spawn_feed(&new.subscription, Start::Create(new.start_revision));
                self.creating = Some(new);
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                if let Some(subscription) = self.subscriptions.remove(&cancel.watch_id) {
                    self.watch_ids.remove(&subscription.id);
                    self.output.canceled(WatchResponse {
                        header: Some(self.output.header),
                        watch_id: cancel.watch_id,
                        canceled: true,
                        ..Default::default()
                    });
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => self.output.request_progress(1),
            None => {}
        }
    }

    fn on_update(&mut self, subscriber: u64, update: Update) -> Result<(), Status> {
        if let Some(new) = self.creating.take_if(|new| new.subscription.id == subscriber) {
            return match update {
                Update::Created(response) => self.on_created(new, response),
                Update::Failed(status) => Err(status),
                _ => Err(Status::internal("the member sent no create response")),
            };
        }
        // The client may have cancelled it.
        let Some(&watch_id) = self.watch_ids.get(&subscriber) else { return Ok(()) };
        match update {
            Update::Events(batch, from) => self.output.events(watch_id, &batch, from),
            Update::Idle(header) => self.output.idle(watch_id, header),
            Update::Progress(header) => self.output.progress(watch_id, header),
            Update::Detached(next) => {
                self.spawn_feed(&self.subscriptions[&watch_id], Start::Resume(next));
                if self.output.waits_for(watch_id) {
                    self.output.to_ask.push(watch_id);
                }
            }
            Update::Canceled(response) => {
                self.output.canceled(WatchResponse { watch_id, ..response });
            }
            Update::Failed(status) => return Err(status),
            Update::Created(_) => unreachable!("only a subscriber's first update creates it"),
        }
        Ok(())
    }

    fn on_created(&mut self, new: NewWatch, response: WatchResponse) -> Result<(), Status> {
        if response.canceled {
            // Without the proxy, the restart that cost the token would have ended this stream, and
            // the client would have logged in again.
            if login_error(&response.cancel_reason) == Some(INVALID_TOKEN)
                && self.watches.cluster.balancer.disconnects() != self.disconnects
            {
                return Err(Status::unavailable(INVALID_TOKEN));
            }
            self.output.push(WatchResponse { watch_id: NO_WATCH_ID, ..response });
        } else if let Some(watch_id) = self.choose_id(new.watch_id) {
            self.watch_ids.insert(new.subscription.id, watch_id);
            self.subscriptions.insert(watch_id, new.subscription);
            self.output.created(WatchResponse { watch_id, ..response }, new.start_revision);
        } else {
            self.output.push(WatchResponse {
                watch_id: NO_WATCH_ID,
                canceled: true,
                cancel_reason: DUPLICATE_ID.into(),
                ..response
            });
        }
        Ok(())
    }

    fn choose_id(&mut self, wanted: i64) -> Option<i64> {
        let is_free = |id: &i64| !self.subscriptions.contains_key(id);
        if wanted != 0 {
            return Some(wanted).filter(is_free);
        }
        let id = (self.next_id..).find(is_free)?;
        self.next_id = id + 1;
        Some(id)
    }

    fn spawn_feed(&self, subscription: &Subscription, start: Start) {
        feed::spawn(subscription, self.queue.clone(), self.metadata.clone(), start);
    }
}
