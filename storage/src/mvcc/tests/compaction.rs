//! Compaction tests: it frees space, doesn't affect hashes, and is safe with concurrent reads and
//! writes.

use super::*;
use crate::mvcc::hash::LIVENESS_LOOKUPS;

#[test]
fn a_cursor_keeps_its_revision_through_a_compaction() {
    let mut fixture = Fixture::new(1 << 20);
    for number in 0..1500 {
        fixture.entry(&[Change::Put(put(&format!("k{number:05}"), "old"))]);
        if number > 20 {
            break;
        }
    }
    let mut cursor_at = fixture.revision;
    let store =
        std::mem::replace(&mut fixture.store, StoreBuilder::new(0).finish(fixture.log.clone(), -1));
    let mut cursor = store.cursor(&range("k", "l")).expect("readable");
    let first = cursor.next(5).expect("readable");
    fixture.log.begin(LogPosition { term: 1, index: 1000 });
    let mut txn = store.write();
    txn.delete_range(&DeleteRange { key: "k".into(), range_end: "l".into(), prev_kv: false })
        .expect("storage");
    cursor_at += 1;
    assert_eq!(txn.publish(), cursor_at);
    fixture.log.end();
    store.compact(cursor_at).expect("valid");
    for _ in 0..20 {
        store.compact_step().expect("storage");
    }
    assert!(store.index.read().tree.len() > 0, "the pin holds compaction back");
    let rest = cursor.next(1000).expect("readable");
    assert_eq!((cursor.count(), first.len() + rest.len()), (22, 22));
    assert!(cursor.next(1).expect("readable").is_empty());
}

#[test]
fn history_is_retained_for_the_watch_dispatcher() {
    let mut fixture = Fixture::new(1 << 20);
    (0..9).for_each(|value| fixture.put("a", &value.to_string()));
    let left = |fixture: &Fixture, from| {
        let records =
            fixture.store.remaining_history(from, 10, usize::MAX).map(|(records, _)| records.len());
        records.map_err(|error| assert!(matches!(error, ReadError::Rejected(Rejection::Compacted))))
    };
    fixture.store.keep_from(6);
    fixture.compact(5);
    fixture.work();
    assert_eq!(
        (fixture.store.oldest(), fixture.store.waits_for_hub()),
        (5, false),
        "the dispatcher has read that"
    );
    fixture.compact(10);
    fixture.work();
    assert!(fixture.store.history(6, 10, usize::MAX).is_err(), "it is hidden from all others");
    assert_eq!((left(&fixture, 6), left(&fixture, 5), left(&fixture, 4)), (Ok(5), Ok(6), Err(())));
    assert_eq!((fixture.store.oldest(), fixture.store.waits_for_hub()), (5, true));
    fixture.store.keep_from(10);
    fixture.work();
    assert!(fixture.store.waits_for_hub(), "a compaction erases some of its own revision, too");
    fixture.store.keep_from(11);
    fixture.work();
    assert_eq!((left(&fixture, 10), left(&fixture, 9)), (Ok(1), Err(())));
    assert!(!fixture.store.waits_for_hub());
    fixture.restart();
    assert_eq!((fixture.store.oldest(), left(&fixture, 9)), (10, Err(())));
}

/// A member whose physical compaction is slow must not look corrupt to a member that is quick.
#[test]
fn hashes_do_not_depend_on_the_pace_of_compaction() {
    let hashes = |quick: bool| {
        let mut fixture = Fixture::new(1 << 20);
        for round in 0..3 {
            for value in 0..9 {
                fixture.put("foo", &format!("{round}.{value}"));
            }
            fixture.delete("foo", "");
        }
        for tombstone in [11, 21] {
            fixture.compact(tombstone);
            if quick {
                fixture.work();
            }
        }
        fixture.work();
        (21..=31)
            .map(|revision| fixture.store.hash_kv(revision).expect("readable"))
            .collect::<Vec<_>>()
    };
    assert_eq!(hashes(true), hashes(false));
}

