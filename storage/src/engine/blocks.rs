//! The block map of a frame in a segment, which lets a read fetch and verify only what it needs.
//!
//! A *block* is one compressed section, or a few uncompressed records. Its checksum is taken when
//! the frame is written, or from the verified frame at startup. The map is not part of the segment.

use super::FRAME_BYTES_MAX;
use super::body::StoredPart;
use super::frame::HEADER;
use crate::compression;
use crate::types::Revision;
use bytes::{Buf, BufMut, Bytes};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// An uncompressed block ends at this size, so the map takes under 1 % of the bytes that it covers.
const BLOCK_BYTES: usize = 3 << 10;

/// A place in a body from which it can be parsed.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    /// Bytes before it.
    pub offset: usize,
    /// The revision of the next record.
    pub revision: Revision,
    /// How many changes of the current unit follow.
    pub changes_left: u64,
}

/// Returns one mark for each record of a body, the first at offset 0.
pub type FindMarks = fn(&[u8]) -> Vec<Mark>;

/// A part of a body, from one mark to another or to the end.
#[derive(Clone, Debug)]
pub struct Piece {
    /// The uncompressed bytes.
    pub bytes: Bytes,
    /// That of its first mark.
    pub changes_left: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Block {
    /// Its mark, with the main revision relative to the frame's first. A block that begins inside a
    /// record repeats the previous mark, and the two are only read together.
    main: u32,
    sub: u32,
    changes_left: u32,
    /// Its position in the segment's record.
    offset: u32,
    len_minus_one: u16,
    is_compressed: bool,
    checksum: u32,
}

const _: () = assert!(size_of::<Block>() == 24, "docs/performance.md gives this size");

impl Block {
    fn stored(&self) -> Range<usize> {
        self.offset as usize..self.offset as usize + usize::from(self.len_minus_one) + 1
    }
}

/// The blocks of a frame, in order. A frame without any is read whole.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BlockMap {
    first_main: i64,
    blocks: Arc<[Block]>,
}

impl BlockMap {
    /// The map of a frame that is stored as `parts`, and whose body has these marks.
    pub fn new(parts: &[StoredPart], marks: &[Mark]) -> Self {
        let is_useful = marks.len() > 1 && marks.is_sorted_by(|a, b| a.revision < b.revision);
        is_useful.then(|| Self::build(parts, marks)).flatten().unwrap_or_default()
    }

    fn build(parts: &[StoredPart], marks: &[Mark]) -> Option<Self> {
        let first_main = marks[0].revision.main;
        let mut blocks = Vec::new();
        let mut mark = marks[0];
        let mut next = 0;
        let mut plain_start = 0;
        // `segments/record.rs` has this layout.
        let mut part_start = 8;
        for part in parts {
            part_start += 4 + HEADER;
            for extent in part.extents()? {
                let mut push = |mark: Mark, range: Range<usize>| {
                    blocks.push(Block {
                        main: mark.revision.main.checked_sub(first_main)?.try_into().ok()?,
                        sub: mark.revision.sub.try_into().ok()?,
                        changes_left: mark.changes_left.try_into().ok()?,
                        offset: (part_start + extent.offset + range.start).try_into().ok()?,
                        len_minus_one: range.len().checked_sub(1)?.try_into().ok()?,
                        is_compressed: extent.is_compressed,
                        checksum: crc32fast::hash(&extent.bytes[range]),
                    });
                    Some(())
                };
                let plain_end = plain_start + extent.plain_len()?;
                let mut start = 0;
                while let Some(found) = marks.get(next).filter(|found| found.offset < plain_end) {
                    next += 1;
                    let at = found.offset - plain_start;
                    let record_end = marks.get(next).map_or(usize::MAX, |after| after.offset);
                    let is_due = found.offset - mark.offset >= BLOCK_BYTES
                        || record_end - found.offset >= BLOCK_BYTES;
                    if at == 0 {
                        mark = *found;
                    } else if is_due && !extent.is_compressed {
                        push(mark, start..at)?;
                        mark = *found;
                        start = at;
                    }
                }
                push(mark, start..extent.bytes.len())?;
                plain_start = plain_end;
            }
            part_start += part.bytes.len();
        }
        (mark.offset > 0).then(|| Self { first_main, blocks: blocks.into() })
    }

