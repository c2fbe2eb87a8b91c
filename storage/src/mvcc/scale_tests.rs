//! Scale tests: the store is large enough to read, cache and evict in batches. Thousands of keys
//! are written in random order, so that adjacent keys are in distant frames. The tests count frame
//! reads, not time.

use super::*;
use crate::command::{DeleteRange, Put, Range, SortOrder, SortTarget};
use crate::statelog::testing::FakeFrames;
use crate::statelog::{FrameTable, Recovery};
use crate::types::{KeyValue, LogPosition, RangeResult, Revision};
use bytes::Bytes;

const KEYS: usize = 20_000;
const VALUE_BYTES: usize = 400;
/// A memory budget for a few hundred of the values.
const SMALL_BUDGET: u64 = 100_000;

fn key(number: usize) -> String {
    format!("key{number:07}")
}

fn value(number: usize, round: usize) -> Bytes {
    let mut value = format!("{number} in round {round} ").into_bytes();
    value.resize(VALUE_BYTES + number % 50, b'v');
    value.into()
}

/// Each number below `KEYS` once, in an order that puts neighbours far apart.
fn scattered() -> impl Iterator<Item = usize> {
    (0..KEYS).map(|number| number * 7919 % KEYS)
}

fn all() -> Range {
    Range { key: "key".into(), range_end: "kez".into(), ..Range::default() }
}

struct Fixture {
    frames: Arc<FakeFrames>,
    log: Arc<StateLog>,
    store: Arc<Store>,
    index: u64,
}

impl Fixture {
    /// A store after this many rounds of puts to all keys. As after a restart, only as many values
    /// are cached as the budget allows.
    fn filled(memory: u64, rounds: usize) -> Self {
        let mut fixture = Self::new(memory);
        for round in 0..rounds {
            scattered().for_each(|number| drop(fixture.put(&key(number), value(number, round))));
        }
        fixture.log.flush();
        fixture.frames.reads();
        fixture
    }

    fn new(memory: u64) -> Self {
        let frames = Arc::new(FakeFrames::default());
        let log = Arc::new(StateLog::with_frames(frames.clone(), FrameTable::default(), None));
        let store = Arc::new(StoreBuilder::new(memory).finish(log.clone(), -1));
        Self { frames, log, store, index: 0 }
    }

