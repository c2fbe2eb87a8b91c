//! The write-ahead log (journal) in a separate directory: it makes writes durable before the
//! database file is synced.

use rusd_storage::engine::{
    Completion, Engine, Faults, LogEntry, Options, Recovered, StorageFormat,
};
use rusd_storage::{LogPosition, StorageError};
use rusd_testkit::store::copies::copy;
use rusd_testkit::store::{LAYOUTS, in_format};
use rusd_testkit::values::incompressible;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

fn entry(index: u64) -> LogEntry {
    LogEntry { position: LogPosition { term: 1, index }, body: vec![index as u8; 100].into() }
}

pub fn wait(start: impl FnOnce(Completion)) {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().expect("a completion is always called").expect("a healthy disk");
}

fn open(
    directory: &Path,
    journal_dir: Option<PathBuf>,
) -> Result<(Engine, Recovered), StorageError> {
    let options = Options { journal_dir, ..Options::default() };
    Engine::open(directory, options, &mut |_| Ok(()))
}

fn files(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).expect("it lists").flatten().map(|entry| entry.path()).collect()
}

fn check(engine: &Engine, recovered: &Recovered, upto: u64) {
    assert_eq!(recovered.vote.as_deref(), Some(&b"second"[..]));
    assert_eq!(recovered.last, Some(entry(upto).position));
    assert_eq!(
        engine.read_log(0, upto + 1, usize::MAX).expect("readable"),
        (0..=upto).map(entry).collect::<Vec<_>>()
    );
}

/// A killed store: its database file lacks writes that are durable in the journal.
fn killed() -> (tempfile::TempDir, tempfile::TempDir) {
    let (directory, disk) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("another disk"));
    let (engine, _) = open(directory.path(), None).expect("a new store");
    wait(|done| engine.append((0..10).map(entry).collect(), done));
    let format = || std::fs::read_to_string(directory.path().join("FORMAT")).expect("it reads");
    let before = format();
    engine.enable_journal(disk.path(), 7).expect("a journal");
    assert_ne!(format(), before, "a build that knows no journals must not open this");
    wait(|done| engine.save_vote(b"first".to_vec().into(), done));
    for index in 10..50 {
        wait(|done| engine.append(vec![entry(index)], done));
        if index == 30 {
            wait(|done| engine.sync(done));
            wait(|done| engine.save_vote(b"second".to_vec().into(), done));
        }
    }
    let left = (copy(directory.path()).expect("copied"), copy(disk.path()).expect("copied"));
    engine.close().expect("a healthy disk");
    assert_eq!(
        (files(disk.path()), format()),
        (Vec::<PathBuf>::new(), before),
        "a clean shutdown removes the journal"
    );
    drop(engine);
    let (engine, recovered) = open(directory.path(), None).expect("an orderly end");
    check(&engine, &recovered, 49);
    left
}

#[test]
fn acknowledged_writes_survive_a_kill() {
    let (directory, disk) = killed();
    let error =
        open(directory.path(), None).err().expect("the newest writes are missing").to_string();
    assert!(
        error.contains("--wal-dir") && error.contains("rusd-0000000000000007.journal"),
        "{error}"
    );
    let (engine, recovered) =
        open(directory.path(), Some(disk.path().into())).expect("the file was moved");
    check(&engine, &recovered, 49);
    drop(engine);
    assert_eq!(files(disk.path()), Vec::<PathBuf>::new());
    let (engine, recovered) = open(directory.path(), None).expect("it has all of it now");
    check(&engine, &recovered, 49);
}

#[test]
fn a_journal_that_lost_something_is_refused() {
    let (directory, disk) = killed();
    let [path] = &files(disk.path())[..] else { panic!("one file") };
    let whole = std::fs::read(path).expect("it reads");
    // The last valid record has one entry.
    let last = 48 + 21 + 100;
    let records = 1 + (31..50).count();
    let refuses = |at: usize| {
        let mut spoiled = whole.clone();
        spoiled[at] ^= 1;
        std::fs::write(path, spoiled).expect("it writes");
        let error = open(directory.path(), Some(disk.path().into()))
            .err()
            .expect("something is missing")
            .to_string();
        assert!(error.contains("there were more"), "byte {at}: {error}");
    };
    // A power cut may lose this file. The later records carry the same information.
    let _ = std::fs::remove_file(directory.path().join("db-1/SYNCED"));
    [0, 4, 48, last * (records - 3) + 9].into_iter().for_each(refuses);
    std::fs::write(path, whole).expect("it writes");
    let (engine, recovered) =
        open(directory.path(), Some(disk.path().into())).expect("nothing was changed");
    check(&engine, &recovered, 49);
}

