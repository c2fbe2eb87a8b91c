//! Sequential reader for a database from [`super::write`], which needs no file. That writer leaves
//! no free pages and emits the leaves in key order; etcd's own files have neither property.

use bytes::Bytes;

use super::error::ReadError;
use super::leaf::leaf_records;
use super::page::{Header, LEAF, PAGE_BYTES};

/// Visits the elements of all buckets in order, and then the entries of the root bucket. `take`
/// returns exactly that many more bytes of a database of `bytes`.
pub fn scan<E: From<ReadError>>(
    bytes: u64,
    mut take: impl FnMut(usize) -> Result<Bytes, E>,
    mut visit: impl FnMut(Bytes, Bytes) -> Result<(), E>,
) -> Result<(), E> {
    let pages = bytes / PAGE_BYTES;
    let mut id = 0;
    while id < pages {
        let mut page = take(PAGE_BYTES as usize)?;
        let header = Header::decode(&page)
            .filter(|header| header.id == id && u64::from(header.overflow) < pages - id)
            .ok_or(ReadError::Page { page: id, what: "invalid header" })?;
        if header.overflow > 0 {
            page = [page, take(header.overflow as usize * PAGE_BYTES as usize)?].concat().into();
        }
        if header.flags == LEAF {
            for (key, value) in leaf_records(&header, &page)? {
                visit(key, value)?;
            }
        }
        id += u64::from(header.overflow) + 1;
    }
    Ok(())
}
