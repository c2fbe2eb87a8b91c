//! Graceful shutdown on SIGINT or SIGTERM, for commands that must clean up.

use crate::exit::{Exit, FAILED, Outcome, refuse};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Go's error for cancelled work.
const CANCELED: &str = "context canceled";
/// How long cleanup may continue after a signal.
const PATIENCE: Duration = Duration::from_secs(5);

/// Detects SIGINT and SIGTERM.
pub struct Stop {
    /// `None` if the handlers could not be installed.
    signals: Option<(Signal, Signal)>,
    has_come: bool,
}

impl Stop {
    /// Installs the handlers: the signals are recorded instead of killing the process. Not `async`,
    /// because a future would install them only when first polled, and a signal before that would
    /// leave a lock behind.
    pub fn listen() -> Self {
        Self { signals: signal(SignalKind::interrupt()).ok().zip(signal(SignalKind::terminate()).ok()), has_come: false }
    }

    /// Waits for a signal. Returns immediately if one was already received.
    pub async fn came(&mut self) {
        let Some((interrupt, terminate)) = &mut self.signals else { return std::future::pending().await };
        if !self.has_come {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            self.has_come = true;
        }
    }

    /// Runs work that a signal cancels immediately.
    pub async fn unless<T, E: Into<Exit>>(&mut self, work: impl Future<Output = Result<T, E>>) -> Outcome<T> {
        tokio::select! {
            biased;
            () = self.came() => refuse(FAILED, CANCELED),
            done = work => done.map_err(Into::into),
        }
    }

    /// Runs work that must continue after a signal, with a timeout since the cluster may be
    /// unreachable. A second signal does not cancel it, because wrappers such as `timeout` send
    /// theirs twice.
    pub async fn clean_up<T, E: Into<Exit>>(&mut self, work: impl Future<Output = Result<T, E>>) -> Outcome<T> {
        let patience = async {
            self.came().await;
            tokio::time::sleep(PATIENCE).await;
        };
        tokio::select! {
            done = work => done.map_err(Into::into),
            () = patience => refuse(FAILED, CANCELED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_signal_only_cleaning_up_goes_on_and_not_for_ever() {
        let work = |time| async move {
            tokio::time::sleep(time).await;
            Ok::<_, Exit>(())
        };
        let mut stop = Stop::listen();
        assert!(stop.unless(work(PATIENCE * 2)).await.is_ok() && stop.clean_up(work(PATIENCE * 2)).await.is_ok());
        stop.has_come = true;
        assert!(stop.unless(work(Duration::ZERO)).await.is_err());
        assert!(stop.clean_up(work(PATIENCE / 2)).await.is_ok());
        assert!(stop.clean_up(work(PATIENCE * 2)).await.is_err());
    }
}
