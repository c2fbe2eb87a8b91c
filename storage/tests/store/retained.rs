//! Large entries stay in the journal, and sled has only references to them.

use crate::journal::wait;
use rusd_storage::engine::{Engine, LogEntry, Options, Recovered, ScrubError, Span, StateFrame};
use rusd_storage::raft::salvage::{Losses, SalvageSource, salvage};
use rusd_storage::{LogPosition, StorageError};
use rusd_testkit::store::Member;
use rusd_testkit::store::copies::{SyncCopies, copy};
use rusd_testkit::values::incompressible;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// Two entries fill a journal.
const SEGMENT_BYTES: u64 = 16 << 10;
const ENTRY_BYTES: usize = 150_000;

fn at(index: u64) -> LogPosition {
    LogPosition { term: 1, index }
}

fn entry(index: u64) -> LogEntry {
    LogEntry { position: at(index), body: incompressible(index, ENTRY_BYTES).into() }
}

fn options(journal_dir: &Path) -> Options {
    Options {
        journal_dir: Some(journal_dir.into()),
        segment_bytes: SEGMENT_BYTES,
        tail_bytes_max: 0,
        absorb_time: Duration::from_hours(1),
        ..Options::default()
    }
}

fn journals(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).expect("it lists").flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "journal")).collect()
}

fn copy_journals(from: &Path, to: &Path) {
    for path in journals(from) {
        fs::copy(&path, to.join(path.file_name().expect("a name"))).expect("copied");
    }
}

/// Where a file has a sample of this entry.
fn find(path: &Path, index: u64) -> Option<u64> {
    let (bytes, sample) = (fs::read(path).expect("it reads"), entry(index).body.slice(900..932));
    bytes.windows(sample.len()).position(|it| it == sample).map(|at| at as u64)
}

fn assert_log(engine: &Engine, indexes: Range<u64>) {
    let bounds = engine.log_bounds().0.map(|(first, last)| first..last.index + 1);
    assert_eq!(bounds, Some(indexes.clone()).filter(|it| !it.is_empty()));
    let found = engine.read_log(indexes.start, u64::MAX, usize::MAX).expect("readable");
    assert!(found == indexes.map(entry).collect::<Vec<_>>(), "the entries differ");
}

/// A member directory, and the directory of its journal.
struct Disks {
    data: TempDir,
    wal: TempDir,
}

impl Disks {
    /// A running store with these entries, of which the state covers the first `applied`.
    fn filled(entries: u64, applied: u64) -> (Self, Engine) {
        let [data, wal] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let disks = Self { data, wal };
        let engine = disks.run(7);
        append(&engine, 0..entries);
        if applied > 0 {
            apply(&engine, applied - 1);
        }
        wait(|done| engine.sync(done));
        (disks, engine)
    }

    fn run(&self, journal_id: u64) -> Engine {
        let (engine, _) = self.open().expect("it opens");
        engine.enable_journal(self.wal.path(), journal_id).expect("a journal");
        engine
    }

    fn open(&self) -> Result<(Engine, Recovered), StorageError> {
        self.open_with(options(self.wal.path()))
    }

    fn open_with(&self, options: Options) -> Result<(Engine, Recovered), StorageError> {
        Engine::open(self.data.path(), options, &mut |_| Ok(()))
    }

    /// What a kill leaves. The first run must be closed then, so that only the copy has its files.
    fn kill(self, engine: Engine) -> Self {
        // It waits for the writer, which works on after a completion.
        wait(|done| engine.append(Vec::new(), done));
        let [data, wal] = [&self.data, &self.wal].map(|it| copy(it.path()).expect("copied"));
        engine.close().expect("a healthy disk");
        Self { data, wal }
    }

    fn format(&self) -> String {
        fs::read_to_string(self.data.path().join("FORMAT")).expect("it reads")
    }

