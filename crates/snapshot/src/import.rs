//! Import: fills a member's store from etcd databases.
//!
//! etcd's log indexes are shifted by a large offset. rusd's store counts every revision as an entry
//! below the applied position, and after `etcdutl snapshot restore` that position is 1 to 5 while
//! there may be millions of revisions. The offset is fixed and the same on all members, so members
//! that import their parts of one log agree. Clients see it only in `endpoint status`.
//! `to_etcd/numbering.rs` decides whether it stays on the way back.

use super::contents::{self, ContentsError};
use rusd_etcdfiles::bolt::read::Database;
use rusd_storage::cluster::{IMPORTS_BEGIN, Origin};
use rusd_storage::command::MemberRecord;
use rusd_storage::command::state::{
    Image, LogPosition as StoredPosition, Membership, Node, StoredMembership, Voters,
};
use rusd_storage::raft::{self, Import};
use rusd_storage::{KeyValue, LogPosition, Record, Revision, StorageError};
use std::time::{Duration, Instant};

/// The store's memory budget for values during an import. Small, because the index is being built
/// too.
pub const MEMORY_BYTES: u64 = 64 << 20;
/// How often a long import logs its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Maps an etcd log position to rusd's log, which counts from 0.
pub fn position(etcd_position: LogPosition) -> LogPosition {
    LogPosition { term: etcd_position.term, index: etcd_position.index + IMPORTS_BEGIN - 1 }
}

/// Returns the options for a store that is closed right after its import.
pub fn options() -> raft::Options {
    raft::Options { memory_bytes: MEMORY_BYTES, ..raft::Options::default() }
}

/// Discards apply results: an import has no waiters.
pub struct NullSink;

impl raft::ResultSink for NullSink {
    fn applied(&self, _: u64, _: u64, _: LogPosition, _: rusd_storage::command::ApplyResult) {}
    fn advanced(&self, _: LogPosition) {}
}

/// Adds openraft's membership, derived from the member records, and marks the state as imported.
pub fn with_membership(image: Image, at: LogPosition) -> Image {
    let voters = image
        .members
        .iter()
        .filter(|member| member.role().has_vote())
        .map(|member| member.id)
        .collect();
    let node = |member: &MemberRecord| Node { id: member.id, peer_urls: member.peer_urls.clone() };
    let membership = Membership {
        configs: vec![Voters { ids: voters }],
        nodes: image.members.iter().map(node).collect(),
    };
    let log_position = Some(StoredPosition { term: at.term, index: at.index });
    let membership = Some(StoredMembership { log_position, membership: Some(membership) });
    Image { membership, origin: Origin::IMPORTED.number(), ..image }
}

/// Adds all records newer than those already imported. The database's compact revision must be at
/// or below the import's revision, or changes could be missed.
pub fn add_records(import: &mut Import, database: &Database) -> Result<(), AddError> {
    if !contents::has_revisions_left(database, 0)? {
        return Err(ContentsError::NoRevisionLeft.into());
    }
    let (mut last_logged, mut count) = (Instant::now(), 0u64);
    for record in contents::records_from(database, import.revision() + 1)? {
        import.record(&record?)?;
        count += 1;
        if last_logged.elapsed() > PROGRESS_INTERVAL {
            tracing::info!(records = count, revision = import.revision(), "importing");
            last_logged = Instant::now();
        }
    }
    Ok(())
}

/// Why records can't be imported.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum AddError {
    #[error(transparent)]
    Contents(#[from] ContentsError),
    #[error(transparent)]
    Store(#[from] StorageError),
}

/// Builds the record for a revision without a key: an empty put, as in etcd. It is included in
/// hashes, so it must be kept.
pub fn placeholder_record(revision: i64) -> Record {
    Record { revision: Revision::new(revision, 0), tombstone: false, kv: KeyValue::default() }
}
