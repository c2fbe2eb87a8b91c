//! Imports the database that etcd's leader has sent, record by record, as a snapshot that a running
//! member can install. It has no openraft membership.

use rusd_etcdfiles::bolt::read::{Database, Lock};
use rusd_etcdfiles::wal::{ConfState, RaftSnapshot};
use rusd_snapshot::contents::{self, Contents, ContentsError, MemberJson};
use rusd_snapshot::import::position;
use rusd_storage::cluster::Origin;
use rusd_storage::command::MemberRecord;
use rusd_storage::command::state::Image;
use rusd_storage::engine::Engine;
use rusd_storage::transfer::{Import, SnapshotPayload};
use rusd_storage::{LogPosition, StorageError};
use serde_json::Value;
use std::path::Path;

/// Why a snapshot can't be imported. The current state is unchanged.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum SnapshotError {
    #[error(transparent)]
    Contents(#[from] ContentsError),
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error("the snapshot has no valid position")]
    Position,
}

/// Builds the state before etcd's first entry.
///
/// # Errors
/// The disk fails.
pub fn empty_state(engine: &Engine) -> Result<SnapshotPayload, SnapshotError> {
    let image = Image { compact_revision: -1, ..Image::default() };
    finish(Import::begin(engine.clone())?, position(LogPosition::default()), image)
}

/// Imports the database at `path`, and blocks meanwhile. Also returns its position in rusd's log.
///
/// # Errors
/// The database is damaged, or the disk fails.
pub fn import_snapshot(
    engine: &Engine,
    path: &Path,
    snapshot: &RaftSnapshot,
) -> Result<(LogPosition, SnapshotPayload), SnapshotError> {
    let metadata = snapshot.metadata.as_ref().filter(|metadata| metadata.index <= u64::MAX / 2);
    let metadata = metadata.ok_or(SnapshotError::Position)?;
    let database = Database::open(path, Lock::Shared).map_err(ContentsError::from)?;
    let Contents { mut image, consistent_index, term, .. } = contents::read(&database)?;
    if !contents::has_revisions_left(&database, 0)? {
        return Err(ContentsError::NoRevisionLeft.into());
    }
    let mut at = LogPosition { term: metadata.term, index: metadata.index };
    if consistent_index > at.index {
        at = LogPosition { term, index: consistent_index };
    } else if let Some(ids) = &metadata.members {
        image.members = members(ids, &image.members, &snapshot.data);
    }
    let mut import = Import::begin(engine.clone())?;
    for record in contents::records(&database)? {
        import.record(&record?)?;
    }
    Ok((position(at), finish(import, position(at), image)?))
}

fn finish(import: Import, at: LogPosition, image: Image) -> Result<SnapshotPayload, SnapshotError> {
    let image = Image { origin: Origin::IMPORTED.number(), ..image };
    Ok(SnapshotPayload::Received(import.finish(at, image)?))
}

/// Lists the members that Raft counts. etcd 3.5 reads them from its v2 store, so the database of an
/// old cluster may lack members and promotions, or keep removed members.
fn members(ids: &ConfState, stored: &[MemberRecord], v2_store: &[u8]) -> Vec<MemberRecord> {
    let v2_store: Value = serde_json::from_slice(v2_store).unwrap_or_default();
    let record = |id: &u64| {
        let stored = || stored.iter().find(|member| member.id == *id).cloned();
        let record = v2_member(&v2_store, *id).or_else(stored).unwrap_or_default();
        MemberRecord { id: *id, is_learner: ids.learners.contains(id), ..record }
    };
    ids.voters.iter().chain(&ids.learners).map(record).collect()
}

fn v2_member(store: &Value, id: u64) -> Option<MemberRecord> {
    let read = |key: &str| -> Option<MemberJson> {
        let path =
            format!("/Root/Children/0/Children/members/Children/{id:x}/Children/{key}/Value");
        serde_json::from_str(store.pointer(&path)?.as_str()?).ok()
    };
    let peer_urls = read("raftAttributes")?.peer_urls;
    Some(MemberJson { peer_urls, ..read("attributes").unwrap_or_default() }.into())
}

#[test]
fn raft_and_the_v2_store_correct_the_members_of_the_database() {
    let stored =
        |id| MemberRecord { id, name: "db".into(), is_learner: true, ..Default::default() };
    let v2_store = br#"{"Root":{"Children":{"0":{"Children":{"members":{"Children":{"1f":
        {"Children":{"raftAttributes":{"Value":"{\"peerURLs\":[\"http://p\"]}"},
                     "attributes":{"Value":"{\"name\":\"v2\"}"}}}}}}}}}}"#;
    let ids = ConfState { voters: vec![1], learners: vec![0x1f] };
    let promoted = MemberRecord { is_learner: false, ..stored(1) };
    let missing =
        MemberRecord { name: "v2".into(), peer_urls: vec!["http://p".into()], ..stored(0x1f) };
    assert_eq!(members(&ids, &[stored(1), stored(2)], v2_store), [promoted, missing]);
}