/// After a power cut `SYNCED` may not cover any record.
#[test]
fn a_journal_that_was_cut_is_refused() {
    let (directory, disk) = killed();
    std::fs::remove_file(directory.path().join("db-1/SYNCED")).expect("it was there");
    let [path] = &files(disk.path())[..] else { panic!("one file") };
    let whole = std::fs::read(path).expect("it reads");
    for bytes in [0, 100, 512, whole.len() - 1] {
        std::fs::write(path, &whole[..bytes]).expect("it writes");
        assert!(
            matches!(
                open(directory.path(), Some(disk.path().into())),
                Err(StorageError::JournalLost { .. })
            ),
            "{bytes} bytes"
        );
    }
    std::fs::write(path, whole).expect("it writes");
    let (engine, recovered) =
        open(directory.path(), Some(disk.path().into())).expect("nothing was changed");
    check(&engine, &recovered, 49);
}

/// A power cut lost the newest version of `SYNCED`, and the journal is older still.
#[test]
fn a_journal_from_before_the_last_checkpoint_is_refused() {
    let (directory, disk) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("another disk"));
    let (engine, _) = open(directory.path(), None).expect("a new store");
    engine.enable_journal(disk.path(), 7).expect("a journal");
    let (mut journals, mut synced) = (Vec::new(), Vec::new());
    for index in 0..3 {
        journals.push(copy(disk.path()).expect("copied"));
        synced = std::fs::read(directory.path().join("db-1/SYNCED")).expect("it reads");
        wait(|done| engine.append(vec![entry(index)], done));
        // This resets the journal.
        wait(|done| engine.sync(done));
    }
    wait(|done| engine.append(vec![entry(3)], done));
    let left = copy(directory.path()).expect("copied");
    engine.close().expect("a healthy disk");
    std::fs::write(left.path().join("db-1/SYNCED"), synced).expect("it writes");
    for journal in &journals[..2] {
        let error = open(left.path(), Some(journal.path().into()))
            .err()
            .expect("an entry is missing")
            .to_string();
        assert!(error.contains("it is an older copy"), "{error}");
    }
}

/// Releases without a journal don't read its key, and compare the first number of `SYNCED` with the
/// newest insertion that they do read.
#[test]
fn a_journal_leaves_no_trace_that_earlier_releases_miss() {
    let synced = |with_journal: bool| {
        let directory = tempfile::tempdir().expect("a directory");
        let (engine, _) = open(directory.path(), None).expect("a new store");
        wait(|done| engine.append((0..10).map(entry).collect(), done));
        if with_journal {
            engine.enable_journal(directory.path(), 7).expect("a journal");
        }
        engine.close().expect("a healthy disk");
        std::fs::read(directory.path().join("db-1/SYNCED")).expect("it reads")[..12].to_vec()
    };
    assert_eq!(synced(true), synced(false));
}

/// The database is consistent without the journal. An operator with no other copy must be able to
/// recover what is there.
#[test]
fn without_its_journal_a_store_has_the_rest() {
    let forced = |directory: &Path, disk: &Path| {
        let options =
            Options { journal_dir: Some(disk.into()), without_journal: true, ..Options::default() };
        Engine::open(directory, options, &mut |_| Ok(())).expect("the store itself is whole")
    };
    for spoil in
        [|path: &Path| std::fs::remove_file(path), |path: &Path| std::fs::write(path, [0; 100])]
    {
        let (directory, disk) = killed();
        spoil(&files(disk.path())[0]).expect("it is there");
        assert!(matches!(
            open(directory.path(), Some(disk.path().into())),
            Err(StorageError::JournalLost { .. })
        ));
        let (engine, recovered) = forced(directory.path(), disk.path());
        let last = recovered.last.expect("entries").index;
        assert!((30..50).contains(&last), "it was synced after entry 30: {last}");
        assert_eq!(
            engine.read_log(0, last + 1, usize::MAX).expect("readable"),
            (0..=last).map(entry).collect::<Vec<_>>()
        );
        drop(engine);
        open(directory.path(), None).expect("the journal is no longer required");
    }
}

