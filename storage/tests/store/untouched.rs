//! Opening a store read-only, or failing to open it, changes no byte and no file.

use rusd_storage::engine::{Completion, Engine, LogEntry, Options};
use rusd_storage::{LogPosition, StorageError, raft};
use rusd_testkit::store::copies::copy;
use rusd_testkit::values::incompressible;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

fn entry(index: u64) -> LogEntry {
    LogEntry { position: LogPosition { term: 1, index }, body: incompressible(index, 3000).into() }
}

fn wait(start: impl FnOnce(Completion)) -> Result<(), StorageError> {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().expect("a completion is always called")
}

fn open(directory: &Path, read_only: bool) -> Result<Engine, StorageError> {
    Engine::open(directory, Options { read_only, ..Options::default() }, &mut |_| Ok(()))
        .map(|(engine, _)| engine)
}

pub fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(directory)
        .expect("it lists")
        .map(|entry| entry.expect("an entry").path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                [(path.clone(), std::fs::read(path).expect("it reads"))].into()
            }
        })
        .collect()
}

/// A store without a vote that was killed with 40 entries in its file and 10 more in its journal,
/// and with everything that a start removes.
fn killed() -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let engine = open(directory.path(), false).expect("a new store");
    (0..40)
        .for_each(|index| wait(|done| engine.append(vec![entry(index)], done)).expect("appended"));
    engine.enable_journal(directory.path(), 7).expect("a journal");
    (40..50)
        .for_each(|index| wait(|done| engine.append(vec![entry(index)], done)).expect("appended"));
    let left = copy(directory.path()).expect("copied");
    std::fs::create_dir(left.path().join("db-2")).expect("a directory");
    for name in [
        "db-2/db",
        "state-1/00000001.segment",
        "state-1/00000002.segment",
        "db-1/snap.0000000000000001.generating",
        "rusd-0000000000000001.journal",
        "RESERVE",
    ] {
        std::fs::write(left.path().join(name), "left over").expect("it writes");
    }
    left
}

#[test]
fn a_reader_gets_everything_and_changes_nothing() {
    let directory = killed();
    std::fs::remove_file(directory.path().join("LOCK")).expect("it was there");
    let before = files(directory.path());
    let engine = open(directory.path(), true).expect("it is intact");
    assert!(
        engine.read_log(0, 50, usize::MAX).expect("readable").into_iter().eq((0..50).map(entry))
    );
    wait(|done| engine.save_vote("vote".into(), done)).expect_err("it is read-only");
    engine.close().expect("nothing has failed");
    assert!(files(directory.path()) == before);
}

#[test]
fn readers_and_a_member_exclude_each_other() {
    let directory = killed();
    let readers =
        [true, true].map(|read_only| open(directory.path(), read_only).expect("readers share it"));
    assert!(matches!(open(directory.path(), false), Err(StorageError::Locked(_))));
    drop(readers);
    let _member = open(directory.path(), false).expect("it is free");
    assert!(matches!(open(directory.path(), true), Err(StorageError::Locked(_))));
}

#[test]
fn a_start_that_refuses_changes_nothing() {
    let directory = killed();
    for name in ["db-1/db", "db-1/conf", "rusd-0000000000000007.journal"] {
        let path = directory.path().join(name);
        let intact = std::fs::read(&path).expect("it reads");
        let used = intact.iter().rposition(|byte| *byte != 0).expect("it isn't empty");
        for at in [4, used / 3, used / 2] {
            let mut damaged = intact.clone();
            damaged[at] ^= 1;
            std::fs::write(&path, damaged).expect("it writes");
            let before = files(directory.path());
            assert!(open(directory.path(), false).is_err(), "byte {at} of {name}");
            assert!(files(directory.path()) == before, "byte {at} of {name}");
        }
        std::fs::write(&path, intact).expect("it writes");
    }
    let engine = open(directory.path(), false).expect("every byte is right again");
    assert!(
        engine.read_log(0, 50, usize::MAX).expect("readable").into_iter().eq((0..50).map(entry))
    );
    assert!(!directory.path().join("db-2").exists());
    let segments: Vec<_> = files(&directory.path().join("state-1")).into_values().collect();
    assert_eq!(segments, [b""], "what no manifest lists is removed");
}

/// Every frame is intact, but no member has entries of term 1 and no vote.
#[test]
fn neither_does_one_that_finds_a_contradiction() {
    let directory = killed();
    let before = files(directory.path());
    for defragment_from_bytes in [None, Some(0)] {
        let options = raft::Options { defragment_from_bytes, ..raft::Options::default() };
        let error = raft::open(
            directory.path(),
            options,
            Arc::new(rusd_testkit::store::ResultCollector::default()),
        )
        .err()
        .expect("it is refused");
        assert!(error.to_string().contains("order of vote and log"), "{error}");
        assert!(files(directory.path()) == before);
    }
}
