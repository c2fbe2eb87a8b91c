//! Loads the search paths of many keys into the CPU's cache at once.
//!
//! One search is a chain of cache misses, in which each load depends on the one before. Here all
//! searches advance together, a step at a time, so that the CPU can overlap their misses. Nothing
//! depends on the result: the real searches follow, and are then fast.

use super::super::item::prefetch;
use super::{Child, KeyTree, Node};
use std::hint::black_box;

impl KeyTree {
    /// Prepares the searches for these keys. About 32 at a time are best.
    pub fn prefetch(&self, keys: &[&[u8]]) {
        let mut nodes = vec![&self.root; keys.len()];
        // All leaves have the same depth, so each list has an item for every key, or none.
        let mut candidates: Vec<&[Child]> = Vec::with_capacity(keys.len());
        while let Some(Node::Inner(_)) = nodes.first() {
            candidates.extend(nodes.drain(..).filter_map(|node| match node {
                Node::Inner(children) => Some(&children[..]),
                Node::Leaf(_) => None,
            }));
            narrow(&mut candidates, keys);
            nodes.extend(candidates.drain(..).filter_map(|left| Some(&left.first()?.node)));
        }
        let leaves = || {
            nodes.iter().filter_map(|node| match node {
                Node::Leaf(leaf) => Some(leaf),
                Node::Inner(_) => None,
            })
        };
        leaves().for_each(|leaf| leaf.prefetch_hints());
        let near: Vec<_> =
            leaves().zip(keys).map(|(leaf, key)| leaf.likely_compared(key)).collect();
        prefetch(near.iter().copied().flatten().map(|entry| &entry.item));
    }
}

/// Runs a binary search for each key among its candidates, until only its child is left.
fn narrow(candidates: &mut [&[Child]], keys: &[&[u8]]) {
    while candidates.iter().any(|left| left.len() > 1) {
        let separators = candidates.iter().filter_map(|left| left.get(left.len() / 2)?.low.first());
        black_box(separators.fold(0, |all, byte| all ^ byte));
        for (left, key) in candidates.iter_mut().zip(keys).filter(|(left, _)| left.len() > 1) {
            let (below, above) = left.split_at(left.len() / 2);
            *left = if **key < *above[0].low { below } else { above };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{KeyTotals, Leaf, child_of};
    use super::*;

    /// A wrong child would cost only time, so no other test would notice.
    #[test]
    fn each_key_reaches_the_child_that_a_search_takes() {
        let keys: Vec<[u8; 1]> = (0..=130).map(|key| [key]).collect();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        for count in 1..=64 {
            let child = |number: u8| Child {
                low: [2 * number].into(),
                sum: KeyTotals::default(),
                node: Node::Leaf(Leaf::default()),
            };
            let children: Vec<Child> = (0..count).map(child).collect();
            let mut candidates = vec![&children[..]; keys.len()];
            narrow(&mut candidates, &keys);
            for (key, left) in keys.iter().zip(candidates) {
                let lows: Vec<_> = left.iter().map(|child| &child.low).collect();
                assert_eq!(lows, [&children[child_of(&children, key)].low], "{key:?} of {count}");
            }
        }
    }
}
