//! Index files, block maps and cached CRCs only save work: with them a store must give the same
//! results as one that reads everything.

use crate::untouched::files;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rusd_storage::command::{self, Operation, Range, Txn, operation, proposal::Command};
use rusd_storage::engine::{ScrubError, StorageFormat};
use rusd_storage::raft::{Options, write_segment_index};
use rusd_testkit::store::copies::copy;
use rusd_testkit::store::{Member, put};
use rusd_testkit::values::incompressible;
use std::fs;
use std::path::{Path, PathBuf};

/// No value is cached, and a state of 512 KiB gets index files.
pub fn options() -> Options {
    let mut options = Options::default();
    options.engine.segment_bytes = 8 << 10;
    options.engine.without_sync = true;
    options
}

pub async fn open(directory: &Path, options: Options) -> Member {
    Member::with_options(directory, options).expect("it opens").replayed().await.expect("replayed")
}

pub async fn index_and_close(mut member: Member) {
    member.settle().await;
    while member.opened.engine.needs_index() {
        write_segment_index(&member.opened.engine);
    }
    member.opened.engine.close().expect("a healthy disk");
}

pub fn key(number: usize) -> String {
    format!("/registry/items/{number:08}")
}

/// A compressible one shrinks to about half.
pub fn value(seed: usize, bytes: usize, is_compressible: bool) -> String {
    let random = incompressible(seed, if is_compressible { bytes / 2 } else { bytes });
    let padding = " ".repeat(bytes - random.len());
    random + &padding
}

pub fn txn(puts: impl Iterator<Item = (String, String)>) -> Command {
    let success = puts.map(|(key, value)| Operation {
        operation: Some(operation::Operation::Put(put(&key, &value, 0))),
    });
    Command::Txn(Txn { success: success.collect(), ..Txn::default() })
}

fn index_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory.join("state-1")).expect("it lists").flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == "index"));
    paths.sort();
    paths
}

fn random_command(random: &mut StdRng) -> Command {
    let first = random.random_range(0..400);
    let (count, bytes) = match random.random_range(0..12) {
        0 => {
            let range_end = key(first + random.random_range(1..30)).into();
            let key = key(first).into();
            return Command::DeleteRange(command::DeleteRange { key, range_end, prev_kv: false });
        }
        1 => (1, 150_000),
        2 => (60, 600),
        3 | 4 => (12, 20_000),
        5 => (2, 2),
        _ => (1, 20_000),
    };
    txn((first..first + count).map(|number| {
        let seed = random.random_range(0..usize::MAX);
        (key(number), value(seed, random.random_range(0..bytes), random.random_bool(0.7)))
    }))
}

#[tokio::test]
async fn a_store_with_index_files_equals_one_in_the_first_format() {
    let mut random = StdRng::seed_from_u64(rusd_testkit::seed());
    let [directory, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let mut plain = Member::in_format(other.path(), StorageFormat::Plain);
    let mut indexed_starts = 0;
    for _ in 0..8 {
        let mut member = open(directory.path(), options()).await;
        indexed_starts += usize::from(!index_files(directory.path()).is_empty());
        let stores = [&member, &plain].map(|it| it.opened.state.store());
        for _ in 0..2 {
            for command in (0..40).map(|_| random_command(&mut random)) {
                member.apply(command.clone()).await.expect("accepted");
                plain.apply(command).await.expect("accepted");
            }
            let revision =
                random.random_range(stores[1].compact_revision().max(1) + 1..=plain.revision());
            // With a live key, a compaction's hash is that of a full scan just before it.
            let expected = stores[1].hash_kv(revision).expect("a hash");
            let all =
                Range { key: "/".into(), range_end: "0".into(), revision, ..Range::default() };
            assert!(member.range(&all) == plain.range(&all));
            for each in [&mut member, &mut plain] {
                each.compact(revision).await;
                each.run_gc();
                assert_eq!(each.opened.state.store().hash_kv(revision).expect("cached"), expected);
            }
        }
        assert!((0..460).all(|number| member.value(&key(number)) == plain.value(&key(number))));
        member.self_check().expect("consistent");
        index_and_close(member).await;
        assert!(
            index_files(directory.path()).iter().all(|it| it.with_extension("segment").exists())
        );
    }
    assert!(indexed_starts >= 5, "{indexed_starts}");
}

#[tokio::test]
async fn compactions_overtake_a_hash_without_changing_it() {
    let mut random = StdRng::seed_from_u64(rusd_testkit::seed());
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = open(directory.path(), options()).await;
    let store = member.opened.state.store();
    for round in 0..6 {
        for _ in 0..150 {
            member.apply(random_command(&mut random)).await.expect("accepted");
        }
        let revision = member.revision() - random.random_range(0..30);
        let expected = store.hash_kv(revision).expect("a hash");
        let mut steps = 0;
        let hash = store.hash_kv_in_steps(revision, &mut || {
            steps += 1;
            let target = (store.compact_revision() + 120).min(store.revision());
            let _ = store.compact(target);
            // The hash also meets records that are pruned, but not yet erased.
            let limit = if round % 2 == 0 { usize::MAX } else { random.random_range(0..40) };
            let is_done = (0..limit).any(|_| !store.compact_step().expect("a step"));
            assert!(!is_done || store.is_compacted(target), "it waits for the hash");
        });
        assert_eq!(hash.expect("a hash"), expected, "round {round}");
        assert!(steps > 0);
    }
}

/// Another seed changes only the values.
async fn filled(seed: usize) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = open(directory.path(), options()).await;
    for number in 0..100 {
        member.put(&key(number), &value(seed + number, 9000, false)).await.expect("a put");
    }
    index_and_close(member).await;
    directory
}

