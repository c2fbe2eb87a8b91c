//! `etcdutl migrate`: changes the storage version of a stopped etcd's data dir.
//!
//! From 3.5 to 3.7 there is one difference: since 3.6 the database records its storage version.
//! These versions understand all of each other's log entries, so the WAL is unchanged.

use super::rewrite::{LockTimeout, RewriteError, lock, rewrite};
use rusd_etcdfiles::bolt::read::{Database, ReadError};
use rusd_etcdfiles::schema;
use rusd_etcdfiles::wal::{Log, WalError};
use rusd_identity as identity;
use rusd_snapshot::contents::ContentsError;
use rusd_storage::layout;
use std::path::Path;

/// A major and a minor version.
type Version = (i64, i64);

/// The first version that records its storage version.
const FIRST_VERSIONED: Version = (3, 6);
/// The only earlier version that is supported. It is recognized by the term, which it was the first
/// to store.
const UNVERSIONED: Version = (3, 5);
/// The newest known version.
const LAST: Version = (3, 7);

/// Why a migration failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum MigrateError {
    #[error("this is a rusd data dir, which etcd cannot read. Convert it with `rusd to-etcd`")]
    OfRusd,
    #[error("missing term information")]
    Unknown,
    #[error("cannot create migration plan: {0}")]
    Plan(String),
    #[error(transparent)]
    Rewrite(#[from] RewriteError),
    #[error(transparent)]
    Contents(#[from] ContentsError),
    #[error("failed to read wal: {0}")]
    Log(#[from] WalError),
}

impl From<ReadError> for MigrateError {
    fn from(error: ReadError) -> Self {
        Self::Rewrite(error.into())
    }
}

/// Changes the storage version. `forced` does so even without a migration path.
///
/// # Errors
/// There is no migration path, the data is in use, or the disk fails.
pub fn run(
    data_dir: &Path,
    target: Version,
    forced: bool,
    lock_timeout: LockTimeout,
) -> Result<(), MigrateError> {
    let member = data_dir.join(layout::MEMBER);
    let path = member.join("snap/db");
    if identity::exists(&member) && !identity::holds_etcd(&member) {
        return Err(MigrateError::OfRusd);
    }
    let database = lock(&path, lock_timeout)?;
    let current = current(&database)?;
    if current == target {
        tracing::info!(
            storage_version = format!("{}.{}", target.0, target.1),
            "storage version up-to-date"
        );
        return Ok(());
    }
    Log::open(&member.join("wal"))?;
    match check(current, target) {
        Err(message) if !forced => return Err(MigrateError::Plan(message)),
        Err(error) => tracing::warn!(%error, "normal migrate failed, trying with force"),
        Ok(()) => {}
    }
    let text = format!("{}.{}.0", target.0, target.1);
    rewrite(&path, &database, Some((target >= FIRST_VERSIONED).then_some(text.as_str())))?;
    tracing::info!(new_storage_version = text, "updated storage version");
    Ok(())
}

fn current(database: &Database) -> Result<Version, MigrateError> {
    let meta =
        database.bucket(schema::META)?.ok_or_else(|| ContentsError::Missing("meta".into()))?;
    if let Some(text) = meta.get(schema::STORAGE_VERSION)? {
        let text = String::from_utf8_lossy(&text).into_owned();
        let mut numbers = text.split('.').map(str::parse);
        let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else {
            return Err(MigrateError::Unknown);
        };
        return Ok((major, minor));
    }
    let term = meta.get(schema::TERM)?.and_then(|term| schema::number(&term)).unwrap_or_default();
    if term == 0 { Err(MigrateError::Unknown) } else { Ok(UNVERSIONED) }
}

/// Checks that all intermediate versions are known. The error names the first that isn't.
fn check(current: Version, target: Version) -> Result<(), String> {
    if current.0 != target.0 {
        return Err("changing major storage version is not supported".into());
    }
    // Each step is identified by the higher of its two versions.
    let unknown = match current < target {
        true => (current.1 + 1..=target.1).find(|minor| (target.0, *minor) > LAST),
        false => (current > LAST).then_some(current.1),
    };
    unknown
        .map_or(Ok(()), |minor| Err(format!("version \"{}.{minor}.0\" is not supported", target.0)))
}

#[test]
fn known_versions_can_be_migrated() {
    for (current, target, message) in [
        ((3, 5), (3, 7), None),
        ((3, 7), (3, 5), None),
        ((3, 7), (3, 9), Some("version \"3.8.0\" is not supported")),
        ((3, 8), (3, 7), Some("version \"3.8.0\" is not supported")),
        ((3, 7), (4, 0), Some("changing major storage version is not supported")),
    ] {
        assert_eq!(check(current, target).err().as_deref(), message, "{current:?} to {target:?}");
    }
}
