//! Notices a source that was restored from a backup, or replaced by another cluster. Mirroring it
//! would destroy the only copy of what it has lost.
//!
//! A cluster that is started with the same flags gets the same ID, and may have passed the old
//! revision by the time that the copier returns. Each of these facts proves another history:
//!
//! | fact | source |
//! |---|---|
//! | another cluster ID, or a lower revision | any |
//! | another incarnation | rusd |
//! | a lower Raft index, or more new revisions than log entries | one without an incarnation |
//! | other keys at the record's revision than were copied | any, until it is compacted |
//! | a key that it has not changed since, with another value than was copied | any |

use super::machine::Lineage;
use super::pairs::{Pairs, Position};
use super::side::{Side, check_header};
use super::source::Source;
use super::target::Target;
use super::{Step, Stop, replaced};
use crate::kv::copy_record::{Record, record_key};
use crate::undo::pairs::Pair;
use rusd_client::pb::KeyValue;
use rusd_gocompat::quote;
use std::cell::Cell;

/// A member reads its index and its revision at slightly different times.
const REVISION_TOLERANCE: i64 = 500;
const STATUS_ATTEMPTS: u32 = 20;
/// rusd adds this to the index when it restores a snapshot or takes over etcd's data.
const IMPORT_OFFSET: u64 = 1 << 32;
/// Two histories differ at their ends. So the values of this many of the last revisions are
/// compared, up to about this size.
const RECENT_REVISIONS: i64 = 1000;
const RECENT_BYTES: u64 = 2 << 20;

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

/// Checks what can be checked without reading values.
pub async fn check(source: &Source<'_>, target: &mut Target<'_>) -> Step<Lineage> {
    let Some(side) = source.live() else { return Ok(Lineage::Confirmed) };
    side.log_in().await?;
    check_distinct(side, target).await?;
    let record = &target.record;
    let header = side.header().await?;
    check_header(record.source_id, record.issued, header)?;
    let incarnation = side.incarnation().await?;
    let has_incarnations = incarnation != 0 && record.incarnation != 0;
    if has_incarnations && incarnation != record.incarnation {
        return replaced("it has begun a new cluster since the last copy".into());
    }
    let lineage = match check_history(side, target).await {
        Err(Stop::Compacted) if has_incarnations => Lineage::Unproven,
        Err(Stop::Compacted) => {
            check_log(side, &target.record, header.revision).await?;
            check_not_emptied(side, target.side).await?;
            Lineage::Unproven
        }
        checked => checked?,
    };
    (target.record.incarnation, target.record.log_index) = (incarnation, 0);
    note_log_position(side, &mut target.record).await.map(|()| lineage)
}

/// Refuses to copy a cluster onto itself. Two clusters with the same flags have the same ID, so the
/// test is whether the source shows the record that was written to the target.
async fn check_distinct(source: &Side<'_>, target: &mut Target<'_>) -> Step {
    if target.side.header().await?.cluster_id != target.record.source_id {
        return Ok(());
    }
    let is_same = match source.get(&record_key(target.prefix), 0).await {
        Ok(kv) => kv.is_some_and(|kv| Record::read(&kv).is_ok_and(|shown| shown == target.record)),
        // The user may not read that key.
        Err(Stop::Failed(_)) => true,
        Err(stop) => return Err(stop),
    };
    if !is_same {
        return Ok(());
    }
    if target.record.floor == 0 && target.record.highest() == 0 {
        target.finish().await?;
    }
    Err(Stop::Refused("--from and --to are the same cluster, by their cluster ID".into()))
}

async fn check_log(source: &Side<'_>, record: &Record, revision: i64) -> Step {
    let index = if record.log_index > 0 { current_index(source).await? } else { None };
    index.map_or(Ok(()), |index| check_log_growth(record, index, revision))
}

/// In etcd each revision takes a log entry, and only a restore skips some.
fn check_log_growth(record: &Record, index: u64, revision: i64) -> Step {
    let Some(entries) = (index % IMPORT_OFFSET).checked_sub(record.log_index % IMPORT_OFFSET)
    else {
        return replaced(format!("its Raft index fell from {} to {index}", record.log_index));
    };
    let revisions = revision - record.log_revision;
    if revisions > entries.cast_signed().saturating_add(REVISION_TOLERANCE) {
        return replaced(format!("it has {revisions} new revisions in {entries} log entries"));
    }
    Ok(())
}

