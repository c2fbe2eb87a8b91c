//! Segments: damage is named and never read as missing data, and cleaning bounds the garbage
//! without disturbing readers.

use crate::untouched::files;
use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rusd_storage::engine::{
    Completion, Engine, FRAME_BYTES_MAX, FrameId, Options, RecoveryEvent, ScrubError, Span,
    StateFrame,
};
use rusd_storage::{LogPosition, StorageError};
use rusd_testkit::store::copies::copy;
use rusd_testkit::values::incompressible;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

/// Four frames fill a segment.
const FRAME_BYTES: usize = 4000;
const SEGMENT_BYTES: u64 = 16_000;

type Frames = BTreeMap<FrameId, Bytes>;

fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, without_sync: true, ..Options::default() }
}

fn open(directory: &Path, options: Options) -> Result<(Engine, Frames), StorageError> {
    let mut frames = Frames::new();
    let (engine, _) = Engine::open(directory, options, &mut |event| {
        let RecoveryEvent::Frame(id, frame) = event else { panic!("a manifest is never revised") };
        assert!(frames.insert(id, frame.body).is_none(), "{id:?} is recovered twice");
        Ok(())
    })?;
    Ok((engine, frames))
}

fn wait(start: impl FnOnce(Completion)) {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().expect("a completion is always called").expect("a healthy disk");
}

fn put(engine: &Engine, seed: u64) -> (FrameId, Bytes) {
    let body = Bytes::from(incompressible(seed, FRAME_BYTES));
    (engine.put_state(StateFrame { span: Span::default(), body: body.clone() }), body)
}

/// A closed store with three full segments. Another seed changes only the bodies of the frames.
fn filled(seed: u64) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, _) = open(directory.path(), options()).expect("a new store");
    for number in 0..12 {
        put(&engine, seed + number);
        wait(|done| engine.sync(done));
    }
    engine.close().expect("a healthy disk");
    directory
}

fn segment(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("state-1/{number:08}.segment"))
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    Removed,
    Renamed,
    DirectoryRemoved,
    Emptied,
    /// Exactly between two records.
    Halved,
    LastByteCut,
    Zeroed,
    FlippedLength,
    FlippedBody,
    SwappedRecords,
    SwappedWithNext,
    ReplacedByForeign,
    /// Like `cp`, which keeps the inode.
    OverwrittenByForeign,
}

/// Each damage with the number of its segment, which is the first that is affected.
fn damages() -> impl Iterator<Item = (Damage, u64)> {
    use Damage::*;
    [
        Removed,
        Renamed,
        Emptied,
        Halved,
        LastByteCut,
        Zeroed,
        FlippedLength,
        FlippedBody,
        SwappedRecords,
        ReplacedByForeign,
        OverwrittenByForeign,
    ]
    .into_iter()
    .flat_map(|damage| [(damage, 1), (damage, 3)])
    .chain([(DirectoryRemoved, 1), (SwappedWithNext, 2)])
}

impl Damage {
    fn make(self, directory: &Path, number: u64, foreign: &Path) -> std::io::Result<()> {
        let path = segment(directory, number);
        let aside = directory.join("aside");
        let mut bytes = fs::read(&path)?;
        let length = bytes.len();
        match self {
            Self::Removed => return fs::remove_file(path),
            Self::Renamed => return fs::rename(path, aside),
            Self::DirectoryRemoved => return fs::remove_dir_all(directory.join("state-1")),
            Self::Emptied => bytes.clear(),
            Self::Halved => bytes.truncate(length / 2),
            Self::LastByteCut => bytes.truncate(length - 1),
            Self::Zeroed => bytes.fill(0),
            Self::FlippedLength => bytes[7] ^= 0x80,
            Self::FlippedBody => bytes[length - 1] ^= 1,
            Self::SwappedRecords => bytes.rotate_left(length / 2),
            Self::SwappedWithNext => {
                fs::rename(&path, &aside)?;
                fs::rename(segment(directory, number + 1), path)?;
                return fs::rename(aside, segment(directory, number + 1));
            }
            Self::ReplacedByForeign => {
                fs::copy(segment(foreign, number), &aside)?;
                return fs::rename(aside, path);
            }
            Self::OverwrittenByForeign => bytes = fs::read(segment(foreign, number))?,
        }
        fs::write(path, bytes)
    }
}

