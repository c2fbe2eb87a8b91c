//! The key index: an augmented B+tree (order-statistic tree). Inner nodes store each child's live
//! key count and sizes, so that counting and summing a range takes O(log n).

mod iter;
mod prefetch;
mod self_check;

pub use iter::Iter;

use super::entry::IndexEntry;
use super::item;
use super::leaf::{LEAF_ENTRIES, Leaf};
use super::sum::KeyTotals;

/// Maximum entries of a leaf, and maximum children of an inner node.
const FANOUT: usize = LEAF_ENTRIES;
/// A smaller node is merged with a sibling, if they fit together.
const MERGE_THRESHOLD: usize = FANOUT / 4;

struct Child {
    /// The separator: a lower bound for the keys in this child. That of the first child is never
    /// read.
    low: Box<[u8]>,
    sum: KeyTotals,
    node: Node,
}

enum Node {
    Leaf(Leaf),
    Inner(Vec<Child>),
}

/// The tree. Its keys are unique.
pub struct KeyTree {
    root: Node,
    sum: KeyTotals,
    len: usize,
}

impl Default for KeyTree {
    fn default() -> Self {
        Self { root: Node::Leaf(Leaf::default()), sum: KeyTotals::default(), len: 0 }
    }
}

fn child_of(children: &[Child], key: &[u8]) -> usize {
    children[1..].partition_point(|child| *child.low <= *key)
}

/// The shortest key that is greater than all keys of `left` and not greater than any of `right`.
/// This saves storing most of a key twice.
fn separator(left: &[IndexEntry], right: &[IndexEntry]) -> Box<[u8]> {
    let (below, above) = (left.last().map_or(&[][..], IndexEntry::key), right[0].key());
    let common = below.iter().zip(above).take_while(|(a, b)| a == b).count();
    above[..above.len().min(common + 1)].into()
}

impl KeyTree {
    /// Number of all keys, deleted ones included.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Number of live keys.
    pub fn live(&self) -> usize {
        self.sum.keys
    }

    /// The totals of all keys.
    pub fn sum(&self) -> KeyTotals {
        self.sum
    }

