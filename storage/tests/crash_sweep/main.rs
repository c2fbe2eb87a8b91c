//! Exhaustive crash-consistency tests. They record the file operations of a workload, then open the
//! store as a power cut at each write, sync and rename may leave it, with any part of the unsynced
//! data lost.
//!
//! `RUSD_SWEEP=full` tests every crash point, as in `make check ONLY=crash-sweep`; by default the
//! tests take a sample. `RUSD_SWEEP=2000` sets the sample size, and `RUSD_PART=3/20` runs one
//! shard. `SEED=7` repeats a trace as far as thread timing allows, and `RUSD_POINT=812` tests
//! only one of its points.

mod corruption;
mod disk;
mod engine_checker;
mod engine_model;
mod engine_trace;
mod member_trace;
mod record;
mod segments;

use disk::{Disk, LOSSES, Loss};
use engine_checker::Progress;
use engine_model::Step;
use engine_trace::{ACKNOWLEDGED, Trace, TraceOptions, Tracer};
use record::Op;
use rusd_storage::engine::StorageFormat;
use rusd_testkit::rng::Rng;
use rusd_testkit::seed;
use rusd_testkit::store::{LAYOUTS, conversions};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

/// Only one test may run at a time, because there is one recorder, and because `skip_syncs` affects
/// the whole process.
static SERIAL: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

fn full() -> bool {
    std::env::var("RUSD_SWEEP").is_ok_and(|sweep| sweep == "full")
}

/// The shard of a full sweep to run, and the number of shards: `RUSD_PART=3/20`.
fn part() -> (u64, u64) {
    let part = std::env::var("RUSD_PART").unwrap_or_default();
    part.split_once('/')
        .and_then(|(part, of)| Some((part.parse().ok()?, of.parse().ok()?)))
        .unwrap_or(WHOLE)
}

/// The only shard of an unsharded sweep.
const WHOLE: (u64, u64) = (0, 1);

/// In a full sweep, keeps the items of this shard; otherwise exactly `some` items, whatever the
/// seed, so that a test may rely on the number.
fn choose<T>(all: &mut Vec<T>, some: u64, (part, of): (u64, u64), rng: &mut Rng) {
    let (mut left, mut wanted) = (all.len() as u64, number("RUSD_SWEEP").unwrap_or(some));
    let mut at = 0;
    all.retain(|_| {
        at += 1;
        let taken = rng.below(left) < wanted;
        (left, wanted) = (left - 1, wanted - u64::from(taken));
        if full() { at % of == part % of } else { taken }
    });
}

/// A crash point: the number of operations before the power cut, and what is lost.
struct CrashPoint {
    at: usize,
    loss: Loss,
    seed: u64,
}

/// The points to be tested when `ops` are applied to `disk`: all that differ from the previous one,
/// or `some` of them.
fn points(disk: Disk, ops: &[Op], seed: u64, some: u64) -> Vec<CrashPoint> {
    points_of(part(), disk, ops, seed, some, |_| true)
}

/// Like `points`, but only those that directly follow an operation with a `wanted` index.
fn points_after(
    trace: &Trace,
    seed: u64,
    some: u64,
    wanted: impl Fn(usize) -> bool,
) -> Vec<CrashPoint> {
    let previous = |at: usize| trace.ops[..at].iter().rposition(|op| !matches!(op, Op::Mark(_)));
    points_of(part(), Disk::default(), &trace.ops, seed, some, |at| {
        previous(at).is_some_and(&wanted)
    })
}

/// Like `points`, for a given shard.
fn points_of(
    part: (u64, u64),
    mut disk: Disk,
    ops: &[Op],
    seed: u64,
    some: u64,
    wanted: impl Fn(usize) -> bool,
) -> Vec<CrashPoint> {
    let mut all = Vec::new();
    for at in 0..=ops.len() {
        if wanted(at) && !matches!(ops.get(at), Some(Op::Mark(_))) {
            let losses =
                (0..).zip(LOSSES).filter(|(_, loss)| disk.has_pending() || *loss == Loss::Nothing);
            all.extend(losses.map(|(number, loss)| CrashPoint {
                at,
                loss,
                seed: seed ^ (at as u64) << 4 ^ number,
            }));
        }
        ops.get(at).into_iter().for_each(|op| disk.apply(op));
    }
    match number("RUSD_POINT") {
        Some(only) => all.retain(|point| point.at as u64 == only),
        None => choose(&mut all, some, part, &mut Rng::new(seed)),
    }
    all
}

