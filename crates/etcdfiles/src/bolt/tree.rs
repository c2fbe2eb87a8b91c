//! B+tree bulk loading: packs ascending keys into pages, children first, using a few pages of
//! memory.
//!
//! bbolt opens trees that it cannot safely modify: deletions rewrite pages, and assume that they
//! are shaped as bbolt would write them. So four invariants hold that its consistency check does
//! not test.
//!
//! | invariant | if violated |
//! |---|---|
//! | a branch has at least two children | bbolt panics once a deletion empties the only one |
//! | a branch's key for a child is its first key | a rewritten child is inserted twice |
//! | only an empty bucket's root has no elements | readers find a page without a first key |
//! | a leaf fits in a page or has at most five elements | the first deletion splits it many ways |
//!
//! The same code sizes a tree and writes it, so both passes produce the same pages.

use std::io::{self, Write};

use super::page::{BRANCH, ELEMENT_BYTES, HEADER_BYTES, Header, LEAF, PAGE_BYTES};

/// bbolt never splits a page with up to this many elements, whatever their size.
const MAX_UNSPLIT_ELEMENTS: usize = 4;

/// A leaf this large is closed even if bbolt would allow more, because it is buffered in memory.
const LEAF_BYTES_MAX: u64 = 64 << 10;

/// A value, or only its length during the sizing pass.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    Bytes(&'a [u8]),
    Length(u64),
}

impl Value<'_> {
    pub fn len(&self) -> u64 {
        match self {
            Value::Bytes(bytes) => bytes.len() as u64,
            Value::Length(length) => *length,
        }
    }
}

/// Assigns page ids in order of completion, and writes the pages if there is an output.
pub struct Pages<W> {
    pub next: u64,
    pub out: Option<W>,
}

impl<W: Write> Pages<W> {
    /// Emits a page of `used` bytes, header included. Returns its id.
    pub fn put(
        &mut self,
        flags: u16,
        elements: &[[u8; ELEMENT_BYTES]],
        body: &[u8],
        used: u64,
    ) -> io::Result<u64> {
        let id = self.next;
        let pages = used.div_ceil(PAGE_BYTES);
        self.next += pages;
        if let Some(out) = &mut self.out {
            let header =
                Header { id, flags, count: elements.len() as u16, overflow: (pages - 1) as u32 };
            let mut head = Vec::with_capacity(HEADER_BYTES + elements.len() * ELEMENT_BYTES);
            head.extend_from_slice(&header.encode());
            head.extend(elements.iter().flatten());
            out.write_all(&head)?;
            out.write_all(body)?;
            out.write_all(&[0; PAGE_BYTES as usize][..(pages * PAGE_BYTES - used) as usize])?;
        }
        Ok(id)
    }
}

/// The tree of one bucket, under construction.
#[derive(Default)]
pub struct Tree {
    leaf: Leaf,
    /// The open branch of each level, the lowest first.
    levels: Vec<Branch>,
}

impl Tree {
    /// Appends an element. The caller ensures that keys ascend.
    pub fn add<W: Write>(
        &mut self,
        pages: &mut Pages<W>,
        flags: u32,
        key: &[u8],
        value: Value<'_>,
    ) -> io::Result<()> {
        let size = (ELEMENT_BYTES + key.len()) as u64 + value.len();
        if !self.leaf.fits(size) {
            self.end_leaf(pages)?;
        }
        self.leaf.push(flags, key, value);
        Ok(())
    }

    /// Finishes the tree and returns its root page id, or `None` if it is empty.
    pub fn finish<W: Write>(mut self, pages: &mut Pages<W>) -> io::Result<Option<u64>> {
        if self.leaf.elements.is_empty() {
            return Ok(None);
        }
        self.end_leaf(pages)?;
        let mut level = 0;
        loop {
            let children = self.levels[level].children.len();
            if level + 1 == self.levels.len() && children == 1 {
                return Ok(Some(self.levels[level].children[0].1));
            }
            self.end_branch(pages, level, children)?;
            level += 1;
        }
    }

    fn end_leaf<W: Write>(&mut self, pages: &mut Pages<W>) -> io::Result<()> {
        let leaf = &mut self.leaf;
        let id = pages.put(LEAF, &leaf.encode(), &leaf.body, leaf.used())?;
        let first = std::mem::take(&mut leaf.first);
        leaf.elements.clear();
        leaf.body.clear();
        leaf.body.shrink_to(2 * LEAF_BYTES_MAX as usize);
        leaf.content = 0;
        self.add_child(pages, 0, first, id)
    }

