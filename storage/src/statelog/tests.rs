//! Tests of the state log on an in-memory frame store.

use super::testing::FakeFrames;
use super::*;
use crate::command::state::{Image, delta};
use crate::types::{KeyValue, Revision};

fn log() -> (Arc<FakeFrames>, StateLog) {
    let frames = Arc::new(FakeFrames::default());
    let log = StateLog::with_frames(frames.clone(), FrameTable::default(), None);
    (frames, log)
}

fn at(index: u64) -> LogPosition {
    LogPosition { term: 3, index }
}

fn record(main: i64, sub: i64, len: usize) -> Record {
    let kv = KeyValue {
        key: Bytes::from(format!("key{}", main % 7)),
        value: vec![b'v'; len].into(),
        create_revision: main,
        mod_revision: main,
        version: 1,
        lease: -5,
    };
    Record { revision: Revision::new(main, sub), tombstone: false, kv }
}

fn write(log: &StateLog, index: u64, records: &[Record], deltas: &[delta::Delta]) {
    log.begin(at(index));
    records.iter().for_each(|record| log.record(record));
    deltas.iter().for_each(|delta| log.delta(&Delta::of(delta.clone())));
    log.end();
}

fn dead(record: &Record) -> DeadRecord<'_> {
    let Record { revision, tombstone, ref kv } = *record;
    DeadRecord { key: &kv.key, revision, tombstone, value_len: kv.value.len() }
}

fn version(text: &str) -> delta::Delta {
    delta::Delta::ClusterVersion(text.into())
}

fn recover(frames: &FakeFrames) -> (Vec<Record>, Recovered) {
    let mut recovery = Recovery::new();
    let mut records = Vec::new();
    for (id, frame) in frames.all() {
        recovery.frame(id, frame, &mut |record| records.push(record)).expect("sound");
    }
    records.sort_by_key(|record| record.revision);
    (records, recovery.finish().expect("sound"))
}

#[test]
fn records_are_readable_when_buffered_flushed_and_recovered() {
    let (frames, log) = log();
    let mut all = Vec::new();
    for index in 0..200 {
        let main = 2 + index * 2;
        let unit = [record(main, 0, 700), record(main, 1, 10)];
        write(&log, index.unsigned_abs(), &unit, &[]);
        all.extend(unit);
        let revisions: Vec<Revision> = all.iter().rev().map(|record| record.revision).collect();
        let read = log.read(&revisions).expect("readable");
        assert!(
            read.iter().zip(all.iter().rev()).all(|(got, expected)| got.as_ref() == Some(expected))
        );
    }
    assert!(log.frame_count() >= 2, "full frames are flushed");
    assert_eq!(
        log.read(&[Revision::new(3, 0), Revision::new(2, 2), Revision::new(999, 0)])
            .expect("readable"),
        [None, None, None]
    );
    let (records, next) = log.history(3, 100, usize::MAX).expect("readable");
    assert_eq!((records.len(), next), (97 / 2 * 2 + 2, 101));
    let (records, next) = log.history(4, i64::MAX - 1, 1).expect("readable");
    assert_eq!((records.len(), next), (2, 6), "a main revision is whole");
    log.flush();
    let (records, (applied, _, table)) = recover(&frames);
    assert_eq!((&records, applied), (&all, Some(at(199))));
    let again = StateLog::with_frames(frames, table, applied);
    assert_eq!(again.history(0, 1000, usize::MAX).expect("readable"), (all, 1001));
    assert_eq!(again.applied(), Some(at(199)));
}

#[test]
fn a_big_unit_makes_one_big_frame() {
    let (frames, log) = log();
    let unit: Vec<Record> = (0..3).map(|sub| record(2, sub, 100_000)).collect();
    write(&log, 1, &unit, &[]);
    assert_eq!(log.frame_count(), 1);
    assert!(frames.all()[0].1.body.len() > 300_000);
    assert_eq!(log.read(&[Revision::new(2, 1)]).expect("readable")[0].as_ref(), Some(&unit[1]));
}

#[test]
fn deltas_count_from_the_newest_image_on() {
    let (frames, log) = log();
    write(&log, 1, &[], &[version("1")]);
    log.flush();
    write(&log, 2, &[], &[version("2"), delta::Delta::Image(Image::default()), version("3")]);
    log.flush();
    write(&log, 3, &[], &[version("4")]);
    log.flush();
    write(&log, 4, &[], &[]);
    log.flush();
    let check = |frames: &FakeFrames| {
        let (_, (applied, deltas, _)) = recover(frames);
        let found: Vec<_> = deltas
            .into_iter()
            .map(|(position, delta)| (position.index, delta.delta.expect("set")))
            .collect();
        let expected =
            vec![(2, delta::Delta::Image(Image::default())), (2, version("3")), (3, version("4"))];
        assert_eq!((found, applied), (expected, Some(at(4))));
    };
    check(&frames);
    while log.compact_step(&|_| true).expect("sound") {}
    check(&frames);
    assert_eq!(
        frames.all().len(),
        2,
        "obsolete deltas are gone, small frames are merged, the last stays"
    );
}

