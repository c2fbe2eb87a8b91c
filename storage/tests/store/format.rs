//! Storage formats: which one a store gets, and the conversion between them.

use bytes::Bytes;
use rand::{Rng, SeedableRng, rngs::StdRng};
use rusd_storage::engine::StorageFormat::{self, Compressed, Plain, Segmented};
use rusd_storage::engine::{
    Completion, Compression, Cut, Engine, Faults, FindCuts, LogEntry, Options, RecoveryEvent, Span,
    StateFrame,
};
use rusd_storage::{LogPosition, StorageError};
use rusd_testkit::store::copies::copy;
use rusd_testkit::store::{FORMATS, conversions, count_entries};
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

fn with(format: Option<StorageFormat>) -> Options {
    Options { format, tail_bytes_max: 0, segment_bytes: 256 << 10, ..Options::default() }
}

/// A closed store with [`ENTRIES`] entries, and a state frame for each.
fn filled(format: Option<StorageFormat>) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, _) =
        Engine::open(directory.path(), with(format), &mut |_| Ok(())).expect("a new store");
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

fn assert_format(engine: &Engine, format: StorageFormat) {
    let directory = engine.directory();
    assert_eq!(engine.format(), format as u32);
    assert_eq!(format_file(&directory), format!("{}\n", format as u32));
    assert_eq!(count_entries(&directory, "state-"), usize::from(format == Segmented));
    assert!(!engine.needs_conversion());
    if format == Plain {
        // Each entry has a header of 12 bytes.
        let expected = (plain_bytes(), plain_bytes() + ENTRIES * 12);
        assert_eq!((engine.state_bytes(), engine.log_bytes()), expected);
    } else {
        let stored = engine.state_bytes().max(engine.log_bytes());
        assert!(stored < plain_bytes() / 2, "{stored} of {} bytes", plain_bytes());
    }
}

fn converting(from: StorageFormat, to: StorageFormat) -> String {
    format!("{} converting\n", from.max(to) as u32)
}

#[test]
fn a_new_store_has_segments_and_an_existing_one_keeps_its_format() {
    for format in [None, Some(Plain), Some(Compressed)] {
        let directory = filled(format);
        let engine = open_whole(directory.path(), with(None));
        assert!(!engine.needs_conversion());
        engine.relocate(&|_| ()).expect("a healthy disk");
        assert_format(&engine, format.unwrap_or(Segmented));
    }
}

#[test]
fn compression_alone_never_converts_to_segments() {
    for (from, with_lz4) in [(Plain, 2), (Compressed, 2), (Segmented, 3)] {
        let directory = filled(Some(from));
        for (compression, expected) in [(Compression::Lz4, with_lz4), (Compression::None, 1)] {
            let options = Options { compression: Some(compression), ..with(None) };
            assert_eq!(open_whole(directory.path(), options).target_format(), expected);
        }
    }
}

#[test]
fn a_defragmentation_converts_in_every_direction() {
    for (from, to) in conversions() {
        let directory = filled(Some(from));
        let engine = open_whole(directory.path(), with(Some(to)));
        assert!(engine.needs_conversion());
        assert_eq!(format_file(directory.path()), converting(from, to));
        engine.relocate(&|_| ()).expect("a healthy disk");
        assert_format(&engine, to);
        drop(engine);
        assert_format(&open_whole(directory.path(), with(None)), to);
    }
}

#[test]
fn a_format_file_that_contradicts_the_data_is_refused() {
    for (format, text) in [(Segmented, "2\n"), (Segmented, "1\n"), (Compressed, "3\n")] {
        let directory = filled(Some(format));
        std::fs::write(directory.path().join("FORMAT"), text).expect("it writes");
        let error = Engine::open(directory.path(), with(None), &mut |_| Ok(())).err().expect(text);
        assert!(error.to_string().contains("FORMAT is damaged"), "{error}");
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
fn an_interrupted_conversion_is_finished_or_reverted_after_a_restart() {
    for (from, to) in conversions() {
        for step in ["move: begun", "move: synced", "move: pointed"] {
            println!("{from:?} to {to:?}, {step}");
            let directory = filled(Some(from));
            let options = Options { faults: Some(Arc::new(CrashAt(step))), ..with(Some(to)) };
            open_whole(directory.path(), options).relocate(&|_| ()).expect_err("it crashes");
            assert_eq!(format_file(directory.path()), converting(from, to));
            for (directory, format) in
                [(copy(directory.path()).expect("copied"), from), (directory, to)]
            {
                let engine = open_whole(directory.path(), with(Some(format)));
                assert!(engine.needs_conversion());
                engine.relocate(&|_| ()).expect("a healthy disk");
                assert_format(&engine, format);
            }
        }
    }
}

#[test]
fn a_read_only_open_converts_nothing() {
    let directory = filled(Some(Plain));
    drop(open_whole(directory.path(), Options { read_only: true, ..with(Some(Compressed)) }));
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
    let options = Options { journal_dir: Some(journal.path().into()), ..with(Some(Plain)) };
    let (replayed, _) = Engine::open(killed.path(), options, &mut |_| Ok(()))?;
    assert!(replayed.read_log(0, u64::MAX, usize::MAX)?.into_iter().eq((0..ENTRIES).map(entry)));
    Ok(())
}

#[test]
fn a_read_decompresses_only_its_section_also_after_a_conversion() {
    let cuts: FindCuts = |body| vec![Cut { offset: body.len() / 4, last_revision: 5 }];
    let text = Bytes::from("some text; ".repeat(4000));
    for first in FORMATS {
        let directory = tempfile::tempdir().expect("a directory");
        let open = |format| {
            let options = Options { cuts, ..with(Some(format)) };
            Engine::open(directory.path(), options, &mut |_| Ok(())).expect("it opens").0
        };
        let engine = open(first);
        let id = engine.put_state(StateFrame { span: Span::default(), body: text.clone() });
        drop(engine);
        for (format, expected) in [(Compressed, 11_000), (Plain, 44_000), (Segmented, 11_000)] {
            let engine = open(format);
            if engine.needs_conversion() {
                engine.relocate(&|_| ()).expect("a healthy disk");
            }
            drop(engine);
            let engine = open(format);
            let section = engine.read_revisions(id, &(5..=5)).expect("readable");
            assert_eq!(section.map(|body| body.len()), Some(expected), "{format:?}");
            assert!(engine.read_state(id).expect("readable") == Some(text.clone()));
        }
    }
}