/// The data dir's disk was rolled back, and the journal's wasn't.
#[test]
fn a_journal_that_goes_on_from_later_data_is_noticed() {
    let (directory, disk) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("another disk"));
    let (engine, _) = open(directory.path(), None).expect("a new store");
    engine.enable_journal(disk.path(), 7).expect("a journal");
    wait(|done| engine.append((0..10).map(entry).collect(), done));
    let before = copy(directory.path()).expect("copied");
    // This resets the journal.
    wait(|done| engine.sync(done));
    wait(|done| engine.append((10..20).map(entry).collect(), done));
    let journal = copy(disk.path()).expect("copied");
    engine.close().expect("a healthy disk");
    // It is written after a sync, and may have been lost with the disk.
    std::fs::remove_file(before.path().join("db-1/SYNCED")).expect("it was there");
    let error = open(before.path(), Some(journal.path().into()))
        .err()
        .expect("ten entries are missing")
        .to_string();
    assert!(error.contains("0 records can be read, and there were more"), "{error}");
}

/// A data disk whose syncs start to fail.
#[derive(Debug, Default)]
struct FailingSyncs(AtomicBool);

impl Faults for FailingSyncs {
    fn before_sync(&self) -> std::io::Result<()> {
        if self.0.load(Ordering::SeqCst) {
            Err(std::io::Error::other("a fault of the test"))
        } else {
            Ok(())
        }
    }
}

#[test]
fn acknowledged_writes_survive_a_failure_of_the_data_disk() {
    let (directory, disk) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("another disk"));
    let refuses = Arc::new(FailingSyncs::default());
    let options = Options { faults: Some(refuses.clone()), ..Options::default() };
    let (engine, _) =
        Engine::open(directory.path(), options, &mut |_| Ok(())).expect("a new store");
    engine.enable_journal(disk.path(), 7).expect("a journal");
    wait(|done| engine.save_vote(b"second".to_vec().into(), done));
    wait(|done| engine.append((0..10).map(entry).collect(), done));
    refuses.0.store(true, Ordering::SeqCst);
    wait(|done| engine.append((10..20).map(entry).collect(), done));
    let (sender, receiver) = mpsc::channel();
    engine.sync(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().expect("an answer").expect_err("that disk is needed for this");
    engine.close().expect_err("it has failed");
    drop(engine);
    let (engine, recovered) = open(directory.path(), None).expect("a healthy disk");
    check(&engine, &recovered, 19);
}

#[test]
fn what_a_start_that_ended_early_has_left_is_removed() {
    let directory = tempfile::tempdir().expect("a directory");
    let journals = || {
        files(directory.path())
            .into_iter()
            .filter(|path| path.extension().is_some_and(|end| end == "journal"))
            .count()
    };
    drop(open(directory.path(), None).expect("a new store"));
    std::fs::write(directory.path().join("rusd-0000000000000005.journal"), [0; 100])
        .expect("it writes");
    let (engine, _) = open(directory.path(), None).expect("that file isn't required");
    assert_eq!(journals(), 0);
    engine.enable_journal(directory.path(), 5).expect("its name is free");
    wait(|done| engine.append((0..3).map(entry).collect(), done));
    let left = copy(directory.path()).expect("copied");
    drop(engine);
    let (engine, recovered) =
        open(left.path(), None).expect("the file lies beside the Db, wherever that is now");
    assert_eq!((journals(), recovered.last), (0, Some(entry(2).position)));
    assert_eq!(engine.read_log(0, 3, usize::MAX).expect("readable").len(), 3);
}

