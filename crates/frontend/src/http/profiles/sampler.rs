//! Runs one CPU profile at a time, because a process has only one profiling timer.

use rusd_sys::{Samples, system};
use std::io;
use std::sync::mpsc;
use std::time::Duration;
use tokio::sync::Semaphore;

static TIMER: Semaphore = Semaphore::const_new(1);

/// Why profiling failed.
#[derive(Debug, thiserror::Error)]
pub enum SampleError {
    /// Another profile is running.
    #[error("cpu profiling already in use")]
    Busy,
    /// The system has no profiler, or rejected the timer or the signal handler.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Profiles the process for `duration`. Dropping the future stops the profile.
pub async fn sample(duration: Duration) -> Result<Samples, SampleError> {
    let permit = TIMER.try_acquire().map_err(|_| SampleError::Busy)?;
    let (_cancel_on_drop, cancelled) = mpsc::sync_channel(0);
    let profile = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        system().profile(duration, &cancelled)
    });
    Ok(profile.await.map_err(io::Error::other)??)
}