#[test]
fn compaction_frees_frames_and_erases_tombstones() {
    let mut fixture = Fixture::new(1 << 30);
    for round in 0..40 {
        for key in 0..20 {
            let value = format!("{round}").repeat(400);
            fixture.index += 1;
            fixture.log.begin(LogPosition { term: 1, index: fixture.index });
            let mut txn = fixture.store.write();
            txn.put(&put(&format!("k{key}"), &value)).expect("storage").expect("accepted");
            fixture.revision = txn.publish();
            fixture.log.end();
        }
    }
    let before = fixture.log.frame_count();
    assert!(before > 5, "{before} frames");
    let bytes = fixture.log.sizes().live;
    fixture.compact(fixture.revision);
    fixture.work();
    assert!(fixture.log.frame_count() <= 3, "{} frames of {before}", fixture.log.frame_count());
    assert!(fixture.log.sizes().live * 5 < bytes);
    let all = fixture.store.range(&range("k", "l")).expect("readable");
    fixture.restart();
    assert_eq!(fixture.store.range(&range("k", "l")).expect("readable"), all);
    fixture.index += 1;
    fixture.log.begin(LogPosition { term: 1, index: fixture.index });
    let mut txn = fixture.store.write();
    txn.delete_range(&DeleteRange { key: "k".into(), range_end: "l".into(), prev_kv: false })
        .expect("storage");
    fixture.revision = txn.publish();
    fixture.log.end();
    for _ in 0..3 {
        fixture.index += 1;
        fixture.log.begin(LogPosition { term: 1, index: fixture.index });
        let mut txn = fixture.store.write();
        txn.put(&put("other", "x")).expect("storage").expect("accepted");
        fixture.revision = txn.publish();
        fixture.log.end();
        fixture.log.flush();
        fixture.compact(fixture.revision);
        fixture.work();
    }
    let count = |tombstone: bool| -> usize {
        let mut found = 0;
        for (id, frame) in fixture.frames.all() {
            Recovery::new()
                .frame(id, frame, &mut |record| found += usize::from(record.tombstone == tombstone))
                .expect("sound");
        }
        found
    };
    assert_eq!(count(true), 0, "no tombstone is left");
    assert!(count(false) <= 3);
}

/// Reads ranges at current and older revisions, concurrently with writes and compaction, and checks
/// that each result is consistent.
fn read_concurrently(store: &Store, started: &Barrier, done: &std::sync::atomic::AtomicBool) {
    let mut reads = 0;
    started.wait();
    // This thread reads at least once, however late it starts.
    while reads == 0 || !done.load(Ordering::Relaxed) {
        let revision = if reads % 2 == 0 { 0 } else { store.revision() - 5 };
        match store.range(&Range { revision, ..range("k", "l") }) {
            Ok(result) => {
                assert_eq!(result.kvs.len(), usize::try_from(result.count).expect("a count"));
                assert!(
                    result
                        .kvs
                        .iter()
                        .all(|kv| kv.value.starts_with(&kv.mod_revision.to_be_bytes())
                            && kv.mod_revision <= result.revision)
                );
            }
            Err(ReadError::Rejected(Rejection::Compacted)) => {}
            Err(error) => panic!("{error}"),
        }
        reads += 1;
    }
}

#[test]
fn readers_writer_and_compaction_run_concurrently() {
    let fixture = Fixture::new(20_000);
    let (store, done, started) =
        (&fixture.store, &std::sync::atomic::AtomicBool::new(false), &Barrier::new(3));
    std::thread::scope(|scope| {
        let readers = [
            scope.spawn(|| read_concurrently(store, started, done)),
            scope.spawn(|| read_concurrently(store, started, done)),
        ];
        started.wait();
        let compactor = scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                if !store.compact_step().expect("storage") {
                    std::thread::yield_now();
                }
            }
        });
        for index in 1..1500u64 {
            fixture.log.begin(LogPosition { term: 1, index });
            let mut txn = store.write();
            let (key, mut value) =
                (format!("k{}", index * 7 % 100), txn.revision().to_be_bytes().to_vec());
            value.resize(1000, 0);
            if index % 5 == 0 {
                txn.delete_range(&DeleteRange { key: key.into(), ..DeleteRange::default() })
                    .expect("storage");
            } else {
                txn.put(&Put { key: key.into(), value: value.into(), ..Put::default() })
                    .expect("storage")
                    .expect("accepted");
            }
            let revision = txn.publish();
            if index % 40 == 0 {
                store.compact(revision - 3).expect("valid");
            }
            fixture.log.end();
        }
        done.store(true, Ordering::Relaxed);
        compactor.join().expect("no panic");
        readers.into_iter().for_each(|reader| reader.join().expect("no panic"));
    });
    assert!(store.resident_bytes() <= 21_000);
}

