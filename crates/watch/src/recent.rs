//! Cache of the events that `Hub::dispatch` sent last. A slightly lagging watcher syncs from it
//! without reading history.

use super::event::Event;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum size of the cached events.
pub const RECENT_BYTES: usize = 1 << 20;
/// Maximum number of cached events.
pub const RECENT_EVENTS: usize = 4096;

/// All events from `from` up to the position of `Hub::dispatch`.
#[derive(Debug)]
pub struct RecentEvents {
    from: i64,
    events: VecDeque<Arc<Event>>,
    bytes: usize,
}

impl RecentEvents {
    /// Creates an empty cache that starts at `from`.
    pub fn new(from: i64) -> Self {
        Self { from, events: VecDeque::new(), bytes: 0 }
    }

    /// The lowest revision whose events are all cached.
    pub fn from(&self) -> i64 {
        self.from
    }

    /// Appends newer events, dropping the oldest beyond the bounds.
    pub fn extend(&mut self, events: &[Arc<Event>]) {
        self.bytes += events.iter().map(|event| event.weight()).sum::<usize>();
        self.events.extend(events.iter().cloned());
        while self.bytes > RECENT_BYTES || self.events.len() > RECENT_EVENTS {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= oldest.weight();
            self.from = self.from.max(oldest.revision() + 1);
        }
    }

    /// Clears the cache, because history below `from` was skipped.
    pub fn restart(&mut self, from: i64) {
        *self = Self::new(from);
    }

    /// Returns the events from `cursor` on. They are complete only if `cursor >= self.from()`.
    pub fn since(&self, cursor: i64) -> impl Iterator<Item = &Arc<Event>> {
        let start = self.events.partition_point(|event| event.revision() < cursor);
        self.events.range(start..)
    }
}
