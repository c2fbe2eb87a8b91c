//! Tests the engine with corrupt files, a full disk, and readers that race the writer. It must
//! return what was stored, or an error.

use bytes::Bytes;
use rusd_storage::engine::{
    Completion, Engine, Faults, LogEntry, Options, RecoveryEvent, Span, StateFrame, StorageFormat,
};
use rusd_storage::{LogPosition, StorageError};
use rusd_testkit::skipped;
use rusd_testkit::values::incompressible;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

fn position(term: u64, index: u64) -> LogPosition {
    LogPosition { term, index }
}

fn entry(term: u64, index: u64, len: usize) -> LogEntry {
    LogEntry { position: position(term, index), body: incompressible((term, index), len).into() }
}

fn frame(first: u64, last: u64, len: usize) -> StateFrame {
    let span = Span {
        first: position(1, first),
        last: position(1, last),
        first_revision: 0,
        last_revision: 0,
    };
    StateFrame { span, body: incompressible(last, len).into() }
}

fn wait(start: impl FnOnce(Completion)) -> Result<(), StorageError> {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().expect("a completion is always called")
}

fn open(
    path: &Path,
    options: Options,
) -> Result<(Engine, Option<Bytes>, Vec<StateFrame>), StorageError> {
    let mut frames = Vec::new();
    let (engine, recovered) = Engine::open(path, options, &mut |shown| {
        match shown {
            RecoveryEvent::Frame(_, frame) => frames.push(frame),
            RecoveryEvent::Reset => frames.clear(),
        }
        Ok(())
    })?;
    frames.sort_by_key(|frame| frame.span.first.index);
    Ok((engine, recovered.vote, frames))
}

const ENTRIES: u64 = 60;
const LAYOUTS: [StorageFormat; 2] = [StorageFormat::Compressed, StorageFormat::Segmented];

/// Makes and closes a store of 60 entries, one state frame, one run, and a vote that
/// was saved twice.
fn small_store(path: &Path, format: StorageFormat) -> PathBuf {
    let options = Options { format: Some(format), ..Options::default() };
    let (engine, ..) = open(path, options).expect("a new store");
    for index in 0..ENTRIES {
        wait(|done| engine.append(vec![entry(1, index, 300)], done)).expect("appended");
        if index % 30 == 5 {
            wait(|done| engine.save_vote(Bytes::from(vec![index as u8; 9]), done)).expect("saved");
        }
    }
    engine.put_state(frame(0, 19, 3000));
    engine.put_state(frame(20, 40, 100_000));
    wait(|done| engine.sync(done)).expect("synced");
    path.join("db-1")
}

/// Opens the store. Returns true if everything is there, and false if it was refused, with an error
/// that names the file.
fn intact_or_rejected(path: &Path, case: &str) -> bool {
    let (engine, vote, frames) = match open(path, Options::default()) {
        Ok(opened) => opened,
        Err(error) => {
            assert!(
                error.to_string().contains(&path.display().to_string()),
                "{case}: the error names no file: {error}"
            );
            return false;
        }
    };
    let Ok(log) = engine.read_log(0, u64::MAX, usize::MAX) else { return false };
    assert!(
        log.iter().cloned().eq((0..ENTRIES).map(|index| entry(1, index, 300))),
        "{case}: {} entries, not the stored ones",
        log.len()
    );
    assert_eq!(vote, Some(Bytes::from(vec![35; 9])), "{case}");
    let bodies: Vec<Bytes> = frames.into_iter().map(|frame| frame.body).collect();
    assert!(
        bodies == [frame(0, 19, 3000).body, frame(20, 40, 100_000).body],
        "{case}: other state frames"
    );
    true
}

/// The content of a directory, so that each case can start from the same files.
struct Image(Vec<(PathBuf, Vec<u8>)>);

