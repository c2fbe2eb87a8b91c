//! Tests the engine beyond the sizes at which its structures change: rings whose slots are reused,
//! runs of megabytes, thousands of frames that are replaced at once, and a log far longer than the
//! tail in memory. `SEED` repeats a run.

use bytes::Bytes;
use rusd_storage::LogPosition;
use rusd_storage::engine::{
    Completion, Engine, FrameId, LogEntry, Options, RecoveryEvent, Span, StateFrame, StorageFormat,
};
use rusd_testkit::store::{LAYOUTS, in_format};
use rusd_testkit::values::{incompressible, mixed};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc;

struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

/// The store, and what it must hold.
struct Bench {
    engine: Engine,
    options: Options,
    log: BTreeMap<u64, LogEntry>,
    states: BTreeMap<u64, Bytes>,
    next: u64,
    term: u64,
    floor: Option<LogPosition>,
    /// How many state frames were made so far.
    made: u64,
    rng: Rng,
}

fn open(path: &Path, options: Options) -> (Engine, BTreeMap<u64, Bytes>) {
    let mut frames = BTreeMap::new();
    let opened = Engine::open(path, options, &mut |shown| {
        match shown {
            RecoveryEvent::Frame(id, frame) => {
                assert!(frames.insert(id.0, frame.body).is_none(), "frame {} is shown twice", id.0)
            }
            RecoveryEvent::Reset => frames.clear(),
        }
        Ok(())
    });
    (opened.expect("the store opens").0, frames)
}

fn wait(start: impl FnOnce(Completion)) {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| sender.send(result).expect("awaited")));
    receiver.recv().expect("a completion is always called").expect("the disk is well");
}

impl Bench {
    fn frame(&mut self, len: u64) -> StateFrame {
        self.made += 1;
        let at = LogPosition { term: 1, index: self.made };
        StateFrame {
            span: Span { first: at, last: at, ..Span::default() },
            // `reopen` expects each body to take its full length on disk.
            body: incompressible(self.made, len as usize).into(),
        }
    }

    fn append(&mut self, count: u64) {
        let entry = |index: u64, rng: &mut Rng| {
            let len = if index.is_multiple_of(701) {
                70_000 + rng.below(300_000)
            } else {
                rng.below(150)
            };
            LogEntry {
                position: LogPosition { term: self.term, index },
                body: mixed((self.term, index), len as usize).into(),
            }
        };
        let new: Vec<LogEntry> =
            (self.next..self.next + count).map(|index| entry(index, &mut self.rng)).collect();
        self.next += count;
        self.log.extend(new.iter().map(|entry| (entry.position.index, entry.clone())));
        self.engine.append(new, Box::new(|result| result.expect("the disk is well")));
    }

    fn truncate(&mut self, count: u64) {
        let from =
            self.next.saturating_sub(count).max(self.floor.map_or(0, |floor| floor.index + 1));
        self.log.split_off(&from);
        (self.next, self.term) = (from, self.term + 1);
        self.engine.truncate(from, Box::new(|result| result.expect("the disk is well")));
    }

    fn purge(&mut self, keep: u64) {
        let Some(last) = self
            .next
            .checked_sub(keep + 1)
            .and_then(|index| self.log.get(&index))
            .map(|entry| entry.position)
        else {
            return;
        };
        self.log = self.log.split_off(&(last.index + 1));
        self.floor = Some(last);
        self.engine.purge(last, Box::new(|result| result.expect("the disk is well")));
    }

    /// Adds state frames. Most are small, some have about the size limit of a frame, and some
    /// are far larger.
    fn put_states(&mut self, count: u64) {
        for number in 0..count {
            let len = match number % 97 {
                0 => self.rng.below(2_000_000),
                1 => 65_530 + self.rng.below(12),
                _ => self.rng.below(400),
            };
            let frame = self.frame(len);
            self.states.insert(self.engine.put_state(frame.clone()).0, frame.body);
        }
    }

    fn replace(&mut self, skip: usize, count: usize, with: Option<u64>) {
        let old: Vec<u64> = self.states.keys().copied().skip(skip).take(count).collect();
        old.iter().for_each(|id| drop(self.states.remove(id)));
        let new = with.map(|len| self.frame(len));
        let body = new.as_ref().map(|frame| frame.body.clone());
        let id = self.engine.replace_state(new, old.into_iter().map(FrameId).collect());
        self.states.extend(id.map(|id| id.0).zip(body));
    }

    fn check(&mut self, when: &str) {
        let (bounds, floor) = self.engine.log_bounds();
        assert_eq!(
            (floor, bounds.map(|bounds| bounds.1)),
            (self.floor, self.log.values().last().map(|entry| entry.position)),
            "{when}"
        );
        let oldest = bounds.map_or(0, |(oldest, _)| oldest);
        let from = self.next.saturating_sub(self.rng.below(9000)).max(oldest);
        let read = self.engine.read_log(from, u64::MAX, usize::MAX).expect("readable");
        assert!(
            read.iter().eq(self.log.range(from..).map(|(_, entry)| entry)),
            "the log from {from}, {when}"
        );
        for (id, body) in self.states.iter().skip(self.rng.below(50) as usize).step_by(50) {
            assert_eq!(
                self.engine.read_state(FrameId(*id)).expect("readable").as_ref(),
                Some(body),
                "frame {id}, {when}"
            );
        }
    }

    fn reopen(self, path: &Path) -> Self {
        wait(|done| self.engine.sync(done));
        let expected = self.states.values().map(|body| body.len() as u64).sum::<u64>()
            + self.engine.log_bytes();
        assert_eq!(self.engine.usage().frame_bytes, expected, "bytes in use");
        let Self { engine, options, .. } = self;
        drop(engine);
        let (engine, shown) = open(path, options.clone());
        assert!(shown == self.states, "{} frames of {}", shown.len(), self.states.len());
        assert_eq!(engine.usage().frame_bytes, expected, "bytes in use");
        Self { engine, options, ..self }
    }
}

#[test]
fn thousands_of_frames_and_entries_are_what_they_were() {
    let seed = rusd_testkit::seed();
    for format in LAYOUTS {
        run(seed, format);
    }
}

fn run(seed: u64, format: StorageFormat) {
    let directory = tempfile::tempdir().expect("a directory");
    let options = Options {
        tail_bytes_max: 100_000,
        any_order: true,
        run_bytes_max: 1 << 20,
        ..in_format(format)
    };
    let (engine, _) = open(directory.path(), options.clone());
    let (log, states) = (BTreeMap::new(), BTreeMap::new());
    let mut bench = Bench {
        engine,
        options,
        log,
        states,
        next: 0,
        term: 1,
        floor: None,
        made: 0,
        rng: Rng(seed),
    };
    for round in 0..3 {
        let when = |what: &str| format!("{what} in round {round} of {format:?}");
        bench.append(6000);
        bench.put_states(3000);
        bench.check(&when("much was written"));
        let (skip, many) = (bench.rng.below(500) as usize, bench.rng.below(4000));
        bench.truncate(many);
        bench.append(2000);
        bench.replace(skip, 1500, Some(300_000));
        bench.check(&when("a part of it was replaced"));
        // The new runs use slots that are free by now.
        bench.put_states(300);
        bench.purge(many);
        bench.replace(0, 4096, (round % 2 == 0).then_some(10));
        bench.engine.reclaim();
        bench.check(&when("most of it is gone"));
        bench.put_states(200);
        bench = bench.reopen(directory.path());
        bench.check(&when("it was opened again"));
    }
}
