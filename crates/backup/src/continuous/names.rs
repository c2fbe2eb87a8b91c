//! Object names. They hold all metadata, so a listing shows what can be restored, without a key.
//!
//! ```text
//! TIMELINE/base/CUT_KEYID
//! TIMELINE/log/CUT_PREVIOUSPOSITION
//! TIMELINE/verified/CUT     the base with that cut has passed a verification
//! TIMELINE/intact/CUT       and that verification has found damage before it
//!
//! CUT: POSITION_REVISION_TIME_TERMSTART     POSITION: INDEX-FINGERPRINT
//! ```
//!
//! Indexes have a fixed width, so a listing can start after one. Times are Unix milliseconds.

use super::bucket::Listed;
use std::fmt;

/// The id of a timeline: the backups of one cluster incarnation. Its upper half is the lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timeline(pub u64);

impl Timeline {
    /// A new timeline. The `lineage` is only a hint at which cluster might continue it.
    pub fn random(lineage: u32) -> Self {
        Self(u64::from(lineage) << 32 | u64::from(rand::random::<u32>().max(1)))
    }

    /// The lineage that it was created with.
    pub fn lineage(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// The inverse of `Display`.
    pub fn parse(text: &str) -> Option<Self> {
        let timeline = Self(u64::from_str_radix(text, 16).ok()?);
        (timeline.to_string() == text).then_some(timeline)
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A log index in one particular history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The log index.
    pub index: u64,
    /// Identifies the history: see `rusd_storage::feed`.
    pub fingerprint: u64,
}

impl Position {
    /// What precedes the first segment of a timeline, and the first after a gap.
    pub const START: Self = Self { index: 0, fingerprint: 0 };

    /// The prefix of the names at an index.
    pub fn prefix(index: u64) -> String {
        format!("{index:020}")
    }

    fn parse(text: &str) -> Option<Self> {
        let (index, fingerprint) = text.split_once('-')?;
        let fingerprint = u64::from_str_radix(fingerprint, 16).ok()?;
        Some(Self { index: index.parse().ok()?, fingerprint })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", Self::prefix(self.index), self.fingerprint)
    }
}

/// The state that an object ends with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cut {
    /// The last entry.
    pub position: Position,
    /// The revision after it.
    pub revision: i64,
    /// When that was the current state, by the uploader's clock.
    pub time_ms: i64,
    /// The first index of the last entry's term.
    pub term_start: u64,
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}_{}", self.position, self.revision, self.time_ms, self.term_start)
    }
}

/// What an object is, with the rest of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A whole state, encrypted with this key.
    Base(u64),
    /// The changes since this position.
    Segment(Position),
    /// Records that the base with this cut was verified. It is written once.
    Verified,
}

/// An object of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object {
    /// Its timeline.
    pub timeline: Timeline,
    /// Its kind.
    pub kind: Kind,
    /// Where it ends.
    pub cut: Cut,
    /// Its size; 0 before it is uploaded.
    pub bytes: u64,
    /// When it was uploaded, by the store's clock; 0 before.
    pub modified_ms: i64,
}

impl Object {
    /// An object that is not uploaded yet.
    pub fn new(timeline: Timeline, kind: Kind, cut: Cut) -> Self {
        Self { timeline, kind, cut, bytes: 0, modified_ms: 0 }
    }

    /// The name, relative to the backup URL.
    pub fn name(&self) -> String {
        let Self { timeline, cut, .. } = self;
        match self.kind {
            Kind::Base(key) => format!("{timeline}/base/{cut}_{key:016x}"),
            Kind::Segment(from) => format!("{timeline}/log/{cut}_{from}"),
            Kind::Verified => format!("{timeline}/verified/{cut}"),
        }
    }

    /// The position that it continues from.
    pub fn from(&self) -> Position {
        if let Kind::Segment(from) = self.kind { from } else { self.cut.position }
    }

    pub(super) fn listed(&self) -> Listed {
        Listed { name: self.name(), bytes: self.bytes, modified_ms: self.modified_ms }
    }

    /// Parses a listed object; `None` if rusd has not written that name.
    pub(super) fn parse(listed: &Listed) -> Option<Self> {
        let number = |text: &str| text.parse::<i64>().ok().filter(|number| *number >= 0);
        let parts: Vec<&str> = listed.name.split(['/', '_']).collect();
        let [_, directory, position, revision, time, term_start, ref rest @ ..] = parts[..] else {
            return None;
        };
        let kind = match (directory, rest) {
            ("base", [key]) => Kind::Base(u64::from_str_radix(key, 16).ok()?),
            ("log", [from]) => Kind::Segment(Position::parse(from)?),
            ("verified", []) => Kind::Verified,
            _ => return None,
        };
        let position = Position::parse(position)?;
        let term_start = term_start.parse().ok().filter(|start| *start <= position.index)?;
        let cut = Cut { position, revision: number(revision)?, time_ms: number(time)?, term_start };
        let (bytes, modified_ms) = (listed.bytes, listed.modified_ms);
        let object = Self { timeline: Timeline::parse(parts[0])?, kind, cut, bytes, modified_ms };
        (object.name() == listed.name && object.from().index <= position.index).then_some(object)
    }
}
