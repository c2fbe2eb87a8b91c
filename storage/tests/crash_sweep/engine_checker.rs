//! Crash-consistency checker for the engine: opens a crash image and compares it with the model.

use crate::engine_model::{Log, States, Step, entry, frame, states_after, states_are_intermediate};
use crate::engine_trace::{ACKNOWLEDGED, Trace, options};
use crate::record::Op;
use rusd_storage::LogPosition;
use rusd_storage::engine::{Completion, Engine, RecoveryEvent, Span, StateFrame};
use rusd_testkit::store::count_entries;
use std::path::Path;
use std::sync::mpsc::channel;

/// Progress of the trace at the power cut.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// Number of steps that were begun.
    begun: usize,
    /// For each step, whether it was acknowledged, by itself or by a later step.
    acknowledged: Vec<bool>,
}

impl Progress {
    /// Takes one more recorded operation into account.
    pub fn see(&mut self, op: &Op, trace: &Trace) {
        let Op::Mark(mark) = op else { return };
        let step = (mark / 2) as usize;
        if mark % 2 != ACKNOWLEDGED {
            self.begun = step + 1;
            self.acknowledged.resize(self.begun, false);
            return;
        }
        self.acknowledged[step] = true;
        // These steps are acknowledged only after everything before them is durable.
        if matches!(trace.steps[step], Step::Sync | Step::Purge(_) | Step::Install(_)) {
            self.acknowledged[..step].fill(true);
        }
    }
}

/// The contents recovered from an image.
struct RecoveredState {
    log: Log,
    states: States,
    committed: Option<LogPosition>,
}

fn open(directory: &Path) -> Result<(Engine, RecoveredState), String> {
    let mut frames: Vec<StateFrame> = Vec::new();
    let format = std::fs::read_to_string(directory.join("FORMAT")).unwrap_or_default();
    let opened = Engine::open(directory, options(directory), &mut |shown| {
        match shown {
            RecoveryEvent::Frame(_, frame) => frames.push(frame),
            RecoveryEvent::Reset => frames.clear(),
        }
        Ok(())
    });
    let (engine, recovered) = opened.map_err(|error| format!("it does not open: {error}"))?;
    let mut log = Log { floor: recovered.purged, ..Log::default() };
    log.vote =
        recovered.vote.map_or(0, |vote| vote[..].try_into().map_or(u64::MAX, u64::from_le_bytes));
    let oldest = engine.log_bounds().0.map_or(0, |(oldest, _)| oldest);
    for found in engine
        .read_log(oldest, u64::MAX, usize::MAX)
        .map_err(|error| format!("its log can't be read: {error}"))?
    {
        if found != entry(found.position) {
            return Err(format!("entry {:?} holds something else", found.position));
        }
        log.terms.insert(found.position.index, found.position.term);
    }
    let plain_bytes: usize = frames.iter().map(|frame| frame.body.len()).sum();
    if engine.format() == 1 && engine.state_bytes() != plain_bytes as u64 {
        return Err("it claims format 1, but has compressed frames".into());
    }
    if engine.log_bytes() > engine.db_usage().frame_bytes && !format.contains("retained") {
        return Err(format!("its log is in journals, and older releases would open {format:?}"));
    }
    if count_entries(directory, "state-") > usize::from(engine.format() == 3) {
        return Err(format!("it keeps unused segments in format {}", engine.format()));
    }
    let mut states = States::new();
    for found in frames {
        if found.body != frame(found.span).body {
            return Err(format!("state frame {:?} holds something else", found.span));
        }
        if states.insert(found.span.first.index, found.span).is_some() {
            return Err(format!("two state frames at {:?}", found.span));
        }
    }
    if recovered.last != log.last() {
        return Err(format!(
            "it says that it reaches {:?}, its log reaches {:?}",
            recovered.last,
            log.last()
        ));
    }
    Ok((engine, RecoveredState { log, states, committed: recovered.committed }))
}

/// Checks an image. If `deep`, also appends an entry, reopens the store, and checks again.
pub fn check_image(
    directory: &Path,
    trace: &Trace,
    progress: &Progress,
    deep: bool,
) -> Result<(), String> {
    let (engine, found) = open(directory)?;
    check(&found, trace, progress)?;
    if deep {
        check_still_writable(engine, directory, &found)?;
    }
    Ok(())
}

