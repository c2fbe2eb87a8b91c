//! Storage formats: which one a store gets, and the conversion between them.

use crate::common::copies::copy;
use bytes::Bytes;
use rand::{Rng, SeedableRng, rngs::StdRng};
use rusd_storage::engine::{
    Completion, Compression, Cut, Engine, Faults, FindCuts, LogEntry, Options, RecoveryEvent, Span,
    StateFrame,
};
use rusd_storage::{LogPosition, StorageError};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, mpsc};

const ENTRIES: u64 = 60;

/// Text, random bytes, or both; small, large, or larger than a frame.
fn body(index: u64) -> Bytes {
    let length = [300, 12_000, 30_000, 150_000, 0][index as usize % 5];
    let mut bytes: Vec<u8> = format!("entry {index}; ").bytes().cycle().take(length).collect();
    let random = [0, 0, 0, length, 0, 0, length / 2][index as usize % 7];
    StdRng::seed_from_u64(index).fill_bytes(&mut bytes[..random]);
    bytes.into()
}

fn entry(index: u64) -> LogEntry {
    LogEntry { position: LogPosition { term: 1, index }, body: body(index) }
}

fn plain_bytes() -> u64 {
    (0..ENTRIES).map(|index| body(index).len() as u64).sum()
}

fn wait(start: impl FnOnce(Completion)) {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().expect("a completion is always called").expect("a healthy disk");
}

fn with(compression: Option<Compression>) -> Options {
    Options { compression, tail_bytes_max: 0, ..Options::default() }
}

/// A closed store with [`ENTRIES`] entries, and a state frame for each.
fn filled(compression: Option<Compression>) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, _) =
        Engine::open(directory.path(), with(compression), &mut |_| Ok(())).expect("a new store");
    wait(|done| engine.append((0..ENTRIES).map(entry).collect(), done));
    for LogEntry { position, body } in (0..ENTRIES).map(entry) {
        let span = Span { first: position, last: position, ..Span::default() };
        engine.put_state(StateFrame { span, body });
    }
    engine.close().expect("a healthy disk");
    directory
}

/// Opens a store that `filled` has made, and checks all its content.
fn open_whole(directory: &Path, options: Options) -> Engine {
    let mut frames = BTreeMap::new();
    let (engine, _) = Engine::open(directory, options, &mut |event| {
        if let RecoveryEvent::Frame(id, frame) = event {
            frames.insert(frame.span.first.index, (id, frame.body));
        }
        Ok(())
    })
    .expect("it opens");
    assert_eq!(frames.len() as u64, ENTRIES);
    for (index, (id, recovered)) in frames {
        assert!(recovered == body(index), "frame {index} at startup");
        assert!(engine.read_state(id).expect("readable") == Some(body(index)), "frame {index}");
    }
    let log = engine.read_log(0, u64::MAX, usize::MAX).expect("readable");
    assert!(log.into_iter().eq((0..ENTRIES).map(entry)), "the log");
    engine
}

fn format_file(directory: &Path) -> String {
    std::fs::read_to_string(directory.join("FORMAT")).expect("it reads")
}

fn assert_plain(engine: &Engine) {
    assert_eq!((engine.format(), format_file(&engine.directory())), (1, "1\n".into()));
    // Each entry has a header of 12 bytes.
    let expected = (plain_bytes(), plain_bytes() + ENTRIES * 12);
    assert_eq!((engine.state_bytes(), engine.log_bytes()), expected);
}

fn assert_compressed(engine: &Engine) {
    assert_eq!((engine.format(), format_file(&engine.directory())), (2, "2\n".into()));
    let stored = engine.state_bytes().max(engine.log_bytes());
    assert!(stored < plain_bytes() / 2, "{stored} of {} bytes", plain_bytes());
}

#[test]
fn a_new_store_is_compressed_and_an_existing_one_keeps_its_format() {
    let (new, plain) = (filled(None), filled(Some(Compression::None)));
    for (directory, check) in [(new, assert_compressed as fn(&Engine)), (plain, assert_plain)] {
        let engine = open_whole(directory.path(), with(None));
        assert!(!engine.needs_conversion());
        engine.relocate(&|_| ()).expect("a healthy disk");
        check(&engine);
    }
}