/// A new cluster looks like one whose keys were all deleted, so a person must decide.
async fn check_not_emptied(source: &Side<'_>, target: &Side<'_>) -> Step {
    if source.count(0).await? > 0 || target.count(0).await? == 0 {
        return Ok(());
    }
    Err(Stop::Refused(
        "the source has no such keys any more, and no history that shows why. It may have been \
         restored or replaced. To use the target's keys, run `rusd copy --promote`. To delete them, \
         run `rusd copy --abandon`"
            .into(),
    ))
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

fn differs<T>(key: &[u8], revision: i64) -> Step<T> {
    replaced(format!("at revision {revision}, {} is not what was copied", quote(key)))
}

/// The history is confirmed if the source has the last puts that were copied, and no newer one up
/// to the record's revision.
async fn check_history(source: &Side<'_>, target: &Target<'_>) -> Step<Lineage> {
    let record = &target.record;
    let revision = record.revision.max(record.pass_revision);
    if revision == 0 {
        return Ok(Lineage::Confirmed);
    }
    let (count, copied) = tokio::try_join!(source.count(revision), target.side.count(0))?;
    // The target may lack keys whose real leases have expired.
    if record.is_exact && (count < copied || (count > copied && !record.has_real_leases)) {
        return replaced(format!("it has {count} keys at revision {revision}, not {copied}"));
    }
    if copied == 0 {
        return Ok(Lineage::Confirmed);
    }
    if !has_newest_put(source, target, revision).await? {
        return Ok(Lineage::Unproven);
    }
    let budget = Cell::new(RECENT_BYTES / record.largest_bytes.max(1000));
    let is_recent = |kv: &KeyValue| {
        let age = record.newest_revision - kv.mod_revision;
        age < 0 || (age < RECENT_REVISIONS && budget.replace(budget.get().saturating_sub(1)) > 0)
    };
    // A mixture has later changes too, so only the keys without any can be compared.
    let revision = if record.is_exact { revision } else { source.revision().await? };
    let source = Source::Cluster(source.over(source.keys));
    compare(&source, revision, target, is_recent, &mut Position::Start).await?;
    Ok(Lineage::Confirmed)
}

/// Returns false if that cannot be told, as when the key was deleted later.
async fn has_newest_put(source: &Side<'_>, target: &Target<'_>, revision: i64) -> Step<bool> {
    let Record { newest_key: ref key, newest_revision, is_exact, .. } = target.record;
    if key.is_empty() {
        return Ok(false);
    }
    let revision = revision.max(newest_revision);
    let (wanted, found) = tokio::try_join!(source.get(key, revision), target.side.get(key, 0))?;
    match (wanted.filter(|kv| kv.mod_revision == newest_revision), found) {
        (Some(wanted), Some(found)) if wanted.value == found.value => Ok(true),
        (_, Some(_)) if is_exact => differs(key, revision),
        (None, _) if revision == newest_revision => differs(key, revision),
        _ => Ok(false),
    }
}

/// Compares the keys that a pass would skip, because by their revisions they are copied already.
pub async fn compare_old_keys(
    source: &Source<'_>,
    target: &Target<'_>,
    position: &mut Position,
) -> Step {
    compare(source, source.revision().await?, target, |_| true, position).await
}

async fn compare(
    source: &Source<'_>,
    revision: i64,
    target: &Target<'_>,
    is_chosen: impl Fn(&KeyValue) -> bool,
    position: &mut Position,
) -> Step {
    let Some(first) = position.first(target.side.keys) else { return Ok(()) };
    let record = &target.record;
    let is_old =
        |(wanted, _): &Pair| wanted.as_ref().is_some_and(|kv| record.covers(kv) && is_chosen(kv));
    let mut pairs = Pairs::new(source, revision, Some(target.side), &first)?;
    loop {
        let batch = pairs.next_batch(is_old).await?;
        for (wanted, found) in &batch {
            let Some(wanted) = wanted else { continue };
            let is_same = match found {
                Some(kv) => kv.value == wanted.value && (kv.lease == 0) == (wanted.lease == 0),
                None => record.has_real_leases && wanted.lease != 0,
            };
            if !is_same {
                return differs(&wanted.key, wanted.mod_revision);
            }
        }
        *position = Position::after(&batch);
        if batch.is_empty() {
            return Ok(());
        }
    }
}

#[test]
fn the_index_of_an_import_does_not_hide_a_restore() {
    let record = Record { log_index: 900, log_revision: 800, ..Record::default() };
    let is_same = |index, revision| check_log_growth(&record, index, revision).is_ok();
    assert!(is_same(950, 850) && is_same(IMPORT_OFFSET + 950, 850));
    assert!(!is_same(IMPORT_OFFSET + 700, 850));
    assert!(!is_same(IMPORT_OFFSET + 950, 1_000_000_850));
}
