//! etcd's interval tree, reproduced to authorize inverted ranges (`range_end <= key`). Such a range
//! holds no key, so it leaks nothing, but etcd still denies it to some users. It keeps a user's
//! ranges in a red-black interval tree (Cormen et al., *Introduction to Algorithms*, chapters 13
//! and 14), whose search stops too early for an inverted range. So the outcome depends on the
//! tree's shape, which follows from the order of roles and permissions. The tree is built lazily.
//!
//! Log entries use another rule, the same in all releases
//! ([`super::Permissions::may_read_by_entry`]): members must agree on them.

use crate::command::Permission;
use bytes::Bytes;

/// The end of a range. An open end sorts last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RangeEnd {
    Before(Bytes),
    Open,
}

impl RangeEnd {
    fn is_above(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Open => true,
        }
    }
}

#[derive(Debug)]
struct Node {
    begin: Bytes,
    end: RangeEnd,
    /// The maximum end in this subtree.
    max_end: RangeEnd,
    is_red: bool,
    parent: usize,
    /// Left and right.
    children: [usize; 2],
}

/// The null node index.
const NIL: usize = usize::MAX;

/// The tree that etcd builds by inserting the ranges in order.
#[derive(Debug)]
pub(super) struct IntervalTree {
    nodes: Vec<Node>,
    root: usize,
}

/// Whether a request's range ends at or before its start.
pub(super) fn is_inverted(key: &[u8], range_end: &[u8]) -> bool {
    !matches!(range_end, [] | [0]) && range_end <= key
}

impl IntervalTree {
    pub fn of<'p>(permissions: impl Iterator<Item = &'p Permission>) -> Self {
        let mut tree = Self { nodes: Vec::new(), root: NIL };
        for permission in permissions {
            let end = match &permission.range_end[..] {
                [] => RangeEnd::Before([&permission.key[..], &[0]].concat().into()),
                [0] => RangeEnd::Open,
                _ => RangeEnd::Before(permission.range_end.clone()),
            };
            tree.insert(permission.key.clone(), end);
        }
        tree.update_max_end(tree.root);
        tree
    }

    fn insert(&mut self, begin: Bytes, end: RangeEnd) {
        let (new, mut parent, mut side, mut at) = (self.nodes.len(), NIL, 0, self.root);
        while let Some(node) = self.nodes.get(at) {
            side = usize::from((&begin, &end) >= (&node.begin, &node.end));
            (parent, at) = (at, node.children[side]);
        }
        let max_end = end.clone();
        self.nodes.push(Node { begin, end, max_end, is_red: true, parent, children: [NIL; 2] });
        match self.nodes.get_mut(parent) {
            Some(parent) => parent.children[side] = new,
            None => self.root = new,
        }
        self.balance(new);
    }

    fn side_of(&self, child: usize) -> usize {
        usize::from(self.nodes[self.nodes[child].parent].children[1] == child)
    }

    fn is_red(&self, at: usize) -> bool {
        self.nodes.get(at).is_some_and(|node| node.is_red)
    }

    /// Insert fixup: no red node may have a red parent. The root is black, so a red parent has a
    /// parent itself.
    fn balance(&mut self, mut at: usize) {
        while self.is_red(self.nodes[at].parent) {
            let parent = self.nodes[at].parent;
            let (grandparent, side) = (self.nodes[parent].parent, self.side_of(parent));
            let uncle = self.nodes[grandparent].children[1 - side];
            if self.is_red(uncle) {
                [parent, uncle].into_iter().for_each(|black| self.nodes[black].is_red = false);
                self.nodes[grandparent].is_red = true;
                at = grandparent;
                continue;
            }
            if self.side_of(at) != side {
                at = parent;
                self.rotate(at, side);
            }
            let parent = self.nodes[at].parent;
            self.nodes[parent].is_red = false;
            self.nodes[grandparent].is_red = true;
            self.rotate(grandparent, 1 - side);
        }
        self.nodes[self.root].is_red = false;
    }

    /// Rotates a node down to `side`; its child on the other side takes its place.
    fn rotate(&mut self, at: usize, side: usize) {
        let up = self.nodes[at].children[1 - side];
        let (parent, between) = (self.nodes[at].parent, self.nodes[up].children[side]);
        match parent {
            NIL => self.root = up,
            _ => {
                let place = self.side_of(at);
                self.nodes[parent].children[place] = up;
            }
        }
        self.nodes[at].children[1 - side] = between;
        if let Some(between) = self.nodes.get_mut(between) {
            between.parent = at;
        }
        self.nodes[up].children[side] = at;
        (self.nodes[up].parent, self.nodes[at].parent) = (parent, up);
    }

    fn update_max_end(&mut self, at: usize) -> Option<RangeEnd> {
        let [left, right] = self.nodes.get(at)?.children;
        let below = [self.update_max_end(left), self.update_max_end(right)];
        let node = &mut self.nodes[at];
        node.max_end = below.into_iter().flatten().fold(node.end.clone(), RangeEnd::max);
        Some(node.max_end.clone())
    }

    /// Whether etcd's search finds the inverted range from `key` to `range_end`.
    pub fn finds(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.finds_below(self.root, key, range_end)
    }

    fn finds_below(&self, at: usize, key: &[u8], range_end: &[u8]) -> bool {
        let Some(Node { begin, end, max_end, children: [left, right], .. }) = self.nodes.get(at)
        else {
            return false;
        };
        let below = |child: &usize| self.finds_below(*child, key, range_end);
        if key < &begin[..] {
            return below(left);
        }
        // etcd descends to the right only if this node starts before the end of the query.
        end.is_above(key)
            || (&begin[..] < range_end && max_end.is_above(key) && (below(left) || below(right)))
    }
}
