//! The cache of written values, and the handoff of changes to the watchers.

use super::compaction::put_unmodelled;
use super::*;

/// Recent writes may take an eighth of it.
const BUDGET_BYTES: u64 = 8 << 20;

#[test]
fn an_event_and_its_previous_value_need_no_frame_and_no_copy() {
    for bytes in [100, 12_000] {
        let mut fixture = Fixture::new(BUDGET_BYTES);
        put_unmodelled(&mut fixture, 0, &"a".repeat(bytes));
        // Their history is far larger than the cache.
        for _ in 0..300 {
            put_unmodelled(&mut fixture, 1, &"v".repeat(12_000));
        }
        put_unmodelled(&mut fixture, 0, &"b".repeat(bytes));
        fixture.log.flush();
        let Fixture { store, revision, frames, .. } = fixture;
        let (events, _) = store.remaining_history(revision, revision, 1).expect("readable");
        let previous = store.values_at(&[("k0".into(), revision - 1)]).expect("readable");
        let current = store.range(&range("k0", "")).expect("readable");
        assert_eq!(previous[0].as_ref().expect("it existed").value, "a".repeat(bytes));
        assert_eq!(store.recently_replaced(&[&events[0]]), previous);
        assert_eq!(events[0].kv.value.as_ptr(), current.kvs[0].value.as_ptr());
        assert_eq!(frames.reads(), 0);
        // As in etcd, a value from before the compact revision is gone.
        store.compact(revision).expect("it is the current revision");
        assert_eq!(store.recently_replaced(&[&events[0]]), [None]);
    }
}

#[test]
fn only_the_newest_large_writes_stay_cached() {
    let mut fixture = Fixture::new(BUDGET_BYTES);
    for key in 0..300 {
        put_unmodelled(&mut fixture, key, &"v".repeat(12_000));
    }
    put_unmodelled(&mut fixture, 300, &"v".repeat(800_000));
    let is_cached = |key: &usize| fixture.store.should_read_inline(&range(&format!("k{key}"), ""));
    assert_eq!((0..=300).filter(is_cached).collect::<Vec<_>>(), (224..300).collect::<Vec<_>>());
}

/// The queue overflows in the middle of revisions, and some values are too large for any cache.
#[test]
fn recent_changes_equal_the_frames() {
    let mut fixture = Fixture::new(BUDGET_BYTES);
    let mut sizes =
        [0, 50, 3000, 20_000, 7, 40_000, 900, 12_000, 1, 2, 300_000].into_iter().cycle();
    for entry in 0..60_usize {
        let change = |number: usize| {
            let key = format!("k{}", (entry + number * number) % 4);
            if (entry + number).is_multiple_of(5) {
                return Change::Delete(DeleteRange {
                    key: key.into(),
                    prev_kv: true,
                    ..DeleteRange::default()
                });
            }
            let value = "v".repeat(sizes.next().expect("it cycles"));
            Change::Put(Put { prev_kv: true, ..put(&key, &value) })
        };
        fixture.entry(&(0..=entry % 3).map(change).collect::<Vec<_>>());
        let Fixture { store, revision, .. } = &fixture;
        for from in (revision - 5).max(2)..=*revision {
            for bytes_max in [1, usize::MAX] {
                let handed = store.remaining_history(from, *revision, bytes_max).expect("readable");
                assert!(handed == store.history(from, *revision, bytes_max).expect("readable"));
                let at_hand = store.recently_replaced(&handed.0.iter().collect::<Vec<_>>());
                for (Record { kv, .. }, at_hand) in handed.0.into_iter().zip(at_hand) {
                    let before = kv.mod_revision - 1;
                    let read = Range { key: kv.key.clone(), revision: before, ..Range::default() };
                    let stored = store.range(&read).expect("readable").kvs.pop();
                    assert!(at_hand.is_none() || at_hand == stored);
                    assert!(store.values_at(&[(kv.key, before)]).expect("readable") == [stored]);
                }
            }
        }
    }
}

#[test]
fn a_base_from_disk_is_read_once_and_does_not_count_as_read() {
    let mut fixture = Fixture::new(BUDGET_BYTES);
    for key in 0..300 {
        put_unmodelled(&mut fixture, key, &"v".repeat(12_000));
    }
    let bases = [(&b"k0"[..], 2), (&b"k1"[..], 2), (&b"k299"[..], 301)];
    let uncached = fixture.store.uncached_bases(bases.into_iter());
    assert_eq!(uncached, [Revision::new(2, 0)]);
    fixture.store.cache_bases(&uncached).expect("readable");
    put_unmodelled(&mut fixture, 300, &"v".repeat(12_000));
    put_unmodelled(&mut fixture, 0, &"w".repeat(12_000));
    let previous = fixture.store.values_at(&[("k0".into(), 302)]).expect("readable");
    assert_eq!(previous[0].as_ref().expect("it existed").value, "v".repeat(12_000));
    assert_eq!((fixture.frames.reads(), fixture.store.resident_bytes()), (1, 0));
}