    fn journal_with(&self, index: u64) -> (PathBuf, u64) {
        let mut all = journals(self.wal.path()).into_iter();
        all.find_map(|path| find(&path, index).map(|at| (path, at))).expect("a journal has it")
    }

    fn flip_bit(&self, index: u64) {
        let (path, at) = self.journal_with(index);
        let file = fs::File::options().write(true).open(path).expect("it opens");
        file.write_all_at(&[entry(index).body[900] ^ 1], at).expect("it writes");
    }

    fn remove_journal(&self, index: u64) {
        fs::remove_file(self.journal_with(index).0).expect("removed");
    }
}

const DAMAGES: [fn(&Disks, u64); 2] = [Disks::flip_bit, Disks::remove_journal];

fn append(engine: &Engine, indexes: Range<u64>) {
    indexes.for_each(|index| wait(|done| engine.append(vec![entry(index)], done)));
}

fn apply(engine: &Engine, index: u64) {
    let span = Span { first: at(index), last: at(index), ..Span::default() };
    engine.put_state(StateFrame { span, body: "state".into() });
}

#[test]
fn a_large_entry_is_written_once_and_survives_kills() {
    let (disks, engine) = Disks::filled(9, 0);
    assert_eq!(disks.format(), "3 journal retained\n", "earlier releases must refuse it");
    let db = disks.data.path().join("db-1/db");
    assert!((0..9).all(|index| find(&db, index).is_none()), "sled has a copy");
    // This one has no reference yet.
    append(&engine, 9..10);
    assert_log(&engine, 0..10);
    let mut disks = disks.kill(engine);
    for run in 1..3 {
        let engine = disks.run(run << 32);
        append(&engine, 9 + run..10 + run);
        assert_log(&engine, 0..10 + run);
        let db = disks.data.path().join("db-1/db");
        assert!((0..10 + run).all(|index| find(&db, index).is_none()), "a start has copied it");
        disks = disks.kill(engine);
    }
    let read_only = Options { read_only: true, ..options(disks.wal.path()) };
    assert_log(&disks.open_with(read_only).expect("it opens").0, 0..12);
}

/// A second file would cost it more than the copies in sled do.
#[test]
fn a_member_that_writes_little_needs_one_journal() {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, _) =
        Engine::open(directory.path(), Options::default(), &mut |_| Ok(())).expect("new");
    engine.enable_journal(directory.path(), 7).expect("a journal");
    append(&engine, 0..20);
    assert_eq!(journals(directory.path()).len(), 1);
    append(&engine, 20..40);
    assert_eq!(journals(directory.path()).len(), 2);
}

#[test]
fn a_clean_shutdown_leaves_all_in_the_member_directory() {
    let (disks, engine) = Disks::filled(9, 0);
    let disks = disks.kill(engine);
    let engine = disks.run(1 << 32);
    append(&engine, 9..12);
    assert_eq!(disks.format(), "3 journal retained\n");
    engine.close().expect("a healthy disk");
    drop(engine);
    assert_eq!((&*disks.format(), journals(disks.wal.path())), ("3\n", Vec::new()));
    assert_log(&disks.open_with(Options::default()).expect("it opens").0, 0..12);
}

#[test]
fn a_shutdown_purges_what_it_cannot_copy_only_if_the_state_covers_it() {
    for (applied, format) in [(6, "3\n"), (1, "3 retained\n")] {
        let (disks, engine) = Disks::filled(9, applied);
        disks.flip_bit(2);
        engine.close().expect("a healthy disk");
        drop(engine);
        assert_eq!(disks.format(), format);
        match disks.open() {
            Ok((engine, _)) if applied == 6 => assert_log(&engine, 3..9),
            Err(StorageError::JournalLost { .. }) if applied == 1 => {}
            other => panic!("{applied} applied: {:?}", other.err()),
        }
    }
}

