//! The index file beside a sealed segment: what a start needs of its frames, without the values.
//!
//! It is a cache. It is never synced, and counts only if its checksum holds and its record prefixes
//! give the length and checksum that the manifest lists. Otherwise a start reads the segment and
//! removes the file. The manifest alone says which frames are live.
//!
//! | bytes | content |
//! |---|---|
//! | 0..4 | CRC-32C of all that follows |
//! | 4, 5 | the version; 1 if the rest is compressed |
//! | 6.. | for each record its prefix, and 0 if it was freed, or 1 and an [`IndexedFrame`] |

use super::manifest::Entry;
use super::record::{PREFIX_BYTES, Record, SegmentFile};
use super::{Segment, Segments, Table};
use crate::compression;
use crate::engine::blocks::BlockMap;
use crate::engine::body::{decode_body, stored_bytes};
use crate::engine::files::keep_owner;
use crate::engine::{FrameId, Span};
use crate::types::LogPosition;
use bytes::{Buf, BufMut, Bytes};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub const EXTENSION: &str = "index";
const VERSION: u8 = 1;
/// A state below this many small segments (256 MiB) is read quickly enough.
const MIN_STATE_SEGMENTS: u64 = 64;
/// A segment gets no index that takes more than this share of it before compression.
const SIZE_DIVISOR: u64 = 6;
/// That is first judged after this share of the segment.
const SAMPLE_DIVISOR: u64 = 16;

/// Returns a body without its values; `None` if it is malformed.
pub type MakeOutline = fn(&Bytes) -> Option<Vec<u8>>;

/// What an index holds of a frame.
pub struct IndexedFrame {
    pub id: FrameId,
    pub span: Span,
    /// The size of the body before and after compression.
    pub plain_bytes: u64,
    pub stored_bytes: u64,
    pub(in crate::engine) blocks: BlockMap,
    /// The result of [`MakeOutline`].
    pub outline: Bytes,
}

pub(super) type IndexedRecord = ([u8; PREFIX_BYTES], Option<IndexedFrame>);

impl IndexedFrame {
    fn encode(&self, out: &mut Vec<u8>) {
        let Span { first, last, first_revision, last_revision } = self.span;
        for field in [self.id.0, first.term, first.index, last.term, last.index] {
            out.put_u64_le(field);
        }
        out.put_i64_le(first_revision);
        out.put_i64_le(last_revision);
        for field in [self.plain_bytes, self.stored_bytes, self.outline.len() as u64] {
            out.put_u64_le(field);
        }
        out.extend_from_slice(&self.outline);
        self.blocks.encode(out);
    }

    fn decode(rest: &mut Bytes) -> Option<Self> {
        let mut field = || rest.try_get_u64_le().ok();
        let id = FrameId(field()?);
        let span = Span {
            first: LogPosition { term: field()?, index: field()? },
            last: LogPosition { term: field()?, index: field()? },
            first_revision: field()?.cast_signed(),
            last_revision: field()?.cast_signed(),
        };
        let plain_bytes = field()?;
        let stored_bytes = field()?;
        let length = usize::try_from(field()?).ok().filter(|length| *length <= rest.len())?;
        let outline = rest.split_to(length);
        Some(Self { id, span, plain_bytes, stored_bytes, outline, blocks: BlockMap::decode(rest)? })
    }
}

impl Segments {
    /// Whether [`Self::write_index`] has work that is worth doing.
    pub fn needs_index(&self) -> bool {
        let mut table = self.table.lock();
        table.bytes() / MIN_STATE_SEGMENTS >= self.options.segment_bytes
            && Self::next_to_index(&mut table).is_some()
    }

    fn next_to_index(table: &mut Table) -> Option<&mut Segment> {
        // The newest are the most likely to be in the page cache.
        let mut sealed = table.segments.values_mut().rev().skip(1);
        sealed.find(|segment| segment.is_synced && !segment.is_index_settled)
    }

