//! Records a few hundred operations on one engine: appends, large entries, truncations, purges,
//! votes, state frames, compaction of frames, cleaning of segments, conversions and snapshots.

use crate::engine_model::{Log, States, Step, entry, frame, installed, states_after};
use crate::record::{self, Op};
use rusd_storage::LogPosition;
use rusd_storage::engine::{
    Completion, Cut, Engine, FrameId, Options, RecoveryEvent, Span, StorageFormat,
};
use rusd_testkit::rng::Rng;
use rusd_testkit::store::FORMATS;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

/// Mark `2 * n` means that step `n` began, and `2 * n + 1` that it was acknowledged.
pub const ACKNOWLEDGED: u64 = 1;
/// Path of the journal, relative to the store's directory.
const JOURNAL: &str = "journal";

/// The steps submitted to the engine, and the resulting file operations.
pub struct Trace {
    pub steps: Vec<Step>,
    pub ops: Vec<Op>,
}

/// What kind of trace is recorded.
#[derive(Clone, Copy, Debug)]
pub struct TraceOptions {
    /// The format of the new store.
    pub format: StorageFormat,
    /// Whether snapshots are installed, each from a Db of its own.
    pub installs: bool,
    /// Whether much is written and purged again.
    pub bulk: bool,
    /// Whether writes are made durable through the journal.
    pub journal: bool,
    /// Whether each restart asks for another format.
    pub converts: bool,
}

impl TraceOptions {
    pub fn new(format: StorageFormat) -> Self {
        Self { format, installs: true, bulk: false, journal: true, converts: false }
    }
}

/// Submits steps to an engine, and to the model.
pub struct Tracer {
    shape: TraceOptions,
    /// `None` only between closing the engine and opening it again.
    engine: Option<Engine>,
    rng: Rng,
    steps: Vec<Step>,
    log: Log,
    states: States,
    ids: BTreeMap<u64, FrameId>,
    term: u64,
    waiting: Vec<Receiver<()>>,
    /// Terms of all applied entries, purged ones included.
    known: BTreeMap<u64, u64>,
}

/// Options that keep little in memory, and don't make the writer wait for more entries.
pub fn options(directory: &Path) -> Options {
    let journal_dir = Some(directory.join(JOURNAL));
    Options {
        journal_dir,
        cache_bytes: 16 << 20,
        tail_bytes_max: 50_000,
        segment_bytes: 32 << 10,
        // The model knows no purge at a shutdown.
        absorb_time: std::time::Duration::from_hours(1),
        cuts: |body| vec![Cut { offset: body.len() / 2, last_revision: 0 }],
        ..Options::default()
    }
}

/// Records the steps of a script.
pub fn trace(
    directory: &Path,
    seed: u64,
    shape: TraceOptions,
    script: impl FnOnce(&mut Tracer),
) -> Trace {
    record::start(directory);
    let options = Options { format: Some(shape.format), journal_dir: None, ..options(directory) };
    let (engine, _) = Engine::open(directory, options, &mut |_| Ok(())).expect("a new store");
    if shape.journal {
        engine.enable_journal(&directory.join(JOURNAL), u64::MAX).expect("a journal");
    }
    let (log, states, ids) = (Log::default(), States::new(), BTreeMap::new());
    let known = BTreeMap::new();
    let mut tracer = Tracer {
        shape,
        engine: Some(engine),
        rng: Rng::new(seed),
        steps: Vec::new(),
        log,
        states,
        ids,
        term: 1,
        waiting: Vec::new(),
        known,
    };
    script(&mut tracer);
    tracer.sync();
    tracer.engine().close().expect("a healthy disk");
    let steps = std::mem::take(&mut tracer.steps);
    drop(tracer);
    Trace { steps, ops: record::stop() }
}

impl Tracer {
    /// Runs random steps.
    pub fn run(&mut self, steps: usize) {
        while self.steps.len() < steps {
            self.step();
            // Sometimes wait for all pending steps. Otherwise several share a group commit.
            if self.rng.below(3) == 0 {
                self.wait();
            }
            if self.rng.below(steps as u64) < if self.shape.converts { 12 } else { 3 } {
                let other = (u64::from(self.engine().target_format()) + self.rng.below(2)) % 3;
                self.reopen(self.shape.converts.then_some(FORMATS[other as usize]));
            }
        }
    }