    fn write<T>(&mut self, change: impl FnOnce(&mut WriteTxn<'_>) -> T) -> T {
        self.index += 1;
        self.log.begin(LogPosition { term: 1, index: self.index });
        let mut txn = self.store.write();
        let done = change(&mut txn);
        txn.publish();
        self.log.end();
        done
    }

    fn put(&mut self, key: &str, value: Bytes) -> Option<ReplacedKv> {
        let put = Put { key: key.to_string().into(), value, prev_kv: true, ..Put::default() };
        self.write(|txn| txn.put(&put).expect("storage").expect("accepted"))
    }

    fn frame_count(&self) -> usize {
        self.log.frame_count()
    }
}

/// Checks that the keys have the values of a round.
fn check(kvs: &[KeyValue], from: usize, round: usize) {
    for (number, kv) in (from..).zip(kvs) {
        assert_eq!((&kv.key[..], &kv.value), (key(number).as_bytes(), &value(number, round)));
    }
}

#[test]
fn a_range_reads_each_frame_once() {
    let fixture = Fixture::filled(SMALL_BUDGET, 2);
    let frames = fixture.frame_count();
    assert!(frames > 250, "{frames} frames");
    let now = fixture.store.range(&all()).expect("readable");
    check(&now.kvs, 0, 1);
    let then =
        fixture.store.range(&Range { revision: 1 + KEYS as i64, ..all() }).expect("readable");
    check(&then.kvs, 0, 0);
    assert_eq!((now.kvs.len(), then.kvs.len()), (KEYS, KEYS));
    assert!(fixture.frames.reads() <= frames + 1, "of {frames} frames");
    let names = fixture.store.range(&Range { keys_only: true, ..all() }).expect("readable");
    assert_eq!((names.kvs.len(), fixture.frames.reads()), (KEYS, 0));
}

#[test]
fn a_listing_reads_each_frame_once_for_a_large_piece() {
    let fixture = Fixture::filled(SMALL_BUDGET, 2);
    let frames = fixture.frame_count();
    // A key counts with its value, its own bytes, and an overhead for each key.
    let pieces = KEYS * (VALUE_BYTES + 200) / MIN_READ_BATCH_BYTES + 1;
    assert!(pieces > 1, "more than one piece");
    for (round, revision) in [(0, 1 + KEYS as i64), (1, 0)] {
        let (mut shown, mut bytes) = (0, 0);
        let range = Range { revision, ..all() };
        let mut show = |shape: KvShape| (shown, bytes) = (shown + 1, bytes + shape.value);
        let mut listing = fixture.store.listing(&range, &mut show).expect("readable");
        assert_eq!((shown, bytes), (KEYS, (0..KEYS).map(|number| value(number, 0).len()).sum()));
        let mut from = 0;
        loop {
            let kvs = listing.next(50_000).expect("readable");
            check(&kvs, from, round);
            from += kvs.len();
            if kvs.is_empty() {
                break;
            }
            assert!(kvs.iter().map(|kv| kv.value.len()).sum::<usize>() < 51_000);
        }
        assert_eq!(from, KEYS);
        // Old values must also be read to be measured, in two batches.
        let (reads, parts) = (fixture.frames.reads(), if round == 0 { pieces + 2 } else { pieces });
        assert!(
            reads <= (frames / 2 + 1) * parts,
            "{reads} reads of {frames} frames in {parts} parts"
        );
    }
    assert_eq!(fixture.store.reserved_bytes.load(Ordering::Relaxed), 0);
}

/// Reads in pages as Kubernetes does: each page is a request of its own, at the revision of
/// the first page.
#[test]
fn pages_read_each_frame_a_few_times_in_all() {
    let fixture = Fixture::filled(1 << 30, 1);
    let frames = fixture.frame_count();
    let (mut page, mut from, mut pages) = (Range { limit: 500, ..all() }, 0, 0);
    loop {
        let result = fixture.store.range(&page).expect("readable");
        check(&result.kvs, from, 0);
        from += result.kvs.len();
        pages += 1;
        if !result.more {
            break;
        }
        let last = result.kvs.last().expect("a page has keys");
        page = Range {
            key: [&last.key[..], b"\0"].concat().into(),
            revision: result.revision,
            ..page
        };
    }
    assert_eq!((from, pages), (KEYS, KEYS / 500));
    let reads = fixture.frames.reads();
    assert!(reads <= frames * 5, "{reads} reads of {frames} frames");
}

#[test]
fn results_keep_no_frames_alive() {
    let fixture = Fixture::filled(SMALL_BUDGET, 1);
    let few = Range { limit: 300, ..all() };
    for kv in fixture.store.range(&few).expect("readable").kvs {
        assert!(!fixture.frames.hold(&kv.value) && !fixture.frames.hold(&kv.key));
    }
    let (records, _) = fixture.store.history(2, 1000, 50_000).expect("readable");
    assert!(records.len() > 50);
    assert!(records.iter().all(|record| !fixture.frames.hold(&record.kv.value)));
}

/// The apply thread reads nothing from disk. Previous values are read later, as of the time of the
/// write.
#[test]
fn previous_values_are_read_lazily() {
    let mut fixture = Fixture::filled(SMALL_BUDGET, 1);
    let replaced = fixture.put(&key(7), "new".into()).expect("it was there");
    let delete = DeleteRange { key: all().key, range_end: all().range_end, prev_kv: true };
    let (before, inside, deleted) = fixture.write(|txn| {
        let before = txn.range(&all()).expect("accepted");
        txn.put(&Put { key: key(8).into(), value: "newer".into(), ..Put::default() })
            .expect("storage")
            .expect("accepted");
        let inside = txn.range(&Range { limit: 600, ..all() }).expect("accepted");
        (before, inside, txn.delete_range(&delete).expect("storage"))
    });
    assert_eq!((deleted.count, fixture.frames.reads()), (KEYS, 0));
    fixture.put(&key(9), "newest".into());
    fixture.store.compact(fixture.store.revision()).expect("valid");
    while fixture.store.compact_step().expect("storage") {}
    let Some(MaybeDeferred::Deferred(deferred)) = replaced.kv else {
        panic!("it must be read from disk")
    };
    check(&fixture.store.read_pinned(&deferred).expect("readable").kvs, 7, 0);
    let later = |found: MaybeDeferred<RangeResult>| match found {
        MaybeDeferred::Deferred(deferred) => {
            fixture.store.read_pinned(&deferred).expect("readable")
        }
        MaybeDeferred::Ready(_) => panic!("it is too much to be read at once"),
    };
    let (before, inside) = (later(before), later(inside));
    assert_eq!((before.count, inside.count), (KEYS as i64, KEYS as i64));
    let MaybeDeferred::Deferred(deferred) = &deleted.kvs else {
        panic!("it must be read from disk")
    };
    let deleted = fixture.store.read_pinned(deferred).expect("readable").kvs;
    assert_eq!(
        (&before.kvs[8].value, &inside.kvs[8].value, &deleted[8].value),
        (&value(8, 0), &"newer".into(), &"newer".into())
    );
    assert_eq!(
        (before.kvs.len(), inside.kvs.len(), inside.more, deleted.len()),
        (KEYS, 600, true, KEYS)
    );
    assert_eq!(deleted[7].value, "new");
    check(&deleted[9..], 9, 0);
    check(&before.kvs[9..], 9, 0);
}

/// Sort order and limit are evaluated before values are read, so that few values are
/// read from disk.
#[test]
fn the_last_of_many_is_read_alone() {
    let fixture = Fixture::filled(SMALL_BUDGET, 1);
    let last = Range {
        limit: 1,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Key.into(),
        ..all()
    };
    for range in [
        last.clone(),
        Range { sort_target: SortTarget::Create.into(), ..last.clone() },
        Range { min_mod_revision: KEYS as i64, ..last },
    ] {
        let result = fixture.store.range(&range).expect("readable");
        assert_eq!((result.kvs.len(), result.more), (1, true));
        assert!(fixture.frames.reads() <= 1);
    }
}

/// Values that were only written are evicted, and those that were read stay cached. A full scan
/// that doesn't fit evicts nothing.
#[test]
fn read_values_stay_cached() {
    let fixture = Fixture::filled(6 << 20, 1);
    assert!(fixture.store.resident_bytes() <= 9 << 17, "{} bytes", fixture.store.resident_bytes());
    let part = Range { range_end: key(5000).into(), ..all() };
    assert_eq!(fixture.store.range(&part).expect("readable").kvs.len(), 5000);
    assert!(fixture.frames.reads() > 0);
    assert_eq!(
        fixture.store.reserved_bytes.load(Ordering::Relaxed),
        0,
        "its reservation is released"
    );
    let resident = fixture.store.resident_bytes();
    assert!(resident > 5000 * VALUE_BYTES as u64);
    assert_eq!(fixture.store.range(&part).expect("readable").kvs.len(), 5000);
    assert_eq!(fixture.frames.reads(), 0, "it is in memory");
    assert_eq!(fixture.store.range(&all()).expect("readable").kvs.len(), KEYS);
    assert_eq!(fixture.store.resident_bytes(), resident, "a read that doesn't fit is not cached");
}

/// With a small budget a batch of values ends by its bytes, with a large one by their number.
#[test]
fn a_listing_that_fits_admits_its_values_batch_by_batch() {
    for memory in [16 << 20, 1 << 30] {
        let fixture = Fixture::filled(memory, 1);
        for is_first in [true, false] {
            let mut listing = fixture.store.listing(&all(), &mut |_| {}).expect("readable");
            let pieces = std::iter::repeat_with(|| listing.next(50_000).expect("readable"));
            let kvs: Vec<KeyValue> =
                pieces.take_while(|piece| !piece.is_empty()).flatten().collect();
            check(&kvs, 0, 0);
            assert_eq!(kvs.len(), KEYS);
            let (reads, frames) = (fixture.frames.reads(), fixture.frame_count());
            assert!(
                if is_first { (1..=frames).contains(&reads) } else { reads == 0 },
                "{reads} reads of {frames} frames"
            );
            assert_eq!(fixture.store.reserved_bytes.load(Ordering::Relaxed), 0);
        }
        assert_eq!(
            fixture.store.resident_bytes(),
            (0..KEYS).map(|number| value(number, 0).len() as u64).sum::<u64>()
        );
    }
}

#[test]
fn a_read_error_during_cache_fill_is_returned_and_leaves_the_cache_consistent() {
    let fixture = Fixture::filled(1 << 30, 1);
    let before = fixture.store.resident_bytes();
    fixture.frames.fail_after(fixture.frame_count() / 2);
    let failed =
        fixture.store.listing(&all(), &mut |_| {}).expect("the index alone is read").next(50_000);
    assert!(matches!(failed, Err(ReadError::Storage(_))), "{failed:?}");
    assert_eq!(fixture.store.reserved_bytes.load(Ordering::Relaxed), 0);
    let whole: u64 = (0..KEYS).map(|number| value(number, 0).len() as u64).sum();
    assert!(
        (before + 1..whole).contains(&fixture.store.resident_bytes()),
        "it failed in the middle"
    );
    let kvs = fixture.store.range(&all()).expect("readable again").kvs;
    check(&kvs, 0, 0);
    assert_eq!((kvs.len(), fixture.store.resident_bytes()), (KEYS, whole));
}

#[test]
fn size_in_use_never_exceeds_db_size() {
    let mut fixture = Fixture::new(SMALL_BUDGET);
    let log = fixture.log.clone();
    let writer = std::thread::spawn(move || {
        scattered().for_each(|number| drop(fixture.put(&key(number), value(number, 0))))
    });
    while !writer.is_finished() {
        let sizes = log.sizes();
        assert!(sizes.live <= sizes.held, "{sizes:?}");
    }
    writer.join().expect("all is written");
    assert!(log.sizes().live > (KEYS * VALUE_BYTES) as u64);
}

/// A key's changes are sorted once, at the end. Frames may be replayed newest first, and each may
/// hold changes of the same key.
#[test]
fn a_key_with_many_revisions_is_sorted_once() {
    let changes = 600_000i64;
    let record = |main: i64| {
        let kv = KeyValue {
            key: "often".into(),
            mod_revision: main,
            version: main - 1,
            create_revision: 2,
            ..KeyValue::default()
        };
        Record { revision: Revision::new(main, 0), tombstone: false, kv }
    };
    let mut builder = StoreBuilder::new(0);
    (2..2 + changes).rev().for_each(|main| builder.add(&record(main)));
    // These records come twice, as after a crash that left a frame beside the one that replaces it.
    (2..1000).for_each(|main| builder.add(&record(main)));
    let log = Arc::new(StateLog::with_frames(
        Arc::new(FakeFrames::default()),
        FrameTable::default(),
        None,
    ));
    let store = builder.finish(log, -1);
    let index = store.index.read();
    let entry = index.tree.get(b"often").expect("it is there");
    for main in [2, 3, 999, 1000, changes, 1 + changes] {
        assert_eq!(
            entry.change_at(main).map(|change| change.revision()),
            Some(Revision::new(main, 0))
        );
    }
    drop(index);
    store.compact(changes).expect("valid");
    while store.compact_step().expect("storage") {}
    let index = store.index.read();
    let entry = index.tree.get(b"often").expect("it is there");
    assert!(
        entry.has_revision(Revision::new(changes, 0))
            && !entry.has_revision(Revision::new(changes - 1, 0))
    );
}

/// A restart at this size recovers the same keys and values.
#[test]
fn everything_is_recovered_after_a_restart() {
    let fixture = Fixture::filled(1 << 30, 2);
    let (mut recovery, mut builder) = (Recovery::new(), StoreBuilder::new(1 << 30));
    for (id, frame) in fixture.frames.all() {
        recovery.frame(id, frame, &mut |record| builder.add(&record)).expect("sound");
    }
    let (applied, _, table) = recovery.finish().expect("sound");
    let log = Arc::new(StateLog::with_frames(fixture.frames.clone(), table, applied));
    let store = builder.finish(log, -1);
    assert!(store.resident_bytes() <= 1 << 20);
    for (revision, round) in [(0, 1), (1 + KEYS as i64, 0)] {
        let result = store.range(&Range { revision, ..all() }).expect("readable");
        assert_eq!(result.kvs.len(), KEYS);
        check(&result.kvs, 0, round);
    }
}

/// Runs a search to its end, and returns the keys whose values contain `part`, with their
/// positions.
fn seek(search: &mut RangeSearch, part: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut see = |hit: &SearchHit<'_>| {
        if hit.value.windows(part.len()).any(|window| window == part.as_bytes()) {
            found.push((hit.place, String::from_utf8_lossy(hit.key).into_owned()));
        }
    };
    while search.rest().is_some() {
        search.scan_next(&mut |key| key.ends_with(b"7"), &mut see);
    }
    assert!(search.read(&mut see, &mut || true).expect("readable"));
    found.sort_unstable();
    found
}