#[test]
fn a_defragmentation_converts_in_both_directions() {
    let directory = filled(Some(Compression::None));
    let steps =
        [(Compression::Lz4, assert_compressed as fn(&Engine)), (Compression::None, assert_plain)];
    for (compression, check) in steps {
        let engine = open_whole(directory.path(), with(Some(compression)));
        assert!(engine.needs_conversion());
        assert_eq!(format_file(directory.path()), "2 converting\n");
        engine.relocate(&|_| ()).expect("a healthy disk");
        assert!(!engine.needs_conversion());
        check(&engine);
        drop(engine);
        check(&open_whole(directory.path(), with(None)));
    }
}

#[derive(Debug)]
struct CrashAt(&'static str);

impl Faults for CrashAt {
    fn at(&self, step: &'static str) -> std::io::Result<()> {
        if step == self.0 { Err(std::io::Error::other("a crash")) } else { Ok(()) }
    }
}

/// Until the conversion is complete, an earlier release must refuse the store.
#[test]
fn an_interrupted_conversion_is_finished_after_a_restart() {
    for (from, to) in [(Compression::None, Compression::Lz4), (Compression::Lz4, Compression::None)]
    {
        for step in ["move: begun", "move: synced", "move: pointed"] {
            let directory = filled(Some(from));
            let options = Options { faults: Some(Arc::new(CrashAt(step))), ..with(Some(to)) };
            open_whole(directory.path(), options).relocate(&|_| ()).expect_err("it crashes");
            assert_eq!(format_file(directory.path()), "2 converting\n", "{to:?}, {step}");
            let engine = open_whole(directory.path(), with(Some(to)));
            assert!(engine.needs_conversion(), "{to:?}, {step}");
            engine.relocate(&|_| ()).expect("a healthy disk");
            if to == Compression::Lz4 { assert_compressed(&engine) } else { assert_plain(&engine) }
        }
    }
}

#[test]
fn a_read_only_open_converts_nothing() {
    let directory = filled(Some(Compression::None));
    drop(open_whole(directory.path(), Options { read_only: true, ..with(Some(Compression::Lz4)) }));
    assert_eq!(format_file(directory.path()), "1\n");
}

/// These entries fit in the journal only when they are compressed.
#[test]
fn a_compressed_batch_is_replayed_from_the_journal() -> Result<(), StorageError> {
    assert!(plain_bytes() > 2 << 20);
    let directory = tempfile::tempdir().expect("a directory");
    let journal = tempfile::tempdir().expect("a directory");
    let options = Options { journal_dir: Some(journal.path().into()), ..with(None) };
    let (engine, _) = Engine::open(directory.path(), options, &mut |_| Ok(()))?;
    // The Db as it was before the batch, with the journal as it is after it.
    engine.enable_journal(journal.path(), 7)?;
    let killed = copy(directory.path()).expect("copied");
    wait(|done| engine.append((0..ENTRIES).map(entry).collect(), done));
    let journal = copy(journal.path()).expect("copied");
    let options =
        Options { journal_dir: Some(journal.path().into()), ..with(Some(Compression::None)) };
    let (replayed, _) = Engine::open(killed.path(), options, &mut |_| Ok(()))?;
    assert!(replayed.read_log(0, u64::MAX, usize::MAX)?.into_iter().eq((0..ENTRIES).map(entry)));
    Ok(())
}

#[test]
fn a_read_decompresses_only_its_section_also_after_a_conversion() {
    let cuts: FindCuts = |body| vec![Cut { offset: body.len() / 4, last_revision: 5 }];
    let text = Bytes::from("some text; ".repeat(4000));
    for first in [Compression::Lz4, Compression::None] {
        let directory = tempfile::tempdir().expect("a directory");
        let open = |compression| {
            let options = Options { cuts, ..with(Some(compression)) };
            Engine::open(directory.path(), options, &mut |_| Ok(())).expect("it opens").0
        };
        let engine = open(first);
        let id = engine.put_state(StateFrame { span: Span::default(), body: text.clone() });
        drop(engine);
        for (compression, expected) in [(Compression::Lz4, 11_000), (Compression::None, 44_000)] {
            let engine = open(compression);
            if engine.needs_conversion() {
                engine.relocate(&|_| ()).expect("a healthy disk");
            }
            drop(engine);
            let engine = open(compression);
            let section = engine.read_revisions(id, &(5..=5)).expect("readable");
            assert_eq!(section.map(|body| body.len()), Some(expected), "{compression:?}");
            assert!(engine.read_state(id).expect("readable") == Some(text.clone()));
        }
    }
}
