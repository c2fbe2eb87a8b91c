//! Incremental B+tree invariant check: one leaf and its path at a time, so that the lock is held
//! only briefly. Visiting all leaves checks every node.

#[cfg(test)]
use super::KeyTotals;
use super::{Child, FANOUT, IndexEntry, KeyTree, Node, child_of};

/// Describes a violated invariant.
pub type Violation = String;

/// A leaf that was checked.
pub struct CheckedLeaf<'a> {
    /// The entries in key order.
    pub entries: &'a [IndexEntry],
    /// The first key of the next leaf's range; `None` after the last leaf.
    pub next: Option<&'a [u8]>,
}

impl KeyTree {
    /// Returns the leaf that `key` belongs to, after checking it and its path: separators must
    /// ascend, a search must find each key, all leaves must be at the same depth, and the counts
    /// must be right.
    pub fn checked_leaf(&self, key: &[u8]) -> Result<CheckedLeaf<'_>, Violation> {
        if self.root.live() != self.live() {
            return Err(format!(
                "the tree counts {} live keys, its root {}",
                self.live(),
                self.root.live()
            ));
        }
        let (mut low, mut high): (&[u8], Option<&[u8]>) = (&[], None);
        let (mut node, mut depth) = (&self.root, 0);
        while let Node::Inner(children) = node {
            check_bounds(children, low, high)?;
            let at = child_of(children, key);
            let child = &children[at];
            if child.sum.keys != child.node.live() {
                return Err(format!(
                    "a node has {} live keys, but its parent counts {}",
                    child.node.live(),
                    child.sum.keys
                ));
            }
            low = if at == 0 { low } else { &child.low };
            high = children.get(at + 1).map_or(high, |next| Some(&next.low));
            (node, depth) = (&child.node, depth + 1);
        }
        if depth != self.depth() {
            return Err(format!(
                "a leaf is at depth {depth}, but the first leaf at depth {}",
                self.depth()
            ));
        }
        let Node::Leaf(leaf) = node else {
            return Err("a path from the root ends before a leaf".into());
        };
        let entries = leaf.entries();
        let mut least = low;
        for (at, entry) in entries.iter().enumerate() {
            let key = entry.key();
            let ascends = if at == 0 { key >= least } else { key > least };
            if !ascends || high.is_some_and(|high| key >= high) || leaf.find(key) != Ok(at) {
                return Err("a key is misplaced, so lookups miss it".into());
            }
            least = key;
        }
        Ok(CheckedLeaf { entries, next: high })
    }

    /// Number of levels above the first leaf.
    fn depth(&self) -> usize {
        let (mut node, mut depth) = (&self.root, 0);
        while let Node::Inner(children) = node {
            let Some(first) = children.first() else { break };
            (node, depth) = (&first.node, depth + 1);
        }
        depth
    }

    /// Checks the whole tree, and panics if anything is wrong.
    #[cfg(test)]
    pub fn verify(&self) {
        let (mut next, mut len, mut live) = (Some(Vec::new()), 0, 0);
        while let Some(from) = next.take() {
            let leaf = self
                .checked_leaf(&from)
                .unwrap_or_else(|violation| panic!("{violation}, from {from:?} on"));
            len += leaf.entries.len();
            live += leaf.entries.iter().filter(|entry| entry.live()).count();
            next = leaf.next.map(<[u8]>::to_vec);
        }
        assert_eq!((len, live), (self.len, self.live()), "the counts of the tree");
        assert_eq!(self.root.verify_sums(), self.sum, "the sums of the tree");
    }

    /// Clears the separator between two leaves in the middle of a node, so that searches end in the
    /// wrong leaf.
    #[cfg(test)]
    pub fn lose_bound(&mut self) {
        let mut node = &mut self.root;
        loop {
            let Node::Inner(children) = node else { panic!("a tree of one leaf has no bounds") };
            let middle = children.len() / 2;
            if let Node::Leaf(_) = children[middle].node {
                children[middle].low = Box::default();
                return;
            }
            node = &mut children[middle].node;
        }
    }
}

#[cfg(test)]
impl Node {
    /// Recomputes and checks the totals of this subtree. Test only: they are statistics, so a wrong
    /// one never stops a member.
    fn verify_sums(&self) -> KeyTotals {
        match self {
            Self::Leaf(leaf) => {
                leaf.entries().iter().for_each(IndexEntry::verify_sum);
                self.sum()
            }
            Self::Inner(children) => {
                let sums = children.iter().map(|child| {
                    assert_eq!(child.node.verify_sums(), child.sum, "the sums of a node");
                    child.sum
                });
                sums.sum()
            }
        }
    }
}

/// Checks that the separators of a node's children ascend within [`low`, `high`).
fn check_bounds(children: &[Child], low: &[u8], high: Option<&[u8]>) -> Result<(), Violation> {
    if children.is_empty() || children.len() > FANOUT {
        return Err(format!("a node has {} children", children.len()));
    }
    let mut below = low;
    for child in &children[1..] {
        if *child.low <= *below {
            return Err("node separators are out of order".into());
        }
        below = &child.low;
    }
    if high.is_some_and(|high| below >= high) {
        Err("a node's key range overlaps the next node's".into())
    } else {
        Ok(())
    }
}