/// Replays the operations up to each point, builds its image, and checks it with `judge`. Returns
/// the number of points.
fn sweep<J>(mut disk: Disk, ops: &[Op], points: &[CrashPoint], mut judge: J) -> usize
where
    J: FnMut(&Path, &CrashPoint, &[Op]) -> Result<(), String>,
{
    let (mut made, mut judged) = (0, 0);
    for point in points {
        while made < point.at {
            disk.apply(&ops[made]);
            made += 1;
        }
        let place = tempfile::tempdir().expect("a directory");
        let image = place.path().join("member");
        disk.image(point.loss, &mut Rng::new(point.seed), &image);
        judged += 1;
        let outcome = catch_unwind(AssertUnwindSafe(|| judge(&image, point, &ops[..made])))
            .unwrap_or_else(|_| Err("it panics".into()));
        if let Err(reason) = outcome {
            let kept = place.keep();
            panic!(
                "cut before operation {} of {} ({:?}), {:?} lost: {reason}\nwhat is left of the \
                 image: {}",
                point.at,
                ops.len(),
                ops.get(point.at).map(short),
                point.loss,
                kept.display()
            );
        }
    }
    judged
}

fn short(op: &Op) -> String {
    format!("{op:?}").chars().take(100).collect()
}

/// Checks that the recording is complete: replayed without a loss, it must give the
/// existing directory.
fn check_recording(ops: &[Op], directory: &Path) {
    let mut disk = Disk::default();
    ops.iter().for_each(|op| disk.apply(op));
    let place = tempfile::tempdir().expect("a directory");
    disk.finished(place.path());
    let same = std::process::Command::new("diff")
        .arg("-r")
        .arg(place.path())
        .arg(directory)
        .output()
        .expect("diff");
    assert!(
        same.status.success(),
        "something was not recorded:\n{}",
        String::from_utf8_lossy(&same.stdout)
    );
}

fn engine_trace(seed: u64, shape: TraceOptions, script: impl FnOnce(&mut Tracer)) -> Trace {
    println!("{shape:?}");
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path().join("member");
    std::fs::create_dir(&directory).expect("creatable");
    let trace = engine_trace::trace(&directory, seed, shape, script);
    check_recording(&trace.ops, &directory);
    trace
}

/// How many bytes were overwritten.
fn rewritten(ops: &[Op]) -> u64 {
    let (mut ends, mut bytes) = (std::collections::HashMap::new(), 0);
    for op in ops {
        if let Op::Write(path, at, content) = op {
            let end: &mut u64 = ends.entry(path).or_default();
            bytes += (*end).min(at + content.len() as u64).saturating_sub(*at);
            *end = (*end).max(at + content.len() as u64);
        }
    }
    println!("{} MiB written over others in {} files", bytes >> 20, ends.len());
    bytes
}

/// Sweeps a trace of the engine.
fn sweep_engine(trace: &Trace, points: &[CrashPoint]) -> usize {
    record::skip_syncs(true);
    let (mut progress, mut seen) = (Progress::default(), 0);
    let judged = sweep(Disk::default(), &trace.ops, points, |image, point, made| {
        made[seen..].iter().for_each(|op| progress.see(op, trace));
        seen = made.len();
        engine_checker::check_image(image, trace, &progress, point.at % 4 == 0)
    });
    record::skip_syncs(false);
    println!("{} steps, {} operations, {judged} images judged", trace.steps.len(), trace.ops.len());
    judged
}

#[test]
fn the_recorder_sees_everything() {
    let _alone = SERIAL.lock();
    assert!(record::works());
}