fn assert_names(error: Option<StorageError>, segment: &Path) {
    let is_named = matches!(&error, Some(StorageError::Damaged { path, .. }) if path == segment);
    assert!(is_named, "{error:?} does not name {}", segment.display());
}

#[test]
fn a_damaged_segment_is_named_at_startup_and_nothing_changes() {
    let [intact, foreign] = [0, 100].map(filled);
    for (damage, number) in damages() {
        println!("segment {number}: {damage:?}");
        let directory = copy(intact.path()).expect("copied");
        fs::write(segment(directory.path(), 4), "a start would remove this").expect("it writes");
        damage.make(directory.path(), number, foreign.path()).expect("it is damaged");
        let before = files(directory.path());
        for read_only in [true, false] {
            let error = open(directory.path(), Options { read_only, ..options() }).err();
            assert_names(error, &segment(directory.path(), number));
            assert!(files(directory.path()) == before);
        }
    }
}

#[test]
fn a_segment_that_is_damaged_in_use_is_named_and_never_misread() {
    let [intact, foreign] = [0, 100].map(filled);
    for (damage, number) in damages() {
        println!("segment {number}: {damage:?}");
        let directory = copy(intact.path()).expect("copied");
        let path = segment(directory.path(), number);
        let (engine, frames) = open(directory.path(), options()).expect("it is intact");
        damage.make(directory.path(), number, foreign.path()).expect("it is damaged");
        for (id, body) in &frames {
            match engine.read_state(*id) {
                Ok(found) => assert!(found.as_ref() == Some(body), "{id:?} is misread"),
                Err(error) => assert_names(Some(error), &path),
            }
        }
        let is_readable = frames.keys().all(|id| engine.read_state(*id).is_ok());
        match engine.scrub_segments(&|_| true) {
            Err(ScrubError::Lost(error)) if !is_readable => assert_names(Some(error), &path),
            result => {
                result.expect("the open file is written again");
                drop(engine);
                assert!(open(directory.path(), options()).expect("it is intact").1 == frames);
            }
        }
    }
}

#[test]
fn damage_in_a_freed_frame_is_harmless_to_the_scrub() {
    for (damage, rewrites) in [(Damage::FlippedBody, 0), (Damage::FlippedLength, 1)] {
        let directory = filled(0);
        let (engine, mut frames) = open(directory.path(), options()).expect("it is intact");
        let freed: Vec<FrameId> = frames.keys().copied().step_by(3).take(2).collect();
        frames.retain(|id, _| !freed.contains(id));
        engine.replace_state(None, freed);
        wait(|done| engine.sync(done));
        damage.make(directory.path(), 1, directory.path()).expect("it is damaged");
        engine.scrub_segments(&|_| true).expect("nothing is lost");
        assert_eq!(engine.measures().scrub.rewrites.get(), rewrites, "{damage:?}");
        drop(engine);
        assert!(open(directory.path(), options()).expect("it is intact").1 == frames);
    }
}

#[test]
fn cleaning_a_damaged_segment_ends_service_and_keeps_the_file() {
    let directory = filled(0);
    let path = segment(directory.path(), 1);
    let (engine, frames) = open(directory.path(), options()).expect("it is intact");
    engine.replace_state(None, frames.into_keys().take(2).collect());
    wait(|done| engine.sync(done));
    Damage::FlippedBody.make(directory.path(), 1, directory.path()).expect("it is damaged");
    let before = fs::read(&path).expect("it reads");
    assert_names(engine.defragment(&|_| ()).err(), &path);
    assert_names(engine.close().err(), &path);
    assert!(fs::read(&path).expect("it is still there") == before);
}

