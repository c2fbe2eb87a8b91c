//! Notices a source that was restored from a backup, or replaced by another cluster. Its changes
//! are no longer those that follow the target's state. Mirroring it would destroy the only copy of
//! what it has lost.
//!
//! A cluster that is started with the same flags gets the same ID, and may have passed the old
//! revision by the time that the copier returns. So several things must fit:
//!
//! | evidence | catches |
//! |---|---|
//! | the cluster ID | another cluster |
//! | the revision and the Raft index never fall | a young or restored cluster |
//! | the last put and the number of keys, at the record's revision | one that has caught up |
//! | after a compaction: each revision took a log entry | a restore with `--bump-revision` |
//! | after a compaction: the old keys of both sides | lost deletions, and an emptied range |

use super::pairs::Pairs;
use super::record::Record;
use super::side::{Side, check_header};
use super::source::Source;
use super::target::Target;
use super::{Step, Stop, replaced};
use rusd_gocompat::quote;

/// A member reads its index and its revision at slightly different times.
const REVISION_TOLERANCE: i64 = 500;
/// rusd adds 2^32 to the index when it restores a snapshot or takes over etcd's data.
const INDEX_JUMP: u64 = 1 << 31;
const STATUS_ATTEMPTS: u32 = 20;

/// Notes where the source's log is.
pub async fn note_log_position(source: &Side<'_>, record: &mut Record) -> Step {
    // An index that has fallen is evidence for the next check, and must not be overwritten.
    if let Some(status) = source.status().await?
        && status.raft_applied_index > record.log_index
    {
        record.log_index = status.raft_applied_index;
        record.log_revision = status.header.unwrap_or_default().revision;
    }
    Ok(())
}

/// Checks that the source continues the history of the record. Returns whether it still has all
/// changes after the record's revision.
pub async fn check(source: &Source<'_>, target: &Target<'_>) -> Step<bool> {
    let Some(side) = source.live() else { return Ok(false) };
    let record = &target.record;
    let header = side.header().await?;
    check_header(record.source_id, record.issued, header)?;
    if record.revision == 0 {
        return Ok(false);
    }
    let index = if record.log_index > 0 { current_index(side).await? } else { None };
    if let Some(index) = index.filter(|index| *index < record.log_index) {
        return replaced(format!("its Raft index fell from {} to {index}", record.log_index));
    }
    let has_history = match check_history(side, target).await {
        Ok(true) if record.is_exact => return Ok(true),
        Ok(is_confirmed) => Some(is_confirmed),
        Err(Stop::Compacted) => None,
        Err(stop) => return Err(stop),
    };
    if let Some(entries) = index.map(|index| index - record.log_index) {
        let revisions = header.revision - record.log_revision;
        let has_jumped =
            has_history.is_none() && revisions > entries.cast_signed() + REVISION_TOLERANCE;
        if entries >= INDEX_JUMP || has_jumped {
            return replaced(format!(
                "it claims {revisions} revisions in {entries} log entries. A `rusd copy` into the \
                 source can also have raised its revision"
            ));
        }
    }
    if has_history != Some(true) {
        check_survivors(source, header.revision, target).await?;
    }
    Ok(has_history.is_some())
}

/// The Raft index of a member that has served a linearizable read, and so is current.
async fn current_index(source: &Side<'_>) -> Step<Option<u64>> {
    // A proxy may send each request to another member.
    for _ in 0..STATUS_ATTEMPTS {
        let member_id = source.header().await?.member_id;
        let Some(status) = source.status().await? else { break };
        if status.header.unwrap_or_default().member_id == member_id {
            return Ok(Some(status.raft_index.max(status.raft_applied_index)));
        }
    }
    Ok(None)
}

/// Compares the source's history with what was copied. Returns false if that proves nothing.
async fn check_history(source: &Side<'_>, target: &Target<'_>) -> Step<bool> {
    let record = &target.record;
    let (key, revision) = (&record.newest_key, record.revision);
    let differs = |at| replaced(format!("{} is not what it was at revision {at}", quote(key)));
    let count = source.count(revision).await?;
    if !record.is_exact {
        // The target is a mixture, so only its newest put can be looked up.
        if key.is_empty() {
            return Ok(false);
        }
        return match source.get(key, record.newest_revision).await {
            Ok(Some(kv)) if kv.mod_revision == record.newest_revision => Ok(true),
            Ok(_) => differs(record.newest_revision),
            Err(Stop::Compacted) => Ok(false),
            Err(stop) => Err(stop),
        };
    }
    // The target may lack keys whose real leases have expired.
    let may_lack = record.has_real_leases;
    if !key.is_empty() {
        match (source.get(key, revision).await?, target.side.get(key, 0).await?) {
            (Some(wanted), _) if wanted.mod_revision != record.newest_revision => {
                return differs(revision);
            }
            (Some(wanted), Some(found)) if wanted.value == found.value => {}
            (Some(_), None) if may_lack => {}
            (None, None) => {}
            _ => return differs(revision),
        }
    }
    let copied = target.side.count(0).await?;
    if count < copied || (count > copied && !may_lack) {
        return replaced(format!("it has {count} keys at revision {revision}, not {copied}"));
    }
    Ok(true)
}

/// Compares the keys that the source has had since before the record's revision.
async fn check_survivors(source: &Source<'_>, revision: i64, target: &Target<'_>) -> Step {
    let record = &target.record;
    let mut pairs = Pairs::new(source, revision, Some(target.side), &target.side.keys.key)?;
    let mut has_survivor = false;
    let mut has_copy = false;
    while let Some((wanted, found)) = pairs.next().await? {
        has_copy |= found.is_some();
        let Some(kv) = wanted else { continue };
        has_survivor |= found.is_some() && kv.create_revision <= record.issued;
        if found.is_none() && kv.mod_revision <= record.revision && !record.has_real_leases {
            return replaced(format!(
                "it has an old key {}, which the target lacks",
                quote(&kv.key)
            ));
        }
        if kv.key == record.newest_key && kv.mod_revision < record.newest_revision {
            return replaced(format!("{} has gone back to an older value", quote(&kv.key)));
        }
    }
    if has_copy && !has_survivor {
        return replaced("it has none of the copied keys".into());
    }
    Ok(())
}