#[test]
fn the_engine_keeps_what_it_acknowledged_at_every_cut() {
    let _alone = SERIAL.lock();
    let seed = seed();
    for format in LAYOUTS {
        let shape = TraceOptions { journal: false, ..TraceOptions::new(format) };
        let trace = engine_trace(seed, shape, |tracer| tracer.run(if full() { 500 } else { 250 }));
        let judged = sweep_engine(&trace, &points(Disk::default(), &trace.ops, seed, 60));
        assert!(judged > 40, "only {judged} images were judged");
    }
}

/// Writes are acknowledged once the journal is synced, so the Db may lack them.
#[test]
fn the_journal_keeps_what_it_promised_at_every_cut() {
    let _alone = SERIAL.lock();
    let seed = seed();
    for format in LAYOUTS {
        let shape = TraceOptions::new(format);
        let trace = engine_trace(seed, shape, |tracer| tracer.run(if full() { 500 } else { 250 }));
        let judged = sweep_engine(&trace, &points(Disk::default(), &trace.ops, seed, 60));
        assert!(judged > 40, "only {judged} images were judged");
    }
}

/// Journals grow, take turns and are reused, and a shutdown copies their frames into the Db. The
/// sample has cuts just after a sync of the Db, and cuts anywhere in that shutdown.
#[test]
fn retained_frames_survive_a_cut_at_any_step() {
    let _alone = SERIAL.lock();
    let seed = seed();
    let trace = engine_trace(seed, TraceOptions::new(StorageFormat::Segmented), |tracer| {
        [30, 700, 30, 5, 60, 30].into_iter().for_each(|entries| tracer.burst(entries));
        tracer.fragment(40);
        tracer.append_entries(200);
    });
    let journal_writes = trace.ops.iter().filter_map(|op| match op {
        Op::Write(path, at, bytes) if path.extension().is_some_and(|it| it == "journal") => {
            Some(at + bytes.len() as u64)
        }
        _ => None,
    });
    assert!(journal_writes.max() > Some(1 << 20), "no journal has grown");
    let shutdown = trace.ops.iter().rposition(|op| matches!(op, Op::Mark(_))).expect("a step");
    assert!(
        trace.ops[shutdown..].iter().any(|op| matches!(op, Op::Write(.., it) if it.len() > 99_999))
    );
    let is_db_sync = |at: usize| matches!(&trace.ops[at], Op::Sync(path) if path.ends_with("db"));
    let samples: [&dyn Fn(usize) -> bool; 3] =
        [&is_db_sync, &|at| at > shutdown, &|at| at <= shutdown && !is_db_sync(at)];
    for wanted in samples {
        let judged = sweep_engine(&trace, &points_after(&trace, seed, 12, wanted));
        assert!(judged > 0 || full(), "no image was judged");
    }
}

/// Each restart requests another format, and the next defragmentation or snapshot converts to it.
#[test]
fn a_conversion_keeps_what_was_acknowledged_at_every_cut() {
    let _alone = SERIAL.lock();
    let seed = seed();
    let steps = if full() { 400 } else { 200 };
    let shape = TraceOptions { converts: true, ..TraceOptions::new(StorageFormat::Plain) };
    let trace = engine_trace(seed, shape, |tracer| tracer.run(steps));
    let judged = sweep_engine(&trace, &points(Disk::default(), &trace.ops, seed, 60));
    assert!(judged > 40, "only {judged} images were judged");
}

/// A defragmentation or a snapshot converts the store. The sample has cuts just after `FORMAT` or
/// `CURRENT` is replaced, and cuts anywhere else from the first step on.
#[test]
fn each_conversion_survives_a_cut_at_any_step() {
    let _alone = SERIAL.lock();
    let seed = seed();
    for (from, to) in conversions() {
        for convert in [Tracer::relocate, Tracer::install] {
            let trace = engine_trace(seed, TraceOptions::new(from), |tracer| {
                tracer.fragment(4);
                tracer.reopen(Some(to));
                tracer.fragment(2);
                convert(tracer);
                tracer.fragment(2);
                assert!(
                    tracer.engine().format() == to as u32 && !tracer.engine().needs_conversion()
                );
            });
            let begins =
                |op: &Op| matches!(op, Op::Write(_, _, text) if text.ends_with(b" converting\n"));
            let first = trace.ops.iter().position(begins).expect("FORMAT announces it");
            for is_rename in [true, false] {
                let wanted =
                    |at: usize| at >= first && matches!(trace.ops[at], Op::Rename(..)) == is_rename;
                let judged =
                    sweep_engine(&trace, &points_after(&trace, seed + to as u64, 3, wanted));
                assert!(judged > 0 || full(), "no image of {from:?} to {to:?} was judged");
            }
        }
    }
}

