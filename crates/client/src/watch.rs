//! Resumable watches. All watches of a `Watcher` are multiplexed on one stream, and resume at their
//! next revision after a reconnect.

use super::error::{COMPACTED, NO_LEADER, RpcError};
use super::{Client, method};
use crate::pb::watch_request::RequestUnion;
use crate::pb::{
    Event, ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, WatchResponse,
};
use std::time::Duration;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

/// Responses buffered for the reader before backpressure reaches the server.
const CHANNEL_CAPACITY: usize = 64;
/// Delay before a broken stream is reopened.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// The watch ID of responses that are for all watches of a stream, or for none.
const NO_ID: i64 = -1;

/// Creates watches. They outlive it.
pub struct Watcher(Sender<WatchCommand>);

enum WatchCommand {
    Watch(WatchCreateRequest, Sender<WatchUpdate>),
    Progress,
}

/// The updates of one watch. It has ended when `next` returns `None`.
pub struct WatchStream(Receiver<WatchUpdate>);

impl WatchStream {
    /// Waits for the next update.
    pub async fn next(&mut self) -> Option<WatchUpdate> {
        self.0.recv().await
    }
}

impl Watcher {
    /// With `needs_leader`, watches are cancelled when the server has no leader.
    pub fn new(client: &Client, needs_leader: bool) -> Self {
        let (commands, received) = mpsc::channel(CHANNEL_CAPACITY);
        tokio::spawn(run(client.clone(), needs_leader, received));
        Self(commands)
    }

    /// Starts a watch.
    pub async fn watch(&self, request: WatchCreateRequest) -> WatchStream {
        let (responses, watching) = mpsc::channel(CHANNEL_CAPACITY);
        // The task lives at least as long as the watcher.
        let _ = self.0.send(WatchCommand::Watch(request, responses)).await;
        WatchStream(watching)
    }

    /// Requests a progress notification for all watches.
    pub async fn progress(&self) {
        let _ = self.0.send(WatchCommand::Progress).await;
    }
}

struct Watch {
    /// The request that resumes the watch on a new stream.
    request: WatchCreateRequest,
    /// `None` until the server has created it. Watches are created one at a time, so that responses
    /// can be matched to them.
    id: Option<i64>,
    responses: Sender<WatchUpdate>,
}

