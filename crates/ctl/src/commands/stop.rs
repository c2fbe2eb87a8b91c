//! Graceful shutdown on SIGINT or SIGTERM, for commands that must clean up.

use crate::exit::{Exit, FAILED, Outcome, fail};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Go's error for cancelled work.
const CANCELED: &str = "context canceled";
/// How long cleanup may continue after a signal.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Detects SIGINT and SIGTERM.
pub struct StopSignal {
    /// `None` if the handlers could not be installed.
    signals: Option<(Signal, Signal)>,
    is_received: bool,
}

impl StopSignal {
    /// Installs the handlers: the signals are recorded instead of killing the process. Not `async`,
    /// because a future would install them only when first polled, and a signal before that would
    /// leave a lock behind.
    pub fn listen() -> Self {
        Self {
            signals: signal(SignalKind::interrupt()).ok().zip(signal(SignalKind::terminate()).ok()),
            is_received: false,
        }
    }

    /// Waits for a signal. Returns immediately if one was already received.
    pub async fn received(&mut self) {
        let Some((interrupt, terminate)) = &mut self.signals else {
            return std::future::pending().await;
        };
        if !self.is_received {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            self.is_received = true;
        }
    }

    /// Runs work that a signal cancels immediately.
    pub async fn run_cancellable<T, E: Into<Exit>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Outcome<T> {
        tokio::select! {
            biased;
            () = self.received() => fail(FAILED, CANCELED),
            done = work => done.map_err(Into::into),
        }
    }

    /// Runs work that must continue after a signal, with a timeout since the cluster may be
    /// unreachable. A second signal does not cancel it, because wrappers such as `timeout` send
    /// theirs twice.
    pub async fn clean_up<T, E: Into<Exit>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Outcome<T> {
        let cleanup_timeout = async {
            self.received().await;
            tokio::time::sleep(CLEANUP_TIMEOUT).await;
        };
        tokio::select! {
            done = work => done.map_err(Into::into),
            () = cleanup_timeout => fail(FAILED, CANCELED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_signal_only_cleanup_runs_and_with_a_timeout() {
        let work = |time| async move {
            tokio::time::sleep(time).await;
            Ok::<_, Exit>(())
        };
        let mut stop = StopSignal::listen();
        assert!(
            stop.run_cancellable(work(CLEANUP_TIMEOUT * 2)).await.is_ok()
                && stop.clean_up(work(CLEANUP_TIMEOUT * 2)).await.is_ok()
        );
        stop.is_received = true;
        assert!(stop.run_cancellable(work(Duration::ZERO)).await.is_err());
        assert!(stop.clean_up(work(CLEANUP_TIMEOUT / 2)).await.is_ok());
        assert!(stop.clean_up(work(CLEANUP_TIMEOUT * 2)).await.is_err());
    }
}