/// This trace writes so much that sled reuses its segments. A power cut may then lose data that is
/// being overwritten.
#[test]
fn the_engine_keeps_what_it_acknowledged_when_space_is_reused() {
    let _alone = SERIAL.lock();
    let seed = seed();
    for format in LAYOUTS {
        // With a journal, format 3 would keep most entries out of sled.
        let journal = format != StorageFormat::Segmented;
        let shape =
            TraceOptions { installs: false, bulk: true, journal, ..TraceOptions::new(format) };
        let trace = engine_trace(seed, shape, |tracer| tracer.run(1400));
        let mut points = points(Disk::default(), &trace.ops, seed, 8);
        // These images are large, so a full sweep takes only a quarter of the points.
        points.retain(|point| !full() || Rng::new(point.seed).below(4) == 0);
        assert!(rewritten(&trace.ops) > 4 << 20, "too little was written");
        let judged = sweep_engine(&trace, &points);
        assert!(judged > 2, "only {judged} images were judged");
    }
}

/// One batch fills several of sled's segments, and reuses those of earlier batches. It needs a sync
/// for each of them, and no more.
#[test]
fn a_batch_larger_than_sleds_segments_survives_a_cut() {
    const SLED_SEGMENT_BYTES: u64 = 8 << 20;
    let _alone = SERIAL.lock();
    let seed = seed();
    let shape = TraceOptions { journal: false, ..TraceOptions::new(StorageFormat::Segmented) };
    let trace = engine_trace(seed, shape, |tracer| (0..4).for_each(|_| tracer.burst(5000)));
    let mark = |number| trace.ops.iter().position(|op| matches!(op, Op::Mark(n) if *n == number));
    let step = trace.steps.iter().rposition(|it| matches!(it, Step::Append(_)));
    let begun = step.expect("a batch") as u64 * 2;
    let last_batch = mark(begun).expect("marked")..mark(begun + ACKNOWLEDGED).expect("marked");
    let ops = &trace.ops[last_batch.clone()];
    let entered: Vec<usize> = (ops.split(|op| matches!(op, Op::Sync(it) if it.ends_with("db"))))
            .map(|unsynced| {
                let begins_segment = |op: &&Op| {
                    matches!(op, Op::Write(it, at, _) if it.ends_with("db") && at % SLED_SEGMENT_BYTES == 0)
                };
                unsynced.iter().filter(begins_segment).count()
            })
            .collect();
    println!("segments entered between syncs: {entered:?}");
    let is_write = |at| last_batch.contains(&at) && matches!(trace.ops[at], Op::Write(..));
    let judged = sweep_engine(&trace, &points_after(&trace, seed, 8, is_write));
    assert!(judged > 0 || full(), "no image was judged");
    assert!(rewritten(&trace.ops) > SLED_SEGMENT_BYTES, "no space was reused");
    assert!(entered.iter().all(|count| *count <= 1), "a sync is missing");
    let segments: usize = entered.iter().sum();
    assert!(segments >= 2 && entered.len() <= segments + 3, "too many syncs");
}

