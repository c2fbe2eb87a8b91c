//! Reads follow the request or the change, not the store. The kernel counts the bytes.

use crate::indexes::{index_and_close, key, open, options, txn, value};
use rusd_storage::command::Range;
use rusd_storage::raft::Options;
use rusd_testkit::rng::Rng;
use rusd_testkit::store::Member;
use std::path::Path;

/// What this thread has read so far.
fn bytes_read() -> usize {
    let text = std::fs::read_to_string("/proc/thread-self/io").expect("I/O accounting");
    text.split_whitespace().nth(1).and_then(|rchar| rchar.parse().ok()).expect("rchar")
}

fn large_segments() -> Options {
    let mut options = options();
    options.engine.segment_bytes = 128 << 10;
    options
}

/// Writes keys out of order, in transactions of `batch`.
async fn filled(path: &Path, keys: usize, batch: usize, value: impl Fn(usize) -> String) -> Member {
    let mut member = open(path, large_segments()).await;
    for first in (0..keys).step_by(batch) {
        let numbers = (first..first + batch).map(|at| at * 7919 % keys);
        member.apply(txn(numbers.map(|it| (key(it), value(it))))).await.expect("a txn");
    }
    member.settle().await;
    member
}

#[tokio::test]
async fn a_get_reads_its_value_and_at_most_16_kib() {
    for (batch, is_compressible) in [(1, false), (1, true), (100, false), (100, true)] {
        for sizes in [[256; 4], [10_000; 4], [10, 50_000, 2000, 70_000]] {
            let value = |number: usize| value(number, sizes[number % 4], is_compressible);
            let directory = tempfile::tempdir().expect("a directory");
            let member = filled(directory.path(), 200, batch, value).await;
            let check = |member: &Member| {
                for number in 0..200 {
                    let before = bytes_read();
                    assert!(member.value(&key(number)) == Some(value(number)));
                    let read = bytes_read() - before;
                    let limit = sizes[number % 4] + (16 << 10);
                    assert!(read <= limit, "{read} bytes: {sizes:?}, {batch}, {is_compressible}");
                }
            };
            check(&member);
            drop(member);
            check(&open(directory.path(), large_segments()).await);
        }
    }
}

#[tokio::test]
async fn paged_lists_read_a_fixed_multiple_of_their_size() {
    const KEYS: usize = 20_000;
    let directory = tempfile::tempdir().expect("a directory");
    drop(filled(directory.path(), KEYS, 50, |number| value(number, 1000, false)).await);
    let member =
        open(directory.path(), Options { memory_bytes: 2 << 20, ..large_segments() }).await;
    for (readers, factor) in [(1, 5), (10, 7), (50, 4)] {
        let before = bytes_read();
        for page in (0..KEYS / readers).step_by(50) {
            for first in (page..KEYS).step_by(KEYS / readers) {
                let key = key(first).into();
                let range = Range { key, range_end: "0".into(), limit: 50, ..Range::default() };
                assert_eq!(member.range(&range).len(), 50);
            }
        }
        let read = (bytes_read() - before) / KEYS;
        println!("{readers} readers: {read} bytes for each key");
        assert!(read < factor * 1000);
    }
}

/// Overwrites some keys, and returns what the following compaction reads.
async fn compaction_bytes(member: &mut Member, keys: impl Iterator<Item = usize>) -> usize {
    member.apply(txn(keys.map(|number| (key(number), "new".into())))).await.expect("a txn");
    member.compact(member.revision()).await;
    let before = bytes_read();
    member.run_gc();
    bytes_read() - before
}

#[tokio::test]
async fn a_compaction_reads_a_few_kib_for_each_change() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = filled(directory.path(), 40_000, 100, |it| value(it, 256, false)).await;
    assert!(compaction_bytes(&mut member, 0..0).await < 16 << 10);
    let read = compaction_bytes(&mut member, 0..100).await;
    assert!(read < 100 * (12 << 10), "{read} bytes");
}

#[tokio::test]
async fn a_start_and_its_first_compaction_skip_large_values() {
    const KEYS: usize = 3000;
    let directory = tempfile::tempdir().expect("a directory");
    let mut member = filled(directory.path(), KEYS, 1, |number| value(number, 15_000, false)).await;
    // A start reads the whole log.
    member.opened.engine.purge(member.opened.state.applied().expect("entries"), Box::new(|_| ()));
    member.settle().await;
    member.opened.engine.defragment(&|_| ()).expect("a healthy disk");
    index_and_close(member).await;
    let before = bytes_read();
    let verified = Member::with_options(directory.path(), large_segments());
    let read = bytes_read() - before;
    println!("the start has read {read} bytes");
    assert!(read < KEYS * 15_000 / 20);
    let mut member = verified.expect("it opens").replayed().await.expect("replayed");
    let read = compaction_bytes(&mut member, 0..10).await;
    assert!(read < KEYS * 15_000 / 20, "{read} bytes");
}

/// Segments are numbered in order, so the last name tells how much was written.
#[tokio::test]
async fn cleaning_a_segment_copies_little_garbage() {
    const KEYS: usize = 1000;
    let directory = tempfile::tempdir().expect("a directory");
    let mut options = options();
    options.engine.segment_bytes = 1 << 20;
    let mut member = open(directory.path(), options).await;
    let mut rng = Rng::new(1);
    let mut written = [None; KEYS];
    for put in 0..4 * KEYS {
        let number = if put < KEYS { put } else { rng.below(KEYS as u64) as usize };
        member.put(&key(number), &value(put, 15_000, false)).await.expect("a put");
        written[number] = Some(put);
        if put % 20 == 0 {
            member.delete(&key(number / 2), "").await;
            written[number / 2] = None;
        }
        if put % 250 == 0 {
            member.compact(member.opened.state.store().revision()).await;
            member.run_gc();
        }
    }
    member.self_check().expect("consistent");
    let files = std::fs::read_dir(member.opened.engine.directory().join("state-1"));
    let numbers = files.expect("it lists").flatten().map(|file| file.path());
    let last = numbers.filter_map(|path| path.file_stem()?.to_str()?.parse::<u32>().ok()).max();
    println!("{last:?} MiB were written for 57 MiB of values");
    assert!(last.is_some_and(|mib| mib < 92));
    index_and_close(member).await;
    let member = open(directory.path(), large_segments()).await;
    for (number, put) in written.into_iter().enumerate() {
        assert!(
            member.value(&key(number)) == put.map(|put| value(put, 15_000, false)),
            "key {number}"
        );
    }
}