    /// Writes state frames, purges their log, and frees every second one. Ten more entries stay in
    /// the log. Nothing here depends on the seed.
    pub fn fragment(&mut self, frames: u64) {
        let first = self.applied().map_or(0, |applied| applied.index + 1);
        self.append_entries(frames * 2 + 10);
        let spans: Vec<Span> =
            (0..frames).map(|at| self.put_state(first + at * 2, first + at * 2 + 1)).collect();
        let applied = self.applied().expect("there are frames");
        let done = self.begin(Step::Purge(applied));
        self.engine().purge(applied, done);
        for span in spans.into_iter().rev().skip(1).step_by(2) {
            let id = self.ids.remove(&span.first.index).expect("it has an id");
            self.begin_silent(Step::Replace(None, vec![span]));
            self.engine().replace_state(None, vec![id]);
        }
        self.sync();
    }

    /// Appends these entries as one batch, then applies and purges them.
    pub fn burst(&mut self, entries: u64) {
        let first = self.next();
        self.append_entries(entries);
        self.wait();
        let applied = self.put_state(first, first + entries - 1).last;
        let done = self.begin(Step::Purge(applied));
        self.engine().purge(applied, done);
        self.wait();
    }

    pub fn engine(&self) -> &Engine {
        self.engine.as_ref().expect("open")
    }

    fn step(&mut self) {
        match self.rng.below(107) {
            0..34 => self.append(),
            34..40 => self.truncate(),
            40..45 => self.vote(),
            45..53 => self.purge(),
            53..72 => self.apply(),
            72..93 => self.replace(),
            100..106 => self.engine().reclaim(),
            106 if !self.shape.bulk => self.defragment(),
            93..96 if self.shape.installs => self.install(),
            _ if self.shape.journal => self.relocate(),
            _ => self.sync(),
        }
    }

    /// Relocates the store into a smaller file, which changes no content. A concurrent snapshot
    /// install would cancel it.
    pub fn relocate(&mut self) {
        self.wait();
        self.engine().relocate(&|_| ()).expect("a healthy disk");
    }

    pub fn defragment(&mut self) {
        self.wait();
        self.engine().defragment(&|_| ()).expect("a healthy disk");
    }

    /// Begins a step. Calling the returned completion acknowledges it.
    fn begin(&mut self, step: Step) -> Completion {
        let number = self.steps.len() as u64;
        self.log = self.log.after(&step);
        self.states = states_after(&self.states, &step);
        self.steps.push(step);
        record::mark(number * 2);
        let (sender, receiver) = channel();
        self.waiting.push(receiver);
        Box::new(move |result| {
            result.expect("a healthy disk");
            record::mark(number * 2 + ACKNOWLEDGED);
            let _ = sender.send(());
        })
    }

    /// Begins a step that has no completion of its own, and is only acknowledged by a later one.
    fn begin_silent(&mut self, step: Step) {
        drop(self.begin(step));
        self.waiting.pop();
    }

    fn wait(&mut self) {
        self.waiting.drain(..).for_each(|done| done.recv().expect("called"));
    }

    fn applied(&self) -> Option<LogPosition> {
        self.states.last_key_value().map(|(_, span)| span.last)
    }

    fn next(&self) -> u64 {
        self.log.last().map_or(0, |last| last.index + 1)
    }

    fn position(&self, index: u64) -> LogPosition {
        LogPosition { term: self.known[&index], index }
    }

    fn append(&mut self) {
        let most = if self.shape.bulk { 60 } else { [3, 3, 40][self.rng.below(3) as usize] };
        let count = 1 + self.rng.below(most);
        self.append_entries(count);
    }

    pub fn append_entries(&mut self, count: u64) {
        let first = self.next();
        let positions: Vec<LogPosition> =
            (first..first + count).map(|index| LogPosition { term: self.term, index }).collect();
        self.known.extend(positions.iter().map(|at| (at.index, at.term)));
        if let Some(applied) = self.applied() {
            self.engine().save_committed(applied);
        }
        let entries = positions.iter().map(|at| entry(*at)).collect();
        let done = self.begin(Step::Append(positions));
        self.engine().append(entries, done);
    }