fn check(found: &RecoveredState, trace: &Trace, progress: &Progress) -> Result<(), String> {
    let applied = found.states.last_key_value().map(|(_, span)| span.last);
    let last = found.log.last();
    if applied.map(|at| at.index) > last.map(|at| at.index) {
        return Err(format!("state {applied:?} ahead of log {last:?}"));
    }
    if found.log.floor.map(|at| at.index) > applied.map(|at| at.index) {
        return Err(format!("purged {:?} beyond the state {applied:?}", found.log.floor));
    }
    if found.committed.map(|at| at.index) > last.map(|at| at.index) {
        return Err(format!("commit {:?} beyond {last:?}", found.committed));
    }
    // Later appends may pass a purge, so an older floor is allowed until it is acknowledged.
    let floors = (trace.steps.iter().zip(&progress.acknowledged)).filter_map(|step| match step {
        (Step::Purge(floor) | Step::Install(floor), true) => Some(*floor),
        _ => None,
    });
    if let Some(floor) = floors.max().filter(|floor| Some(*floor) > found.log.floor) {
        return Err(format!("the purge up to {floor:?} is undone: {:?}", found.log.floor));
    }
    // The log must be explained by one prefix of the steps, and the state by another. A snapshot is
    // in both or in neither.
    let logs = allowed_values(
        trace,
        progress,
        |step| !matches!(step, Step::State(_) | Step::Replace(..)),
        |log: &Log, step| log.after(step),
    )
    .filter(|(_, log, next)| {
        let lacks_purge = |floor: &LogPosition| {
            Some(*floor) > found.log.floor && found.log.terms.contains_key(&(floor.index + 1))
        };
        let purged = log.floor.filter(lacks_purge).map(|it| found.log.after(&Step::Purge(it)));
        let found = purged.as_ref().unwrap_or(&found.log);
        log == found || next.is_some_and(|next| log.is_intermediate(next, found))
    });
    let states = allowed_values(
        trace,
        progress,
        |step| matches!(step, Step::State(_) | Step::Replace(..) | Step::Install(_)),
        states_after,
    )
    .filter(|(_, states, next)| {
        *states == found.states
            || next.is_some_and(|next| states_are_intermediate(states, next, &found.states))
    });
    let (logs, states): (Vec<usize>, Vec<usize>) =
        (logs.map(|found| found.0).collect(), states.map(|found| found.0).collect());
    if logs.is_empty() {
        return Err(format!(
            "its log matches no prefix of the steps: floor {:?}, last {last:?}, vote {}",
            found.log.floor, found.log.vote
        ));
    }
    if states.is_empty() {
        return Err(format!("its state matches no prefix of the steps: {:?}", found.states));
    }
    if !logs.iter().any(|log| states.contains(log)) {
        return Err(format!("its log is of {logs:?} snapshots, its state of {states:?}"));
    }
    Ok(())
}

/// All values that the log or the state may have: one for each prefix of the steps that
/// includes everything acknowledged. Each comes with the number of snapshots installed so far
/// and the step after it.
fn allowed_values<'t, T: Clone + Default + 't>(
    trace: &'t Trace,
    progress: &'t Progress,
    concerns: impl Fn(&Step) -> bool + 't,
    after: impl Fn(&T, &Step) -> T + 't,
) -> impl Iterator<Item = (usize, T, Option<&'t Step>)> + 't {
    let steps: Vec<(usize, &Step)> = trace.steps[..progress.begun]
        .iter()
        .enumerate()
        .filter(|(_, step)| concerns(step))
        .collect();
    let must = steps
        .iter()
        .rposition(|(number, _)| progress.acknowledged[*number])
        .map_or(0, |last| last + 1);
    let (mut value, mut installs) = (T::default(), 0);
    (0..=steps.len()).filter_map(move |count| {
        if let Some((_, step)) = count.checked_sub(1).map(|last| steps[last]) {
            value = after(&value, step);
            installs += usize::from(matches!(step, Step::Install(_)));
        }
        // A half-done step is allowed, except for the install of a snapshot, which is
        // a single rename.
        let next = steps
            .get(count)
            .map(|(_, step)| *step)
            .filter(|step| !matches!(step, Step::Install(_)));
        (count >= must).then(|| (installs, value.clone(), next))
    })
}

/// Checks that the store still works: it accepts another entry and a state frame, finishes its
/// conversion, and has everything after reopening.
fn check_still_writable(
    engine: Engine,
    directory: &Path,
    found: &RecoveredState,
) -> Result<(), String> {
    let index = found.log.last().map_or(0, |last| last.index + 1);
    let position = LogPosition { term: 1 << 20, index };
    let (sender, receiver) = channel();
    let done: Completion = Box::new(move |result| drop(sender.send(result)));
    engine.append(vec![entry(position)], done);
    receiver
        .recv()
        .map_err(|error| error.to_string())?
        .map_err(|error| format!("it takes no entry: {error}"))?;
    let span = Span { first: position, last: position, ..Span::default() };
    engine.put_state(frame(span));
    engine.reclaim();
    if engine.needs_conversion() {
        engine.relocate(&|_| ()).map_err(|error| format!("it does not convert: {error}"))?;
    }
    drop(engine);
    let (_engine, again) = open(directory).map_err(|reason| format!("opened again, {reason}"))?;
    let mut expected = found.log.clone();
    expected.terms.insert(index, position.term);
    if again.log != expected || again.states != states_after(&found.states, &Step::State(span)) {
        return Err(format!(
            "opened again, it holds something else: {:?} and {:?}",
            again.log.last(),
            again.states
        ));
    }
    Ok(())
}
