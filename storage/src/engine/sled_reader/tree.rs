//! Reader for sled's B-link trees. Each level is a linked list of nodes with adjacent key ranges. A
//! parent may not reflect a child's split yet, so the list of leaves is authoritative.

use super::SledReader;
use super::format::Cursor;
use crate::error::StorageError;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A value of a tree.
pub struct Value {
    /// Its offset in the file.
    pub offset: u64,
    /// It shares its memory with the other values of its leaf.
    pub bytes: Bytes,
}

/// A node with all of its deltas applied.
#[derive(Default)]
struct Node {
    next: Option<u64>,
    /// The key range is `low..high`; `high` is empty in the last node of a level.
    low: Vec<u8>,
    high: Vec<u8>,
    /// The common prefix, which is stripped from the stored keys.
    prefix: Vec<u8>,
    /// Empty in a leaf.
    children: Vec<u64>,
    values: BTreeMap<Vec<u8>, Value>,
}

impl Node {
    fn decode(base: &Value) -> Option<Self> {
        let mut cursor = Cursor::new(&base.bytes);
        let next = Some(cursor.number()?).filter(|next| *next != 0);
        let (_merging_child, _merging, prefix) = (cursor.number()?, cursor.byte()?, cursor.byte()?);
        let (low, high) = (cursor.string()?.to_vec(), cursor.string()?.to_vec());
        let prefix = low.get(..prefix.into())?.to_vec();
        let mut node =
            Self { next, low, high, prefix, children: Vec::new(), values: BTreeMap::new() };
        let (is_leaf, count) = (cursor.byte()? == 0, cursor.number()?);
        let keys: Vec<&[u8]> = (0..count).map(|_| cursor.string()).collect::<Option<_>>()?;
        for key in keys {
            if is_leaf {
                node.set(key, base, &mut cursor)?
            } else {
                node.children.push(cursor.number()?)
            }
        }
        (is_leaf || count > 0).then_some(node)
    }

    fn set(&mut self, key: &[u8], message: &Value, cursor: &mut Cursor<'_>) -> Option<()> {
        let range = cursor.range()?;
        let value = Value {
            offset: message.offset + range.start as u64,
            bytes: message.bytes.slice(range),
        };
        self.values.insert([&self.prefix, key].concat(), value);
        Some(())
    }

    /// rusd never removes a key, so nodes are never merged, and every delta sets a value.
    fn apply(&mut self, delta: &Value) -> Option<()> {
        let mut cursor = Cursor::new(&delta.bytes);
        let key = cursor.byte().filter(|kind| *kind == 0).and_then(|_| cursor.string())?;
        self.set(key, delta, &mut cursor)
    }
}

/// The values in the body of one message, if that is a leaf or a change of one.
pub(super) fn values_of(body: &Value, is_delta: bool) -> impl Iterator<Item = Value> + use<> {
    let mut changed = Node::default();
    let node = if is_delta { changed.apply(body).map(|()| changed) } else { Node::decode(body) };
    node.unwrap_or_default().values.into_values()
}

/// The page that names the root of each tree.
const META_PAGE: u64 = 0;

impl SledReader {
    fn root(&self, tree: &str) -> Result<u64, StorageError> {
        let find = |meta: &Value| {
            let mut cursor = Cursor::new(&meta.bytes);
            std::iter::from_fn(|| cursor.string().zip(cursor.number()))
                .find(|(name, _)| *name == tree.as_bytes())
                .map(|(_, root)| root)
        };
        self.page(META_PAGE)?
            .first()
            .and_then(find)
            .ok_or_else(|| self.file.damaged_page(META_PAGE, &format!("it lacks the tree {tree}")))
    }

    fn node(&self, id: u64) -> Result<Node, StorageError> {
        let messages = self.page(id)?;
        let node = messages.split_first().and_then(|(base, deltas)| {
            let mut node = Node::decode(base)?;
            deltas.iter().try_for_each(|delta| node.apply(delta)).map(|()| node)
        });
        node.ok_or_else(|| self.file.damaged_page(id, "not a tree node"))
    }

    /// Reads every node of a tree and passes keys and values to `visit` in key order.
    pub fn scan(
        &self,
        tree: &str,
        mut visit: impl FnMut(&[u8], Value) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let (mut next, mut below, mut low) = (Some(self.root(tree)?), None, Vec::new());
        let mut left = self.pages.len();
        while let Some(id) = next {
            let node = self.node(id)?;
            if left == 0 || node.low != low || node.next.is_some() == node.high.is_empty() {
                return Err(self
                    .file
                    .damaged_page(id, "its key range is not adjacent to its neighbours'"));
            }
            below = below.or(node.children.first().copied());
            (next, low, left) = (node.next.or_else(|| below.take()), node.high, left - 1);
            node.values.into_iter().try_for_each(|(key, value)| visit(&key, value))?;
        }
        Ok(())
    }

    /// The highest key of a tree.
    pub fn last_key(&self, tree: &str) -> Result<Option<Vec<u8>>, StorageError> {
        let mut id = self.root(tree)?;
        for _ in 0..self.pages.len() {
            let node = self.node(id)?;
            match node.next.or(node.children.last().copied()) {
                Some(next) => id = next,
                None => return Ok(node.values.into_keys().next_back()),
            }
        }
        Err(self.file.damaged_page(id, "the tree has a cycle"))
    }
}
