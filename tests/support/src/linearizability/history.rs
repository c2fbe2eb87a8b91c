//! History types: a record of each operation with the interval in which it may have taken effect,
//! and the log of all changes as the store reports them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::RangeInclusive;

/// The value of a key with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The value.
    pub value: String,
    /// Main revision of the put that created the key.
    pub create_revision: i64,
    /// Main revision of the last change.
    pub mod_revision: i64,
    /// Number of puts since the key was created.
    pub version: i64,
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Compare {
    /// The last change of the key has this revision. `believed` is the value that the client thinks
    /// it has. 0 and `None` stand for a missing key.
    ModRevision { key: String, revision: i64, believed: Option<String> },
    /// The key has this value.
    Value { key: String, value: String },
    /// The key exists, or doesn't.
    Exists { key: String, exists: bool },
}

/// An operation of a transaction, or a plain write. All values of a run are unique, so that a
/// change can be traced to its operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Puts a unique value.
    Put { key: String, value: String },
    /// Deletes the key `from`, or all keys in `from..to`, and asks for the previous values.
    Delete { from: String, to: Option<String> },
    /// Deletes all keys in `from..to`, and asks only for their number.
    Clear { from: String, to: String },
    /// Reads one key.
    Get { key: String },
    /// Reads one key at an earlier revision. If that is compacted, the whole transaction fails. It
    /// is always the last operation of the branch `success`.
    GetPast { key: String, revision: i64 },
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// A transaction. If `plain`, it is sent as a single put or delete instead.
    Write { plain: bool, compares: Vec<Compare>, success: Vec<Op>, failure: Vec<Op> },
    /// Reads `from..to`, at `revision` unless that is 0. A `serializable` read may return old data.
    Range { from: String, to: String, revision: i64, serializable: bool, limit: i64 },
    /// Compacts the history before `revision`.
    Compact { revision: i64, physical: bool },
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// The previous value of the key.
    Put(Option<Version>),
    /// The keys deleted.
    Deleted(Vec<(String, Version)>),
    /// The number of deleted keys.
    Cleared(usize),
    /// The value that was read.
    Got(Option<Version>),
    /// The earlier revision could be read. Its value is checked only for a [`Call::Range`].
    GotPast,
}

/// The server's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// A transaction or write was applied. `revision` is that of the header.
    Wrote { revision: i64, succeeded: bool, done: Vec<OpResult> },
    /// The keys at the requested revision, or at that of the header.
    Read { header: i64, kvs: Vec<(String, Version)>, count: i64, more: bool },
    /// A compaction was applied.
    CompactedTo { header: i64 },
    /// The requested revision is compacted, so the request has no effect.
    Compacted,
    /// The operation was refused before it was tried, so it has no effect; or a read has failed.
    Refused,
    /// The call timed out or its connection broke. It may take effect once at any later
    /// time, or never.
    Unknown,
}

impl Response {
    /// The revision of the header, which is the member's at that time.
    pub fn header(&self) -> Option<i64> {
        match self {
            Self::Wrote { revision: header, .. }
            | Self::Read { header, .. }
            | Self::CompactedTo { header } => Some(*header),
            Self::Compacted | Self::Refused | Self::Unknown => None,
        }
    }

    /// Whether the response reports a change.
    pub fn changed(&self) -> bool {
        let changes = |done: &OpResult| match done {
            OpResult::Put(_) => true,
            OpResult::Deleted(keys) => !keys.is_empty(),
            OpResult::Cleared(count) => *count > 0,
            OpResult::Got(_) | OpResult::GotPast => false,
        };
        matches!(self, Self::Wrote { done, .. } if done.iter().any(changes))
    }
}

/// One operation. All times are microseconds of one monotonic clock.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Number of the client. A client runs one operation at a time.
    pub client: usize,
    /// The voter that has responded, if that is known.
    pub member: Option<usize>,
    /// When the request was sent.
    pub start: u64,
    /// When the response arrived; `u64::MAX` for `Unknown`.
    pub end: u64,
    /// The request.
    pub call: Call,
    /// The response.
    pub answer: Response,
}

/// One change of a key: its new version, or its deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: String,
    /// `None` for a deletion.
    pub now: Option<Version>,
}

/// All keys with their versions at one revision.
pub type State = BTreeMap<String, Version>;

/// The complete log of one incarnation of a cluster: a state, and the changes after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// The revision of `base`.
    pub start: i64,
    /// The keys at `start`.
    pub base: State,
    /// Each later revision with its changes, in ascending order.
    pub revisions: Vec<(i64, Vec<Change>)>,
    /// The last revision that is known.
    pub end: i64,
    /// Only these revisions may lack changes, as after a raise of the revision.
    pub gaps: Vec<RangeInclusive<i64>>,
}

impl Log {
    /// The log of a store that began empty.
    pub fn new(revisions: impl IntoIterator<Item = (i64, Vec<Change>)>) -> Self {
        let revisions = Vec::from_iter(revisions);
        let end = revisions.last().map_or(1, |(revision, _)| *revision);
        Self { start: 1, base: State::new(), revisions, end, gaps: Vec::new() }
    }

    /// The changes of a revision; empty outside the log.
    pub fn at(&self, revision: i64) -> &[Change] {
        let place = self.revisions.binary_search_by_key(&revision, |(revision, _)| *revision);
        place.map_or(&[], |place| &self.revisions[place].1)
    }

    /// How many of the revisions are not above this one.
    pub fn count_until(&self, revision: i64) -> usize {
        self.revisions.partition_point(|(other, _)| *other <= revision)
    }

    /// The number of each revision.
    pub fn numbers(&self) -> impl Iterator<Item = i64> {
        self.revisions.iter().map(|(revision, _)| *revision)
    }
}

/// Writes a history with one operation per line, for the file that is kept after a failure.
pub fn render(operations: &[Operation], log: &Log) -> String {
    let mut text = String::new();
    for operation in operations {
        let end =
            if operation.end == u64::MAX { "never".into() } else { operation.end.to_string() };
        let _ = writeln!(
            text,
            "{:>10}..{end:<10} client {} member {:?} {:?} -> {:?}",
            operation.start, operation.client, operation.member, operation.call, operation.answer
        );
    }
    let _ = writeln!(text, "base {} {:?}", log.start, log.base);
    for (revision, changes) in &log.revisions {
        let _ = writeln!(text, "log {revision} {changes:?}");
    }
    text
}