    /// The entry of a key.
    pub fn get(&self, key: &[u8]) -> Option<&IndexEntry> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.find(key).ok().map(|at| &leaf.entries()[at]),
                Node::Inner(children) => node = &children[child_of(children, key)].node,
            }
        }
    }

    /// Updates a key's entry and the totals; `None` if there is no such entry. The key itself must
    /// not change.
    pub fn update<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut IndexEntry) -> R,
    ) -> Option<R> {
        let (result, delta) = self.root.update(key, change)?;
        self.sum += delta;
        Some(result)
    }

    /// Passes the entries of one leaf to `change`, from `key` on, until it returns false. It must
    /// not change keys, liveness or value lengths. Returns the last entry that was passed.
    pub fn for_each_in_leaf(
        &mut self,
        key: &[u8],
        mut change: impl FnMut(&mut IndexEntry) -> bool,
    ) -> Option<&IndexEntry> {
        let mut node = &mut self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let places = leaf.find(key).unwrap_or_else(|at| at)..leaf.entries().len();
                    item::prefetch(leaf.entries()[places.clone()].iter().map(|entry| &entry.item));
                    let last = places.clone().find(|at| !change(leaf.entry(*at)));
                    return last.or(places.last()).map(|at| &leaf.entries()[at]);
                }
                Node::Inner(children) => {
                    let at = child_of(children, key);
                    node = &mut children[at].node;
                }
            }
        }
    }

    /// Updates a key's entry, or inserts the entry that `change` returns if there is none, in a
    /// single descent.
    ///
    /// # Panics
    /// If `change` returns an entry for an existing key, or none for a new key.
    pub fn upsert<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(Option<&mut IndexEntry>) -> (R, Option<IndexEntry>),
    ) -> R {
        let done = self.root.upsert(key, change);
        self.sum += done.delta;
        self.len += usize::from(done.new);
        if let Some(right) = done.split {
            let left = std::mem::replace(&mut self.root, Node::Inner(Vec::with_capacity(FANOUT)));
            let Node::Inner(children) = &mut self.root else {
                unreachable!("it was made an inner node")
            };
            children.push(Child { low: Box::default(), sum: left.sum(), node: left });
            children.push(right);
        }
        done.result
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &[u8]) -> Option<IndexEntry> {
        let entry = self.root.remove(key)?;
        self.sum -= entry.sum();
        self.len -= 1;
        while let Node::Inner(children) = &mut self.root {
            match children.len() {
                0 => self.root = Node::Leaf(Leaf::default()),
                1 => self.root = children.pop().expect("there is one").node,
                _ => break,
            }
        }
        Some(entry)
    }

    /// Iterates over the entries from `key` on, in key order.
    pub fn iter_from(&self, key: &[u8]) -> Iter<'_> {
        let mut inner = Vec::with_capacity(4);
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let at = leaf.find(key).unwrap_or_else(|at| at);
                    return Iter::new(inner, &leaf.entries()[at..]);
                }
                Node::Inner(children) => {
                    let at = child_of(children, key);
                    inner.push(children[at + 1..].iter());
                    node = &children[at].node;
                }
            }
        }
    }

    /// Like [`Self::iter_from`], but skips the subtrees in which every key has just one put.
    pub fn iter_changed_from(&self, key: &[u8]) -> Iter<'_> {
        self.iter_from(key).skipping_unchanged()
    }

    /// The last entry below `key`; `None` is unbounded.
    pub fn last_below(&self, key: Option<&[u8]>) -> Option<&IndexEntry> {
        let mut node = &self.root;
        // The nearest subtree to the left, in case the descent ends at the start of a leaf.
        let mut left = None;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let upto = key
                        .map_or(leaf.entries().len(), |key| leaf.find(key).unwrap_or_else(|at| at));
                    return leaf.entries()[..upto].last().or_else(|| left.and_then(Node::last));
                }
                Node::Inner(children) => {
                    let at = key.map_or(children.len() - 1, |key| child_of(children, key));
                    left = at.checked_sub(1).map(|before| &children[before].node).or(left);
                    node = &children[at].node;
                }
            }
        }
    }

    /// Number of live keys below `key`.
    pub fn rank(&self, key: &[u8]) -> usize {
        self.below(key, |entry| usize::from(entry.live()), |sum| sum.keys)
    }

    /// The totals of the keys below `key`.
    pub fn sum_below(&self, key: &[u8]) -> KeyTotals {
        self.below(key, IndexEntry::sum, |sum| sum)
    }

    /// Sums a quantity over the entries below `key`. `one` gets it from an entry, `all` from a
    /// subtree's totals.
    fn below<T: std::iter::Sum + std::ops::AddAssign>(
        &self,
        key: &[u8],
        one: impl Fn(&IndexEntry) -> T,
        all: impl Fn(KeyTotals) -> T,
    ) -> T {
        let mut below = std::iter::empty::<T>().sum::<T>();
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let at = leaf.find(key).unwrap_or_else(|at| at);
                    below += leaf.entries()[..at].iter().map(&one).sum::<T>();
                    return below;
                }
                Node::Inner(children) => {
                    let at = child_of(children, key);
                    below += children[..at].iter().map(|child| all(child.sum)).sum::<T>();
                    node = &children[at].node;
                }
            }
        }
    }
}

impl Node {
    fn last(&self) -> Option<&IndexEntry> {
        match self {
            Self::Leaf(leaf) => leaf.entries().last(),
            Self::Inner(children) => children.last().and_then(|child| child.node.last()),
        }
    }

