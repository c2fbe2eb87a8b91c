//! The requests of a watch stream, and ranges of keys.

use rusd_api::etcdserverpb::watch_request::RequestUnion;
use rusd_api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The keys in `from..to`, or all keys from `from` on if `to` is "\0".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The first key.
    pub from: String,
    /// The first key after the range.
    pub to: String,
}

impl Range {
    /// The range of all keys.
    pub fn everything() -> Self {
        Self { from: "\0".into(), to: "\0".into() }
    }

    /// The keys that the log covers. A key that begins with `~` may have its history compacted at
    /// any time, which would cancel a watch of all keys.
    pub fn logged() -> Self {
        Self { from: "\0".into(), to: "~".into() }
    }

    /// Whether a key is in the range.
    pub fn contains(&self, key: &str) -> bool {
        self.from.as_str() <= key && (self.to == "\0" || key < self.to.as_str())
    }
}

/// Sends the requests of one watch stream. Dropping it closes the client's side of the stream.
pub struct WatchRequests(mpsc::Sender<WatchRequest>);

impl WatchRequests {
    /// A stream whose first request creates a watch.
    pub fn new(
        range: &Range,
        start_revision: i64,
        prev_kv: bool,
    ) -> (Self, ReceiverStream<WatchRequest>) {
        let (sender, receiver) = mpsc::channel(8);
        let create = WatchCreateRequest {
            key: range.from.clone().into(),
            range_end: range.to.clone().into(),
            start_revision,
            prev_kv,
            progress_notify: true,
            fragment: true,
            ..Default::default()
        };
        let first = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        sender.try_send(first).expect("the channel is empty");
        (Self(sender), ReceiverStream::new(receiver))
    }

    /// Asks for progress, unless older requests are still queued.
    pub fn ask_progress(&self) {
        let _ = self.0.try_send(WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
        });
    }
}