async fn run(client: Client, needs_leader: bool, mut commands: Receiver<WatchCommand>) {
    let mut watches: Vec<Watch> = Vec::new();
    let mut next = None;
    loop {
        // Without watches no stream is needed.
        if watches.is_empty() && next.is_none() {
            next = commands.recv().await;
            if next.is_none() {
                return;
            }
        }
        watches.iter_mut().for_each(|watch| watch.id = None);
        let (requests, sent) = mpsc::channel(CHANNEL_CAPACITY);
        let mut responses = open(client.clone(), needs_leader, sent);
        create_next(&watches, &requests).await;
        let failure = loop {
            let command = match next.take() {
                Some(command) => command,
                None => tokio::select! {
                    // Once the watcher is dropped there are no more commands, but existing watches
                    // continue.
                    Some(command) = commands.recv() => command,
                    response = responses.recv() => match response {
                        Some(Ok(response)) => {
                            dispatch(&mut watches, response, &requests).await;
                            if watches.is_empty() && commands.is_closed() {
                                return;
                            }
                            continue;
                        }
                        Some(Err(failure)) => break Some(failure),
                        None => break None,
                    },
                },
            };
            match command {
                WatchCommand::Watch(request, responses) => {
                    watches.push(Watch { request, id: None, responses });
                    if watches.iter().filter(|watch| watch.id.is_none()).count() == 1 {
                        create_next(&watches, &requests).await;
                    }
                }
                WatchCommand::Progress => {
                    let _ = requests
                        .send(request(RequestUnion::ProgressRequest(WatchProgressRequest {})))
                        .await;
                }
            }
        };
        let is_fatal = |failure: &RpcError| {
            !matches!(failure.code, Code::Unavailable | Code::Internal) || failure.is(NO_LEADER)
        };
        if let Some(failure) = failure.filter(is_fatal) {
            for watch in watches.drain(..) {
                let _ = watch
                    .responses
                    .send(WatchUpdate {
                        canceled: true,
                        error: Some(failure.to_string()),
                        ..WatchUpdate::default()
                    })
                    .await;
            }
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// Opens the stream in its own task, since a server responds only after the first request.
fn open(
    client: Client,
    needs_leader: bool,
    requests: Receiver<WatchRequest>,
) -> Receiver<Result<WatchResponse, RpcError>> {
    let (responses, received) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut stream = match client
            .stream::<_, WatchResponse>(
                method::WATCH,
                ReceiverStream::new(requests),
                needs_leader,
                None,
            )
            .await
        {
            Ok(stream) => stream,
            Err(failure) => return responses.send(Err(failure)).await.unwrap_or_default(),
        };
        while let Some(response) = stream.message().await.transpose() {
            let is_last = response.is_err();
            if responses.send(response).await.is_err() || is_last {
                return;
            }
        }
    });
    received
}

fn request(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}

/// Sends the create request of the first watch that has no ID yet.
async fn create_next(watches: &[Watch], requests: &Sender<WatchRequest>) {
    if let Some(watch) = watches.iter().find(|watch| watch.id.is_none()) {
        let _ = requests.send(request(RequestUnion::CreateRequest(watch.request.clone()))).await;
    }
}

async fn dispatch(
    watches: &mut Vec<Watch>,
    response: WatchResponse,
    requests: &Sender<WatchRequest>,
) {
    let revision = response.header.map_or(0, |header| header.revision);
    if response.created {
        if let Some(index) = watches.iter().position(|watch| watch.id.is_none()) {
            if response.watch_id == NO_ID
                || (response.canceled && !response.cancel_reason.is_empty())
            {
                let refused = WatchUpdate {
                    canceled: true,
                    error: Some(response.cancel_reason),
                    ..WatchUpdate::default()
                };
                let _ = watches.remove(index).responses.send(refused).await;
            } else {
                let watch = &mut watches[index];
                watch.id = Some(response.watch_id);
                if watch.request.start_revision == 0 {
                    watch.request.start_revision = revision + 1;
                }
            }
        }
        return create_next(watches, requests).await;
    }
    let (id, is_canceled) = (response.watch_id, response.canceled);
    let is_silent = is_canceled && response.compact_revision == 0;
    let update = WatchUpdate {
        header: response.header.unwrap_or_default(),
        events: Some(response.events).filter(|events| !events.is_empty()),
        compact_revision: response.compact_revision,
        canceled: response.canceled,
        created: false,
        cancel_reason: response.cancel_reason,
        error: None,
    };
    let mut remaining = Vec::new();
    for mut watch in watches.drain(..) {
        if watch.id.is_none() || (watch.id != Some(id) && id != NO_ID) {
            remaining.push(watch);
            continue;
        }
        let last =
            update.events().last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
        watch.request.start_revision =
            last.unwrap_or(revision).max(watch.request.start_revision - 1) + 1;
        let is_read = is_silent || watch.responses.send(update.clone()).await.is_ok();
        if !is_read {
            let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id });
            let _ = requests.send(request(cancel)).await;
        } else if !is_canceled {
            remaining.push(watch);
        }
    }
    *watches = remaining;
}

/// A watch response in the shape that etcd's Go client gives it.
#[derive(Clone, Debug, Default, serde::Serialize)]
#[serde(rename_all = "PascalCase")]
#[allow(missing_docs)]
pub struct WatchUpdate {
    pub header: ResponseHeader,
    /// `None` if there are no events, which is `null` in JSON.
    pub events: Option<Vec<Event>>,
    pub compact_revision: i64,
    pub canceled: bool,
    pub created: bool,
    pub cancel_reason: String,
    /// Why the watch ended, if the server gave no reason in a response.
    #[serde(skip)]
    pub error: Option<String>,
}

impl WatchUpdate {
    /// The events, if any.
    pub fn events(&self) -> &[Event] {
        self.events.as_deref().unwrap_or_default()
    }

    /// Why the watch was cancelled.
    pub fn reason(&self) -> String {
        match &self.error {
            Some(error) => error.clone(),
            None if self.compact_revision != 0 => COMPACTED.into(),
            None if !self.cancel_reason.is_empty() => {
                format!("rpc error: code = FailedPrecondition desc = {}", self.cancel_reason)
            }
            None => "etcdserver: mvcc: required revision is a future revision".into(),
        }
    }

    /// Whether this is a progress notification.
    pub fn is_progress(&self) -> bool {
        self.events().is_empty()
            && !self.canceled
            && !self.created
            && self.compact_revision == 0
            && self.header.revision != 0
    }
}
