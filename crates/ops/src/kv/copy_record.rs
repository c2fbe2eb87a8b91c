//! The copier's bookkeeping on the target. It exists from the first write until the copy is
//! finished, and is never copied itself.
//!
//! | key below `rusd.copy/` | value |
//! |---|---|
//! | `owner/PREFIX` | nothing. Only the copier that wrote this key last may write. |
//! | `record/PREFIX` | the [`Record`] |
//! | `work/ID/lease/LEASE` | what stands for a lease of the source: see `copy/leases.rs` |
//! | `work/ID/padding` | nothing. It is written to use up revisions: see `copy/revisions.rs`. |

use super::range::KeyRange;
use chrono::{DateTime, SecondsFormat};
use prost::Message;
use rusd_client::pb::KeyValue;
use rusd_gocompat::quote;

pub const BOOKKEEPING: &[u8] = b"rusd.copy/";
pub const RECORDS: &[u8] = b"rusd.copy/record/";
/// A lease that must not expire gets this TTL plus the real one, so that a copy of a mirror can
/// recover that.
pub const STAND_IN_TTL_SECS: i64 = 4_000_000_000;

/// How far a copy has come. Mirrors keep it across upgrades, so its tags never change.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    /// A random number, which names the copy's other keys.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The source's cluster ID; 0 for a backup.
    #[prost(fixed64, tag = "2")]
    pub source_id: u64,
    /// Each key that the source has not changed after this revision is on the target. It is 0
    /// until the first pass is complete.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// Whether the target also has nothing newer, and so equals the source at that revision.
    #[prost(bool, tag = "4")]
    pub is_exact: bool,
    /// The target has all that the source had acknowledged at this time, in Unix milliseconds of
    /// the copier's clock.
    #[prost(int64, tag = "5")]
    pub time_ms: i64,
    /// The highest revision that was seen at the source.
    #[prost(int64, tag = "6")]
    pub issued: i64,
    /// Every key of the range has a higher revision than this on the target.
    #[prost(int64, tag = "7")]
    pub floor: i64,
    /// The source revision at which an unfinished pass began, or 0.
    #[prost(int64, tag = "8")]
    pub pass_revision: i64,
    /// The key at which that pass continues.
    #[prost(bytes = "vec", tag = "9")]
    pub pass_key: Vec<u8>,
    /// Whether keys may be attached to leases that expire.
    #[prost(bool, tag = "10")]
    pub has_real_leases: bool,
    /// A key that someone else has changed on the target.
    #[prost(bytes = "vec", tag = "11")]
    pub foreign_key: Vec<u8>,
    /// The key of the newest put that was copied, and its revision at the source.
    #[prost(bytes = "vec", tag = "12")]
    pub newest_key: Vec<u8>,
    #[prost(int64, tag = "13")]
    pub newest_revision: i64,
    /// An index of the source's Raft log, and its revision at that index; 0 if unknown.
    #[prost(uint64, tag = "14")]
    pub log_index: u64,
    #[prost(int64, tag = "15")]
    pub log_revision: i64,
    /// The target's revision after the last raise. The range is compacted there.
    #[prost(int64, tag = "16")]
    pub raised: i64,
    /// Whether that compaction is left to the operator.
    #[prost(bool, tag = "17")]
    pub needs_compaction: bool,
    /// The incarnation of a source that is rusd, or 0.
    #[prost(fixed64, tag = "18")]
    pub incarnation: u64,
    /// The highest revision that was seen in another history of the source.
    #[prost(int64, tag = "19")]
    pub other_issued: i64,
    /// The size of the largest value that was copied.
    #[prost(uint64, tag = "20")]
    pub largest_bytes: u64,
    /// If the source is a mirror itself: the IDs of the clusters that its keys came through.
    #[prost(fixed64, repeated, tag = "21")]
    pub upstream: Vec<u64>,
}

/// A key below [`RECORDS`] with another value.
#[derive(Debug, thiserror::Error)]
#[error("the key {0} is not a copier's record")]
pub struct NotARecord(String);

impl Record {
    pub fn read(kv: &KeyValue) -> Result<Self, NotARecord> {
        Self::decode(&kv.value[..]).map_err(|_| NotARecord(quote(&kv.key)))
    }

    /// The prefix of the copy's other keys.
    pub fn work_prefix(&self) -> Vec<u8> {
        [BOOKKEEPING, format!("work/{:016x}/", self.id).as_bytes()].concat()
    }

    /// Whether the source is a cluster. A backup may be restored into a range that clients use.
    pub fn is_mirror(&self) -> bool {
        self.source_id != 0
    }

    /// The highest revision that a client may know from the source.
    pub fn highest(&self) -> i64 {
        self.issued.max(self.other_issued)
    }

    /// Whether this version of a source's key has been copied.
    pub fn covers(&self, kv: &KeyValue) -> bool {
        kv.mod_revision <= self.revision
            || (kv.key < self.pass_key && kv.mod_revision <= self.pass_revision)
    }

    /// Notes a put that is being copied.
    pub fn note_put(&mut self, kv: &KeyValue) {
        self.largest_bytes = self.largest_bytes.max(kv.value.len() as u64);
        self.issued = self.issued.max(kv.mod_revision);
        if kv.mod_revision > self.newest_revision {
            self.newest_key.clone_from(&kv.key);
            self.newest_revision = kv.mod_revision;
        }
    }

    /// Describes which state of the source the target has.
    pub fn state(&self) -> String {
        let time = DateTime::from_timestamp_millis(self.time_ms).unwrap_or_default();
        let time = time.to_rfc3339_opts(SecondsFormat::Secs, true);
        match self.revision {
            0 => "an incomplete first copy".into(),
            revision if self.is_exact => format!("the source's revision {revision}, as of {time}"),
            revision => format!(
                "the source's revision {revision}, as of {time}, with some later changes but not all"
            ),
        }
    }
}

/// The prefix that a key below [`RECORDS`] describes, unless clients may be using that range.
pub fn mirror_prefix(kv: &KeyValue) -> Option<&[u8]> {
    let record = Record::read(kv).ok()?;
    kv.key.strip_prefix(RECORDS).filter(|_| record.is_mirror() && record.foreign_key.is_empty())
}

/// What `rusd status` says of a key below [`RECORDS`].
pub fn describe_record(kv: &KeyValue) -> Option<String> {
    let keys = KeyRange::prefixed(kv.key.strip_prefix(RECORDS)?).described;
    Some(format!(
        "This cluster is the target of `rusd copy` for {keys}, and has {}. Clients must not write \
         there until --cut-over, --promote or --abandon ends the copy.",
        Record::read(kv).ok()?.state()
    ))
}

pub fn record_key(prefix: &[u8]) -> Vec<u8> {
    [RECORDS, prefix].concat()
}

pub fn owner_key(prefix: &[u8]) -> Vec<u8> {
    [BOOKKEEPING, b"owner/", prefix].concat()
}

/// The TTL that a lease stands for.
pub fn real_ttl(granted_secs: i64) -> i64 {
    if granted_secs > STAND_IN_TTL_SECS { granted_secs - STAND_IN_TTL_SECS } else { granted_secs }
}
