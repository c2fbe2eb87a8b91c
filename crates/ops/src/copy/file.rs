//! `--to=FILE`: writes the range as a snapshot. Its keys keep their revisions and leases.

use super::pairs::Pairs;
use super::side::each;
use super::source::Source;
use super::{BackupFiles, LeaseTtls, Step, Stop, counted, say};
use crate::kv::copy_record::real_ttl;
use crate::kv::range::KeyRange;
use crate::undo::progress::Progress;
use crate::undo::{ArchiveFailure, BackupKey};
use rusd_client::pb::KeyValue;
use rusd_gocompat::iec_bytes;
use std::collections::BTreeSet;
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
    source.connect().await?;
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
    let mut leases = BTreeSet::new();
    let mut progress = Progress::new("read");
    let mut written = 0;
    while let batch = pairs.next_batch(|_| true).await?
        && !batch.is_empty()
    {
        progress.step(batch.len() as u64);
        for kv in batch.into_iter().filter_map(|(kv, _)| kv) {
            let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
            leases.extend((lease != 0).then_some(lease));
            let key = BackupKey { key, value, create_revision, mod_revision, version, lease };
            writer.add(key).map_err(failed)?;
            written += 1;
        }
    }
    if written != count {
        return Err(Stop::Failed(format!("the source has {count} keys, but listed {written}")));
    }
    // This needs no history, so a compaction cannot make it begin again.
    let ttls = each(leases, async |id| Ok((id, real_ttl(source.lease_ttl(id).await?)))).await?;
    let leases = LeaseTtls::from_iter(ttls);
    let size = iec_bytes(writer.finish(revision, &leases).map_err(failed)?);
    let leases = counted(leases.len(), "lease");
    say(format_args!(
        "Wrote {} with {} and {leases}: {size}.",
        path.display(),
        counted(count, "key")
    ));
    Ok(())
}