#[test]
fn a_shutdown_without_time_copies_only_what_is_not_applied() {
    let (disks, engine) = Disks::filled(9, 7);
    let disks = disks.kill(engine);
    let hurried = Options { absorb_time: Duration::ZERO, ..options(disks.wal.path()) };
    disks.open_with(hurried).expect("it opens").0.close().expect("a healthy disk");
    assert_eq!((&*disks.format(), journals(disks.wal.path())), ("3\n", Vec::new()));
    assert_log(&disks.open().expect("it opens").0, 7..9);
}

#[test]
fn purged_journals_are_reused_or_removed() {
    let (disks, engine) = Disks::filled(40, 40);
    assert!(journals(disks.wal.path()).len() > 10);
    assert!(engine.log_bytes() >= 40 * ENTRY_BYTES as u64);
    let mut names = std::collections::BTreeSet::new();
    for index in 40..80 {
        append(&engine, index..index + 1);
        apply(&engine, index);
        wait(|done| engine.purge(at(index - 1), done));
        assert_log(&engine, index..index + 1);
        names.extend(journals(disks.wal.path()).into_iter().filter(|_| index > 45));
    }
    assert!(names.len() <= 5, "files are not reused: {names:?}");
    assert!(engine.log_bytes() < 4 * ENTRY_BYTES as u64);
    let disks = disks.kill(engine);
    let engine = disks.run(1 << 32);
    assert_log(&engine, 79..80);
    wait(|done| engine.purge(at(79), done));
    wait(|done| engine.sync(done));
    assert_eq!(journals(disks.wal.path()).len(), 1, "files of the killed run are left");
}

/// The server defragments because of the spares, and would do so for ever if they stayed.
#[test]
fn a_defragmentation_frees_the_spare_journals() {
    let directory = tempfile::tempdir().expect("a directory");
    let (engine, _) =
        Engine::open(directory.path(), Options::default(), &mut |_| Ok(())).expect("new");
    engine.enable_journal(directory.path(), 7).expect("a journal");
    append(&engine, 0..200);
    apply(&engine, 199);
    wait(|done| engine.purge(at(198), done));
    wait(|done| engine.append(Vec::new(), done));
    assert!(engine.spare_journal_bytes() >= 8 << 20, "{}", engine.spare_journal_bytes());
    engine.relocate(&|_| ()).expect("a healthy disk");
    assert!(engine.spare_journal_bytes() <= 1 << 20, "{}", engine.spare_journal_bytes());
    assert_log(&engine, 199..200);
}

#[test]
fn references_survive_a_truncation_and_a_defragmentation() {
    let (disks, engine) = Disks::filled(5, 0);
    let small = |term, index| LogEntry {
        position: LogPosition { term, index },
        body: incompressible(term << 32 | index, 5000).into(),
    };
    // One frame has several of these, so the truncation must shorten it.
    wait(|done| engine.append((5..25).map(|index| small(1, index)).collect(), done));
    wait(|done| engine.truncate(8, done));
    wait(|done| engine.append((8..20).map(|index| small(2, index)).collect(), done));
    engine.relocate(&|_| ()).expect("a healthy disk");
    assert!(find(&disks.data.path().join("db-2/db"), 3).is_none(), "it has copied the entries");
    let later = (5..20).map(|index| small(if index < 8 { 1 } else { 2 }, index));
    let expected: Vec<LogEntry> = (0..5).map(entry).chain(later).collect();
    assert!(engine.read_log(0, 99, usize::MAX).expect("readable") == expected);
    let disks = disks.kill(engine);
    assert!(disks.run(1 << 32).read_log(0, 99, usize::MAX).expect("readable") == expected);
}

