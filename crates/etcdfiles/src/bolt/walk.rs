//! Cursor for in-order traversal of a B+tree.
//!
//! A corrupt file can contain cycles. Two checks guarantee termination: the depth is bounded, and
//! keys must ascend across the whole traversal, so no leaf is visited twice.

use std::sync::Arc;

use bytes::Bytes;

use super::error::ReadError;
use super::leaf::{Page, PageSource};

/// Maximum depth. With two children per branch, a deeper tree would not fit in the largest file.
const LEVELS_MAX: usize = 48;

/// What a tree must hold.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    Values,
    Buckets,
}

/// Iterator over a bucket's keys and values in ascending order. It ends after an error.
pub struct Records {
    source: Arc<PageSource>,
    contents: Contents,
    /// The path from the root: each page with the index of its next element.
    stack: Vec<(Page, usize)>,
    /// The last key returned.
    last: Vec<u8>,
    failed: Option<ReadError>,
}

impl Records {
    pub(super) fn new(source: Arc<PageSource>, contents: Contents) -> Self {
        Self { source, contents, stack: Vec::new(), last: Vec::new(), failed: None }
    }

    /// Positions the cursor at the first key >= `key`.
    pub(super) fn seek(mut self, root: u64, key: &[u8]) -> Self {
        self.failed = self.descend(root, key).err();
        self
    }

    /// Positions the cursor at the first key >= `key` in a single-leaf tree.
    pub(super) fn seek_inline(mut self, leaf: Page, key: &[u8]) -> Self {
        match leaf.search(&self.source, key) {
            Ok(index) => self.stack.push((leaf, index)),
            Err(error) => self.failed = Some(error),
        }
        self
    }

    fn descend(&mut self, root: u64, key: &[u8]) -> Result<(), ReadError> {
        let mut page = self.source.page(root)?;
        loop {
            let found = page.search(&self.source, key)?;
            if page.is_leaf {
                self.stack.push((page, found));
                return Ok(());
            }
            if page.len() == 0 {
                return Err(ReadError::Page { page: page.id, what: "empty page" });
            }
            // `key` may be in the child before the first one that starts after it.
            let is_exact = found < page.len() && page.key(&self.source, found)? == key;
            let index = if is_exact { found } else { found.saturating_sub(1) };
            let child = self.child(&page, index)?;
            self.stack.push((page, index + 1));
            page = child;
        }
    }

    /// Reads a child of a branch.
    fn child(&self, branch: &Page, index: usize) -> Result<Page, ReadError> {
        let child = self.source.page(branch.child(index))?;
        let damage = |what| Err(ReadError::Page { page: child.id, what });
        if self.stack.len() >= LEVELS_MAX {
            return damage("cycle in the tree");
        }
        if child.len() == 0 {
            return damage("empty page");
        }
        if child.key(&self.source, 0)? < branch.key(&self.source, index)? {
            return damage("keys are outside the range given by its parent");
        }
        Ok(child)
    }

    fn advance(&mut self) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        while let Some((page, next)) = self.stack.last_mut() {
            let index = *next;
            if index == page.len() {
                self.stack.pop();
                continue;
            }
            *next += 1;
            let page = page.clone();
            let key = page.key(&self.source, index)?;
            if !self.last.is_empty() && key <= self.last {
                return Err(ReadError::Page { page: page.id, what: "keys out of order" });
            }
            if !page.is_leaf {
                let child = self.child(&page, index)?;
                self.stack.push((child, 0));
                continue;
            }
            if page.is_bucket(index) != (self.contents == Contents::Buckets) {
                return Err(ReadError::Page {
                    page: page.id,
                    what: "value in place of a bucket, or bucket in place of a value",
                });
            }
            self.last.clear();
            self.last.extend_from_slice(&key);
            return page.record(&self.source, index).map(Some);
        }
        Ok(None)
    }
}

impl Iterator for Records {
    type Item = Result<(Bytes, Bytes), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let record = self.advance();
        if record.is_err() {
            self.stack.clear();
        }
        record.transpose()
    }
}