    /// Adds a page to its parent branch. A full branch is cut before its last two children, so that
    /// the next one also has two.
    fn add_child<W: Write>(
        &mut self,
        pages: &mut Pages<W>,
        level: usize,
        first: Vec<u8>,
        id: u64,
    ) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Branch::default());
        }
        let branch = &mut self.levels[level];
        branch.children.push((first, id));
        let children = branch.children.len();
        if branch.used() >= PAGE_BYTES && children >= MAX_UNSPLIT_ELEMENTS {
            self.end_branch(pages, level, children - 2)?;
        }
        Ok(())
    }

    /// Emits a branch page with the first `count` children of a level.
    fn end_branch<W: Write>(
        &mut self,
        pages: &mut Pages<W>,
        level: usize,
        count: usize,
    ) -> io::Result<()> {
        let rest = self.levels[level].children.split_off(count);
        let ended = std::mem::replace(&mut self.levels[level].children, rest);
        let ended = Branch { children: ended };
        let body: Vec<u8> = ended.children.iter().flat_map(|(key, _)| key).copied().collect();
        let id = pages.put(BRANCH, &ended.encode(), &body, ended.used())?;
        let first = ended.children.into_iter().next().map(|(key, _)| key).unwrap_or_default();
        self.add_child(pages, level + 1, first, id)
    }
}

#[derive(Default)]
struct Leaf {
    first: Vec<u8>,
    /// For each element, its flags, the length of its key, and the length of its value.
    elements: Vec<(u32, u32, u32)>,
    /// Keys and values; empty in the sizing pass.
    body: Vec<u8>,
    /// Total length of the keys and values.
    content: u64,
}

impl Leaf {
    fn used(&self) -> u64 {
        (HEADER_BYTES + self.elements.len() * ELEMENT_BYTES) as u64 + self.content
    }

    fn fits(&self, size: u64) -> bool {
        let count = self.elements.len();
        count == 0
            || self.used() + size < PAGE_BYTES
            || (count < MAX_UNSPLIT_ELEMENTS && self.used() < LEAF_BYTES_MAX)
            // One more may fill the last page: a deletion then leaves a leaf that is not split.
            || (count == MAX_UNSPLIT_ELEMENTS
                && self.used() + size < self.used().next_multiple_of(PAGE_BYTES))
    }

    fn push(&mut self, flags: u32, key: &[u8], value: Value<'_>) {
        if self.elements.is_empty() {
            self.first.extend_from_slice(key);
        }
        self.elements.push((flags, key.len() as u32, value.len() as u32));
        self.content += key.len() as u64 + value.len();
        if let Value::Bytes(bytes) = value {
            self.body.extend_from_slice(key);
            self.body.extend_from_slice(bytes);
        }
    }

    fn encode(&self) -> Vec<[u8; ELEMENT_BYTES]> {
        let mut position = (self.elements.len() * ELEMENT_BYTES) as u32;
        let encode = |&(flags, key, value): &(u32, u32, u32)| {
            let element = [flags, position, key, value].map(u32::to_le_bytes);
            // The position is relative to the element itself, so the next is one element closer.
            position = position + key + value - ELEMENT_BYTES as u32;
            let mut bytes = [0; ELEMENT_BYTES];
            bytes.as_chunks_mut::<4>().0.copy_from_slice(&element);
            bytes
        };
        self.elements.iter().map(encode).collect()
    }
}

/// A branch's children: first key and page id.
#[derive(Default)]
struct Branch {
    children: Vec<(Vec<u8>, u64)>,
}

impl Branch {
    fn used(&self) -> u64 {
        let children: usize = self.children.iter().map(|(key, _)| ELEMENT_BYTES + key.len()).sum();
        (HEADER_BYTES + children) as u64
    }

