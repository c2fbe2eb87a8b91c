//! Fault injection for the self-check: it finds every fault within one pass, with no false
//! positives.

use super::super::item::PackedKv;
use super::super::{StoreBuilder, WriteTxn};
use super::*;
use crate::command::{DeleteRange, Put};
use crate::mvcc::entry::ChangeRef;
use crate::statelog::testing::FakeFrames;
use crate::statelog::{FrameTable, StateLog};
use crate::types::{KeyValue, LogPosition, Revision};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

struct Fixture {
    frames: Arc<FakeFrames>,
    log: Arc<StateLog>,
    store: Store,
    applied: AtomicU64,
}

fn key(number: u64) -> String {
    format!("key{number:06}")
}

fn delete(from: u64, to: u64) -> DeleteRange {
    DeleteRange { key: key(from).into(), range_end: key(to).into(), prev_kv: false }
}

impl Fixture {
    fn new() -> Self {
        let frames = Arc::new(FakeFrames::default());
        let log = Arc::new(StateLog::with_frames(frames.clone(), FrameTable::default(), None));
        let store = StoreBuilder::new(200_000).finish(log.clone(), -1);
        Self { frames, log, store, applied: AtomicU64::new(0) }
    }

    /// A store with `keys` keys written in scattered order. All but every 40th were then deleted
    /// and compacted, and half as many were rewritten, so index nodes have split and merged.
    fn of_size(keys: u64) -> Self {
        let fixture = Self::new();
        (0..keys).for_each(|number| fixture.put(number * 7919 % keys));
        for from in (0..keys).step_by(40) {
            fixture.write(|txn| {
                drop(txn.delete_range(&delete(from + 1, from + 40)).expect("storage"))
            });
        }
        fixture.store.compact(fixture.store.revision()).expect("valid");
        while fixture.store.compact_step().expect("storage") {}
        (0..keys / 2).for_each(|number| fixture.put(number * 7919 % keys));
        fixture
    }

    fn write(&self, change: impl FnOnce(&mut WriteTxn<'_>)) {
        let index = self.applied.fetch_add(1, Ordering::Relaxed) + 1;
        self.log.begin(LogPosition { term: 1, index });
        let mut txn = self.store.write();
        change(&mut txn);
        txn.publish();
        self.log.end();
    }

    fn put(&self, number: u64) {
        let value = vec![number as u8; 10 + number as usize % 50];
        let put = Put { key: key(number).into(), value: value.into(), ..Put::default() };
        self.write(|txn| drop(txn.put(&put).expect("storage")));
    }

    fn pass(&self) -> Result<(), StorageError> {
        let mut check = CheckProgress::default();
        while !self.store.check_step(&mut check)? {}
        Ok(())
    }
}

type Fault<'a> = &'a dyn Fn(&Fixture);

#[test]
fn injected_faults_are_found() {
    let other = |number, main| {
        let kv = KeyValue {
            key: key(number).into(),
            value: "other".into(),
            mod_revision: main,
            ..KeyValue::default()
        };
        Record { revision: Revision::new(main, 0), tombstone: false, kv }
    };
    let faults: [(&str, Fault<'_>); 7] = [
        ("a key is missing from the index", &|fixture| {
            drop(fixture.store.index.write().tree.remove(key(4000).as_bytes()).expect("there"))
        }),
        ("a separator is missing from the index", &|fixture| {
            fixture.store.index.write().tree.lose_bound()
        }),
        ("a key was never written", &|fixture| {
            fixture.store.index.write().apply(&other(999_999, 99_999))
        }),
        ("an entry differs from its record", &|fixture| {
            let another = |entry: &mut IndexEntry| {
                entry.item = PackedKv::new(&other(4000, entry.item.main()), true)
            };
            fixture.store.index.write().tree.update(key(4000).as_bytes(), another).expect("there");
        }),
        ("the frame table has lost a frame", &|fixture| fixture.log.lose_frame()),
        ("the disk has lost a frame", &|fixture| fixture.frames.lose()),
        ("a dead record was counted twice", &|fixture| {
            let change = ChangeRef::new(Revision::new(fixture.store.revision() / 2, 0), false, 0);
            fixture.log.mark_all_dead([change.dead(key(4000).as_bytes())].into_iter());
        }),
    ];
    for (what, inject) in faults {
        let fixture = Fixture::of_size(9000);
        fixture.log.flush();
        fixture.pass().expect("all is well");
        inject(&fixture);
        let error = fixture.pass().expect_err(what).to_string();
        assert!(
            error.contains("contradicts the records on disk") || error.contains("is damaged"),
            "{what}: {error}"
        );
        assert_eq!(fixture.store.measures().checks.passes.get(), 1, "{what}");
    }
}

/// Regression test: after two nodes were merged, existing keys could not be found.
#[test]
fn a_lost_separator_between_merged_nodes_is_detected() {
    let fixture = Fixture::of_size(9000);
    let live = fixture.store.key_count();
    let found = || {
        (0..9000)
            .filter(|number| {
                fixture
                    .store
                    .index
                    .read()
                    .tree
                    .get(key(*number).as_bytes())
                    .is_some_and(IndexEntry::live)
            })
            .count()
    };
    assert_eq!(found(), live);
    fixture.store.index.write().tree.lose_bound();
    assert!(found() < live, "acknowledged keys have vanished");
    assert!(matches!(fixture.pass(), Err(StorageError::Contradiction(_))));
}

#[test]
fn many_passes_under_load_find_nothing() {
    let fixture = Fixture::of_size(6000);
    let (done, passes) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                if !fixture.store.compact_step().expect("storage") {
                    std::thread::yield_now();
                }
            }
        });
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                fixture
                    .pass()
                    .inspect_err(|_| done.store(true, Ordering::Relaxed))
                    .expect("nothing is wrong");
                passes.fetch_add(1, Ordering::Relaxed);
            }
        });
        let mut seed = 1u64;
        let mut random = |below: u64| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for write in 0..12_000 {
            // The writer waits for enough passes, because compaction and checks alternate and must
            // keep up with continuous writes.
            let enough = write / 600;
            while passes.load(Ordering::Relaxed) < enough && !done.load(Ordering::Relaxed) {
                std::thread::yield_now();
            }
            match random(200) {
                0 => {
                    let from = random(9000);
                    fixture.write(|txn| {
                        drop(txn.delete_range(&delete(from, from + random(2000))).expect("storage"))
                    });
                }
                1 => {
                    let revision = fixture.store.revision() - random(300) as i64;
                    // The revision may be compacted already.
                    let _ = fixture.store.compact(revision);
                }
                2 => fixture.log.flush(),
                _ => fixture.put(random(9000)),
            }
        }
        done.store(true, Ordering::Relaxed);
    });
}