impl Image {
    fn take(directory: &Path) -> Self {
        let mut files = Vec::new();
        let mut directories = vec![directory.to_path_buf()];
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(directory).expect("listable").flatten() {
                if entry.path().is_dir() {
                    directories.push(entry.path());
                } else {
                    files.push((entry.path(), std::fs::read(entry.path()).expect("readable")));
                }
            }
        }
        Self(files)
    }

    fn restore(&self, directory: &Path) {
        std::fs::remove_dir_all(directory).expect("removable");
        for (path, content) in &self.0 {
            std::fs::create_dir_all(path.parent().expect("a directory")).expect("creatable");
            std::fs::write(path, content).expect("writable");
        }
    }
}

#[test]
fn a_file_cut_short_is_refused() {
    for format in LAYOUTS {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("member");
        let db = small_store(&path, format).join("db");
        let image = Image::take(&path);
        let content = std::fs::read(&db).expect("readable");
        let used = content.iter().rposition(|byte| *byte != 0).expect("not empty");
        for part in 0..16 {
            image.restore(&path);
            std::fs::write(&db, &content[..used * part / 16]).expect("writable");
            assert!(
                !intact_or_rejected(&path, &format!("cut to {part}/16")),
                "cut to {part}/16: opened as if nothing were missing"
            );
        }
    }
}

#[test]
fn a_store_without_its_format_file_is_left_alone() {
    for format in LAYOUTS {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("member");
        let db = small_store(&path, format);
        std::fs::remove_file(path.join("FORMAT")).expect("removable");
        std::fs::remove_file(path.join("CURRENT")).expect("removable");
        assert!(matches!(open(&path, Options::default()), Err(StorageError::Damaged { .. })));
        assert!(db.join("db").is_file(), "it was removed");
    }
}

struct Mount(PathBuf);