    /// Truncates entries that aren't applied, and appends others at once, as a follower does.
    fn truncate(&mut self) {
        let first = self
            .applied()
            .map_or(0, |applied| applied.index + 1)
            .max(self.log.floor.map_or(0, |floor| floor.index + 1));
        if first >= self.next() {
            return;
        }
        let from = first + self.rng.below(self.next() - first);
        let done = self.begin(Step::Truncate(from));
        self.engine().truncate(from, done);
        self.known.split_off(&from);
        self.term += 1;
        self.append();
    }

    fn vote(&mut self) {
        let vote = self.log.vote + 1;
        let done = self.begin(Step::Vote(vote));
        self.engine().save_vote(vote.to_le_bytes().to_vec().into(), done);
    }

    fn purge(&mut self) {
        let Some(applied) = self.applied() else { return };
        let upto = applied.index.saturating_sub(self.rng.below(60));
        if self.log.floor.is_some_and(|floor| floor.index >= upto)
            || !self.known.contains_key(&upto)
        {
            return;
        }
        let upto = self.position(upto);
        let done = self.begin(Step::Purge(upto));
        self.engine().purge(upto, done);
    }

    fn apply(&mut self) {
        let first = self.applied().map_or(0, |applied| applied.index + 1);
        if first >= self.next() {
            return;
        }
        let last = (first + self.rng.below(12)).min(self.next() - 1);
        self.put_state(first, last);
    }

    fn put_state(&mut self, first: u64, last: u64) -> Span {
        let span =
            Span { first: self.position(first), last: self.position(last), ..Span::default() };
        self.begin_silent(Step::State(span));
        let id = self.engine().put_state(frame(span));
        self.ids.insert(first, id);
        span
    }

    /// Replaces neighbouring frames by one or, as if all their records were dead, by nothing. It
    /// never replaces the last frame.
    fn replace(&mut self) {
        let count = 1 + self.rng.below(6) as usize;
        if self.states.len() <= count {
            return;
        }
        let start = self.rng.below((self.states.len() - count) as u64) as usize;
        let old: Vec<Span> = self.states.values().skip(start).take(count).copied().collect();
        let ids: Vec<FrameId> = old
            .iter()
            .map(|span| self.ids.remove(&span.first.index).expect("it has an id"))
            .collect();
        let new = (self.rng.below(5) > 0).then(|| Span {
            first: old[0].first,
            last: old[count - 1].last,
            ..Span::default()
        });
        self.begin_silent(Step::Replace(new, old));
        let id = self.engine().replace_state(new.map(frame), ids);
        self.ids.extend(new.zip(id).map(|(span, id)| (span.first.index, id)));
    }

    pub fn install(&mut self) {
        let first = self.applied().map_or(0, |applied| applied.index + 1);
        let Some(last) =
            self.next().checked_sub(1 + self.rng.below(8)).filter(|last| *last >= first)
        else {
            return;
        };
        let at = self.position(last);
        let mut incoming = self.engine().begin_install().expect("a partial store");
        let id = incoming.put_state(frame(installed(at))).expect("written");
        incoming.finish().expect("durable");
        let done = self.begin(Step::Install(at));
        self.ids = BTreeMap::from([(last, id)]);
        self.engine().switch(incoming, at, done);
    }

    pub fn sync(&mut self) {
        let done = self.begin(Step::Sync);
        self.engine().sync(done);
        self.wait();
    }

    pub fn reopen(&mut self, format: Option<StorageFormat>) {
        self.sync();
        let directory = &self.engine().directory();
        let options =
            Options { format, journal_dir: Some(directory.join(JOURNAL)), ..options(directory) };
        self.engine().close().expect("a healthy disk");
        let mut ids = BTreeMap::new();
        // The old engine must be dropped first, because it holds the lock of the directory.
        self.engine = None;
        let opened = Engine::open(directory, options, &mut |shown| {
            match shown {
                RecoveryEvent::Frame(id, frame) => drop(ids.insert(frame.span.first.index, id)),
                RecoveryEvent::Reset => ids.clear(),
            }
            Ok(())
        });
        self.engine = Some(opened.expect("a whole store").0);
        if self.shape.journal {
            self.engine()
                .enable_journal(&directory.join(JOURNAL), (self.steps.len() as u64) << 32)
                .expect("a journal");
        }
        self.ids = ids;
    }
}