#[test]
fn a_start_purges_lost_entries_only_if_the_state_covers_them() {
    for damage in DAMAGES {
        let (disks, engine) = Disks::filled(11, 6);
        let disks = disks.kill(engine);
        damage(&disks, 3);
        let (engine, recovered) = disks.open().expect("the state has them");
        assert!(recovered.purged.is_some_and(|floor| (3..6).contains(&floor.index)));
        assert_log(&engine, recovered.purged.unwrap_or_default().index + 1..11);

        let (disks, engine) = Disks::filled(11, 2);
        let disks = disks.kill(engine);
        damage(&disks, 6);
        let before = journals(disks.wal.path());
        assert!(matches!(disks.open(), Err(StorageError::JournalLost { .. })));
        let forced = Options { without_journal: true, ..options(disks.wal.path()) };
        let (engine, recovered) = disks.open_with(forced).expect("it has the rest");
        let last = recovered.last.expect("entries").index;
        assert!((4..6).contains(&last), "it ends at {last}");
        assert_log(&engine, 2..last + 1);
        drop(engine);
        assert_eq!(journals(disks.wal.path()), before, "they have acknowledged entries");
        assert_log(&disks.open_with(Options::default()).expect("it opens").0, 2..last + 1);
    }
}

/// The first attempt has cut the log, and the journal's entries no longer follow it.
#[test]
fn a_forced_start_can_be_repeated_after_a_kill() {
    let (disks, engine) = Disks::filled(11, 2);
    append(&engine, 11..12);
    let disks = disks.kill(engine);
    disks.remove_journal(6);
    let copies = Arc::new(SyncCopies::of(disks.data.path()));
    let forced = Options { without_journal: true, ..options(disks.wal.path()) };
    let watched = Options { faults: Some(copies.clone()), ..forced.clone() };
    let (engine, _) = disks.open_with(watched).expect("it has the rest");
    let images = copies.take();
    drop(engine);
    assert!(images.len() > 2);
    for image in images {
        let opened = Engine::open(image.path(), forced.clone(), &mut |_| Ok(()));
        assert_log(&opened.expect("it opens again").0, 2..6);
    }
}

/// Without a journal in use, the Db names no directory.
#[test]
fn a_tool_finds_the_journals_without_the_flag() {
    let (disks, engine) = Disks::filled(5, 0);
    let disks = disks.kill(engine);
    let (engine, _) = disks.open().expect("it opens");
    let data = copy(disks.data.path()).expect("copied");
    let wal = disks.kill(engine).wal;
    fs::write(data.path().join("WAL_DIR"), wal.path().to_str().expect("text")).expect("it writes");
    let read_only = Options { read_only: true, ..Options::default() };
    assert_log(&Disks { data, wal }.open_with(read_only).expect("it opens").0, 0..5);
}

#[test]
fn slow_a_long_log_takes_a_limited_number_of_descriptors() {
    let (_disks, engine) = Disks::filled(0, 0);
    let small =
        |index| LogEntry { position: at(index), body: incompressible(index, 17_000).into() };
    // Each truncation ends an epoch, and so takes another file.
    for index in 0..270 {
        wait(|done| engine.append(vec![small(index)], done));
        wait(|done| engine.append(vec![small(index + 1)], done));
        wait(|done| engine.truncate(index + 1, done));
    }
    assert!((256..262).contains(&engine.open_files()), "{} files", engine.open_files());
    assert!(
        engine.read_log(0, 999, usize::MAX).expect("readable")
            == Vec::from_iter((0..270).map(small))
    );
}

/// The original may overwrite its files at any time, and an operator may remove a former
/// `--wal-dir`.
#[test]
fn a_start_copies_what_lies_in_a_directory_that_it_does_not_use() {
    let (disks, engine) = Disks::filled(7, 3);
    append(&engine, 7..8);
    wait(|done| engine.append(Vec::new(), done));
    let [data, kept] = [&disks.data, &disks.wal].map(|it| copy(it.path()).expect("copied"));
    engine.close().expect("a healthy disk");
    copy_journals(kept.path(), disks.wal.path());
    let (engine, _) = Engine::open(data.path(), Options::default(), &mut |_| Ok(())).expect("open");
    assert_eq!(journals(disks.wal.path()).len(), journals(kept.path()).len());
    let killed = Disks { data, wal: tempfile::tempdir().expect("a directory") }.kill(engine);
    drop(disks);
    assert_log(&killed.open().expect("it needs no other directory").0, 3..8);
}