/// Frames die in random order, so that hardly any segment empties by itself.
#[test]
fn garbage_stays_bounded() {
    const FRAMES: u64 = 200;
    // Headers add less than 100 bytes.
    const LIVE_BYTES: u64 = FRAMES * (FRAME_BYTES as u64 + 100);
    let directory = tempfile::tempdir().expect("a directory");
    let stored_bytes = || -> u64 {
        let entries = fs::read_dir(directory.path().join("state-1")).expect("it lists").flatten();
        entries.map(|entry| entry.metadata().expect("a file").len()).sum()
    };
    let (engine, _) = open(directory.path(), options()).expect("a new store");
    let mut frames: Vec<_> = (0..FRAMES).map(|seed| put(&engine, seed)).collect();
    let mut random = StdRng::seed_from_u64(1);
    for seed in FRAMES..FRAMES * 4 {
        let (old, _) = frames.swap_remove(random.random_range(0..frames.len()));
        engine.replace_state(None, vec![old]);
        frames.push(put(&engine, seed));
        if seed % 10 == 9 {
            wait(|done| engine.sync(done));
            engine.reclaim();
            assert!(stored_bytes() <= LIVE_BYTES / 5 * 6 + 2 * SEGMENT_BYTES, "{}", stored_bytes());
        }
    }
    engine.defragment(&|_| ()).expect("a healthy disk");
    assert!(stored_bytes() <= LIVE_BYTES / 32 * 33, "{}", stored_bytes());
    drop(engine);
    let (_, found) = open(directory.path(), options()).expect("it opens");
    assert!(found == Frames::from_iter(frames));
}

/// One thread frees frames, another cleans, and a third reads the frames that they move.
#[test]
fn readers_and_frees_race_with_cleaning() {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, _) = open(directory.path(), options()).expect("a new store");
    let kept = parking_lot::Mutex::new(Frames::new());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut late = Vec::new();
            for round in 0..150 {
                let [survivor, first, second, third] =
                    [0, 1, 2, 3].map(|at| put(&engine, round * 4 + at));
                kept.lock().extend([survivor]);
                engine.replace_state(None, vec![first.0, second.0]);
                wait(|done| engine.sync(done));
                // The cleaner may have read this one already.
                engine.replace_state(None, std::mem::replace(&mut late, vec![third.0]));
            }
            engine.replace_state(None, late);
        });
        let engine = &engine;
        let cleaner = scope.spawn(move || {
            while !writer.is_finished() {
                engine.reclaim();
                std::thread::yield_now();
            }
            engine.defragment(&|_| ()).expect("a healthy disk");
        });
        while !cleaner.is_finished() {
            let frames = kept.lock().clone();
            for (id, body) in frames {
                assert!(engine.read_state(id).expect("no false alarm") == Some(body), "{id:?}");
            }
        }
    });
    assert!(!segment(directory.path(), 1).exists(), "no frame was moved");
    engine.close().expect("a healthy disk");
    drop(engine);
    assert!(open(directory.path(), options()).expect("it opens").1 == kept.into_inner());
}

/// The manifest has a bit for each frame, so this is the size of a state of 32 GiB.
#[test]
fn a_manifest_may_be_larger_than_a_frame() {
    let directory = tempfile::tempdir().expect("a directory");
    let options = Options { without_sync: true, ..Options::default() };
    let (engine, _) = open(directory.path(), options.clone()).expect("a new store");
    let mut incoming = engine.begin_install().expect("a partial store");
    let empty = StateFrame { span: Span::default(), body: Bytes::new() };
    let ids: Vec<FrameId> = (0..FRAME_BYTES_MAX * 8 + 4096)
        .map(|_| incoming.put_state(empty.clone()).expect("written"))
        .collect();
    incoming.finish().expect("durable");
    wait(|done| engine.switch(incoming, LogPosition::default(), done));
    // Every segment keeps some frames, so the manifest keeps its size.
    for chunk in ids.chunks(1001) {
        engine.replace_state(None, chunk[1..].to_vec());
    }
    engine.relocate(&|_| ()).expect("a healthy disk");
    drop(engine);
    let (_, found) = open(directory.path(), options).expect("it opens");
    assert!(found.keys().eq(ids.iter().step_by(1001)));
}