#[test]
fn a_search_reads_each_frame_once_and_keeps_nothing() {
    let mut fixture = Fixture::filled(SMALL_BUDGET, 2);
    let (frames, resident) = (fixture.frame_count(), fixture.store.resident_bytes());
    let expected: Vec<_> =
        (0..KEYS).filter(|number| number % 10 == 7).map(|number| (number, key(number))).collect();
    let mut now = fixture.store.search(&all()).expect("readable");
    let mut then =
        fixture.store.search(&Range { revision: 1 + KEYS as i64, ..all() }).expect("readable");
    assert_eq!((now.revision(), then.revision()), (1 + 2 * KEYS as i64, 1 + KEYS as i64));
    // Concurrent writes, deletes and compactions don't affect the search.
    fixture.put(&key(7), "in round 3".into());
    let delete = DeleteRange { key: key(17).into(), ..DeleteRange::default() };
    assert_eq!(fixture.write(|txn| txn.delete_range(&delete).expect("storage").count), 1);
    fixture.store.compact(fixture.store.revision()).expect("accepted");
    while fixture.store.compact_step().expect("storage") {}
    fixture.frames.reads();
    assert_eq!(seek(&mut now, "in round 1"), expected);
    assert!(fixture.frames.reads() <= frames + 2, "of {frames} frames");
    assert_eq!(seek(&mut then, "in round 0"), expected);
    assert!(fixture.frames.reads() <= frames + 2, "of {frames} frames");
    assert!(
        fixture.store.resident_bytes() <= resident + VALUE_BYTES as u64,
        "{resident} bytes before"
    );
    assert_eq!((then.keys(), then.last()), (KEYS, key(KEYS - 1).as_bytes()));
}

#[test]
fn a_search_can_be_cancelled_before_any_frame() {
    let fixture = Fixture::filled(SMALL_BUDGET, 1);
    let mut search = fixture.store.search(&all()).expect("readable");
    while search.rest().is_some() {
        search.scan_next(&mut |_| true, &mut |_| {});
    }
    assert!(search.waiting() > KEYS / 2, "most values are on disk");
    let mut frames = 3;
    let mut should_continue = || {
        frames -= 1;
        frames > 0
    };
    assert!(!search.read(&mut |_| {}, &mut should_continue).expect("readable"));
    assert_eq!((fixture.frames.reads(), search.waiting()), (2, 0));
}
