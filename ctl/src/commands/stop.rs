//! A request to stop, by Ctrl-C or from whoever ends the process, for commands that clean up.

use crate::exit::{Exit, FAILED, refuse};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Holds SIGINT and SIGTERM, if the system tells of them.
pub struct Stop(Option<(Signal, Signal)>);

impl Stop {
    /// From now on these signals no longer end the process, and one that comes is kept. This isn't
    /// `async`: a future would listen only once somebody waits for it, and a signal before that
    /// would leave a lock behind.
    pub fn listen() -> Self {
        Self(signal(SignalKind::interrupt()).ok().zip(signal(SignalKind::terminate()).ok()))
    }

    /// Waits for a signal.
    pub async fn came(&mut self) {
        let Some((interrupt, terminate)) = &mut self.0 else { return std::future::pending().await };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }

    /// Does some work that a signal gives up, as it must if the cluster doesn't answer.
    pub async fn unless<T, E: Into<Exit>>(&mut self, work: impl Future<Output = Result<T, E>>) -> Result<T, Exit> {
        tokio::select! {
            biased;
            () = self.came() => refuse(FAILED, "context canceled"),
            done = work => done.map_err(Into::into),
        }
    }
}