/// The journal that the older data names is complete, but another one has followed it.
#[test]
fn data_that_is_older_than_its_journals_is_refused() {
    let (disks, engine) = Disks::filled(1, 0);
    append(&engine, 1..2);
    wait(|done| engine.append(Vec::new(), done));
    let data = copy(disks.data.path()).expect("copied");
    append(&engine, 2..6);
    let disks = Disks { data, ..disks.kill(engine) };
    let error = disks.open().err().expect("entries are missing").to_string();
    assert!(error.contains("there were more"), "{error}");
}

/// Cutting a spare removes the record at its end, and the rest could pass for a torn write.
#[test]
fn older_data_is_refused_after_its_journal_was_cut() {
    let (disks, engine) = Disks::filled(0, 0);
    let data = copy(disks.data.path()).expect("copied");
    let [named] = &journals(disks.wal.path())[..] else { panic!("there is one journal") };
    wait(|done| engine.append((0..20).map(entry).collect(), done));
    apply(&engine, 19);
    wait(|done| engine.purge(at(19), done));
    wait(|done| engine.append(Vec::new(), done));
    assert_eq!(named.metadata().expect("it is a spare").len(), 1 << 20);
    let disks = Disks { data, ..disks.kill(engine) };
    let error = disks.open().err().expect("entries are missing").to_string();
    assert!(error.contains("there were more"), "{error}");
}

#[test]
fn the_scrub_copies_a_deleted_journal_and_reports_a_damaged_one() {
    let (disks, engine) = Disks::filled(9, 6);
    engine.scrub_db(&|_| true).expect("no damage");
    disks.remove_journal(7);
    engine.restore_deleted().expect("it is still open");
    assert_eq!(engine.measures().scrub.rewrites.get(), 1);
    disks.flip_bit(2);
    assert!(matches!(engine.scrub_db(&|_| true), Err(ScrubError::Lost(_))));
    // As the server does with applied entries.
    wait(|done| engine.purge(at(5), done));
    engine.scrub_db(&|_| true).expect("the damage is purged");
    engine.scrub_journal(&|_| true).expect("no damage");
    assert_log(&disks.kill(engine).open().expect("it opens").0, 6..9);
}

/// A store with one applied put, and a journal in its own directory.
async fn member_with_journal(directory: &Path, journal_id: u64) -> Member {
    let engine = Options { segment_bytes: SEGMENT_BYTES, ..Options::default() };
    let options = rusd_storage::raft::Options { engine, ..Default::default() };
    let mut member = Member::with_options(directory, options).expect("a new store");
    member.put("first", "applied").await.expect("a put");
    member.settle().await;
    member.opened.engine.enable_journal(directory, journal_id).expect("a journal");
    member
}

/// Appends a put that is never applied, so that only the log has it.
fn append_put(member: &Member, index: u64, value: &str) {
    let put = rusd_testkit::store::put(&format!("k{index}"), value, 0);
    let kind = rusd_storage::command::proposal::Command::Put(put);
    let body = rusd_testkit::store::proposal(index, kind).bytes().clone();
    wait(|done| member.opened.engine.append(vec![LogEntry { position: at(index), body }], done));
}

fn kill(member: &Member, directory: &Path) -> TempDir {
    wait(|done| member.opened.engine.append(Vec::new(), done));
    copy(directory).expect("copied")
}

/// The revision of a salvage, and whether it reports that the newest writes may be lost.
fn salvaged(directory: &TempDir) -> (i64, bool) {
    salvaged_with(directory, None)
}

fn salvaged_with(directory: &TempDir, wal_dir: Option<&Path>) -> (i64, bool) {
    let scratch = tempfile::tempdir().expect("a directory");
    let source =
        SalvageSource { member: directory.path().into(), journal_dir: wal_dir.map(Into::into) };
    let found = salvage(&[source], scratch.path(), false).expect("it is readable");
    let newest_writes = found.losses.newest_writes;
    assert_eq!(found.losses, Losses { newest_writes, ..Losses::default() });
    (found.state.revision(), newest_writes)
}

