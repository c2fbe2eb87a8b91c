//! Runs a fuzz target: first the corpus, then new inputs until the time is up. An input that fails
//! is shrunk and written to the corpus.
//!
//! Each input has its own seed, and the seeds of a run are consecutive numbers. With the printed
//! seed in `SEED`, a run begins with the input that failed.

use crate::fuzz::line::{self, Line};
use proptest::strategy::BoxedStrategy;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

/// The default duration, for `make test-all`.
const SECONDS: u64 = 4;
/// An input that takes longer than this is assumed to hang.
const HANG_TIMEOUT_SECS: u64 = 300;

/// The default stack size of tokio's threads.
const STACK_BYTES: usize = 2 << 20;

thread_local! {
    /// Whether this thread is trying an input. Its panics are then reported only once, at the end.
    static TRYING: Cell<bool> = const { Cell::new(false) };
    /// The message of the last panic, even if it was caught, as a runtime does for its tasks.
    static LAST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .filter(|text| !text.is_empty())
        .map(|text| text.parse().expect("a number"))
}

fn corpus(target: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/member/fuzz/corpus", target].iter().collect()
}

/// Tries an input, and returns the panic message if it fails. The thread has the same stack size as
/// those of a server. Its name is printed if the stack overflows.
fn fails(play: fn(&[Line]), name: &str, lines: &[Line]) -> Option<String> {
    let result = std::thread::scope(|scope| {
        let trying = move || {
            TRYING.set(true);
            play(lines);
            LAST_PANIC.take()
        };
        let thread = std::thread::Builder::new().name(name.into()).stack_size(STACK_BYTES);
        thread.spawn_scoped(scope, trying).expect("a thread").join()
    });
    let panic = match result {
        Ok(caught) => return caught,
        Err(panic) => panic,
    };
    let message = panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
    Some(message.unwrap_or_else(|| "a panic without a message".into()))
}

/// Fuzzes a target. `play` panics if an input shows a fault.
pub fn fuzz(target: &'static str, inputs: &BoxedStrategy<Vec<Line>>, play: fn(&[Line])) {
    quiet_while_trying();
    let mut kept: Vec<PathBuf> = std::fs::read_dir(corpus(target))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    kept.sort();
    for path in &kept {
        let lines = line::parse(&std::fs::read_to_string(path).expect("readable"));
        if let Some(message) = fails(play, &path.display().to_string(), &lines) {
            panic!("{} fails again: {message}", path.display());
        }
    }
    let first = rusd_testkit::seed();
    let end = Instant::now() + Duration::from_secs(number("FUZZ_SECONDS").unwrap_or(SECONDS));
    let now = start_watchdog(target);
    let mut seed = first;
    while Instant::now() < end {
        now.store(seed, Ordering::Relaxed);
        try_one(target, seed, inputs, play);
        seed += 1;
    }
    now.store(u64::MAX, Ordering::Relaxed);
    println!("{target}: {} from the corpus, {} new ones", kept.len(), seed - first);
}

fn try_one(target: &str, seed: u64, inputs: &BoxedStrategy<Vec<Line>>, play: fn(&[Line])) {
    let config = Config {
        cases: 1,
        failure_persistence: None,
        max_shrink_iters: 4000,
        max_shrink_time: 60_000,
        ..Config::default()
    };
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
    let name = format!("{target}, SEED={seed}");
    let result = runner.run(inputs, |lines| {
        fails(play, &name, &lines).map_or(Ok(()), |message| Err(TestCaseError::fail(message)))
    });
    match result {
        Ok(()) => {}
        Err(TestError::Abort(why)) => panic!("{target}: {why}"),
        Err(TestError::Fail(message, lines)) => {
            let path = corpus(target).join(format!("found-{seed}"));
            let text = line::text(&lines);
            let written =
                std::fs::create_dir_all(corpus(target)).and_then(|()| std::fs::write(&path, &text));
            panic!(
                "{target}, SEED={seed}: {message}\n{text}kept in {} ({written:?})",
                path.display()
            );
        }
    }
}

/// A watchdog that aborts the process if an input hangs.
fn start_watchdog(target: &'static str) -> Arc<AtomicU64> {
    let now = Arc::new(AtomicU64::new(u64::MAX));
    let watching = Arc::clone(&now);
    std::thread::spawn(move || {
        let (mut seen, mut since) = (u64::MAX, Instant::now());
        while Arc::strong_count(&watching) > 1 {
            std::thread::sleep(Duration::from_millis(200));
            let seed = watching.load(Ordering::Relaxed);
            if seed != seen {
                (seen, since) = (seed, Instant::now());
            } else if seed != u64::MAX && since.elapsed() > Duration::from_secs(HANG_TIMEOUT_SECS) {
                eprintln!("{target}, SEED={seed}: it doesn't end");
                std::process::abort();
            }
        }
    });
    now
}

fn quiet_while_trying() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let loud = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if TRYING.get() {
                LAST_PANIC.set(Some(panic.to_string()));
            } else {
                loud(panic);
            }
        }));
    });
}
