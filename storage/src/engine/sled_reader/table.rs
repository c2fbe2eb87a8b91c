//! Log replay: rebuilds sled's page table from a snapshot and the segments written after it.
//!
//! | the log breaks off in | cause | result |
//! |---|---|---|
//! | the tail: segments not yet marked stable | a torn write | the log ends there |
//! | an older segment that no page uses | it was being reused | the rest of it is skipped |
//! | an older segment that a page uses | corruption, which sled would skip silently | rejected |

use super::DataFile;
use super::format::{
    self, Kind, MESSAGE_HEADER_MAX, Page, Pointer, SEGMENT, SEGMENT_BYTES, SEGMENT_HEADER, Snapshot,
};
use crate::error::StorageError;
use std::collections::BTreeMap;

/// The segments of the file from some LSN on.
struct Segments {
    /// Offsets in the file, by LSN.
    offsets: BTreeMap<u64, u64>,
    /// The LSN of the first segment of the tail.
    tail: u64,
}

fn segments(file: &DataFile, first: u64) -> Result<Segments, StorageError> {
    let (mut offsets, mut stable, mut headless) = (BTreeMap::new(), first, Vec::new());
    let mut front = Vec::new();
    for offset in (0..file.bytes).step_by(SEGMENT_BYTES) {
        file.read(offset, SEGMENT_HEADER, &mut front)?;
        let Some(header) = front.first_chunk() else { continue };
        match format::segment_header(header) {
            Some((lsn, _)) if lsn < first => {}
            Some((lsn, header_stable)) => {
                stable = stable.max(header_stable);
                if !lsn.is_multiple_of(SEGMENT) || offsets.insert(lsn, offset).is_some() {
                    return Err(
                        file.damaged(offset, "this segment has an impossible position in the log")
                    );
                }
            }
            None if *header == [0; SEGMENT_HEADER] => {}
            None => headless.push(offset),
        }
    }
    let tail = stable - stable % SEGMENT;
    for offset in headless {
        file.read(offset + SEGMENT_HEADER as u64, SEGMENT_BYTES - SEGMENT_HEADER, &mut front)?;
        if format::message(&front, first / SEGMENT..tail / SEGMENT).is_some() {
            return Err(file.damaged(offset, "the header of this segment is unreadable"));
        }
    }
    Ok(Segments { offsets, tail })
}

/// The page table while messages are applied to it.
struct Replay<'a> {
    file: &'a DataFile,
    /// Messages before this LSN are in the table already.
    from: u64,
    pages: BTreeMap<u64, Page>,
}

impl Replay<'_> {
    /// Applies the messages of a segment. Returns the LSN at which they end, and whether the log
    /// continues in the next segment.
    fn segment(
        &mut self,
        lsn: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(u64, bool), StorageError> {
        let mut at = SEGMENT_HEADER;
        while at <= SEGMENT_BYTES - MESSAGE_HEADER_MAX {
            let found =
                bytes.get(at..).and_then(|rest| format::message(rest, format::segment_of(lsn)));
            let Some(message) = found.filter(|message| at + message.body.end <= SEGMENT_BYTES)
            else {
                return Ok((lsn + at as u64, false));
            };
            let pointer = Pointer {
                lsn: lsn + at as u64,
                offset: offset + at as u64,
                bytes: message.body.end as u64,
            };
            match message.kind {
                Kind::Cap => break,
                Kind::Unsupported => {
                    return Err(self.file.damaged(pointer.offset, "unsupported message type"));
                }
                _ if pointer.lsn < self.from => {}
                Kind::Canceled => {}
                Kind::Free => drop(self.pages.insert(message.page, Page::new())),
                Kind::Base => drop(self.pages.insert(message.page, vec![pointer])),
                // Without a base the page was rewritten later, and its old segment is gone.
                Kind::Delta => self
                    .pages
                    .get_mut(&message.page)
                    .filter(|page| !page.is_empty())
                    .into_iter()
                    .for_each(|page| page.push(pointer)),
            }
            at += message.body.end;
        }
        Ok((lsn + at as u64, true))
    }

    /// Whether a broken segment has a message that no later one has replaced, before the break or
    /// after it.
    fn uses(&self, lsn: u64, bytes: &[u8]) -> bool {
        let is_replaced = |page| {
            self.pages
                .get(&page)
                .is_some_and(|page| page.first().is_none_or(|base| base.lsn >= lsn + SEGMENT))
        };
        let mut messages = (SEGMENT_HEADER..bytes.len())
            .filter_map(|at| format::message(&bytes[at..], format::segment_of(lsn)));
        messages.any(|message| {
            matches!(message.kind, Kind::Base | Kind::Delta) && !is_replaced(message.page)
        })
    }
}

/// Returns the page table at the end of the log, or `None` if the log ends before the snapshot.
pub(super) fn rebuild(
    file: &DataFile,
    snapshot: Snapshot,
) -> Result<Option<Vec<Page>>, StorageError> {
    let Segments { offsets, tail } = segments(file, snapshot.lsn - snapshot.lsn % SEGMENT)?;
    if !offsets.contains_key(&tail) {
        // sled replays nothing then. That is right if the snapshot ends with a full segment.
        let newest = (0..)
            .zip(&snapshot.pages)
            .filter_map(|(id, page)| Some((id, *page.last()?)))
            .max_by_key(|(_, pointer)| pointer.lsn);
        let exists = match newest {
            Some((id, pointer)) => file.message(id, pointer)?.is_some(),
            None => true,
        };
        return Ok(exists.then_some(snapshot.pages));
    }
    let mut replay =
        Replay { file, from: snapshot.lsn, pages: (0..).zip(snapshot.pages).collect() };
    let (mut end, mut next, mut broken) = (0, tail, Vec::new());
    let mut bytes = Vec::new();
    for (lsn, offset) in offsets {
        if lsn > next {
            break;
        }
        file.read(offset, SEGMENT_BYTES, &mut bytes)?;
        let continues;
        (end, continues) = replay.segment(lsn, offset, &bytes)?;
        match (lsn < tail, continues) {
            (true, true) => {}
            (true, false) => broken.push((lsn, offset, end - lsn)),
            (false, true) => next += SEGMENT,
            (false, false) => break,
        }
    }
    if end < snapshot.lsn {
        return Ok(None);
    }
    for (lsn, offset, at) in broken {
        file.read(offset, SEGMENT_BYTES, &mut bytes)?;
        if replay.uses(lsn, &bytes) {
            return Err(file.damaged(offset + at, "the log breaks off in a segment that is in use"));
        }
    }
    if let Some((missing, _)) =
        (0..).zip(replay.pages.keys()).find(|(expected, id)| expected != *id)
    {
        return Err(file.damaged_page(missing, "it is missing"));
    }
    Ok(Some(replay.pages.into_values().collect()))
}