/// Entries stay in memory until they fill a frame, and are readable there, whatever operations come
/// in between.
#[test]
fn entries_are_readable_before_and_after_they_fill_a_frame() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal_dir = Some(directory.path().into());
    let options = Options { tail_bytes_max: 1000, journal_dir, ..Options::default() };
    let (engine, _) =
        Engine::open(directory.path(), options, &mut |_| Ok(())).expect("a new store");
    engine.enable_journal(directory.path(), 1).expect("a journal");
    let all = |upto: u64| (0..upto).map(entry).collect::<Vec<_>>();
    // More than the journal holds, including one piece that is larger than the whole journal.
    for (index, bytes) in
        (0..4000).map(|index| (index, if index % 1000 == 999 { 3 << 20 } else { 0 }))
    {
        let body = if bytes > 0 { incompressible(index, bytes).into() } else { entry(index).body };
        wait(|done| engine.append(vec![LogEntry { position: entry(index).position, body }], done));
        if index % 500 == 250 {
            let found = engine.read_log(index - 240, index + 1, usize::MAX).expect("readable");
            assert_eq!(found, all(index + 1)[index as usize - 240..]);
        }
    }
    assert!(engine.log_frames() < 400, "{} frames", engine.log_frames());
    let left = copy(directory.path()).expect("copied");
    drop(engine);
    for directory in [directory.path(), left.path()] {
        let (engine, recovered) = open(directory, None).expect("it opens");
        assert_eq!(recovered.last, Some(entry(3999).position));
        let found = engine.read_log(0, 4000, usize::MAX).expect("readable");
        assert!(
            found
                .iter()
                .filter(|entry| entry.body.len() < 1 << 20)
                .eq(all(4000).iter().filter(|entry| entry.position.index % 1000 != 999))
        );
    }
}

/// It goes to the journal in format 3, and past it in an older one.
#[test]
fn small_appends_around_a_bulk_append_are_replayed_in_order() {
    let cases = [(false, 40_000), (true, 300_000), (false, 300_000), (true, 3 << 20)];
    for (format, (is_elsewhere, bytes)) in LAYOUTS.iter().flat_map(|it| cases.map(|c| (*it, c))) {
        let bulk = LogEntry { body: incompressible(1, bytes).into(), ..entry(1) };
        let entries = [entry(0), bulk, entry(2)];
        let [directory, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let disk = if is_elsewhere { other.path() } else { directory.path() };
        let options =
            Options { journal_dir: is_elsewhere.then(|| disk.into()), ..in_format(format) };
        let (engine, _) =
            Engine::open(directory.path(), options, &mut |_| Ok(())).expect("a new store");
        engine.enable_journal(disk, 7).expect("a journal");
        for count in 1..=entries.len() {
            wait(|done| engine.append(vec![entries[count - 1].clone()], done));
            let [store, moved] = [directory.path(), disk].map(|path| copy(path).expect("copied"));
            let (killed, _) = open(store.path(), Some(moved.path().into())).expect("it opens");
            assert!(killed.read_log(0, 9, usize::MAX).expect("readable") == entries[..count]);
        }
        let journal = std::fs::read(disk.join("rusd-0000000000000007.journal")).expect("it reads");
        let sample = &entries[1].body[20_000..20_032];
        assert_eq!(
            journal.windows(sample.len()).any(|bytes| bytes == sample),
            bytes < 192 << 10 || format == StorageFormat::Segmented
        );
    }
}

#[test]
fn a_deleted_journal_is_replaced_while_no_append_fits_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, _) = open(directory.path(), None).expect("a new store");
    engine.enable_journal(directory.path(), 7).expect("a journal");
    std::fs::remove_file(directory.path().join("rusd-0000000000000007.journal")).expect("removed");
    let bulk = vec![LogEntry { body: incompressible(1, 3 << 20).into(), ..entry(0) }];
    wait(|done| engine.append(bulk.clone(), done));
    let store = copy(directory.path()).expect("copied");
    let (killed, _) = open(store.path(), None).expect("it opens");
    assert!(killed.read_log(0, 9, usize::MAX).expect("readable") == bulk);
}
