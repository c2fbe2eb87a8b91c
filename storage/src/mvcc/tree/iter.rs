//! Goes through the entries of the tree in key order.

use super::{Child, Entry, Node};

/// How many keys an iterator gives before it reads ahead. Many callers want only the first ones.
const KEYS_BEFORE_AHEAD: usize = 4;
/// How many keys it then reads ahead at a time: about as many as a CPU can wait for at once.
const KEYS_AHEAD: usize = 32;

/// Iterates over entries in key order.
pub struct Iter<'a> {
    inner: Vec<std::slice::Iter<'a, Child>>,
    leaf: std::slice::Iter<'a, Entry>,
    /// How many entries come before keys are read ahead the next time.
    until_ahead: usize,
}

impl<'a> Iter<'a> {
    /// Begins with the rest of a leaf. `inner` has the rest of each node above it, root first.
    pub(super) fn new(inner: Vec<std::slice::Iter<'a, Child>>, leaf: &'a [Entry]) -> Self {
        Self { inner, leaf: leaf.iter(), until_ahead: KEYS_BEFORE_AHEAD }
    }

    /// Reads the end of each of the next keys. Keys lie anywhere in memory, and in a short loop the
    /// CPU waits for many of them at once, instead of for each when its turn comes.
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
