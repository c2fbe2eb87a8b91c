//! Streaming bbolt writer: writes a database sequentially, without a temporary file.
//!
//! The meta pages come first but hold the page count and the root id, which are known only at the
//! end. So there are two passes: a [`Plan`] takes keys and value lengths and returns a [`Layout`];
//! a [`Writer`] built from it takes the same keys with their values. Memory holds one leaf and one
//! branch per level.
//!
//! ```
//! # use rusd_etcdfiles::bolt::write::{Plan, Writer};
//! let mut plan = Plan::new();
//! plan.bucket(b"fruit")?;
//! plan.element(b"apple", 5)?;
//! let mut writer = Writer::new(plan.finish()?, Vec::new())?;
//! writer.bucket(b"fruit")?;
//! writer.element(b"apple", b"green")?;
//! assert_eq!(writer.finish()?.len(), 5 * 4096);
//! # Ok::<_, rusd_etcdfiles::bolt::write::WriteError>(())
//! ```

use std::io::{self, Seek, Write};

use super::page::{
    FREELIST, HEADER_BYTES, Header, IS_BUCKET, KEY_BYTES_MAX, LEAF, META, META_BYTES, Meta,
    PAGE_BYTES, VALUE_BYTES_MAX,
};
use super::tree::{Pages, Tree, Value};

/// A failure to write a database.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// Writing to the output failed.
    #[error("cannot write the database: {0}")]
    Io(#[from] io::Error),
    /// Bucket names, and the keys in each bucket, must be strictly ascending.
    #[error("key or bucket out of order while writing the database")]
    Order,
    /// An element came before the first bucket.
    #[error("a key came before the first bucket of the database")]
    NoBucket,
    /// Keys have 1 to 32,768 bytes, values less than 2 GiB.
    #[error("a key of {key} bytes with a value of {value} bytes doesn't fit into the database")]
    Size {
        /// Length of the key.
        key: usize,
        /// Length of the value.
        value: u64,
    },
    /// The second pass differs from the first.
    #[error("the data changed while the database was written")]
    Changed,
}

/// The size of a database and the values for its meta pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    pages: u64,
    root: u64,
    elements: u64,
}

impl Layout {
    /// Returns the size of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES
    }

    /// Writes the meta pages and the freelist.
    fn write_head(&self, out: &mut impl Write) -> io::Result<()> {
        for id in 0..2 {
            let header = Header { id, flags: META, count: 0, overflow: 0 };
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root: self.root,
                freelist: 2,
                high_water: self.pages,
                transaction: 2 - id,
            };
            let mut page = [0; PAGE_BYTES as usize];
            page[..HEADER_BYTES].copy_from_slice(&header.encode());
            page[HEADER_BYTES..HEADER_BYTES + META_BYTES].copy_from_slice(&meta.encode());
            out.write_all(&page)?;
        }
        // An empty freelist saves the first reader a full scan to rebuild it.
        let mut page = [0; PAGE_BYTES as usize];
        page[..HEADER_BYTES]
            .copy_from_slice(&Header { id: 2, flags: FREELIST, count: 0, overflow: 0 }.encode());
        out.write_all(&page)
    }
}

/// The first pass: measures the database.
pub struct Plan {
    buckets: Buckets<io::Sink>,
}

impl Default for Plan {
    fn default() -> Self {
        Self::new()
    }
}

impl Plan {
    /// Begins an empty database.
    pub fn new() -> Self {
        Self { buckets: Buckets::new(None) }
    }

    /// Begins a bucket; its elements follow.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.buckets.begin(name)
    }

    /// Counts an element of the bucket that was begun last.
    pub fn element(&mut self, key: &[u8], value_bytes: u64) -> Result<(), WriteError> {
        self.buckets.add(key, Value::Length(value_bytes))
    }

    /// Ends the pass.
    pub fn finish(self) -> Result<Layout, WriteError> {
        self.buckets.finish().map(|(layout, _)| layout)
    }
}

/// The second pass: writes the database. Writes are small, so wrap a file in a `BufWriter`.
pub struct Writer<W: Write> {
    layout: Layout,
    buckets: Buckets<W>,
}

impl<W: Write> Writer<W> {
    /// Writes the meta pages and the freelist.
    pub fn new(layout: Layout, mut out: W) -> Result<Self, WriteError> {
        layout.write_head(&mut out)?;
        Ok(Self { layout, buckets: Buckets::new(Some(out)) })
    }