/// A second power cut hits during recovery.
#[test]
fn a_cut_while_opening_after_a_cut_loses_nothing_more() {
    let _alone = SERIAL.lock();
    let seed = seed();
    for (format, journal) in [(LAYOUTS[0], false), (LAYOUTS[1], false), (LAYOUTS[1], true)] {
        let shape = TraceOptions { journal, ..TraceOptions::new(format) };
        let trace = engine_trace(seed, shape, |tracer| tracer.run(150));
        let mut first = points(Disk::default(), &trace.ops, seed, 3);
        first.retain(|point| !full() || Rng::new(point.seed).below(16) == 0);
        let (mut progress, mut seen, mut judged) = (Progress::default(), 0, 0);
        let opened = sweep(Disk::default(), &trace.ops, &first, |image, point, made| {
            made[seen..].iter().for_each(|op| progress.see(op, &trace));
            seen = made.len();
            let before = Disk::of(image);
            record::start(image);
            let result = engine_checker::check_image(image, &trace, &progress, false);
            let ops = record::stop();
            result?;
            // The first cuts are already sharded. Sharding these too would leave most of them in
            // no shard.
            let mut second = points_of(WHOLE, before.clone(), &ops, point.seed, 5, |_| true);
            second.retain(|point| !full() || Rng::new(point.seed).below(2) == 0);
            record::skip_syncs(true);
            judged += sweep(before, &ops, &second, |image, _, _| {
                engine_checker::check_image(image, &trace, &progress, true)
            });
            record::skip_syncs(false);
            Ok(())
        });
        println!("{opened} images opened, {judged} judged that were left by a second cut");
        assert!(judged > 9, "only {judged} images were judged");
    }
}

#[test]
fn a_member_keeps_what_it_acknowledged_at_every_cut() {
    let _alone = SERIAL.lock();
    let seed = seed();
    for format in LAYOUTS {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let place = tempfile::tempdir().expect("a directory");
        let directory = place.path().join("member");
        std::fs::create_dir(&directory).expect("creatable");
        let trace = runtime.block_on(member_trace::trace(
            &directory,
            seed,
            if full() { 1000 } else { 400 },
            format,
        ));
        check_recording(&trace.ops, &directory);
        let points = points(Disk::default(), &trace.ops, seed, 40);
        record::skip_syncs(true);
        let (mut acknowledged, mut seen) = (None, 0);
        let judged = sweep(Disk::default(), &trace.ops, &points, |image, point, made| {
            let marks = made[seen..]
                .iter()
                .filter_map(|op| if let Op::Mark(index) = op { Some(*index) } else { None });
            acknowledged = acknowledged.max(marks.max());
            seen = made.len();
            runtime.block_on(member_trace::check_image(
                image,
                &trace,
                acknowledged,
                point.at % 3 == 0,
            ))
        });
        record::skip_syncs(false);
        println!(
            "{} entries, {} compactions, {} installs ({} resumed), {} operations, {judged} \
             images judged",
            trace.states.len(),
            trace.compactions,
            trace.installs,
            trace.resumed,
            trace.ops.len()
        );
        assert!(judged > 20, "only {judged} images were judged");
    }
}

/// Flips bits or corrupts sectors in every file of a store: `some` of them, or all in a full sweep.
fn corrupt(bits: bool, some: u64) {
    let _alone = SERIAL.lock();
    for format in LAYOUTS {
        let place = tempfile::tempdir().expect("a directory");
        let directory = place.path().join("member");
        let expected = corruption::store(&directory, !bits, format);
        let files = corruption::files(&directory);
        let (mut rng, mut count) = (Rng::new(seed()), corruption::Outcomes::default());
        let mut is_segment_refused = false;
        record::skip_syncs(true);
        for (at, file) in files.iter().enumerate() {
            let mut damages = corruption::damages(file, bits);
            choose(&mut damages, some, part(), &mut rng);
            let before = count.refused;
            for damage in damages {
                corruption::damage(&directory, &files, at, damage, &expected, &mut count);
            }
            is_segment_refused |= segments::is_segment(&file.path) && count.refused > before;
        }
        record::skip_syncs(false);
        println!("{count:?}");
        assert!(count.refused > 10, "{count:?}");
        assert_eq!(is_segment_refused, format == StorageFormat::Segmented);
    }
}

#[test]
fn a_flipped_bit_is_never_served() {
    corrupt(true, 40);
}

#[test]
fn a_spoiled_sector_is_never_served() {
    corrupt(false, 30);
}