#[test]
fn the_last_frame_stays_for_what_was_applied() {
    let (frames, log) = log();
    for index in 1..4i64 {
        let main = 1 + index;
        write(&log, main.unsigned_abs(), &[record(main, 0, 10)], &[]);
        log.flush();
        log.mark_all_dead([dead(&record(main, 0, 10))].into_iter());
    }
    while log.compact_step(&|_| false).expect("sound") {}
    let (records, (applied, ..)) = recover(&frames);
    assert_eq!((records.len(), applied), (1, Some(at(4))));
    assert_eq!(log.read(&[Revision::new(2, 0)]).expect("readable"), [None]);
}

#[test]
fn a_tombstone_outlives_the_puts_before_it() {
    let (frames, log) = log();
    let put = record(2, 0, 10);
    let alive = |main: i64| record(main, 0, 4000);
    // The put lies in a frame that has too many live records to be rewritten, and the
    // tombstone in a dead one.
    write(&log, 1, std::slice::from_ref(&put), &[]);
    for main in 3..20i64 {
        write(&log, main.unsigned_abs(), &[alive(main)], &[]);
    }
    let tombstone = Record {
        revision: Revision::new(20, 0),
        tombstone: true,
        kv: KeyValue { key: put.kv.key.clone(), mod_revision: 20, ..KeyValue::default() },
    };
    write(&log, 20, std::slice::from_ref(&tombstone), &[]);
    log.flush();
    write(&log, 21, &[alive(21)], &[]);
    log.flush();
    log.mark_all_dead([dead(&put), dead(&tombstone)].into_iter());
    let live = |record: &Record| record.kv.value.len() == 4000;
    while log.compact_step(&live).expect("sound") {}
    let (records, _) = recover(&frames);
    let (has_put, has_tombstone) = (records.contains(&put), records.contains(&tombstone));
    assert!(has_tombstone || !has_put, "the put would be resurrected");
}

/// Half the records of thousands of frames are dead, and more are written and superseded between GC
/// cycles. After each step the frame table is consistent and all live records are found.
#[test]
fn thousands_of_frames_hold_through_every_step() {
    let (frames, log) = log();
    let mut seed = 7u64;
    let mut random = |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % below
    };
    let (mut alive, mut next) = (std::collections::BTreeMap::new(), 2i64);
    for round in 0..3 {
        // A frame holds some entries, an entry has some changes, and a few entries are
        // larger than a frame.
        for _ in 0..3000 {
            for _ in 0..random(4) {
                let len = if random(500) == 0 { 90_000 } else { random(60) as usize };
                let unit: Vec<Record> =
                    (0..random(4) as i64).map(|sub| record(next, sub, len)).collect();
                write(&log, next.unsigned_abs(), &unit, &[]);
                alive.extend(unit.into_iter().map(|record| (record.revision, record)));
                next += 1;
            }
            log.flush();
        }
        log.verify();
        let most = log.frame_count();
        assert!(most > 2000, "{most} frames");
        let dead: Vec<Record> = alive
            .values()
            .filter(|record| record.revision.main / 50 % 2 == round % 2 || random(9) == 0)
            .cloned()
            .collect();
        log.mark_all_dead(dead.iter().map(self::dead));
        dead.iter().for_each(|record| drop(alive.remove(&record.revision)));
        let mut steps = 0;
        while log.compact_step(&|record| alive.contains_key(&record.revision)).expect("sound") {
            steps += 1;
            log.verify();
            let some: Vec<Revision> =
                alive.keys().skip(random(200) as usize).step_by(211).copied().collect();
            let read = log.read(&some).expect("readable");
            assert!(
                some.iter().zip(&read).all(|(revision, got)| got.as_ref() == alive.get(revision)),
                "round {round}, step {steps}"
            );
        }
        assert!(
            steps > 10 && log.frame_count() < most / 10,
            "{steps} steps, {} frames of {most}",
            log.frame_count()
        );
        assert_eq!(log.alive(), alive.len());
    }
    log.flush();
    let (records, (applied, _, table)) = recover(&frames);
    table.verify();
    let living: Vec<&Record> =
        records.iter().filter(|record| alive.contains_key(&record.revision)).collect();
    assert!(living.into_iter().eq(alive.values()));
    assert_eq!(applied.map(|at| at.index), Some(next.unsigned_abs() - 1));
}

