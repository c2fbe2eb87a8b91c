//! The data that the engine stores: Raft log entries and state frames.

use crate::types::LogPosition;
use bytes::Bytes;

/// One Raft log entry as the engine sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position of the entry in the log.
    pub position: LogPosition,
    /// The encoded payload.
    pub body: Bytes,
}

/// Id of a state frame, never reused. All parts of a run share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FrameId(pub u64);

/// What a state frame covers. Frames never overlap in log indexes, nor in revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// Position of the first entry that it covers, whether or not that entry changed anything.
    pub first: LogPosition,
    /// Position of the last entry that it covers. Once the frame is durable, the state is
    /// applied up to here.
    pub last: LogPosition,
    /// First main revision in the frame; 0 if it holds no key-value record.
    pub first_revision: i64,
    /// Last main revision in the frame; 0 if it holds no key-value record.
    pub last_revision: i64,
}

/// A state frame: a body that the engine doesn't interpret, and its span.
#[derive(Clone, Debug)]
pub struct StateFrame {
    /// The log positions and revisions that it covers.
    pub span: Span,
    /// The encoded units. The engine writes a body beyond [`super::FRAME_BYTES_MAX`] as a run.
    pub body: Bytes,
}

/// What the engine passes to the visitor during recovery.
#[derive(Clone, Debug)]
pub enum RecoveryEvent {
    /// A state frame.
    Frame(FrameId, StateFrame),
    /// The visitor must discard everything so far; all valid frames follow.
    Reset,
}

/// What `open` recovered, besides the state frames passed to the visitor.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The last saved vote, as it was given to `save_vote`.
    pub vote: Option<Bytes>,
    /// The floor: all entries up to this position were purged.
    pub purged: Option<LogPosition>,
    /// Position of the last log entry, or `purged` when the log is empty.
    pub last: Option<LogPosition>,
    /// The newest commit position that is known to be durable; never beyond `last`.
    pub committed: Option<LogPosition>,
}