#[tokio::test]
async fn a_salvage_finds_the_entries_or_reports_their_loss() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal_id = 5 << 32;
    let member = member_with_journal(directory.path(), journal_id).await;
    (3..10).for_each(|index| append_put(&member, index, &incompressible(index, ENTRY_BYTES)));
    // The scrub replaces a damaged journal, and the new one counts its epochs from 0 again.
    member.opened.engine.enable_journal(directory.path(), journal_id + 1000).expect("a journal");
    append_put(&member, 10, "small");
    let killed = kill(&member, directory.path());
    assert_eq!(salvaged(&killed), (10, false));
    let holder = journals(killed.path()).into_iter().find(|path| find(path, 5).is_some());
    fs::remove_file(holder.expect("it is retained")).expect("removed");
    assert_eq!(salvaged(&killed), (4, true));
}

/// An idle member writes no further record, so `SYNCED` keeps naming one that was cut off.
#[tokio::test]
async fn a_salvage_does_not_miss_the_records_of_a_spare() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = member_with_journal(directory.path(), 5 << 32).await;
    let older = kill(&member, directory.path());
    member.put("large", &incompressible(0, 1_400_000)).await.expect("a put");
    member.settle().await;
    let engine = &member.opened.engine;
    wait(|done| engine.purge(member.opened.state.applied().expect("entries"), done));
    let killed = kill(&member, directory.path());
    assert_eq!(salvaged(&killed), (3, false));
    copy_journals(killed.path(), older.path());
    assert_eq!(salvaged(&older), (2, true), "older data needs what was cut off");
    journals(killed.path()).iter().for_each(|path| fs::remove_file(path).expect("removed"));
    assert_eq!(salvaged(&killed), (3, true), "the journal in use is missing too");
}

/// The operator copies all journals of a `--wal-dir`, where an earlier cluster has left one.
#[tokio::test]
async fn a_salvage_takes_nothing_from_the_journal_of_another_store() {
    let [own, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let stranger = member_with_journal(other.path(), 4 << 32).await;
    (3..20).for_each(|index| append_put(&stranger, index, "another cluster's"));
    let member = member_with_journal(own.path(), 5 << 32).await;
    (3..6).for_each(|index| append_put(&member, index, "ours"));
    let killed = kill(&member, own.path());
    copy_journals(other.path(), killed.path());
    let wal_dir = Some(Path::new("/gone"));
    assert_eq!(salvaged_with(&killed, wal_dir), (5, true));
    // Now nothing names a journal.
    fs::remove_dir_all(killed.path().join("db-1")).expect("removed");
    fs::remove_file(killed.path().join(format!("rusd-{:016x}.journal", 5u64 << 32))).expect("own");
    let scratch = tempfile::tempdir().expect("a directory");
    let source = SalvageSource { member: killed.path().into(), journal_dir: Some("/gone".into()) };
    let found = salvage(&[source], scratch.path(), true).expect("it is readable");
    assert_eq!((found.state.revision(), found.losses.newest_writes), (2, true));
}

/// As with a snapshot of the volume from before the last start.
#[tokio::test]
async fn a_salvage_uses_or_reports_a_journal_that_is_newer_than_the_data() {
    let directory = tempfile::tempdir().expect("a directory");
    let member = member_with_journal(directory.path(), 5 << 32).await;
    let older = kill(&member, directory.path());
    member.opened.engine.enable_journal(directory.path(), 6 << 32).expect("a journal");
    (3..6).for_each(|index| append_put(&member, index, "newer"));
    copy_journals(kill(&member, directory.path()).path(), older.path());
    assert_eq!(salvaged(&older), (5, false));
    assert_eq!(salvaged_with(&older, Some(Path::new("/gone"))), (2, true));
}
