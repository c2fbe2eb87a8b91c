//! In-order B+tree iterator with CPU cache prefetching.

use super::{Child, IndexEntry, Node};

/// Keys yielded before the first prefetch. Many callers want only the first few.
const KEYS_BEFORE_PREFETCH: usize = 4;
/// Keys per prefetch: about as many cache misses as a CPU can overlap.
const PREFETCH_KEYS: usize = 32;

/// Iterates over entries in key order.
pub struct Iter<'a> {
    inner: Vec<std::slice::Iter<'a, Child>>,
    leaf: std::slice::Iter<'a, IndexEntry>,
    /// Entries left until the next prefetch.
    until_prefetch: usize,
    skips_unchanged: bool,
}

impl<'a> Iter<'a> {
    /// Starts with the rest of a leaf. `inner` has the rest of each ancestor, root first.
    pub(super) fn new(inner: Vec<std::slice::Iter<'a, Child>>, leaf: &'a [IndexEntry]) -> Self {
        Self {
            inner,
            leaf: leaf.iter(),
            until_prefetch: KEYS_BEFORE_PREFETCH,
            skips_unchanged: false,
        }
    }

    pub(super) fn skipping_unchanged(self) -> Self {
        Self { skips_unchanged: true, ..self }
    }

    /// Touches the last byte of each upcoming key. Keys are scattered in memory, and a tight loop
    /// lets the CPU overlap their cache misses.
    fn prefetch(&mut self) {
        let next = self.leaf.as_slice().iter().take(PREFETCH_KEYS);
        self.until_prefetch = next.len();
        std::hint::black_box(next.fold(0, |all, entry| all ^ entry.key().last().unwrap_or(&0)));
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a IndexEntry;

    fn next(&mut self) -> Option<&'a IndexEntry> {
        loop {
            if self.until_prefetch == 0 {
                self.prefetch();
            }
            if let Some(entry) = self.leaf.next() {
                self.until_prefetch -= 1;
                return Some(entry);
            }
            let Some(child) = self.inner.last_mut()?.next() else {
                self.inner.pop();
                continue;
            };
            match &child.node {
                _ if self.skips_unchanged && child.sum.revisions == child.sum.keys as u64 => {}
                Node::Leaf(leaf) => self.leaf = leaf.entries().iter(),
                Node::Inner(children) => self.inner.push(children.iter()),
            }
        }
    }
}