    fn live(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.entries().iter().filter(|entry| entry.live()).count(),
            Self::Inner(children) => children.iter().map(|child| child.sum.keys).sum(),
        }
    }

    fn sum(&self) -> KeyTotals {
        match self {
            Self::Leaf(leaf) => leaf.entries().iter().map(IndexEntry::sum).sum(),
            Self::Inner(children) => children.iter().map(|child| child.sum).sum(),
        }
    }

    fn size(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.entries().len(),
            Self::Inner(children) => children.len(),
        }
    }

    fn update<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut IndexEntry) -> R,
    ) -> Option<(R, KeyTotals)> {
        match self {
            Self::Leaf(leaf) => {
                let entry = leaf.find(key).ok().map(|at| leaf.entry(at))?;
                let before = entry.sum();
                let result = change(entry);
                Some((result, entry.sum() - before))
            }
            Self::Inner(children) => {
                let at = child_of(children, key);
                let (result, delta) = children[at].node.update(key, change)?;
                children[at].sum += delta;
                Some((result, delta))
            }
        }
    }

    fn upsert<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(Option<&mut IndexEntry>) -> (R, Option<IndexEntry>),
    ) -> Upserted<R> {
        match self {
            Self::Leaf(leaf) => match leaf.find(key) {
                Ok(at) => {
                    let entry = leaf.entry(at);
                    let before = entry.sum();
                    let (result, new) = change(Some(entry));
                    assert!(new.is_none(), "the key is there");
                    Upserted {
                        result,
                        delta: leaf.entries()[at].sum() - before,
                        new: false,
                        split: None,
                    }
                }
                Err(at) => {
                    let (result, entry) = change(None);
                    let entry = entry.expect("the key is new");
                    let delta = entry.sum();
                    Upserted { result, delta, new: true, split: insert(leaf, at, entry) }
                }
            },
            Self::Inner(children) => {
                let at = child_of(children, key);
                let mut done = children[at].node.upsert(key, change);
                children[at].sum += done.delta;
                done.split = done.split.and_then(|split| insert_child(children, at, split));
                done
            }
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<IndexEntry> {
        match self {
            Self::Leaf(leaf) => leaf.find(key).ok().map(|at| leaf.remove(at)),
            Self::Inner(children) => {
                let at = child_of(children, key);
                let entry = children[at].node.remove(key)?;
                children[at].sum -= entry.sum();
                if children[at].node.size() == 0 {
                    children.remove(at);
                } else if children[at].node.size() < MERGE_THRESHOLD {
                    merge_with_sibling(children, at);
                }
                Some(entry)
            }
        }
    }
}

/// The result of an upsert: the change of the totals, whether the key is new, and the right sibling
/// if the node split.
struct Upserted<R> {
    result: R,
    delta: KeyTotals,
    new: bool,
    split: Option<Child>,
}

/// Inserts an entry into a leaf. Returns the new right sibling if the leaf splits.
fn insert(leaf: &mut Leaf, at: usize, entry: IndexEntry) -> Option<Child> {
    let right = leaf.insert(at, entry)?;
    let low = separator(leaf.entries(), right.entries());
    let node = Node::Leaf(right);
    Some(Child { low, sum: node.sum(), node })
}

/// Inserts the new right sibling of child `at` into their parent, which may split, too.
fn insert_child(children: &mut Vec<Child>, at: usize, split: Child) -> Option<Child> {
    children[at].sum -= split.sum;
    children.insert(at + 1, split);
    if children.len() <= FANOUT {
        return None;
    }
    let middle = if at + 2 == children.len() { children.len() - 1 } else { children.len() / 2 };
    let mut right = children.split_off(middle);
    let low = std::mem::take(&mut right[0].low);
    let node = Node::Inner(right);
    Some(Child { low, sum: node.sum(), node })
}

/// Merges child `at` with its left or right sibling, if both fit into three quarters of a node.
fn merge_with_sibling(children: &mut Vec<Child>, at: usize) {
    let fits = |left: usize| {
        children.len() > left + 1
            && children[left].node.size() + children[left + 1].node.size() <= FANOUT / 4 * 3
    };
    let Some(left) = [at.checked_sub(1), Some(at)].into_iter().flatten().find(|left| fits(*left))
    else {
        return;
    };
    let right = children.remove(left + 1);
    let left = &mut children[left];
    left.sum += right.sum;
    match (&mut left.node, right.node) {
        (Node::Leaf(left), Node::Leaf(right)) => left.append(right),
        (Node::Inner(left), Node::Inner(mut children)) => {
            // This child ceases to be the first of its node, so it needs a valid separator.
            children[0].low = right.low;
            left.append(&mut children);
        }
        _ => unreachable!("siblings are at the same level"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::item::PackedKv;
    use super::*;
    use crate::types::{KeyValue, Record, Revision};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn entry(key: u16, tombstone: bool) -> IndexEntry {
        let kv = KeyValue { key: key.to_be_bytes().to_vec().into(), ..KeyValue::default() };
        IndexEntry::new(PackedKv::new(
            &Record { revision: Revision::new(2, 0), tombstone, kv },
            true,
        ))
    }

    /// Removes most keys in compaction order, and adds others. Inner nodes merge, which takes a
    /// tree of three levels.
    #[test]
    fn keys_are_found_after_merges_in_a_deep_tree() {
        for (keys, left) in [(6000u16, 40), (12_000, 40), (40_000, 97), (60_000, 5000)] {
            let (mut tree, mut map) = (KeyTree::default(), BTreeMap::new());
            for key in 0..keys {
                tree.upsert(&key.to_be_bytes(), |was| {
                    (assert!(was.is_none()), Some(entry(key, false)))
                });
                map.insert(key, ());
            }
            tree.verify();
            for key in (0..keys).filter(|key| key % left != 0) {
                assert!(tree.remove(&key.to_be_bytes()).is_some(), "{key} of {keys}");
                map.remove(&key);
                if key % 251 == 0 {
                    tree.verify();
                }
            }
            for key in (0..keys).step_by(3) {
                let there = map.insert(key, ()).is_some();
                tree.upsert(&key.to_be_bytes(), |was| {
                    assert_eq!(was.is_some(), there, "{key} of {keys}");
                    ((), was.is_none().then(|| entry(key, false)))
                });
            }
            tree.verify();
            assert!(
                tree.iter_from(&[])
                    .map(IndexEntry::key)
                    .eq(map.keys().map(|key| key.to_be_bytes())),
                "{keys} keys"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        /// Adds and removes long key sequences in either order, so that inner nodes of three-level
        /// trees split and merge.
        #[test]
        fn behaves_like_a_map_when_deep(
            steps in prop::collection::vec((any::<bool>(), any::<bool>(), 0u16..12_000, 1u16..5000, 1u16..40), 1..24),
        ) {
            let (mut tree, mut map) = (KeyTree::default(), BTreeMap::<u16, bool>::new());
            for (add, backwards, from, len, step) in steps {
                let wanted = |key: &u16| if add { key.is_multiple_of(step) || step < 20 } else { !key.is_multiple_of(step) };
                let mut keys: Vec<u16> = (from..from + len).filter(wanted).collect();
                if backwards {
                    keys.reverse();
                }
                for key in keys {
                    if add {
                        let there = map.insert(key, key % 3 != 0).is_some();
                        let new = entry(key, key % 3 == 0);
                        let seen = tree.upsert(&key.to_be_bytes(), |was| match was {
                            Some(was) => {
                                *was = new;
                                (true, None)
                            }
                            None => (false, Some(new)),
                        });
                        prop_assert_eq!(seen, there, "upsert of {}", key);
                    } else {
                        prop_assert_eq!(tree.remove(&key.to_be_bytes()).map(|entry| entry.live()), map.remove(&key), "remove of {}", key);
                    }
                }
                tree.verify();
                prop_assert!(tree.iter_from(&[]).map(IndexEntry::key).eq(map.keys().map(|key| key.to_be_bytes())));
                let mut rank = 0;
                for (key, live) in &map {
                    if key % 17 == 0 {
                        prop_assert_eq!(tree.rank(&key.to_be_bytes()), rank);
                    }
                    rank += usize::from(*live);
                }
            }
        }

        #[test]
        fn behaves_like_a_map(ops in prop::collection::vec((0u8..8, 0u16..600), 0..3000), probes in prop::collection::vec(0u16..620, 20)) {
            let (mut tree, mut map) = (KeyTree::default(), BTreeMap::<u16, bool>::new());
            for (op, key) in ops {
                let bytes = key.to_be_bytes();
                if op < 3 {
                    prop_assert_eq!(tree.remove(&bytes).map(|entry| entry.live()), map.remove(&key));
                } else if let std::collections::btree_map::Entry::Vacant(slot) = map.entry(key) {
                    slot.insert(op != 7);
                    tree.upsert(&bytes, |was| (assert!(was.is_none()), Some(entry(key, op == 7))));
                } else if op % 3 == 0 {
                    map.insert(key, op % 2 == 0);
                    tree.upsert(&bytes, |was| (*was.expect("there") = entry(key, op % 2 != 0), None));
                } else {
                    map.insert(key, op % 2 == 0);
                    prop_assert!(tree.update(&bytes, |was| *was = entry(key, op % 2 != 0)).is_some());
                }
            }
            tree.verify();
            prop_assert_eq!((tree.len(), tree.live()), (map.len(), map.values().filter(|live| **live).count()));
            for probe in probes {
                let bytes = probe.to_be_bytes();
                prop_assert_eq!(tree.get(&bytes).map(IndexEntry::live), map.get(&probe).copied());
                prop_assert_eq!(tree.rank(&bytes), map.range(..probe).filter(|(_, live)| **live).count());
                let last = tree.last_below(Some(&bytes)).map(|entry| entry.key().to_vec());
                prop_assert_eq!(last, map.range(..probe).next_back().map(|(key, _)| key.to_be_bytes().to_vec()));
                let keys: Vec<&[u8]> = tree.iter_from(&bytes).map(IndexEntry::key).collect();
                let expected: Vec<[u8; 2]> = map.range(probe..).map(|(key, _)| key.to_be_bytes()).collect();
                prop_assert_eq!(keys, expected.iter().map(|key| &key[..]).collect::<Vec<_>>());
            }
        }
    }
}
