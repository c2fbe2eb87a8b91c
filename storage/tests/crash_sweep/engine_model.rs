//! Reference model of the engine. After a power cut, the log and the state must each equal the
//! result of a prefix of the steps that includes everything acknowledged.
//!
//! Bodies are derived from the position of an entry or the span of a state frame, so contents can
//! be checked without being stored.

use bytes::Bytes;
use rusd_storage::LogPosition;
use rusd_storage::engine::{LogEntry, Span, StateFrame};
use rusd_testkit::rng::Rng;
use std::collections::BTreeMap;

/// One operation submitted to the engine.
#[derive(Clone, Debug)]
pub enum Step {
    Append(Vec<LogPosition>),
    Truncate(u64),
    Purge(LogPosition),
    Vote(u64),
    State(Span),
    /// Replaces the listed frames by the new one, or by nothing.
    Replace(Option<Span>, Vec<Span>),
    /// Installs a snapshot up to this position, which consists of one frame.
    Install(LogPosition),
    /// Makes everything before it durable.
    Sync,
}

/// The content of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    pub floor: Option<LogPosition>,
    /// The term of each entry, by its index.
    pub terms: BTreeMap<u64, u64>,
    pub vote: u64,
}

/// The spans of the state frames, by their first index.
pub type States = BTreeMap<u64, Span>;

impl Log {
    /// Position of the last entry, or the floor.
    pub fn last(&self) -> Option<LogPosition> {
        self.terms
            .last_key_value()
            .map(|(index, term)| LogPosition { term: *term, index: *index })
            .or(self.floor)
    }

    fn purge(&mut self, upto: LogPosition) {
        self.terms = self.terms.split_off(&(upto.index + 1));
        self.floor = Some(upto);
    }

    /// The log after one more step.
    pub fn after(&self, step: &Step) -> Self {
        let mut log = self.clone();
        match step {
            Step::Append(positions) => {
                log.terms.extend(positions.iter().map(|at| (at.index, at.term)))
            }
            Step::Truncate(from) => drop(log.terms.split_off(from)),
            Step::Purge(upto) | Step::Install(upto) => log.purge(*upto),
            Step::Vote(vote) => log.vote = *vote,
            Step::State(_) | Step::Replace(..) | Step::Sync => {}
        }
        log
    }

    /// Whether `found` lies between this log and the log after `step`.
    pub fn is_intermediate(&self, step: &Step, found: &Self) -> bool {
        let after = self.after(step);
        if *found == after {
            return true;
        }
        if (found.floor, found.vote) != (self.floor, self.vote) {
            return false;
        }
        let between = |less: &BTreeMap<u64, u64>, more: &BTreeMap<u64, u64>| {
            less.len() <= found.terms.len()
                && found.terms.len() <= more.len()
                && more.iter().zip(&found.terms).all(|(a, b)| a == b)
        };
        match step {
            Step::Append(_) => between(&self.terms, &after.terms),
            Step::Truncate(_) => between(&after.terms, &self.terms),
            _ => false,
        }
    }
}

/// The state after one more step.
pub fn states_after(states: &States, step: &Step) -> States {
    let mut states = states.clone();
    match step {
        Step::State(span) => drop(states.insert(span.first.index, *span)),
        Step::Replace(new, old) => {
            states.retain(|_, span| !old.contains(span));
            states.extend(new.iter().map(|span| (span.first.index, *span)));
        }
        Step::Install(at) => states = States::from([(at.index, installed(*at))]),
        _ => {}
    }
    states
}

/// Whether `found` lies between `states` and the state after `step`. Frames are freed one after the
/// other, so some of them may be left.
pub fn states_are_intermediate(states: &States, step: &Step, found: &States) -> bool {
    if *found == states_after(states, step) {
        return true;
    }
    let Step::Replace(None, old) = step else { return false };
    let mut states = states.clone();
    old.iter().any(|span| {
        states.remove(&span.first.index);
        states == *found
    })
}

/// The span of the frame that an installed snapshot consists of.
pub fn installed(at: LogPosition) -> Span {
    Span { first: at, last: at, ..Span::default() }
}

/// Random bytes, repetitive ones, or half of each, so that plain and compressed frames are mixed.
fn fill(seed: u64, len: u64) -> Bytes {
    let mut rng = Rng::new(seed);
    let (repeated, random) = (rng.next(), [0, len / 2, len, len][rng.below(4) as usize]);
    let word = |at: u64| if at < random { rng.next() } else { repeated };
    let words: Vec<[u8; 8]> = (0..len).step_by(8).map(word).map(u64::to_le_bytes).collect();
    Bytes::copy_from_slice(&words.as_flattened()[..len as usize])
}

/// The entry at a position. Most are small, some fill a frame, and a few need a run of frames.
pub fn entry(position: LogPosition) -> LogEntry {
    let seed = position.term << 32 | position.index;
    let mut rng = Rng::new(seed);
    let len = match rng.below(60) {
        0 => 100_000 + rng.below(120_000),
        1..4 => 5_000 + rng.below(60_000),
        4 => 0,
        _ => rng.below(800),
    };
    LogEntry { position, body: fill(seed, len) }
}

/// The state frame of a span. Most are smaller than a full frame, and a few need a run of frames.
pub fn frame(span: Span) -> StateFrame {
    let seed = span.first.index << 40 ^ span.last.index << 8 ^ span.last.term;
    let mut rng = Rng::new(seed);
    let len = match rng.below(12) {
        // Some snapshots have more bytes than are inserted between two syncs.
        _ if span.first == span.last && span.last.index.is_multiple_of(5) => 1_800_000,
        0 => 100_000 + rng.below(60_000),
        1..4 => 30_000 + rng.below(30_000),
        _ => rng.below(9_000),
    };
    StateFrame { span, body: fill(seed, len) }
}