#[test]
fn a_malformed_frame_is_an_error() {
    for body in [
        &b"\x01\x01\x01\x09"[..],
        b"\x01\x01\x05",
        b"\xff\xff",
        b"\x01\x01\x01\x01\x00\x02\x00\x02\x01\x00\xff\xff\xff\xff\x0f",
    ] {
        let frame = StateFrame { span: Default::default(), body: Bytes::from_static(body) };
        let error = Recovery::new().frame(FrameId(7), frame, &mut |_| {}).expect_err("nonsense");
        assert!(error.to_string().contains("state frame 7"), "{error}");
    }
}

/// Kubernetes' pattern: large pods are rewritten, and the small events between them stay.
#[test]
fn garbage_is_counted_in_bytes() {
    let (_, log) = log();
    let records: Vec<Record> =
        (2..902).map(|main| record(main, 0, if main % 3 == 0 { 20_000 } else { 300 })).collect();
    for record in &records {
        write(&log, record.revision.main.unsigned_abs(), std::slice::from_ref(record), &[]);
    }
    log.flush();
    let is_live = |record: &Record| record.kv.value.len() == 300;
    log.mark_all_dead(records.iter().filter(|record| !is_live(record)).map(dead));
    let expected = 600 * 300..600 * 340;
    assert!(expected.contains(&log.sizes().live), "{:?}", log.sizes());
    while log.compact_step(&is_live).expect("sound") {}
    assert!(expected.contains(&log.sizes().held), "{:?}", log.sizes());
}

#[test]
fn a_frame_exceeds_its_slot_only_for_a_single_large_unit() {
    let (frames, log) = log();
    let records: Vec<Record> = (2..400)
        .map(|main| record(main, 0, main.unsigned_abs() as usize * 7919 % 70_000))
        .collect();
    for record in &records {
        write(&log, record.revision.main.unsigned_abs(), std::slice::from_ref(record), &[]);
    }
    log.flush();
    for (_, StateFrame { span, body }) in frames.all() {
        assert!(
            body.len() <= FRAME_BYTES_MAX || span.first == span.last,
            "{} bytes in {span:?}",
            body.len()
        );
    }
    assert_eq!(recover(&frames).0, records);
}

#[test]
fn a_frame_is_cut_between_revisions_and_each_record_is_found_in_its_section() {
    let (frames, log) = log();
    let mut all = Vec::new();
    for main in 1..=40 {
        let records = [record(main, 0, 700 * (main as usize % 13)), record(main, 1, 3000)];
        let deltas = if main % 3 == 0 { vec![version("3.7.0")] } else { Vec::new() };
        write(&log, main as u64, &records, &deltas);
        all.extend(records);
    }
    log.flush();
    let cuts: Vec<_> = frames.all().iter().flat_map(|(_, frame)| find_cuts(&frame.body)).collect();
    assert!(cuts.len() > frames.all().len(), "{cuts:?}");
    for (at, record) in all.iter().enumerate() {
        assert_eq!(log.read(&[record.revision]).expect("sound"), [Some(record.clone())]);
        let (from, to) = (record.revision.main, record.revision.main + 2);
        let expected = &all[at / 2 * 2..all.len().min(at / 2 * 2 + 6)];
        assert_eq!(log.history(from, to, usize::MAX).expect("sound"), (expected.to_vec(), to + 1));
    }
}

/// A frame that a snapshot has sent as it was stored keeps the sender's positions. They may equal
/// those of its neighbours, or that of the image.
#[test]
fn units_with_equal_positions_survive_garbage_collection() {
    let (frames, log) = log();
    let kept = [record(2, 0, 10), record(3, 0, 10)];
    let garbage = record(4, 0, 40_000);
    for record in kept.iter().chain([&garbage]) {
        write(&log, 5, std::slice::from_ref(record), &[]);
    }
    write(&log, 5, &[], &[delta::Delta::Image(Image::default())]);
    log.flush();
    write(&log, 6, &[], &[]);
    log.flush();
    log.mark_all_dead([dead(&garbage)].into_iter());
    while log.compact_step(&|record| *record != garbage).expect("sound") {}
    assert_eq!(log.history(3, 4, usize::MAX).expect("readable").0, kept[1..]);
    let (records, (_, deltas, _)) = recover(&frames);
    assert_eq!(records, kept);
    assert_eq!(deltas, [(at(5), Delta::of(delta::Delta::Image(Image::default())))]);
}
