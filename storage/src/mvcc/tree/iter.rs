//! In-order B+tree iterator with CPU cache prefetching.

use super::{Child, Entry, Node};

/// Keys yielded before the first prefetch. Many callers want only the first few.
const KEYS_BEFORE_AHEAD: usize = 4;
/// Keys per prefetch: about as many cache misses as a CPU can overlap.
const KEYS_AHEAD: usize = 32;

/// Iterates over entries in key order.
pub struct Iter<'a> {
    inner: Vec<std::slice::Iter<'a, Child>>,
    leaf: std::slice::Iter<'a, Entry>,
    /// Entries left until the next prefetch.
    until_ahead: usize,
}

impl<'a> Iter<'a> {
    /// Starts with the rest of a leaf. `inner` has the rest of each ancestor, root first.
    pub(super) fn new(inner: Vec<std::slice::Iter<'a, Child>>, leaf: &'a [Entry]) -> Self {
        Self { inner, leaf: leaf.iter(), until_ahead: KEYS_BEFORE_AHEAD }
    }

    /// Touches the last byte of each upcoming key. Keys are scattered in memory, and a tight loop
    /// lets the CPU overlap their cache misses.
    fn read_ahead(&mut self) {
        let next = self.leaf.as_slice().iter().take(KEYS_AHEAD);
        self.until_ahead = next.len();
        std::hint::black_box(next.fold(0, |all, entry| all ^ entry.key().last().unwrap_or(&0)));
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a Entry;

    fn next(&mut self) -> Option<&'a Entry> {
        loop {
            if self.until_ahead == 0 {
                self.read_ahead();
            }
            if let Some(entry) = self.leaf.next() {
                self.until_ahead -= 1;
                return Some(entry);
            }
            let Some(child) = self.inner.last_mut()?.next() else {
                self.inner.pop();
                continue;
            };
            match &child.node {
                Node::Leaf(leaf) => self.leaf = leaf.entries().iter(),
                Node::Inner(children) => self.inner.push(children.iter()),
            }
        }
    }
}