    /// Begins a bucket; its elements follow.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.buckets.begin(name)?;
        self.still_fits()
    }

    /// Adds an element to the bucket that was begun last.
    pub fn element(&mut self, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        self.buckets.add(key, Value::Bytes(value))?;
        self.still_fits()
    }

    /// Writes the remaining pages and returns the output. The file is invalid without this call.
    pub fn finish(self) -> Result<W, WriteError> {
        let (layout, out) = self.buckets.finish()?;
        let mut out = out.filter(|_| layout == self.layout).ok_or(WriteError::Changed)?;
        out.flush()?;
        Ok(out)
    }

    fn still_fits(&self) -> Result<(), WriteError> {
        if self.buckets.pages.next > self.layout.pages { Err(WriteError::Changed) } else { Ok(()) }
    }
}

/// Writes a database in one pass, by returning to the meta pages once `fill` has added everything.
/// Returns its size in bytes.
pub fn write_unplanned<W: Write + Seek, E: From<WriteError>>(
    out: W,
    fill: impl FnOnce(&mut Writer<W>) -> Result<(), E>,
) -> Result<u64, E> {
    let mut writer = Writer::new(Layout { pages: u64::MAX, root: 0, elements: 0 }, out)?;
    fill(&mut writer)?;
    let (layout, out) = writer.buckets.finish()?;
    let mut out = out.expect("a writer has an output");
    let written = out.rewind().and_then(|()| layout.write_head(&mut out));
    written.and_then(|()| out.flush()).map_err(WriteError::Io)?;
    Ok(layout.bytes())
}

/// Bucket builder shared by both passes.
struct Buckets<W> {
    pages: Pages<W>,
    root: Tree,
    /// Name and tree of the current bucket.
    open: Option<(Vec<u8>, Tree)>,
    last_key: Vec<u8>,
    elements: u64,
}

impl<W: Write> Buckets<W> {
    fn new(out: Option<W>) -> Self {
        Self {
            pages: Pages { next: 3, out },
            root: Tree::default(),
            open: None,
            last_key: Vec::new(),
            elements: 0,
        }
    }

    fn begin(&mut self, name: &[u8]) -> Result<(), WriteError> {
        check_size(name, 0)?;
        if self.open.as_ref().is_some_and(|(last, _)| name <= last.as_slice()) {
            return Err(WriteError::Order);
        }
        self.end_bucket()?;
        self.open = Some((name.to_vec(), Tree::default()));
        self.last_key.clear();
        Ok(())
    }

    fn add(&mut self, key: &[u8], value: Value<'_>) -> Result<(), WriteError> {
        check_size(key, value.len())?;
        let Some((_, tree)) = &mut self.open else { return Err(WriteError::NoBucket) };
        if key <= self.last_key.as_slice() {
            return Err(WriteError::Order);
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        self.elements += 1;
        Ok(tree.add(&mut self.pages, 0, key, value)?)
    }

    fn end_bucket(&mut self) -> Result<(), WriteError> {
        let Some((name, tree)) = self.open.take() else { return Ok(()) };
        // A bucket's entry holds the page of its root, and a sequence that etcd doesn't use.
        let mut value = [0; 16];
        match tree.finish(&mut self.pages)? {
            Some(root) => {
                value[..8].copy_from_slice(&root.to_le_bytes());
                self.root.add(&mut self.pages, IS_BUCKET, &name, Value::Bytes(&value))?;
            }
            None => {
                let empty_leaf = Header { id: 0, flags: LEAF, count: 0, overflow: 0 }.encode();
                self.root.add(
                    &mut self.pages,
                    IS_BUCKET,
                    &name,
                    Value::Bytes(&[value, empty_leaf].concat()),
                )?;
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Result<(Layout, Option<W>), WriteError> {
        self.end_bucket()?;
        let root = match std::mem::take(&mut self.root).finish(&mut self.pages)? {
            Some(root) => root,
            None => self.pages.put(LEAF, &[], &[], HEADER_BYTES as u64)?,
        };
        Ok((Layout { pages: self.pages.next, root, elements: self.elements }, self.pages.out))
    }
}

fn check_size(key: &[u8], value: u64) -> Result<(), WriteError> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX || key.len() as u64 + value > VALUE_BYTES_MAX {
        return Err(WriteError::Size { key: key.len(), value });
    }
    Ok(())
}