    /// The pieces with the records of `wanted`, which ascends. `read` fetches bytes of the stored
    /// record. `None` if there is no map, or a block is unreadable or damaged.
    pub fn read(
        &self,
        wanted: &[RangeInclusive<Revision>],
        read: impl Fn(Range<usize>) -> Option<Bytes>,
    ) -> Option<Vec<Piece>> {
        let revision = |block: &Block| {
            Revision::new(self.first_main.saturating_add(block.main.into()), block.sub.into())
        };
        let first = revision(self.blocks.first()?);
        let upto = |last: Revision| {
            self.blocks.partition_point(|block| revision(block) <= last.max(first))
        };
        let mut runs: Vec<Range<usize>> = Vec::new();
        for range in wanted {
            let mark = revision(&self.blocks[upto(*range.start()).checked_sub(1)?]);
            let start = self.blocks.partition_point(|block| revision(block) < mark);
            let end = upto(*range.end());
            match runs.last_mut() {
                Some(run) if start <= run.end => run.end = run.end.max(end),
                _ => runs.push(start..end),
            }
        }
        runs.into_iter().map(|run| read_adjacent(self.blocks.get(run)?, &read)).collect()
    }

    /// Appends the map to a segment's index.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64_le(self.first_main);
        out.put_u64_le(self.blocks.len() as u64);
        for block in self.blocks.iter() {
            for field in [block.main, block.sub, block.changes_left, block.offset, block.checksum] {
                out.put_u32_le(field);
            }
            out.put_u16_le(block.len_minus_one);
            out.put_u8(block.is_compressed.into());
        }
    }

    /// `None` if the bytes are malformed.
    pub fn decode(rest: &mut Bytes) -> Option<Self> {
        let first_main = rest.try_get_i64_le().ok()?;
        let blocks = (0..rest.try_get_u64_le().ok()?).map(|_| {
            Some(Block {
                main: rest.try_get_u32_le().ok()?,
                sub: rest.try_get_u32_le().ok()?,
                changes_left: rest.try_get_u32_le().ok()?,
                offset: rest.try_get_u32_le().ok()?,
                checksum: rest.try_get_u32_le().ok()?,
                len_minus_one: rest.try_get_u16_le().ok()?,
                is_compressed: rest.try_get_u8().ok()? == 1,
            })
        });
        let blocks: Arc<[Block]> = blocks.collect::<Option<_>>()?;
        let is_ordered = blocks.is_sorted_by(|a, b| a.stored().end <= b.stored().start);
        is_ordered.then_some(Self { first_main, blocks })
    }
}

fn read_adjacent(blocks: &[Block], read: impl Fn(Range<usize>) -> Option<Bytes>) -> Option<Piece> {
    let start = blocks.first()?.stored().start;
    let stored = read(start..blocks.last()?.stored().end)?;
    let bytes_of =
        |block: &Block| &stored[block.stored().start - start..block.stored().end - start];
    let plain_len = |block: &Block| {
        if block.is_compressed {
            compression::plain_len(bytes_of(block)).filter(|length| *length <= FRAME_BYTES_MAX)
        } else {
            Some(block.stored().len())
        }
    };
    if blocks.iter().any(|block| crc32fast::hash(bytes_of(block)) != block.checksum) {
        return None;
    }
    let changes_left = blocks[0].changes_left.into();
    let length: usize = blocks.iter().map(plain_len).sum::<Option<_>>()?;
    if length == stored.len() && blocks.iter().all(|block| !block.is_compressed) {
        return Some(Piece { bytes: stored, changes_left });
    }
    let mut plain = Vec::with_capacity(length);
    for block in blocks {
        if block.is_compressed {
            let at = plain.len();
            plain.resize(at + plain_len(block)?, 0);
            compression::decompress_into(bytes_of(block), &mut plain[at..])?;
        } else {
            plain.extend_from_slice(bytes_of(block));
        }
    }
    Some(Piece { bytes: plain.into(), changes_left })
}
