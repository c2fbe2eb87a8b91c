//! This member's history, as segments: cuts the next one, and recognizes those that were uploaded.

use super::status::Session;
use crate::Server;
use rusd_backup::continuous::ArchiveError;
use rusd_backup::continuous::names::{Cut, Kind, Object, Position, Timeline};
use rusd_backup::continuous::segment::{SegmentHead, TimeSample};

/// A segment is due after this many bytes of writes, and ends after as many of users and roles.
pub const SEGMENT_BYTES: u64 = 8 << 20;
/// A clock that is at most this far behind the previous segment's is skew, and times do not
/// decrease. A larger step is kept, or one wrong clock would spoil all later times.
const SKEW_MS_MAX: i64 = 60_000;

/// Whether a segment is part of this member's history; `None` if that is not known. Valid only
/// after a linearizable read that began after the segment was listed.
pub fn judge(server: &Server, segment: &Object) -> Option<bool> {
    let Position { index, fingerprint } = segment.cut.position;
    server.state.with_feed(|feed| match index > feed.head().position.index {
        true => Some(false),
        false => feed.epoch(index).map(|own| own.nonce == fingerprint),
    })
}

/// Uploads a segment from `tip` to the applied entry `end`, or to an earlier one if it would take
/// too much memory. Returns its cut, and its size before compression.
pub async fn upload(
    server: &Server,
    session: &Session,
    timeline: Timeline,
    tip: Option<Cut>,
    end: TimeSample,
) -> Result<(Cut, u64), ArchiveError> {
    let (cut, head) = prepare(server, tip, end).ok_or(ArchiveError::HistoryLost)?;
    let from = tip.map_or(Position::START, |tip| tip.position);
    let object = Object::new(timeline, Kind::Segment(from), cut);
    let store = server.state.store();
    Ok((cut, session.run(move |archive, _| archive.upload_segment(&object, &head, &store)).await?))
}

fn prepare(server: &Server, tip: Option<Cut>, mut end: TimeSample) -> Option<(Cut, SegmentHead)> {
    let mut head = SegmentHead { after_revision: end.revision, ..SegmentHead::default() };
    if let Some(tip) = tip {
        let after = tip.position.index;
        let split = server.state.with_feed(|feed| feed.split(after, SEGMENT_BYTES as usize));
        if let Some((index, revision)) = split.filter(|(index, _)| *index < end.index) {
            let time_ms = server.continuous.times.lock().applied_ms(index).unwrap_or(end.time_ms);
            end = TimeSample { index, revision, time_ms: time_ms.min(end.time_ms), ..end };
        }
        if (0..SKEW_MS_MAX).contains(&tip.time_ms.saturating_sub(end.time_ms)) {
            end.time_ms = tip.time_ms + 1;
        }
        head.after_revision = tip.revision;
        head.changes = server.state.with_feed(|feed| feed.changes(after, end.index))?;
        head.times = server.continuous.times.lock().between(after, end);
    }
    let TimeSample { index, revision, time_ms, .. } = end;
    let epoch = server.state.with_feed(|feed| feed.epoch(index))?;
    let position = Position { index, fingerprint: epoch.nonce };
    Some((Cut { position, revision, time_ms, term_start: epoch.first_index }, head))
}
