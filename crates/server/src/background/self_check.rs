//! Background self-check: continuously compares the index with the records on disk
//! ([`Store::check_step`]), using 0.1% of a core. On a mismatch the member stops serving, because
//! any further response could be wrong.
//!
//! [`Store::check_step`]: rusd_storage::mvcc::Store::check_step

use rusd_storage::StorageError;
use rusd_storage::apply::State;
use rusd_storage::engine::Engine;
use rusd_storage::mvcc::CheckProgress;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Rate limit of the self-check.
#[derive(Clone, Copy, Debug)]
pub struct ScrubPace {
    /// After each step, sleep this many times as long as the step took.
    pub sleep_factor: u32,
    /// Maximum sleep after a step. On a slow disk a step is mostly I/O wait, which costs no CPU.
    pub max_sleep: Duration,
    /// Minimum time between the starts of two full passes.
    pub min_pass_interval: Duration,
}

impl Default for ScrubPace {
    fn default() -> Self {
        Self {
            sleep_factor: 1000,
            max_sleep: Duration::from_secs(2),
            min_pass_interval: Duration::from_secs(60),
        }
    }
}

/// Runs until `stop`, or until the store fails for any reason.
pub async fn run(engine: Engine, state: Arc<State>, pace: ScrubPace, stop: CancellationToken) {
    let failure = engine.failure();
    let mut check = CheckProgress::default();
    let (mut delay, mut next_pass) = (pace.max_sleep, Instant::now() + pace.min_pass_interval);
    while stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_some()
        && failure.borrow().is_none()
    {
        // Fetch the store for each step, because a snapshot install replaces it.
        let store = state.store();
        let step = tokio::task::spawn_blocking(move || {
            let began = Instant::now();
            let done = store.check_step(&mut check);
            (check, done, began.elapsed())
        });
        let done = match step.await {
            Ok((so_far, done, took)) => {
                check = so_far;
                delay = (took * pace.sleep_factor).min(pace.max_sleep);
                done
            }
            Err(error) if error.is_panic() => {
                check = CheckProgress::default();
                Err(StorageError::Contradiction("traversing the index panicked".into()))
            }
            Err(_) => return,
        };
        match done {
            Ok(false) => {}
            Ok(true) => {
                delay = delay.max(next_pass.saturating_duration_since(Instant::now()));
                next_pass = Instant::now() + delay + pace.min_pass_interval;
            }
            Err(error) => {
                engine.measures().checks.failures.inc();
                engine.fail(&error);
                if failure.borrow().is_some() {
                    return tracing::error!(%error, "self-check failed; this member stops serving");
                }
                check = CheckProgress::default();
                stop.run_until_cancelled(engine.repaired()).await;
            }
        }
    }
}
