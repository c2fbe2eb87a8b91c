//! A watch response, before protobuf encoding.

use super::event::{Event, Events};
use std::ops::Range;
use std::sync::Arc;

/// One response of the stream.
#[derive(Clone, Debug, Default)]
pub struct Response {
    /// Revision of the header. It is 0 only if `compact_revision` is set.
    pub revision: i64,
    /// Id of the watch that the response is for.
    pub watch_id: i64,
    /// Whether this responds to a create request.
    pub created: bool,
    /// Whether this is the last response of its watch, or a rejection.
    pub canceled: bool,
    /// The compact revision, if history was compacted before the watch got it; else 0.
    pub compact_revision: i64,
    /// Why the watch was rejected.
    pub cancel_reason: String,
    /// Whether more fragments of this response follow.
    pub fragment: bool,
    /// Whether events carry previous values.
    pub prev_kv: bool,
    /// Whether the response may be fragmented if it is too large.
    pub(super) splits: bool,
    /// The events, of which only `part` is sent.
    pub(super) events: Option<Events>,
    pub(super) part: Range<usize>,
}

impl Response {
    /// The events to send.
    pub fn events(&self) -> &[Arc<Event>] {
        self.events.as_ref().map_or(&[], |events| &events[self.part.clone()])
    }
}