impl Mount {
    /// Mounts a tmpfs, or reports that the test is skipped.
    fn new(path: &Path, options: &str) -> Option<Self> {
        std::fs::create_dir(path).expect("a directory");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(path).status();
        if !mounted.is_ok_and(|status| status.success()) {
            skipped("a full disk under the engine", "a small disk needs root");
            return None;
        }
        Some(Self(path.into()))
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn on_a_full_disk_the_writer_waits_for_space_and_loses_nothing() {
    const ENTRIES: u64 = 1000;
    let directory = tempfile::tempdir().expect("a directory");
    let small = directory.path().join("small");
    let Some(_mount) = Mount::new(&small, "size=40m") else { return };
    let path = small.join("member");
    let (engine, ..) = open(&path, Options::default()).expect("a new store");
    let acknowledged = Arc::new(AtomicU64::new(0));
    let writer = std::thread::spawn({
        let (engine, acknowledged) = (engine.clone(), Arc::clone(&acknowledged));
        move || {
            for index in 0..ENTRIES {
                wait(|done| engine.append(vec![entry(1, index, 60_000)], done))
                    .expect("it only takes longer");
                acknowledged.store(index + 1, Ordering::Release);
            }
        }
    });
    // The writer keeps polling for disk space, so this loop exits as soon as the disk is full.
    let mut before = u64::MAX;
    while std::mem::replace(&mut before, acknowledged.load(Ordering::Acquire)) != before
        || !engine.is_low()
    {
        std::thread::sleep(std::time::Duration::from_millis(500));
    }
    assert!(before < ENTRIES, "40 MB can't hold that");
    assert!(engine.failure().borrow().is_none(), "the member stays in service");
    let bigger = Command::new("mount").args(["-o", "remount,size=400m"]).arg(&small).status();
    assert!(bigger.is_ok_and(|status| status.success()));
    writer.join().expect("all is written");
    engine.close().expect("a healthy store");
    drop(engine);
    let (engine, ..) = open(&path, Options::default()).expect("it opens");
    let log = engine.read_log(0, ENTRIES, usize::MAX).expect("readable");
    assert!(
        log.into_iter().eq((0..ENTRIES).map(|index| entry(1, index, 60_000))),
        "acknowledged entries are missing"
    );
}

/// Garbage collection halves every frame, in an order that empties no segment by itself.
#[test]
fn segments_shrink_on_a_disk_that_others_have_filled() {
    const FRAMES: u64 = 800;
    let directory = tempfile::tempdir().expect("a directory");
    let small = directory.path().join("small");
    let Some(_mount) = Mount::new(&small, "size=80m") else { return };
    let path = small.join("member");
    let (engine, ..) = open(&path, Options::default()).expect("a new store");
    engine.check_space();
    let ids: Vec<_> = (0..FRAMES).map(|at| engine.put_state(frame(at, at, 60_000))).collect();
    wait(|done| engine.sync(done)).expect("synced");
    std::fs::write(small.join("ballast"), vec![0; 40 << 20]).expect_err("it fills the disk");
    let (done, finished) = mpsc::channel();
    let collector = engine.clone();
    let collector = std::thread::spawn(move || {
        for at in (0..FRAMES).map(|step| step * 71 % FRAMES) {
            collector.reclaim();
            collector.replace_state(Some(frame(at, at, 30_000)), vec![ids[at as usize]]);
            wait(|done| collector.sync(done)).expect("synced");
        }
        done.send(()).expect("the test waits");
    });
    finished.recv_timeout(std::time::Duration::from_secs(120)).expect("the writer is not blocked");
    collector.join().expect("it has finished");
    assert!(engine.free_bytes() > Some(10 << 20), "{:?} are free", engine.free_bytes());
    drop(engine);
    let (_, _, frames) = open(&path, Options::default()).expect("it opens");
    let expected = (0..FRAMES).map(|at| frame(at, at, 30_000).body);
    assert!(frames.into_iter().map(|frame| frame.body).eq(expected));
}

/// Holds the writer before its syncs, so that jobs queue up behind it.
#[derive(Debug, Default)]
struct Gate {
    closed: AtomicBool,
}

/// Opens the gate even if the test fails; otherwise dropping the engine would wait for ever.
struct OpenOnDrop(Arc<Gate>);

impl Drop for OpenOnDrop {
    fn drop(&mut self) {
        self.0.closed.store(false, Ordering::Release);
    }
}

impl Faults for Gate {
    fn before_sync(&self) -> std::io::Result<()> {
        while self.closed.load(Ordering::Acquire) {
            std::thread::yield_now();
        }
        Ok(())
    }
}

#[test]
fn what_a_queued_truncation_drops_is_not_read_from_frames() {
    let directory = tempfile::tempdir().expect("a directory");
    let gate = Arc::new(Gate::default());
    let options = Options { tail_bytes_max: 0, faults: Some(gate.clone()), ..Options::default() };
    let (engine, ..) = open(directory.path(), options).expect("a new store");
    wait(|done| engine.append((0..10).map(|index| entry(1, index, 100)).collect(), done))
        .expect("appended");
    let open_at_end = OpenOnDrop(gate.clone());
    gate.closed.store(true, Ordering::Release);
    engine.sync(Box::new(|_| {}));
    let (sender, done) = mpsc::channel();
    engine.truncate(5, Box::new(move |result| drop(sender.send(result))));
    let expected: Vec<LogEntry> = (0..5)
        .map(|index| entry(1, index, 100))
        .chain((5..8).map(|index| entry(2, index, 100)))
        .collect();
    assert_eq!(engine.log_bounds().0.map(|bounds| bounds.1), Some(position(1, 4)));
    assert_eq!(
        engine.read_log(0, 100, usize::MAX).expect("readable"),
        expected[..5],
        "after the truncation"
    );
    engine.append((5..8).map(|index| entry(2, index, 100)).collect(), Box::new(|_| {}));
    assert_eq!(
        engine.read_log(0, 100, usize::MAX).expect("readable"),
        expected,
        "while both are queued"
    );
    drop(open_at_end);
    done.recv().expect("called").expect("truncated");
    wait(|done| engine.sync(done)).expect("synced");
    assert_eq!(
        engine.read_log(0, 100, usize::MAX).expect("readable"),
        expected,
        "when both are done"
    );
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn readers_never_see_a_slot_change_under_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, ..) = open(directory.path(), Options { tail_bytes_max: 0, ..Options::default() })
        .expect("a new store");
    let kept = 40;
    wait(|done| engine.append((0..kept).map(|index| entry(1, index, 100)).collect(), done))
        .expect("appended");
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // If a round fails, this makes the readers stop; otherwise the scope would wait
        // for them for ever.
        let _stop = StopOnDrop(&stop);
        let readers: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    let mut reads = 0;
                    while !stop.load(Ordering::Relaxed) {
                        let log = engine.read_log(5, 40, usize::MAX).expect("no damage");
                        for (found, index) in log.into_iter().zip(5..) {
                            assert_eq!(found, entry(found.position.term, index, 100));
                        }
                        reads += 1;
                    }
                    reads
                })
            })
            .collect();
        for round in 0..150 {
            // Each round frees the frame of the previous one, writes another, and
            // shortens that in place.
            wait(|done| engine.truncate(5, done)).expect("truncated");
            wait(|done| {
                engine.append((5..kept).map(|index| entry(2 + round, index, 100)).collect(), done)
            })
            .expect("appended");
            wait(|done| engine.truncate(20 + round % 19, done)).expect("truncated");
        }
        stop.store(true, Ordering::Relaxed);
        let reads: u64 = readers.into_iter().map(|reader| reader.join().expect("a reader")).sum();
        assert!(reads > 0);
    });
}

