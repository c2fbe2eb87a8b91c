//! A request to stop, by Ctrl-C or from whoever ends the process, for commands that clean up.

use crate::exit::{Exit, FAILED, Outcome, refuse};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// What Go says of work that a signal has ended.
const CANCELED: &str = "context canceled";
/// How long cleaning up may go on after a signal.
const PATIENCE: Duration = Duration::from_secs(5);

/// Tells whether SIGINT or SIGTERM has come.
pub struct Stop {
    /// `None` if the system doesn't tell of signals.
    signals: Option<(Signal, Signal)>,
    has_come: bool,
}

impl Stop {
    /// From now on these signals no longer end the process, and one that comes is kept. This isn't
    /// `async`: a future would listen only once somebody waits for it, and a signal before that
    /// would leave a lock behind.
    pub fn listen() -> Self {
        Self { signals: signal(SignalKind::interrupt()).ok().zip(signal(SignalKind::terminate()).ok()), has_come: false }
    }

    /// Waits for a signal, unless one has come before.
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

    /// Does work that a signal gives up at once.
    pub async fn unless<T, E: Into<Exit>>(&mut self, work: impl Future<Output = Result<T, E>>) -> Outcome<T> {
        tokio::select! {
            biased;
            () = self.came() => refuse(FAILED, CANCELED),
            done = work => done.map_err(Into::into),
        }
    }

    /// Does work that must go on after a signal, but not for ever, for the cluster may be gone. A
    /// second signal doesn't end it, because wrappers such as `timeout` send theirs twice.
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