#[tokio::test]
async fn a_torn_damaged_or_foreign_index_is_ignored_and_written_again() {
    let directory = filled(0).await;
    let foreign = filled(1000).await;
    let paths = index_files(directory.path());
    let read = |path: &PathBuf| fs::read(path).expect("it reads");
    let intact: Vec<Vec<u8>> = paths.iter().map(read).collect();
    let mut flipped = intact[2].clone();
    flipped[150] ^= 1;
    let torn = intact[1][..200].to_vec();
    let damaged =
        [Vec::new(), torn, flipped, intact[4].clone(), read(&index_files(foreign.path())[4])];
    for (path, bytes) in paths.iter().zip(&damaged) {
        fs::write(path, bytes).expect("it writes");
    }
    // An older release leaves this behind when it removes a segment.
    fs::write(directory.path().join("state-1/00000999.index"), &intact[0]).expect("it writes");
    let member = open(directory.path(), options()).await;
    assert_eq!(index_files(directory.path()), paths[damaged.len()..]);
    assert!((0..100).all(|it| member.value(&key(it)) == Some(value(it, 9000, false))));
    index_and_close(member).await;
    assert!(paths.iter().map(read).eq(intact));
}

/// A crash, or a copy of a running member, can leave index files that are ahead of the manifest.
#[tokio::test]
async fn an_index_from_after_a_compaction_hides_no_frame() {
    let mut options = options();
    options.engine.segment_bytes = 64 << 10;
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = open(directory.path(), options.clone()).await;
    for number in 0..600 {
        member.put(&key(number), &value(number, 9000, false)).await.expect("a put");
    }
    let expected = member.all();
    member.settle().await;
    drop(member);
    let later = copy(directory.path()).expect("copied");
    let mut member = open(later.path(), options.clone()).await;
    member.delete(&key(0), &key(7)).await;
    for number in 600..650 {
        member.put(&key(number), &value(number, 9000, false)).await.expect("a put");
    }
    member.compact(member.revision()).await;
    member.run_gc();
    index_and_close(member).await;
    for path in index_files(later.path()) {
        let name = path.strip_prefix(later.path()).expect("it is inside");
        fs::copy(&path, directory.path().join(name)).expect("copied");
    }
    let member = open(directory.path(), options).await;
    assert!(index_files(directory.path())[0].ends_with("00000001.index"));
    assert!(member.all() == expected);
    member.self_check().expect("consistent");
}

#[tokio::test]
async fn damage_that_a_start_skips_is_never_served_and_found_by_the_next() {
    let intact = filled(0).await;
    for is_scrubbed in [false, true] {
        let directory = copy(intact.path()).expect("copied");
        let segment = directory.path().join("state-1/00000001.segment");
        let mut bytes = fs::read(&segment).expect("it reads");
        bytes[5000] ^= 3;
        fs::write(&segment, bytes).expect("it writes");
        let assert_refused = |read_only| {
            let before = files(directory.path());
            let mut options = options();
            options.engine.read_only = read_only;
            let error = Member::with_options(directory.path(), options).err().expect("refused");
            assert!(error.contains("00000001.segment is damaged"), "{error}");
            assert!(files(directory.path()) == before);
        };
        assert_refused(true);
        let member = open(directory.path(), options()).await;
        if is_scrubbed {
            let result = member.opened.engine.scrub_segments_from(1001, &|_| true);
            assert!(matches!(result, Err(ScrubError::Lost(_))));
        } else {
            let get = Range { key: key(0).into(), ..Range::default() };
            member.opened.state.store().range(&get).expect_err("its block is damaged");
        }
        assert!(member.opened.engine.is_damaged());
        drop(member);
        assert_refused(false);
    }
}
