//! State recovery: rebuilds the frame table and collects the deltas when a store is opened.

use super::frame_table::{FrameInfo, FrameTable, Payload};
use super::outline::Digest;
use super::unit::{Change, Units};
use crate::command::state::{Delta, delta};
use crate::engine::{FrameId, IndexedFrame, StateFrame};
use crate::error::StorageError;
use crate::types::{LogPosition, Record};
use bytes::Bytes;
use prost::Message;
use std::path::PathBuf;

/// Collects the frames from `Engine::open`, in any order. It passes each key-value record to
/// `on_record` at once. Deltas are kept, and `finish` returns them sorted by log index, from the
/// newest image on.
#[derive(Default)]
pub struct Recovery {
    table: FrameTable,
    applied: Option<LogPosition>,
    /// (log index, offset in the frame, position, delta); the first two give the order. No delta is
    /// older than the newest image met so far.
    deltas: Vec<(u64, usize, LogPosition, Bytes)>,
    /// Log index and offset of that image.
    image: Option<(u64, usize)>,
}

/// The result: the applied position, the deltas in order, and the table of frames.
pub type Recovered = (Option<LogPosition>, Vec<(LogPosition, Delta)>, FrameTable);

/// The error for a corrupt frame.
pub(super) fn damaged(id: FrameId, detail: &str) -> StorageError {
    StorageError::Damaged {
        path: PathBuf::from("db"),
        what: format!("state frame {}", id.0),
        detail: detail.to_string(),
    }
}

impl Recovery {
    /// A recovery that has seen no frame.
    pub fn new() -> Self {
        Self::default()
    }

    /// Decodes one frame. If two frames hold the same record, `on_record` gets it twice and must
    /// ignore the second.
    pub fn frame(
        &mut self,
        id: FrameId,
        frame: StateFrame,
        on_record: &mut dyn FnMut(Record),
    ) -> Result<(), StorageError> {
        self.add(id, frame.body.len(), frame, |record| {
            let value_len = record.kv.value.len();
            on_record(record);
            Some(value_len)
        })
    }

    /// Like [`Self::frame`], but the records lack their values.
    pub(crate) fn indexed_frame(
        &mut self,
        frame: IndexedFrame,
        on_record: &mut dyn FnMut(Record, Digest),
    ) -> Result<(), StorageError> {
        let outline = StateFrame { span: frame.span, body: frame.outline };
        self.add(frame.id, frame.plain_bytes as usize, outline, |mut record| {
            let digest = Digest::take(&mut record)?;
            on_record(record, digest);
            Some(digest.value_len as usize)
        })
    }

    /// `on_record` returns the length of the value, or `None` for a malformed record.
    fn add(
        &mut self,
        id: FrameId,
        bytes: usize,
        frame: StateFrame,
        mut on_record: impl FnMut(Record) -> Option<usize>,
    ) -> Result<(), StorageError> {
        let span = frame.span;
        let mut info = FrameInfo {
            id,
            span,
            bytes,
            records: 0,
            dead: 0,
            held: 0,
            payload: Payload::default(),
            last_delta: None,
            delta_bytes: 0,
        };
        let mut units = Units::new(frame.body);
        for located in units.by_ref() {
            match located.change {
                Change::Record(record) => {
                    if record.revision.main < span.first_revision
                        || record.revision.main > span.last_revision
                    {
                        return Err(damaged(id, "a record lies outside its revisions"));
                    }
                    info.records += 1;
                    info.payload.total += record.kv.key.len();
                    info.payload.total +=
                        on_record(record).ok_or_else(|| damaged(id, "its units are malformed"))?;
                }
                Change::Delta(bytes) => {
                    info.last_delta = Some(located.position.index);
                    info.delta_bytes += located.len;
                    self.delta(located.position, located.offset, &bytes);
                }
            }
        }
        if units.broken() {
            return Err(damaged(id, "its units are malformed"));
        }
        // Records of a snapshot or an import have positions of their own, all below its image's.
        self.applied = self.applied.max(Some(span.last));
        self.table.insert(info);
        Ok(())
    }

    /// Keeps a delta unless a newer image supersedes it. Obsolete deltas are dropped at once, since
    /// there may be many large images.
    fn delta(&mut self, position: LogPosition, offset: usize, bytes: &Bytes) {
        let at = (position.index, offset);
        if Some(at) < self.image {
            return;
        }
        if holds_image(bytes) {
            self.image = Some(at);
            self.deltas.retain(|(index, offset, ..)| (*index, *offset) > at);
        }
        self.deltas.push((position.index, offset, position, Bytes::copy_from_slice(bytes)));
    }

    /// The applied position (`None` for an empty store), the deltas in order with their positions,
    /// and the table to build a `StateLog` with.
    pub fn finish(mut self) -> Result<Recovered, StorageError> {
        self.table.recount_deltas(self.image.map(|(index, _)| index));
        self.deltas.sort_by_key(|(index, offset, ..)| (*index, *offset));
        let mut deltas = Vec::with_capacity(self.deltas.len());
        for (.., position, bytes) in self.deltas {
            let delta = Delta::decode(bytes).map_err(|error| StorageError::Damaged {
                path: PathBuf::from("db"),
                what: format!("state change of log entry {}", position.index),
                detail: error.to_string(),
            })?;
            deltas.push((position, delta));
        }
        Ok((self.applied, deltas, self.table))
    }
}

/// Whether a delta is an image, which supersedes all earlier deltas.
pub(super) fn is_image(delta: &Delta) -> bool {
    matches!(delta.delta, Some(delta::Delta::Image(_)))
}

/// Whether an encoded delta is an image. The change is encoded first, so the first byte is its
/// tag.
fn holds_image(bytes: &[u8]) -> bool {
    const IMAGE: u8 = (1 << 3) | 2;
    bytes.first() == Some(&IMAGE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::state::Image;

    #[test]
    fn an_encoded_image_is_known_by_its_first_byte() {
        let image = delta::Delta::Image(Image::default());
        for (delta, expected) in [
            (image, true),
            (delta::Delta::RevokedLease(1), false),
            (delta::Delta::CompactRevision(10), false),
        ] {
            let delta = Delta { revision: 7, ..Delta::of(delta) };
            assert_eq!(
                (holds_image(&delta.encode_to_vec()), is_image(&delta)),
                (expected, expected),
                "{delta:?}"
            );
        }
    }
}
