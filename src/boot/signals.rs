//! Signal handling: the first SIGTERM or SIGINT starts a graceful shutdown, the second stops
//! waiting for clients and peers.

use super::{BootError, StopRequest};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// Ctrl-C reaches all processes of a terminal, and a supervisor among them may forward it. Both
/// signals arrive together, and count as one.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(200);

/// The shutdown that signals have requested.
#[derive(Clone, Debug, Default)]
pub struct Signals {
    pub request: StopRequest,
    first: Arc<Mutex<Option<Instant>>>,
}

impl Signals {
    /// Handles both signals for the lifetime of the current runtime.
    ///
    /// # Errors
    /// The signal handlers can't be installed.
    pub fn listen() -> Result<Self, BootError> {
        let signals = Self::default();
        for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
            let (mut stream, signals) =
                (signal(kind).map_err(BootError::Signals)?, signals.clone());
            tokio::spawn(async move {
                while stream.recv().await.is_some() {
                    signals.handle(kind.as_raw_value());
                }
            });
        }
        Ok(signals)
    }

    fn handle(&self, signal: i32) {
        let first = *self.first.lock().get_or_insert_with(Instant::now);
        if !self.request.stop.is_cancelled() {
            tracing::info!(signal, "received signal; shutting down");
            self.request.stop.cancel();
        } else if first.elapsed() >= DEBOUNCE_INTERVAL && !self.request.force.is_cancelled() {
            tracing::warn!(
                signal,
                "received another signal; shutting down without waiting for clients or other \
                 members"
            );
            self.request.force.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_signal_forces_shutdown_unless_it_comes_with_the_first() {
        let signals = Signals::default();
        signals.handle(2);
        signals.handle(15);
        assert!(signals.request.stop.is_cancelled() && !signals.request.force.is_cancelled());
        *signals.first.lock() = Instant::now().checked_sub(DEBOUNCE_INTERVAL);
        signals.handle(2);
        assert!(signals.request.force.is_cancelled());
    }
}
