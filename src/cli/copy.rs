//! The backups that `rusd copy` reads and writes. `rusd-ops` does not know their formats.

use super::archive::{Reader, backup_key, on_thread, target};
use super::records::warn_of_unapplied_entries;
use rusd_backup::continuous::target::Resolved;
use rusd_backup::inspect::unapplied_by_etcd;
use rusd_backup::keys;
use rusd_backup::range_snapshot::RangeSnapshot;
use rusd_ops::copy::{BackupFiles, LeaseTtls, SnapshotWriter};
use rusd_ops::undo::{ArchiveFailure, ArchiveTarget, Backup, BackupKey, RecordsLocation};
use rusd_storage::KeyValue;
use std::path::Path;

pub struct Files;

impl BackupFiles for Files {
    fn open(
        &self,
        location: &RecordsLocation,
        at: &ArchiveTarget,
        key: &[u8],
        end: &[u8],
    ) -> Result<(Backup, LeaseTtls), ArchiveFailure> {
        let (found, leases) = match (location, at) {
            (RecordsLocation::Snapshot(_), ArchiveTarget::Time(_)) => {
                return Err("a snapshot has no times".into());
            }
            (RecordsLocation::Snapshot(path), ArchiveTarget::Latest) => {
                let (found, leases) = keys::find_with_leases(path, key, end, 0)?;
                check_complete(path, &found)?;
                (found, leases)
            }
            (RecordsLocation::Snapshot(path), ArchiveTarget::Revision(revision)) => {
                keys::find_with_leases(path, key, end, *revision)?
            }
            (RecordsLocation::Backup(options), at) => {
                let target = target(at)?;
                let mut reader = Reader::open(options, None)?;
                let scratch = reader.choose_scratch();
                let recovered = on_thread(|| {
                    let Resolved { window, point, .. } = reader.resolve(target)?;
                    reader.recover(&window, point, &scratch)
                })?;
                (recovered.keys(key, end, &scratch)?, recovered.image.leases)
            }
        };
        warn_of_unapplied_entries(found.to_apply);
        let keys = Box::new(found.keys.map(|kv| Ok(backup_key(kv?))));
        let ttls = leases.iter().map(|lease| (lease.id, lease.ttl_secs)).collect();
        Ok((Backup { revision: found.revision, keys }, ttls))
    }

    fn create(&self, path: &Path) -> Result<Box<dyn SnapshotWriter>, ArchiveFailure> {
        Ok(Box::new(Writer(RangeSnapshot::create(path)?)))
    }
}

/// Refuses a data directory whose write-ahead log may have acknowledged writes that `found` lacks.
fn check_complete(path: &Path, found: &keys::FoundKeys) -> Result<(), ArchiveFailure> {
    let problem = match unapplied_by_etcd(path).map(|entries| entries + found.to_apply) {
        Ok(0) => return Ok(()),
        Ok(entries) => format!(
            "the member was not stopped cleanly, and its write-ahead log has {entries} more \
             entries. Start it and stop it again, or copy from it while it runs"
        ),
        Err(error) => format!("its write-ahead log may have further writes: {error}"),
    };
    Err(format!("{problem}. To copy without those, add --at-revision={}", found.revision).into())
}

struct Writer(RangeSnapshot);

impl SnapshotWriter for Writer {
    fn add(&mut self, key: BackupKey) -> Result<(), ArchiveFailure> {
        let BackupKey { key, value, create_revision, mod_revision, version, lease } = key;
        let (key, value) = (key.into(), value.into());
        Ok(self.0.add(KeyValue { key, value, create_revision, mod_revision, version, lease })?)
    }

    fn finish(self: Box<Self>, revision: i64, leases: &LeaseTtls) -> Result<u64, ArchiveFailure> {
        Ok(self.0.finish(revision, leases.iter().map(|(id, ttl)| (*id, *ttl)))?)
    }
}