    fn encode(&self) -> Vec<[u8; ELEMENT_BYTES]> {
        let mut position = (self.children.len() * ELEMENT_BYTES) as u32;
        let encode = |(key, id): &(Vec<u8>, u64)| {
            let mut bytes = [0; ELEMENT_BYTES];
            bytes[..4].copy_from_slice(&position.to_le_bytes());
            bytes[4..8].copy_from_slice(&(key.len() as u32).to_le_bytes());
            bytes[8..].copy_from_slice(&id.to_le_bytes());
            position = position + key.len() as u32 - ELEMENT_BYTES as u32;
            bytes
        };
        self.children.iter().map(encode).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::leaf::PageSource;
    use super::super::page::Meta;
    use super::super::write::{Plan, Writer};
    use super::*;

    /// Writes a bucket of `count` elements and returns its pages.
    fn written(
        path: &Path,
        count: u32,
        key: usize,
        value: impl Fn(u32) -> usize,
    ) -> (PageSource, u64) {
        let name = |index: u32| [&index.to_be_bytes()[..], &vec![b'k'; key - 4]].concat();
        let mut plan = Plan::new();
        plan.bucket(b"key").expect("in order");
        (0..count)
            .for_each(|index| plan.element(&name(index), value(index) as u64).expect("in order"));
        let file = std::io::BufWriter::new(std::fs::File::create(path).expect("created"));
        let mut writer = Writer::new(plan.finish().expect("planned"), file).expect("begun");
        writer.bucket(b"key").expect("in order");
        (0..count).for_each(|index| {
            writer.element(&name(index), &vec![b'v'; value(index)]).expect("in order")
        });
        writer.finish().expect("ended");
        let bytes = std::fs::read(path).expect("read");
        let meta = Meta::decode(&bytes).expect("whole");
        let source = PageSource {
            file: std::fs::File::open(path).expect("opened"),
            page_bytes: PAGE_BYTES,
            pages: meta.high_water,
        };
        let (_, bucket) =
            source.page(meta.root).expect("the root").record(&source, 0).expect("the bucket");
        (source, u64::from_le_bytes(*bucket.first_chunk().expect("the root of the bucket")))
    }

    /// Checks the four invariants in a subtree and returns its element count.
    fn check(source: &PageSource, id: u64) -> u32 {
        let page = source.page(id).expect("it can be read");
        assert!(page.len() > 0, "page {id} is empty");
        if page.is_leaf {
            let size = |index| {
                page.record(source, index)
                    .map(|(key, value)| ELEMENT_BYTES + key.len() + value.len())
                    .expect("there")
            };
            let used = HEADER_BYTES + (0..page.len()).map(size).sum::<usize>();
            assert!(
                page.len() - 1 <= MAX_UNSPLIT_ELEMENTS || (used as u64) < PAGE_BYTES,
                "leaf {id} has {} elements of {used} bytes",
                page.len()
            );
            return page.len() as u32;
        }
        assert!(page.len() >= 2, "branch {id} has one child");
        let children = (0..page.len()).map(|index| {
            let child = source.page(page.child(index)).expect("it can be read");
            assert_eq!(
                page.key(source, index).expect("there"),
                child.key(source, 0).expect("there"),
                "branch {id}, child {index}"
            );
            check(source, child.id)
        });
        children.sum()
    }

    #[test]
    fn a_fifth_element_fills_the_last_page_of_a_leaf() {
        let directory = tempfile::tempdir().expect("a directory");
        let (source, _) = written(&directory.path().join("db"), 500, 17, |_| 1450);
        assert!(source.pages < 210, "{} pages for 100 leaves of two", source.pages);
    }

    #[test]
    fn pages_are_as_bbolt_needs_them_around_every_edge() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("db");
        let checked = |count, key, value: &dyn Fn(u32) -> usize| {
            let (source, root) = written(&path, count, key, value);
            assert_eq!(check(&source, root), count, "{count} elements, keys of {key} bytes");
        };
        // Seven children fill a branch, so these trees have up to five levels.
        (1..=120).for_each(|count| checked(count, 500, &|_| 1500));
        (1..=40).for_each(|count| checked(count, 32_768, &|_| 0));
        // Keys of revisions: 123 or 124 children fill a branch, and each leaf has four elements.
        for leaves in (1..5).chain(121..127).chain(245..249) {
            (4 * leaves - 1..4 * leaves + 2).for_each(|count| checked(count, 17, &|_| 967));
        }
        let mixed = |index: u32| {
            [0, 1, 300, 4010, 4096, 5, 7000][index as usize % 7] / (1 + index as usize % 3)
        };
        (1..40).for_each(|count| checked(count * 37, 17, &mixed));
    }
}
