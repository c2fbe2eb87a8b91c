//! Graceful shutdown: stop accepting, transfer leadership, drain requests, close the store. If that
//! takes more than a second, the log and systemd show what it waits for.
//!
//! | step | waits for | a second signal |
//! |---|---|---|
//! | transfer leadership | another member | leaves it to an election |
//! | drain requests | clients | cuts them off |
//! | checkpoint the leases' remaining TTLs | the disk | skips the wait: leases then last longer |
//! | upload the last backup segment | the object store | skips the wait |
//! | close the store | the disk | has no effect for `FORCED_CLOSE_TIMEOUT` |
//!
//! Only a single-member cluster checkpoints the leases.
//!
//! Everything acknowledged is already durable, so the process may exit in any of these steps, just
//! as it may be killed at any time.

use super::listeners::Listeners;
use super::{DRAIN_TIMEOUT, StopRequest, deletion_wait, notify};
use parking_lot::Mutex;
use rusd_frontend::http::serve;
use rusd_server::{Server, continuous};
use rusd_storage::StorageError;
use rusd_storage::progress::{LogBackoff, format_duration};
use std::time::Duration;

/// Total timeout of the leader transfer attempts. Shutdown must not wait for a slow election, which
/// proceeds without this member.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// A shutdown that takes longer logs what it waits for.
const LOG_AFTER_SECS: u64 = 1;
/// Interval between checks whether a log line or the deadline is due.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often watchers learn the revision while requests drain.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(400);
/// How long the store may take to close after a second signal.
const FORCED_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// After this long, an embedded member skips the remaining steps of its shutdown.
const EMBEDDED_TIMEOUT: Duration = Duration::from_secs(30);

/// Resolves when the member must stop unconditionally. A hanging disk, or a startup that waits for
/// peers, must not block the exit.
pub async fn deadline(request: &StopRequest, is_embedded: bool) {
    request.stop.cancelled().await;
    if is_embedded {
        // Its threads are joined in any case, so a shorter deadline would save no time.
        return sleep_while_running(EMBEDDED_TIMEOUT).await;
    }
    let forced = async {
        request.force.cancelled().await;
        sleep_while_running(FORCED_CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        () = sleep_while_running(DRAIN_TIMEOUT * 3) => {}
        () = forced => {}
    }
}

/// Sleeps in short steps, so that a pause of the process counts as one step. A pause, such as the
/// migration of a virtual machine, does not show that the disk hangs.
async fn sleep_while_running(duration: Duration) {
    for _ in 0..duration.as_millis().div_ceil(POLL_INTERVAL.as_millis()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What the shutdown is waiting for.
#[derive(Debug, Default)]
struct ShutdownStep(Mutex<&'static str>);

impl ShutdownStep {
    fn set(&self, what: &'static str) {
        *self.0.lock() = what;
    }

    async fn report(&self, is_embedded: bool) {
        let mut reminder = LogBackoff::after(LOG_AFTER_SECS);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if !reminder.is_due() {
                continue;
            }
            let mut what = (*self.0.lock()).to_owned();
            let so_far = format_duration(reminder.elapsed());
            if is_embedded {
                tracing::info!(so_far, "still shutting down: waiting for {what}");
                continue;
            }
            if what == CLIENTS {
                what = format!("{what} (connections: {})", serve::clients());
            }
            tracing::info!(
                so_far,
                "still shutting down: waiting for {what}; send a second signal to stop waiting"
            );
            notify::stopping(&format!("shutting down: waiting for {what}"));
        }
    }
}

const CLIENTS: &str = "client requests to finish";

/// Shuts the member down. A `healthy` one transfers leadership first. Requests may continue for
/// `drain_timeout`. It fails only if the store of a healthy member does not close cleanly.
pub async fn shut_down(
    listeners: &Listeners,
    healthy: bool,
    drain_timeout: Duration,
    request: &StopRequest,
) -> Result<(), StorageError> {
    let step = ShutdownStep::default();
    tokio::select! {
        closed = steps(listeners, healthy, drain_timeout, request, &step) => closed,
        () = step.report(listeners.api.server.config.is_embedded) => unreachable!("it never returns"),
    }
}

async fn steps(
    listeners: &Listeners,
    healthy: bool,
    drain_timeout: Duration,
    request: &StopRequest,
    step: &ShutdownStep,
) -> Result<(), StorageError> {
    let server = &listeners.api.server;
    if !server.config.is_embedded {
        notify::stopping("shutting down");
    }
    listeners.shutdown.cancel();
    listeners.tasks.close();
    if healthy {
        step.set("another member to take over leadership");
        request.force.run_until_cancelled(transfer_leadership(server)).await;
    }
    step.set(CLIENTS);
    let drained = async {
        loop {
            if healthy {
                listeners.api.hub.announce_progress();
            }
            if tokio::time::timeout(PROGRESS_INTERVAL, listeners.tasks.wait()).await.is_ok() {
                return;
            }
        }
    };
    let _ = request.force.run_until_cancelled(tokio::time::timeout(drain_timeout, drained)).await;
    step.set("the disk");
    if healthy {
        // A single member is still the leader here, and no client can renew a lease any more.
        request.force.run_until_cancelled(listeners.api.leases.checkpoint_all()).await;
        step.set("the last upload of the continuous backup");
        request.force.run_until_cancelled(continuous::flush(server)).await;
        step.set("the disk");
    }
    listeners.end.cancel();
    server.consensus.shutdown().await;
    let (engine, state) = (server.engine.clone(), server.state.clone());
    let audit = listeners.api.access.audit().cloned();
    let is_signalled = healthy && !server.config.is_embedded;
    let close = move || {
        if let Some(audit) = audit {
            audit.file().flush();
        }
        if is_signalled {
            deletion_wait::wait(&engine.directory());
        }
        state.flush();
        engine.close()
    };
    match tokio::task::spawn_blocking(close).await {
        Ok(Ok(())) => tracing::info!("closed the member"),
        Ok(Err(error)) if healthy => {
            tracing::error!(%error, "failed to close the store cleanly; acknowledged writes are safe in the log");
            return Err(error);
        }
        _ => {}
    }
    Ok(())
}

/// Transfers leadership, so that the other members don't have to wait for an election.
async fn transfer_leadership(server: &Server) {
    let is_leader = server.consensus.believed_leader() == server.identity.member_id;
    let others = server
        .state
        .members()
        .iter()
        .any(|member| member.id != server.identity.member_id && member.role().has_vote());
    if !is_leader || !others {
        return;
    }
    match server.members.leader_transfer().to_best(LEADER_TRANSFER_TIMEOUT).await {
        Ok(to) => tracing::info!(to = format!("{to:x}"), "transferred leadership"),
        Err(error) => tracing::warn!(%error, "leader transfer failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::time::{Instant, advance};

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_process_leaves_the_time_to_close_the_store() {
        for (is_embedded, is_forced, allowed_secs) in
            [(false, false, 9), (false, true, 2), (true, false, 30)]
        {
            let request = StopRequest::default();
            request.stop.cancel();
            if is_forced {
                request.force.cancel();
            }
            let mut deadline = std::pin::pin!(deadline(&request, is_embedded));
            assert_eq!(deadline.as_mut().now_or_never(), None);
            advance(Duration::from_secs(60)).await;
            let resumed = Instant::now();
            deadline.await;
            assert_eq!(resumed.elapsed() + POLL_INTERVAL, Duration::from_secs(allowed_secs));
        }
    }
}