/// Applies one entry without the model, which is too slow for thousands of them.
fn write_unmodelled(fixture: &mut Fixture, change: impl FnOnce(&mut WriteTxn<'_>)) {
    fixture.index += 1;
    fixture.log.begin(LogPosition { term: 1, index: fixture.index });
    let mut txn = fixture.store.write();
    change(&mut txn);
    fixture.revision = txn.publish();
    fixture.log.end();
}

pub(super) fn put_unmodelled(fixture: &mut Fixture, key: usize, value: &str) {
    write_unmodelled(fixture, |txn| {
        txn.put(&put(&format!("k{key}"), value)).expect("storage").expect("accepted");
    });
}

/// A lock's key is put and deleted forever, sometimes in a frame of values that stay.
#[test]
fn tombstones_of_a_recreated_key_do_not_accumulate() {
    for live_keys in [0, 5] {
        let mut fixture = Fixture::new(1 << 20);
        let lock_and_unlock = |fixture: &mut Fixture| {
            put_unmodelled(fixture, 99, "holder");
            let delete = DeleteRange { key: "k99".into(), ..DeleteRange::default() };
            write_unmodelled(fixture, |txn| drop(txn.delete_range(&delete).expect("storage")));
        };
        lock_and_unlock(&mut fixture);
        (0..live_keys).for_each(|key| put_unmodelled(&mut fixture, key, &"v".repeat(13_000)));
        for round in 0..25 {
            (0..1000).for_each(|_| lock_and_unlock(&mut fixture));
            fixture.compact(fixture.revision);
            fixture.work();
            let garbage = fixture.log.held_bytes().saturating_sub(live_keys as u64 * 13_000);
            assert!(garbage < 128 << 10, "{garbage} bytes in round {round}, {live_keys} live keys");
        }
        fixture.restart();
        assert_eq!(fixture.store.range(&range("k", "l")).expect("readable").kvs.len(), live_keys);
    }
}

#[test]
fn only_a_point_read_caches_a_large_value() {
    // Most values, `k7` among them, have left the cache of recent writes.
    let mut fixture = Fixture::new(16 << 20);
    let value = "v".repeat(12_000);
    (0..300).for_each(|key| put_unmodelled(&mut fixture, key, &value));
    for is_restarted in [false, true] {
        if is_restarted {
            fixture.log.flush();
            fixture.restart();
        }
        let store = &fixture.store;
        assert_eq!(store.range(&range("k", "l")).expect("readable").kvs.len(), 300);
        let mut cursor = store.cursor(&range("k", "l")).expect("readable");
        while !cursor.next(20).expect("readable").is_empty() {}
        assert_eq!(store.resident_bytes(), 0);
        assert_eq!(store.range(&range("k7", "")).expect("readable").kvs[0].value, value);
        assert_eq!(store.resident_bytes(), 12_000);
    }
}

#[test]
fn a_compaction_in_the_middle_of_an_entry_does_not_change_the_next_hash() {
    let mut fixture = Fixture::new(1 << 20);
    put_unmodelled(&mut fixture, 1, "v");
    let first = fixture.revision;
    fixture.compact(first);
    fixture.log.begin(LogPosition { term: 1, index: 1000 });
    let (store, mut txn) = (&fixture.store, fixture.store.write());
    txn.put(&put("k2", "v")).expect("storage").expect("accepted");
    while store.compaction_hash(first).is_none() {
        store.compact_step().expect("storage");
    }
    txn.put(&put("k3", "v")).expect("storage").expect("accepted");
    let second = txn.publish();
    let mut full = store.begin_hash(second, first, true);
    while !store.hash_some(&mut full, None).expect("storage") {}
    store.compact(second).expect("valid");
    while store.compact_step().expect("storage") {}
    assert_eq!(store.compaction_hash(second), Some((full.hash, first)));
}

#[test]
fn a_compaction_reads_only_what_changed() {
    let mut fixture = Fixture::new(1 << 20);
    let value = "v".repeat(12_000);
    (0..2000).for_each(|key| put_unmodelled(&mut fixture, key, &value));
    fixture.compact(fixture.revision);
    fixture.work();
    let reads = fixture.frames.reads();
    assert!(reads <= 1, "{reads} frames read although all records were hashed when applied");
    [3, 700, 1500].into_iter().for_each(|key| put_unmodelled(&mut fixture, key, &value));
    fixture.compact(fixture.revision);
    fixture.work();
    let reads = fixture.frames.reads();
    assert!(reads <= 6, "{reads} frames read for three changes");
    for key in 0..1000 {
        put_unmodelled(&mut fixture, key, &value);
    }
    fixture.frames.reads();
    fixture.compact(fixture.revision);
    while fixture.store.compaction_hash(fixture.revision).is_none() {
        fixture.store.compact_step().expect("storage");
    }
    let reads = fixture.frames.reads();
    assert!(reads <= 10, "{reads} frames hashed although nearly all of them are dead");
}

#[test]
fn a_batch_is_a_number_of_records_whatever_their_size() {
    let [small, large] = [100, 15_000].map(|value_len| {
        let mut fixture = Fixture::new(1 << 20);
        (0..3600)
            .for_each(|number| put_unmodelled(&mut fixture, number / 9, &"v".repeat(value_len)));
        fixture.compact(fixture.revision);
        let mut batches = 1;
        while fixture.store.compact_batch(1000, &|| true).expect("storage") {
            batches += 1;
        }
        batches
    });
    // Pruning is the same for both sizes. Hashing and GC take up to four batches each, although
    // the large values are 900 frames.
    assert!(small >= 4 && large <= small + 2 * 4, "{small} and {large} batches");
}

#[test]
fn a_full_compaction_pauses_only_while_an_entry_is_being_applied() {
    let mut fixture = Fixture::new(1 << 20);
    for is_applying in [false, true] {
        (0..2).for_each(|_| put_unmodelled(&mut fixture, 1, "value"));
        fixture.compact(fixture.revision);
        if is_applying {
            fixture.log.begin(LogPosition { term: 1, index: fixture.index + 1 });
        }
        let pauses = std::cell::Cell::new(0);
        let pause = || {
            pauses.update(|count| count + 1);
            fixture.log.end();
        };
        fixture.store.compact_fully(1000, &pause).expect("storage");
        assert_eq!(pauses.get(), usize::from(is_applying));
        assert!(fixture.store.is_compacted(fixture.revision));
    }
}

/// Each round leaves more dead records on disk between the live ones.
#[test]
fn a_compaction_looks_up_few_live_records_and_keeps_its_hash() {
    const KEYS: usize = 2000;
    let mut fixture = Fixture::new(1 << 20);
    let key = |number: usize| format!("k{:04}", number % KEYS);
    (0..KEYS).for_each(|number| fixture.put(&key(number), "a value"));
    fixture.compact(fixture.revision);
    fixture.work();
    let mut lookups = 0;
    for round in 0..20 {
        (0..8).for_each(|at| fixture.put(&key((round * 8 + at) * 379), "another"));
        let mut full = fixture.store.begin_hash(fixture.revision, fixture.compacted, true);
        while !fixture.store.hash_some(&mut full, None).expect("storage") {}
        let expected = (full.hash, fixture.compacted);
        fixture.compact(fixture.revision);
        let before = LIVENESS_LOOKUPS.get();
        fixture.work();
        lookups += LIVENESS_LOOKUPS.get() - before;
        assert_eq!(fixture.store.compaction_hash(fixture.revision), Some(expected));
    }
    assert!(lookups < 160 * 2, "{lookups} lookups for 160 changes");
}

proptest! {
    /// A wrong hash would raise the CORRUPT alarm on a healthy cluster.
    #[test]
    fn the_incremental_hash_equals_a_full_scan(
        steps in proptest::collection::vec((0..40_u8, 0..30_u8, 0..30_u8), 1..250),
    ) {
        let mut fixture = Fixture::new(1 << 20);
        let mut expected = Vec::new();
        let key = |number: u8| format!("k{number:02}");
        for (action, one, other) in steps {
            match action {
                0..=17 => fixture.put(&key(one), &"v".repeat(usize::from(other).pow(3) / 2)),
                18..=22 => fixture.entry(&[one, other, one].map(|number| Change::Put(Put { prev_kv: true, ..put(&key(number), "txn") }))),
                23..=25 => fixture.delete(&key(one), ""),
                26 => fixture.delete(&key(one), &key(other)),
                27 => fixture.delete("k", "l"),
                28..=35 => {
                    let revision = fixture.revision - i64::from(one % 4);
                    if revision > fixture.compacted.max(-1) {
                        let mut full = fixture.store.begin_hash(revision, fixture.compacted, true);
                        while !fixture.store.hash_some(&mut full, None).expect("storage") {}
                        expected.push((revision, (full.hash, fixture.compacted)));
                        fixture.compact(revision);
                    }
                }
                36 if one < 8 => {
                    fixture.work();
                    fixture.log.flush();
                    fixture.restart();
                    expected.clear();
                }
                _ => (0..one).for_each(|_| _ = fixture.store.compact_step().expect("storage")),
            }
            for (revision, hash) in &expected {
                prop_assert!(fixture.store.compaction_hash(*revision).is_none_or(|found| found == *hash));
            }
        }
        fixture.work();
        if let Some((revision, hash)) = expected.last() {
            prop_assert_eq!(fixture.store.compaction_hash(*revision), Some(*hash));
        }
    }
}

/// All hosts of a restore compact at the first raise. A late one must not find a newer revision.
#[test]
fn the_first_raise_stays_the_first_after_its_compaction() {
    let mut fixture = Fixture::new(1 << 20);
    let raise = |fixture: &mut Fixture, revision| {
        fixture.index += 1;
        fixture.log.begin(LogPosition { term: 1, index: fixture.index });
        fixture.store.raise(revision);
        fixture.log.end();
    };
    raise(&mut fixture, 100);
    assert_eq!(fixture.store.first_raise_after(100), None);
    raise(&mut fixture, 1000);
    raise(&mut fixture, 2000);
    assert_eq!(fixture.store.first_raise_after(100), Some(1000));
    fixture.compact(1000);
    fixture.work();
    raise(&mut fixture, 3000);
    assert_eq!(fixture.store.first_raise_after(100), Some(1000));
}
