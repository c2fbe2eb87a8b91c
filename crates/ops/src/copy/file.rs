//! `--to=FILE`: writes the range as a snapshot. Its keys keep their revisions and leases.

use super::pairs::Pairs;
use super::source::Source;
use super::{BackupFiles, LeaseTtls, Step, Stop, counted, say};
use crate::undo::cli::KeyRange;
use crate::undo::progress::Progress;
use crate::undo::{ArchiveFailure, BackupKey};
use rusd_client::pb::KeyValue;
use rusd_gocompat::iec_bytes;
use std::path::Path;

pub async fn write(
    source: &Source<'_>,
    keys: &KeyRange,
    path: &Path,
    files: &dyn BackupFiles,
    is_dry_run: bool,
) -> Step {
    let failed =
        |error: ArchiveFailure| Stop::Failed(format!("cannot write {}: {error}", path.display()));
    let revision = source.revision().await?;
    let count = source.count(revision).await?;
    say(format_args!("Copy of {}", keys.described));
    say(format_args!("  from {}: {} at revision {revision}", source.name(), counted(count, "key")));
    say("Users, roles, passwords and limits are not copied.");
    if count == 0 {
        // An empty file would replace the last good backup, and report success.
        return Err(Stop::Refused("the source has no such keys, so no file was written".into()));
    }
    if is_dry_run {
        return Ok(());
    }
    let mut writer = files.create(path).map_err(failed)?;
    let mut pairs = Pairs::new(source, revision, None, &keys.key)?;
    let mut leases = LeaseTtls::new();
    let mut progress = Progress::new("read");
    let mut written = 0;
    while let batch = pairs.next_batch(0).await?
        && !batch.is_empty()
    {
        progress.step(batch.len() as u64);
        for kv in batch.into_iter().filter_map(|(kv, _)| kv) {
            let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
            if lease != 0 && !leases.contains_key(&lease) {
                leases.insert(lease, source.lease_ttl(lease).await?);
            }
            let key = BackupKey { key, value, create_revision, mod_revision, version, lease };
            writer.add(key).map_err(failed)?;
            written += 1;
        }
    }
    if written != count {
        return Err(Stop::Failed(format!("the source has {count} keys, but listed {written}")));
    }
    let size = iec_bytes(writer.finish(revision, &leases).map_err(failed)?);
    let leases = counted(leases.len(), "lease");
    say(format_args!(
        "Wrote {} with {} and {leases}: {size}.",
        path.display(),
        counted(count, "key")
    ));
    Ok(())
}
