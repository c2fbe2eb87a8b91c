//! The events of one watch response, which all subscribers share.

use prost::Message;
use rusd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use rusd_api::mvccpb::Event;
use std::ops::RangeInclusive;

/// Holds whole revisions, so a failover never falls between two fragments.
#[derive(Default)]
pub struct Batch {
    pub header: ResponseHeader,
    pub last_revision: i64,
    pub events: usize,
    pub bytes: usize,
    fragments: Vec<Vec<Event>>,
}

impl Batch {
    pub fn push(&mut self, fragment: WatchResponse) {
        self.header = fragment.header.unwrap_or_default();
        self.last_revision = fragment.events.last().map_or(self.last_revision, revision);
        self.events += fragment.events.len();
        self.bytes += memory_bytes(&fragment);
        self.fragments.push(fragment.events);
    }

    /// The responses with these revisions, fragmented as the member did.
    pub fn responses(&self, watch_id: i64, revisions: RangeInclusive<i64>) -> Vec<WatchResponse> {
        let latest = self.header.revision.min(*revisions.end());
        let mut responses = Vec::new();
        for fragment in &self.fragments {
            let wanted = fragment.iter().filter(|event| revisions.contains(&revision(event)));
            let events: Vec<_> = wanted.cloned().collect();
            if !events.is_empty() {
                responses.push(WatchResponse {
                    header: Some(ResponseHeader { revision: latest, ..self.header }),
                    watch_id,
                    events,
                    fragment: true,
                    ..Default::default()
                });
            }
        }
        if let Some(last) = responses.last_mut() {
            last.fragment = false;
        }
        responses
    }
}

pub fn memory_bytes(response: &WatchResponse) -> usize {
    size_of::<WatchResponse>()
        + response.events.capacity() * size_of::<Event>()
        + response.encoded_len()
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