#[test]
fn an_install_that_is_dropped_leaves_no_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, ..) = open(directory.path(), Options::default()).expect("a new store");
    let first = engine.begin_install().expect("a partial store");
    let second = engine.begin_install().expect("another one");
    let exist = |number| {
        ["db", "state"].map(|kind| directory.path().join(format!("{kind}-{number}")).exists())
    };
    assert_eq!(exist(2), [true; 2], "it is still being filled");
    drop(first);
    assert_eq!(exist(2), [false; 2]);
    assert_eq!(exist(3), [true; 2]);
    drop(second);
    assert_eq!(exist(3), [false; 2]);
}

/// Begins another install at each step of a switch.
#[derive(Debug, Default)]
struct ConcurrentInstall {
    engine: std::sync::OnceLock<std::sync::Weak<Engine>>,
    begun: std::sync::Mutex<Vec<bool>>,
}

impl Faults for ConcurrentInstall {
    fn at(&self, _step: &'static str) -> std::io::Result<()> {
        let engine = self.engine.get().and_then(std::sync::Weak::upgrade).expect("open");
        let begun = std::thread::spawn(move || engine.begin_install().map(drop).is_ok())
            .join()
            .expect("it does not panic");
        self.begun.lock().expect("not poisoned").push(begun);
        Ok(())
    }
}

#[test]
fn another_install_may_begin_at_any_step_of_a_switch() {
    let directory = tempfile::tempdir().expect("a directory");
    let another = Arc::new(ConcurrentInstall::default());
    let (engine, ..) =
        open(directory.path(), Options { faults: Some(another.clone()), ..Options::default() })
            .expect("a new store");
    let engine = Arc::new(engine);
    another.engine.set(Arc::downgrade(&engine)).expect("once");
    let mut incoming = engine.begin_install().expect("a partial store");
    let span = Span { first: position(1, 12), last: position(1, 12), ..Span::default() };
    incoming.put_state(StateFrame { span, body: vec![12; 1000].into() }).expect("written");
    incoming.finish().expect("durable");
    // A snapshot that is being received during the switch must stay, too.
    let other = engine.begin_install().expect("another one");
    wait(|done| engine.switch(incoming, position(1, 12), done)).expect("switched");
    assert_eq!(*another.begun.lock().expect("not poisoned"), [true; 5]);
    assert!(directory.path().join("db-3").join("db").exists());
    wait(|done| engine.append(vec![entry(1, 13, 10)], done)).expect("appended");
    drop((other, engine));
    let (engine, _, states) = open(directory.path(), Options::default()).expect("reopened");
    assert_eq!((states.len(), engine.read_log(13, 99, 9999).expect("readable").len()), (1, 1));
}