    /// Tries to index one segment. Each gets one attempt for each start.
    pub fn write_index(&self, outline: MakeOutline) {
        let next = Self::next_to_index(&mut self.table.lock()).map(|segment| {
            segment.is_index_settled = true;
            (Arc::clone(&segment.file), segment.bytes, segment.frames.clone())
        });
        let Some((file, bytes, frames)) = next else { return };
        let Some(plain) = self.encode_index(&file, bytes, &frames, outline) else { return };
        let compressed = compression::compress(&plain);
        let flags = [VERSION, compressed.is_some().into()];
        let content = [&flags[..], &compressed.unwrap_or(plain)].concat();
        let path = path_of(&file.path());
        let created = File::options().write(true).create_new(true).mode(0o600).open(&path);
        let written = created.and_then(|mut index| {
            keep_owner(&path);
            index.write_all(&[&crc32c::crc32c(&content).to_le_bytes()[..], &content].concat())
        });
        if let Err(error) = &written {
            tracing::debug!(path = %path.display(), %error, "cannot write a segment's index");
        }
        if written.is_err() || !self.contains(file.number) {
            remove(&file.path());
        }
    }

    /// `None` if the index is not worth its size, or the segment is damaged.
    fn encode_index(
        &self,
        file: &Arc<SegmentFile>,
        end: u64,
        frames: &[Option<u64>],
        outline: MakeOutline,
    ) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut offset = 0;
        for (ordinal, frame) in frames.iter().enumerate() {
            let prefix = read_prefix(file, offset)?;
            let bytes = length_of(&prefix, end - offset)?;
            out.extend_from_slice(&prefix);
            out.put_u8(frame.is_some().into());
            if frame.is_some() {
                let record = Record { file: Arc::clone(file), offset, bytes, ordinal, prefix };
                let (header, parts) = record.read().ok()?;
                let body = decode_body(parts.iter().cloned())?;
                let indexed = IndexedFrame {
                    id: FrameId(header.id),
                    span: header.span,
                    plain_bytes: body.len() as u64,
                    stored_bytes: stored_bytes(&parts),
                    blocks: self.map_blocks(&parts, &body),
                    outline: outline(&body)?.into(),
                };
                indexed.encode(&mut out);
            }
            offset += bytes;
            if out.len() as u64 > offset.max(end / SAMPLE_DIVISOR) / SIZE_DIVISOR {
                return None;
            }
        }
        Some(out)
    }
}

/// The records of a segment, if it has a valid index.
pub(super) fn load(file: &SegmentFile, entry: &Entry) -> Option<Vec<IndexedRecord>> {
    let mut content = Vec::new();
    File::open(path_of(&file.path())).ok()?.take(entry.bytes).read_to_end(&mut content).ok()?;
    let mut rest = Bytes::from(content);
    if rest.try_get_u32_le().ok()? != crc32c::crc32c(&rest) || rest.try_get_u8().ok()? != VERSION {
        return None;
    }
    if rest.try_get_u8().ok()? == 1 {
        rest = compression::decompress(&rest, usize::try_from(entry.bytes).ok()?)?.into();
    }
    let mut records = Vec::new();
    let mut offset = 0;
    let mut checksum = 0;
    for ordinal in 0..entry.is_live.len() {
        let mut prefix = [0; PREFIX_BYTES];
        rest.try_copy_to_slice(&mut prefix).ok()?;
        // This finds a segment that was replaced, or whose copy has stopped halfway.
        let is_probed = ordinal == 0 || ordinal + 1 == entry.is_live.len();
        if is_probed && read_prefix(file, offset)? != prefix {
            return None;
        }
        offset += length_of(&prefix, entry.bytes - offset)?;
        checksum = crc32c::crc32c_append(checksum, &prefix);
        let has_frame = rest.try_get_u8().ok()? == 1;
        let frame = if has_frame { Some(IndexedFrame::decode(&mut rest)?) } else { None };
        records.push((prefix, frame));
    }
    (rest.is_empty() && offset == entry.bytes && checksum == entry.checksum).then_some(records)
}

/// Removes the index of the segment at this path, if it has one.
pub fn remove(segment: &Path) {
    let _ = fs::remove_file(path_of(segment));
}

fn path_of(segment: &Path) -> PathBuf {
    segment.with_extension(EXTENSION)
}

fn read_prefix(file: &SegmentFile, offset: u64) -> Option<[u8; PREFIX_BYTES]> {
    let mut prefix = [0; PREFIX_BYTES];
    file.file.read_exact_at(&mut prefix, offset).ok().map(|()| prefix)
}

fn length_of(prefix: &[u8; PREFIX_BYTES], left: u64) -> Option<u64> {
    let length = prefix.as_slice().get_u64_le();
    (PREFIX_BYTES as u64..=left).contains(&length).then_some(length)
}
