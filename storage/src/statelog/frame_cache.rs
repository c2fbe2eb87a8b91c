//! FIFO cache of the most recently flushed frames that hold large values.
//!
//! The index does not cache a large value that was only written or listed. But watchers read it
//! right after the write, and again as the `prev_kv` of its next version, which usually follows
//! soon. A flushed frame is in memory already, so keeping it costs no copy.

use super::FrameInfo;
use crate::engine::FrameId;
use bytes::Bytes;
use std::collections::{HashMap, VecDeque};

/// Holds 2,500 writes of typical pods: more than lie between most updates of a starting pod.
const CAPACITY_BYTES: u64 = 32 << 20;
/// The cache takes at most this fraction of the memory budget for values.
const BUDGET_DIVISOR: u64 = 8;
/// Only frames whose records are this large on average are cached. The index caches small values.
const MIN_RECORD_BYTES: usize = 1 << 10;

/// The frames, uncompressed. Frame ids are never reused, so entries need no invalidation.
#[derive(Debug, Default)]
pub struct FrameCache {
    bodies: HashMap<FrameId, Bytes>,
    order: VecDeque<FrameId>,
    bytes: u64,
    capacity: u64,
}

impl FrameCache {
    /// An empty cache for a member whose budget for values is `memory_bytes`.
    pub fn new(memory_bytes: u64) -> Self {
        Self { capacity: CAPACITY_BYTES.min(memory_bytes / BUDGET_DIVISOR), ..Self::default() }
    }

    /// The body of a frame, if it is cached.
    pub fn get(&self, id: FrameId) -> Option<Bytes> {
        self.bodies.get(&id).cloned()
    }

    /// Adds a frame if it holds large values, and evicts the oldest ones beyond the capacity.
    pub fn offer(&mut self, info: &FrameInfo, body: &Bytes) {
        let is_large = info.payload.total / info.records.max(1) >= MIN_RECORD_BYTES;
        if !is_large || body.len() as u64 > self.capacity {
            return;
        }
        self.bodies.insert(info.id, body.clone());
        self.order.push_back(info.id);
        self.bytes += body.len() as u64;
        while self.bytes > self.capacity
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.bodies.remove(&oldest).map_or(0, |body| body.len() as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Span;
    use crate::statelog::Payload;

    fn offer(cache: &mut FrameCache, id: u64, bytes: usize, records: usize) {
        let payload = Payload { total: bytes, ..Payload::default() };
        let (id, span) = (FrameId(id), Span::default());
        let info = FrameInfo {
            id,
            span,
            bytes,
            records,
            dead: 0,
            held: 0,
            payload,
            last_delta: None,
            delta_bytes: 0,
        };
        cache.offer(&info, &vec![0; bytes].into());
    }

    #[test]
    fn it_keeps_the_newest_frames_of_large_values() {
        let mut cache = FrameCache::new(BUDGET_DIVISOR * 100_000);
        (1..=3).for_each(|id| offer(&mut cache, id, 40_000, 4));
        offer(&mut cache, 4, 40_000, 400);
        offer(&mut cache, 5, 100_001, 1);
        let cached: Vec<u64> = (1..=5).filter(|id| cache.get(FrameId(*id)).is_some()).collect();
        assert_eq!((cached, cache.bytes), (vec![2, 3], 80_000));
    }
}
