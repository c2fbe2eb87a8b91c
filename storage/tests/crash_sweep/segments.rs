//! Power cuts at each kind of operation on a segment, and proof that the sweep notices a wrong
//! order of them.

use crate::disk::{Disk, Loss};
use crate::engine_checker::{Progress, check_image};
use crate::engine_trace::{Trace, TraceOptions, options};
use crate::record::Op;
use crate::{SERIAL, engine_trace, full, points_after, seed, sweep_engine};
use rusd_storage::engine::StorageFormat;
use rusd_testkit::rng::Rng;
use std::collections::BTreeMap;
use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Create,
    SyncDirectory,
    Write,
    Sync,
    Truncate,
    Unlink,
    /// A sync of the Db, which makes a manifest durable.
    Commit,
    /// The rename that selects another Db, and so another manifest.
    Switch,
}

pub fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "segment")
}

fn kind_of(op: &Op) -> Option<Kind> {
    Some(match op {
        Op::Create(path) if is_segment(path) => Kind::Create,
        Op::SyncDir(path) if path.to_string_lossy().starts_with("state-") => Kind::SyncDirectory,
        Op::Write(path, ..) if is_segment(path) => Kind::Write,
        Op::Sync(path) if is_segment(path) => Kind::Sync,
        Op::SetLen(path, _) if is_segment(path) => Kind::Truncate,
        Op::Remove(path) if is_segment(path) => Kind::Unlink,
        Op::Sync(path) if path.ends_with("db") => Kind::Commit,
        Op::Rename(_, path) if path.ends_with("CURRENT") => Kind::Switch,
        _ => return None,
    })
}

/// Everything that creates, moves or frees segments.
fn trace(seed: u64) -> Trace {
    engine_trace(seed, TraceOptions::new(StorageFormat::Segmented), |tracer| {
        tracer.fragment(40);
        assert!(tracer.engine().needs_reclaim());
        tracer.engine().reclaim();
        assert!(!tracer.engine().needs_reclaim());
        tracer.relocate();
        tracer.fragment(6);
        tracer.defragment();
        tracer.install();
        tracer.fragment(6);
    })
}

#[test]
fn a_cut_after_any_operation_on_a_segment_loses_nothing() {
    use Kind::{Commit, Create, Switch, Sync, SyncDirectory, Truncate, Unlink, Write};
    let _alone = SERIAL.lock();
    let seed = seed();
    let trace = trace(seed);
    let kinds = [Create, SyncDirectory, Write, Sync, Truncate, Unlink, Commit, Switch];
    for kind in kinds.map(Some).into_iter().chain([None]) {
        let points = points_after(&trace, seed, 6, |at| kind_of(&trace.ops[at]) == kind);
        assert!(sweep_engine(&trace, &points) > 0 || full(), "no cut follows {kind:?}");
    }
}

/// One long sync would make a disk with little bandwidth count as hung.
#[test]
fn a_large_batch_leaves_few_dirty_bytes_for_its_commit() {
    let _alone = SERIAL.lock();
    let trace = engine_trace(seed(), TraceOptions::new(StorageFormat::Segmented), |tracer| {
        tracer.fragment(200);
    });
    let limit = options(Path::new("")).segment_bytes as usize;
    let mut dirty = BTreeMap::new();
    for op in &trace.ops {
        match op {
            Op::Write(path, _, bytes) if is_segment(path) => {
                assert!(dirty.values().sum::<usize>() < limit, "{dirty:?}");
                *dirty.entry(path).or_default() += bytes.len();
            }
            Op::Sync(path) | Op::WriteBack(path) => drop(dirty.remove(path)),
            _ => {}
        }
    }
    assert!(trace.ops.iter().filter(|op| kind_of(op) == Some(Kind::Write)).count() >= 200);
}

/// Why the image that a cut after `ops` leaves is wrong, if it is.
fn violation(trace: &Trace, ops: &[Op], loss: Loss, seed: u64) -> Option<String> {
    let mut disk = Disk::default();
    let mut progress = Progress::default();
    for op in ops {
        disk.apply(op);
        progress.see(op, trace);
    }
    let image = tempfile::tempdir().expect("a directory");
    disk.image(loss, &mut Rng::new(seed), image.path());
    check_image(image.path(), trace, &progress, false).err()
}

#[test]
fn the_sweep_notices_one_missing_sync_or_early_unlink() {
    let _alone = SERIAL.lock();
    let trace = trace(seed());
    let last = |ops: &[Op], kind| {
        ops.iter().rposition(|op| kind_of(op) == Some(kind)).expect("it is in the trace")
    };
    let assert_names = |reason: Option<String>, fault: &str| {
        let expected = format!(".segment is damaged: state segment: it is {fault}");
        assert!(
            reason.as_ref().is_some_and(|text| text.contains(&expected)),
            "not {fault}: {reason:?}"
        );
    };
    assert_eq!(violation(&trace, &trace.ops, Loss::Everything, 0), None);
    // A commit syncs its segments in any order. It may then unlink one, whose sync nobody misses.
    let is_needless = |op: &Op| {
        let Op::Sync(synced) = op else { return false };
        trace.ops.iter().any(|other| matches!(other, Op::Remove(path) if path == synced))
    };
    for (kind, fault) in [(Kind::Sync, "truncated"), (Kind::SyncDirectory, "missing")] {
        let mut ops = trace.ops.clone();
        let needed = ops.iter().rposition(|op| kind_of(op) == Some(kind) && !is_needless(op));
        ops.remove(needed.expect("it is in the trace"));
        assert_names(violation(&trace, &ops, Loss::Everything, 0), fault);
    }

    // The new manifest is written but not synced. Only some cuts keep the unlink that follows.
    let unlink = trace.ops.iter().position(|op| kind_of(op) == Some(Kind::Unlink));
    let unlink = unlink.expect("a segment is freed");
    let mut ops = trace.ops[..last(&trace.ops[..unlink], Kind::Commit)].to_vec();
    assert_eq!(violation(&trace, &ops, Loss::Zeros, 0), None);
    ops.push(trace.ops[unlink].clone());
    assert_names((0..100).find_map(|seed| violation(&trace, &ops, Loss::Zeros, seed)), "missing");
}
