//! Decoding of leaf and branch pages. Every offset and length is bounds-checked.

use std::fs::File;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use super::error::ReadError;
use super::page::{
    BRANCH, ELEMENT_BYTES, HEADER_BYTES, Header, IS_BUCKET, KEY_BYTES_MAX, LEAF, array,
};

/// Pages up to this size are read whole. Larger ones hold large values, which are read on demand.
const MAX_EAGER_READ_BYTES: u64 = 64 << 10;

/// The file, with its geometry from the meta page.
pub struct PageSource {
    pub file: File,
    pub page_bytes: u64,
    /// The high-water mark: the number of used and free pages. Anything beyond it is ignored.
    pub pages: u64,
}

impl PageSource {
    fn read(&self, at: u64, length: u64) -> Result<Bytes, ReadError> {
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, at)?;
        Ok(bytes.into())
    }

    /// Reads and checks the page `id`.
    pub fn page(&self, id: u64) -> Result<Page, ReadError> {
        let damage = |what| ReadError::Page { page: id, what };
        if id < 2 || id >= self.pages {
            return Err(damage("referenced page id is out of range"));
        }
        let at = id * self.page_bytes;
        let mut bytes = self.read(at, self.page_bytes)?;
        let header = Header::decode(&bytes).ok_or(damage("missing header"))?;
        if header.id != id {
            return Err(damage("header has a different page id"));
        }
        let pages = u64::from(header.overflow) + 1;
        if pages > self.pages - id {
            return Err(damage("overflow pages extend past the end of the file"));
        }
        let table = (HEADER_BYTES + usize::from(header.count) * ELEMENT_BYTES) as u64;
        if table > pages * self.page_bytes {
            return Err(damage("element table exceeds the page"));
        }
        if table > self.page_bytes {
            bytes = self.read(at, table)?;
        }
        let (elements, end) = elements(&header, &bytes, pages * self.page_bytes)?;
        if end > bytes.len() as u64 && end <= MAX_EAGER_READ_BYTES {
            bytes = self.read(at, end)?;
        }
        let content =
            if end <= bytes.len() as u64 { Content::Loaded(bytes) } else { Content::InFile(at) };
        Ok(Page { id, is_leaf: header.flags == LEAF, elements: elements.into(), content })
    }
}

#[derive(Clone)]
enum Content {
    Loaded(Bytes),
    /// Not loaded; the page starts at this file offset.
    InFile(u64),
}

/// A leaf or a branch.
#[derive(Clone)]
pub struct Page {
    pub id: u64,
    pub is_leaf: bool,
    elements: std::sync::Arc<[Element]>,
    content: Content,
}

struct Element {
    /// Offset of the key from the start of the page.
    start: u64,
    key: u32,
    value: u32,
    /// The child page id in a branch, or the record's flags in a leaf.
    link: u64,
}

impl Page {
    /// Decodes the leaf of an inline bucket, which is stored in the bucket's value.
    pub fn inline(bytes: Bytes) -> Result<Self, ReadError> {
        let damage = |what| ReadError::Page { page: 0, what };
        let header = Header::decode(&bytes).ok_or(damage("inline bucket has no page"))?;
        if header.flags != LEAF || header.overflow != 0 {
            return Err(damage("inline bucket is not a leaf"));
        }
        let (elements, _) = elements(&header, &bytes, bytes.len() as u64)?;
        Ok(Self {
            id: 0,
            is_leaf: true,
            elements: elements.into(),
            content: Content::Loaded(bytes),
        })
    }

    pub fn len(&self) -> usize {
        self.elements.len()
    }

    pub fn child(&self, index: usize) -> u64 {
        self.elements[index].link
    }

    pub fn is_bucket(&self, index: usize) -> bool {
        self.elements[index].link == u64::from(IS_BUCKET)
    }

    pub fn key(&self, source: &PageSource, index: usize) -> Result<Bytes, ReadError> {
        let element = &self.elements[index];
        self.bytes(source, element.start, u64::from(element.key))
    }

    /// Returns a key with its value.
    pub fn record(&self, source: &PageSource, index: usize) -> Result<(Bytes, Bytes), ReadError> {
        let element = &self.elements[index];
        let mut key =
            self.bytes(source, element.start, u64::from(element.key) + u64::from(element.value))?;
        let value = key.split_off(element.key as usize);
        Ok((key, value))
    }

    /// Returns the index of the first element whose key is >= `key`.
    pub fn search(&self, source: &PageSource, key: &[u8]) -> Result<usize, ReadError> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.key(source, middle)? < key { low = middle + 1 } else { high = middle }
        }
        Ok(low)
    }

    fn bytes(&self, source: &PageSource, start: u64, length: u64) -> Result<Bytes, ReadError> {
        match &self.content {
            Content::Loaded(bytes) => Ok(bytes.slice(start as usize..(start + length) as usize)),
            Content::InFile(at) => source.read(at + start, length),
        }
    }
}

/// Returns the keys and values of a leaf that is in memory with its overflow pages.
pub fn leaf_records(
    header: &Header,
    page: &Bytes,
) -> Result<impl Iterator<Item = (Bytes, Bytes)>, ReadError> {
    let (elements, _) = elements(header, page, page.len() as u64)?;
    Ok(elements.into_iter().map(|Element { start, key, value, .. }| {
        let middle = start as usize + key as usize;
        (page.slice(start as usize..middle), page.slice(middle..middle + value as usize))
    }))
}

/// Returns a page's elements and the end offset of the last. Elements must ascend without overlap,
/// so no byte is read twice.
fn elements(
    header: &Header,
    bytes: &[u8],
    page_bytes: u64,
) -> Result<(Vec<Element>, u64), ReadError> {
    let damage = |what| ReadError::Page { page: header.id, what };
    let is_leaf = match header.flags {
        LEAF => true,
        BRANCH => false,
        _ => return Err(damage("neither a leaf nor a branch")),
    };
    let mut end = (HEADER_BYTES + usize::from(header.count) * ELEMENT_BYTES) as u64;
    let mut elements = Vec::with_capacity(usize::from(header.count));
    for index in 0..usize::from(header.count) {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        let words: [u8; ELEMENT_BYTES] =
            array(bytes, at).ok_or(damage("element table exceeds the page"))?;
        let word = |index: usize| array(&words, 4 * index).map_or(0, u32::from_le_bytes);
        let (position, key, value, link) = match is_leaf {
            true => (word(1), word(2), word(3), u64::from(word(0))),
            false => (word(0), word(1), 0, array(&words, 8).map_or(0, u64::from_le_bytes)),
        };
        let start = at as u64 + u64::from(position);
        if key == 0 || key as usize > KEY_BYTES_MAX {
            return Err(damage("invalid key length"));
        }
        if start < end || start + u64::from(key) + u64::from(value) > page_bytes {
            return Err(damage("key or value out of bounds"));
        }
        end = start + u64::from(key) + u64::from(value);
        elements.push(Element { start, key, value, link });
    }
    Ok((elements, end))
}
